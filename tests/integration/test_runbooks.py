"""The runbooks of the manual lead out of the failures that they describe, on real bookie processes.

A scenario names the sections that it follows, produces the failure, and does what the pages ask for in prose,
such as replacing a disk. The commands, the answers to their prompts and their output come from the pages,
with the conventions of test_documented_commands.py. Afterwards, no command of these sections may be left,
and every acknowledged entry must be readable, unless the runbook has given it up.

A block after a comment such as `<!-- runbook: b1 is lost -->` must be in one of these sections.
"""

import os
import re
import shutil
from contextlib import ExitStack, closing
from dataclasses import replace

import pytest

from tests.integration.runbooks import Operator, Production, steps_in
from tests.integration.small_disk import mounted
from tests.support.disks import UNLIMITED, Speed
from tests.support.manual import DOCS, ROOT, steps_of
from tests.support.polling import eventually
from tests.support.writers import without_final_lac

ERROR, WARNING = {10}, {11}  # the exit codes of `health`
OF_THE_MACHINE = {0, 10, 11}  # `doctor` also checks the machine's clock and limits
AUTORECOVERY = {"autoRecoveryDaemonEnabled": "true", "lostBookieRecoveryDelay": 3000}
NO_FLUSH = {"flushInterval": 3_600_000}
CONFIRM = "autorecovery.md#confirm-full-replication"
LARGER_DISK = "troubleshooting.md#move-a-directory-to-a-larger-disk"
SMALL_RESERVES = {"bkctl.ledgerReserveBytes": 1 << 20, "bkctl.queuedAddBytesMax": 1 << 20}
SECTIONS = {}


def follows(*sections):
    """Register a scenario, with the sections whose commands it runs in this order."""

    def register(scenario):
        SECTIONS[scenario] = sections
        return scenario

    return register


def confirm_full_replication(operator):
    operator.run("wait-healthy")
    operator.run("ledger verify")
    operator.run("write_quorum_size<3")


def wait_until_restored(prod, code="DATA_INCOMPLETE"):
    prod.run(f"cluster wait-healthy --code {code} --bookie b1:3181")


def ledger_disks(prod, count):
    return ",".join(f"{prod.data}/{number}/ledgers" for number in range(1, count + 1))


def locate(bookie, pattern, payload):
    """Return the one file of a bookie that matches `pattern` and has `payload`, and the payload's offset."""
    (path,) = (path for path in bookie.directory.rglob(pattern) if payload in path.read_bytes())
    return path, path.read_bytes().index(payload)


def overwrite(path, offset, data):
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)


@follows(
    "autorecovery.md#run-autorecovery",
    "troubleshooting.md#troubleshooting",
    "autorecovery.md#follow-and-control-re-replication",
    "autorecovery.md#if-re-replication-does-not-finish",
    CONFIRM,
    "autorecovery.md#delay-and-throttling",
)
def lost_bookie(prod, operator):
    prod.add("b1")
    prod.add("b2", "b3", **AUTORECOVERY)
    prod.write(3)
    prod.add("b4")
    operator.repeat("autorecovery status")
    operator.skip("generate systemd")
    operator.skip("autorecovery start")

    prod.cluster["b1"].kill()
    assert "3 rw, 0 ro, 0 down, 1 lost" in operator.repeat("health", ERROR)
    operator.skip("explain")
    operator.skip("sudo -u")
    prod.run("bookie readonly on b4:3181")
    operator.run("autorecovery audit")
    operator.repeat("autorecovery list")
    operator.repeat("health", ERROR)
    prod.run("bookie readonly off b4:3181")
    confirm_full_replication(operator)
    assert prod.run("ledger list --bookie b1:3181") == []
    operator.run("autorecovery delay")


@follows("autorecovery.md#if-repairs-lack-space")
def small_spare(prod, operator):
    prod.add("b1")
    prod.add("b2", "b3", **AUTORECOVERY | {"lostBookieRecoveryDelay": 0})
    prod.write(8, size_bytes=20_000)
    disk = prod.data.with_name("b4") / "1"
    disk.mkdir(parents=True)
    prod.cluster.keep(mounted(disk, 128))
    with (disk / "foreign").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, 96 << 20)
    prod.add("b4", **SMALL_RESERVES)
    prod.bkctl.run("health", "--mute", "DISK_SLOW")  # a busy machine can cause it
    operator.repeat("health")
    (before,) = prod.run("autorecovery status")
    assert before["absorbs_loss"] is False
    assert 0 < before["loss_missing_bytes"] < before["loss_needed_bytes"]

    def only_the_rest_remains():
        (now,) = prod.run("autorecovery status")
        return (
            0 < (now["repair_missing_bytes"] or 0) == now["repair_needed_bytes"] < before["loss_needed_bytes"]
        )

    prod.cluster["b1"].kill()
    eventually(only_the_rest_remains, "what fits is copied")
    operator.repeat("health", ERROR)
    (disk / "foreign").unlink()
    operator.run("wait-healthy")
    prod.run("cluster wait-healthy --code LEDGERS_UNDERREPLICATED")


@follows("bookies.md#replace-a-lost-bookie", CONFIRM)
def replaced_bookie(prod, operator):
    prod.add("b1", "b2", "b3")
    prod.write(3)
    prod.cluster["b2"].kill()
    prod.add("b4")
    eventually(lambda: b"BOOKIE_LOST" in prod.bkctl.run("health").stdout, "b2 is lost")
    operator.run("bookie decommission")
    confirm_full_replication(operator)
    prod.run("cluster wait-healthy --code BOOKIE_LOST")


@follows("troubleshooting.md#a-disk-is-full")
def full_disk(prod, operator):
    disk = prod.data / "1"
    disk.mkdir(parents=True)
    prod.cluster.keep(mounted(disk, 256))
    prod.add("b1", journalDirectories=disk / "journal", journalMaxBackups=0, **SMALL_RESERVES)
    prod.add("b2", "b3")
    expired = prod.write(4, size_bytes=40_000)
    (garbage,) = prod.write(1)  # too small a part of its entry log for a compaction
    prod.write(1, size_bytes=20_000)
    prod.run("bookie flush b1:3181")
    prod.run(f"ledger delete {garbage} --confirm 1")
    prod.run("gc run b1:3181 --wait")
    with (disk / "foreign").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(disk).free - (6 << 20))

    operator.repeat("why-readonly")
    operator.repeat("gc status")
    operator.run("bookie flush")
    operator.run("bookie du")
    operator.run("ledger delete")
    prod.give_up(garbage, *expired)
    operator.run("gc run")
    operator.repeat("why-readonly")
    prod.write(1)  # needs all three bookies


def fill_the_only_bookie(prod, *, new_mib, old="1"):
    """Make b1 read-only with ledgers of one replica, and mount an empty disk at /data/2."""
    for name, size_mib in ((old, 64), ("2", new_mib)):
        (prod.data / name).mkdir(parents=True)
        prod.cluster.keep(mounted(prod.data / name, size_mib))
    prod.add("b1", logSizeLimit=2 << 20, journalMaxSizeMB=2, journalMaxBackups=0, **SMALL_RESERVES)
    with prod.client() as client:
        for _ in range(8):
            with client.create_ledger(ensemble_size=1, write_quorum_size=1, ack_quorum_size=1) as writer:
                prod.append(writer, size_bytes=20_000)
    prod.run("bookie flush b1:3181")
    with (prod.data / old / "foreign").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(file.name).free - (2 << 20))
    eventually(lambda: prod.run("bookie why-readonly"), "b1 is read-only")


def try_to_expand(prod, operator):
    """Configure the new disk as a second directory, and give the operator the commands of the refusal."""
    prod.cluster.stop("b1")
    conf = prod.directory / "bk_server.conf"
    prod.run(f"bookie config set -c {conf} ledgerDirectories={ledger_disks(prod, 2)} --yes")
    with closing(operator.enter("bkctl bookie expand -c bk_server.conf", ())) as refused:
        assert refused.wait() == 4
        print(printed := refused.printed())
    step = steps_in(LARGER_DISK)[0]
    for command in re.findall(r"(?m)^  (.+)", printed):
        operator.remaining.append(replace(step, text=command, shown=("[y/N] y",) * ("rebalance" in command)))
    operator.run("config set")


@follows(LARGER_DISK)
def larger_disk(prod, operator):
    fill_the_only_bookie(prod, new_mib=256)
    operator.systemctl("stop")
    operator.run("cp -a")
    operator.systemctl("start")
    operator.repeat("why-readonly")
    operator.run("rm -r")


@follows("troubleshooting.md#run-a-second-bookie-on-the-new-disk")
def second_bookie(prod, operator):
    fill_the_only_bookie(prod, new_mib=128)
    operator.run("cp -p")
    operator.run("config set")
    operator.start_bookie("bookie start")
    operator.run("rebalance")
    operator.repeat("why-readonly")


@follows()
def larger_disk_as_expand_prints(prod, operator, old="1"):
    fill_the_only_bookie(prod, new_mib=256, old=old)
    try_to_expand(prod, operator)
    foreign = prod.data / "2/ledgers/current/VERSION"
    foreign.parent.mkdir(parents=True)
    foreign.write_text("another bookie")
    (move,) = (step.text for step in operator.remaining if "cp -a" in step.text)
    with closing(operator.enter(move, ())) as refused:
        assert (refused.wait(), foreign.read_text()) == (1, "another bookie")
    shutil.rmtree(foreign.parent)
    operator.run("cp -a")
    operator.remaining.clear()  # the other way
    prod.cluster.start("b1")
    eventually(lambda: not prod.run("bookie why-readonly"), "b1 is writable")


@follows()
def larger_disk_for_a_mount_point_as_expand_prints(prod, operator):
    larger_disk_as_expand_prints(prod, operator, "1/ledgers")


@follows()
def second_bookie_as_expand_prints(prod, operator):
    fill_the_only_bookie(prod, new_mib=128)
    try_to_expand(prod, operator)
    prod.cluster.start("b1")
    assert "failed to get lock" in operator.run("cp -a", {1})  # the other way, while the bookie runs
    operator.run("cp -p")
    operator.start_bookie("bookie start")
    operator.run("rebalance")
    eventually(lambda: not prod.run("bookie why-readonly"), "b1 is writable")


@follows("disks.md#failed-directories", "disks.md#bring-back-a-healthy-disk", "disks.md#replace-a-disk")
def failed_disk(prod, operator):
    prod.add("b1", ledgerDirectories=ledger_disks(prod, 3))
    prod.add("b2", "b3", **AUTORECOVERY)
    prod.write(6)
    prod.add("b4")
    prod.run("bookie flush b1:3181")

    unmounted = (prod.data / "2").rename(prod.data / "unmounted")
    eventually(lambda: len(prod.run("ledger list --bookie b4:3181")) == 2, "its ledgers have moved")
    operator.repeat("health", WARNING)
    operator.run("disk list")
    unmounted.rename(prod.data / "2")
    operator.run("--keep-data")
    wait_until_restored(prod, "DIRECTORY_RESTORING")

    prod.run("autorecovery off")  # so that the bookie itself must fill the new disk
    operator.run("disk offline")
    shutil.rmtree(prod.data / "3")
    (prod.data / "3/ledgers").mkdir(parents=True)
    operator.run("disk online")
    operator.run("wait-healthy")
    assert [disk["state"] for disk in prod.run("disk list b1:3181")] == ["online"] * 3


@follows("troubleshooting.md#a-disk-is-lost")
def lost_disk(prod, operator):
    prod.add("b1", "b2", "b3")
    prod.write(3)
    prod.cluster.stop("b1")
    shutil.rmtree(prod.data / "1/ledgers/current")
    # Later writes would have removed the journal, whose replay would restore all entries.
    for path in prod.data.rglob("*.txn"):
        path.unlink()

    operator.run("bookie start", {5})
    operator.systemctl("stop")
    operator.run_until_ready("--accept-empty")
    operator.systemctl("start")
    operator.run("wait-healthy")


@follows("disks.md#slow-disks")
def slow_disk(prod, operator):
    prod.configure("b1", "b2", "b3", "b4")
    journal, *_ = [prod.cluster.volume(bookie, UNLIMITED, "0") for bookie in prod.cluster]
    prod.cluster.start("b1", "b2", "b3")
    journal.set_speed(Speed(latency_ms=200))

    with prod.writing():
        operator.repeat("health", WARNING)
        prod.cluster.start("b4")
        operator.run("readonly on")
        eventually(lambda: prod.run("ledger list --bookie b4:3181"), "the writer has moved")
    operator.prefix = prod.cluster.disks.prefix
    operator.run("doctor disk", ERROR)
    operator.prefix = ()
    journal.set_speed(UNLIMITED)
    operator.run("readonly off")
    prod.run("bookie readonly on b4:3181")  # so that the next writer uses b1
    with prod.writing():
        operator.run("wait-healthy")


@follows("disks.md#swapped-and-stale-disks")
def swapped_and_stale_disks(prod, operator):
    def swap(one, other):
        aside = (prod.data / one).rename(prod.data / "aside")
        (prod.data / other).rename(prod.data / one)
        aside.rename(prod.data / other)

    prod.add("b1", ledgerDirectories=ledger_disks(prod, 2))
    prod.add("b2", "b3")
    prod.write(2)
    prod.cluster.stop("b1")
    shutil.copytree(prod.data / "1", prod.data / "snapshot")
    swap("1", "2")
    operator.run("bookie start", {5})
    swap("1", "2")
    prod.cluster.start("b1")

    prod.write(2)
    prod.cluster.stop("b1")
    swap("1", "snapshot")
    operator.run("doctor", OF_THE_MACHINE)
    prod.cluster.start("b1")
    operator.run("wait-healthy")


@follows("troubleshooting.md#an-index-or-journal-is-corrupt", "troubleshooting.md#a-corrupt-journal")
def corrupt_index_and_journal(prod, operator):
    prod.add("b1", "b2", "b3", **NO_FLUSH)
    prod.write(2)
    prod.cluster.stop("b1")
    for manifest in prod.data.rglob("MANIFEST-*"):
        overwrite(manifest, 0, b"corrupt")
    operator.run("bookie start", {5})
    operator.systemctl("stop")
    operator.run("rebuild ledgers")
    operator.run("rebuild locations")
    operator.run("index verify")
    operator.systemctl("start")
    wait_until_restored(prod)

    ledger_id, _ = prod.write(2)
    prod.cluster["b1"].kill()
    journal, offset = locate(prod.cluster["b1"], "*.txn", prod.acknowledged[ledger_id][100])
    overwrite(journal, offset - 40, b"\xff" * 4)  # the record's size, before the entry's header and digest
    operator.run("bookie start", {5})
    operator.run("journal replay")
    prod.cluster.start("b1")
    wait_until_restored(prod)


@follows(
    "disks.md#scrubbing",
    "disks.md#repair",
    "disks.md#entries-that-cannot-be-repaired",
    "troubleshooting.md#lost-entries",
)
def corrupt_entries(prod, operator):
    prod.add("b1", "b2", "b3")
    prod.write(3)
    prod.cluster.stop()
    overwrite(*locate(prod.cluster["b1"], "current/*.log", prod.acknowledged[0][100]), b"rot")
    prod.cluster.start()
    prod.run("scrub start --all --wait")
    operator.run("scrub status")
    operator.run("scrub start")
    operator.run("scrub pause")
    operator.run("scrub resume")
    operator.repeat("events")

    prod.cluster.stop()
    lost = prod.acknowledged[2].pop(100)
    for bookie in prod.cluster:
        overwrite(*locate(bookie, "current/*.log", lost), b"rot")
    prod.cluster.start()
    assert prod.bkctl.run("scrub", "start", "--all", "--wait").returncode == 7
    operator.repeat("health", ERROR)
    operator.run("ledger diagnose", {7})
    assert "2:100-100" in operator.run("--dry-run")
    operator.run("accept-loss")


@follows("exports.md#export-and-import-ledgers", "exports.md#restore-a-ledger-from-an-export")
def exported_ledger(prod, operator):
    prod.add("b1", "b2", "b3")
    with prod.client() as client:
        prod.append(writer := client.create_ledger(ack_quorum_size=3))
        with without_final_lac():
            writer.abort()
    prod.run("ledger recover 0 --yes")
    operator.run("ledger export")
    operator.run("ledger import")
    prod.cluster.stop()
    payload = prod.acknowledged[0][100]
    for log in prod.home.rglob("current/*.log"):
        log.write_bytes(log.read_bytes().replace(payload, payload.upper()))
    prod.cluster.start()
    assert prod.bkctl.run("ledger", "verify", "0").returncode == 7

    operator.run("ledger import")
    operator.run("ledger verify")


@follows("troubleshooting.md#after-a-power-failure-with-unsynced-journals")
def power_failure(prod, operator):
    prod.add("b1", "b2", "b3", journalSyncData="false", **NO_FLUSH)
    prod.write(1)
    with prod.client() as client:
        writers = [client.create_ledger(ack_quorum_size=3) for _ in range(3)]
        for writer in writers:
            prod.append(writer)
        for _ in range(3):
            prod.append(writers[0], 1)
        for writer in writers:
            with without_final_lac():
                writer.abort()
    for bookie in prod.cluster:
        bookie.kill()
    # The journals lose different tails: entry 200 is left on two bookies, 201 on one, and 202 on none.
    entries = prod.acknowledged[writers[0].ledger_id]
    for entry_id, bookie in enumerate(prod.cluster, 200):
        os.truncate(*locate(bookie, "*.txn", entries[entry_id]))
        dirty = bookie.directory / "1/ledgers/current/DIRTY"
        dirty.write_text(f"{dirty.read_text().split()[0]} an-earlier-boot\n")
    del entries[202]

    prod.cluster.start()
    blocked = [str(writer.ledger_id) for writer in writers]
    assert prod.bkctl.run("ledger", "recover", *blocked, "--yes").returncode == 9  # as applications do
    with prod.writing():  # the runbook must not fence a new writer
        operator.run("ledger list")
        operator.run("ledger recover", {9})
        operator.run("--dry-run")
        operator.run("--confirm")
        operator.run("wait-healthy")


@follows(
    "backup.md#back-up-metadata", "backup.md#restore-metadata", CONFIRM, "backup.md#release-retained-ledgers"
)
def restore(prod, operator):
    zookeeper = prod.use_zookeeper()
    prod.add("b1", "b2", "b3", **AUTORECOVERY)
    prod.write(3)
    prod.bkctl.items("log", "write", "orders", stdin=b"one\ntwo\n")
    with prod.client() as client, client.create_ledger(ack_quorum_size=3) as writer:
        prod.append(writer)
        operator.run("metadata backup")
        prod.append(writer)  # the backup has this ledger as open
    operator.run("metadata verify")
    operator.run("--keep")
    newer = prod.write(2)

    prod.cluster.stop()  # first, because they would otherwise wait for their long sessions to expire
    zookeeper.kill()
    shutil.rmtree(prod.directory / "zookeeper/data")
    zookeeper.start()
    operator.run("metadata restore")
    prod.cluster.start()
    operator.run("ledger recover")
    confirm_full_replication(operator)
    assert f"{newer[0]}-{newer[1]}" in operator.run("--dry-run")
    operator.run("gc release")
    prod.give_up(*newer)
    prod.bkctl.run("health", "--mute", "DISK_SLOW")  # a busy machine can cause it, for 15 minutes
    operator.repeat("health")
    assert prod.write(1)[0] > max(newer)
    assert prod.bkctl.run("log", "read", "orders", "--raw").stdout == b"one\ntwo\n"


@follows("older-metadata.md#older-metadata")
def older_metadata(prod, operator):
    zookeeper = prod.use_zookeeper()
    data, snapshot = prod.directory / "zookeeper/data", prod.directory / "snapshot"
    prod.add("b1", "b2", "b3")
    prod.write(2)
    prod.cluster.stop()
    shutil.copytree(data, snapshot)
    prod.cluster.start()
    newer = prod.write(2)
    prod.cluster.stop()
    zookeeper.kill()
    shutil.rmtree(data)
    snapshot.rename(data)
    zookeeper.start()

    operator.run("bookie start", {3})
    operator.run("gc accept-store")
    prod.cluster.start()
    assert [row["ledger_ids"] for row in prod.run("gc release --all --dry-run")] == [newer] * 3
    prod.give_up(*newer)
    assert prod.write(1)[0] > max(newer)


@follows("backup.md#undo-a-command", "backup.md#restore-single-items")
def deleted_ledgers(prod, operator):
    prod.add("b1", "b2", "b3")
    prod.write(6)
    prod.run(f"metadata backup {prod.directory}/metadata.gz")
    with closing(operator.enter("bkctl ledger delete 3", answers=["1"])) as mistake:
        assert mistake.wait() == 0
    operator.run("undo list")
    operator.run("undo apply")
    operator.run("ledger verify")

    prod.run("ledger delete 5 --confirm 1")
    prod.give_up(5)
    prod.run("gc run --all --wait")
    operator.run("undo apply", {7})

    prod.run("ledger delete 4 --confirm 1")
    operator.run("metadata restore")


@pytest.mark.parametrize("scenario", SECTIONS)
def test_the_runbook_works_as_written(scenario, bkctl, tmp_path):
    with ExitStack() as stack:
        prod = Production(tmp_path, bkctl, stack)
        operator = Operator(prod, SECTIONS[scenario])
        scenario(prod, operator)
        assert [f"{step}: {step.command}" for step in operator.remaining] == []
        prod.assert_nothing_is_lost()


def test_every_runbook_block_belongs_to_a_scenario():
    followed = {step for sections in SECTIONS.values() for section in sections for step in steps_in(section)}
    steps = [step for page in (ROOT / "README.md", *DOCS.rglob("*.md")) for step in steps_of(page)]
    assert [str(step) for step in steps if step.is_runbook and step not in followed] == []
