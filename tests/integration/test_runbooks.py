"""The runbooks of the manual lead out of the failures that they describe, on real bookie processes.

A scenario names the sections that it follows, produces the failure, and does what the pages ask for in prose,
such as replacing a disk. The commands, the answers to their prompts and their output come from the pages,
with the conventions of test_documented_commands.py. Afterwards, no command of these sections may be left,
and every acknowledged entry must be readable, unless the runbook has given it up.

A block after a comment such as `<!-- runbook: b1 is lost -->` must be in one of these sections.
"""

import os
import shutil
from contextlib import ExitStack, closing

import pytest

from tests.integration.runbooks import Cluster, Operator, steps_in
from tests.integration.small_disk import mounted
from tests.support.hung_disk import Disks, build_library
from tests.support.manual import DOCS, ROOT, steps_of
from tests.support.polling import eventually

ERROR, WARNING = {10}, {11}  # the exit codes of `health`
OF_THE_MACHINE = {0, 10, 11}  # `doctor` also checks the machine's clock and limits
AUTORECOVERY = {"autoRecoveryDaemonEnabled": "true", "lostBookieRecoveryDelay": 3000}
NO_FLUSH = {"flushInterval": 3_600_000}
CONFIRM = "autorecovery.md#confirm-full-replication"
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


def wait_until_restored(cluster, code="DATA_INCOMPLETE"):
    cluster.run(f"cluster wait-healthy --code {code} --bookie b1:3181")


def ledger_disks(cluster, count):
    return ",".join(f"{cluster.data}/{number}/ledgers" for number in range(1, count + 1))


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
def lost_bookie(cluster, operator):
    cluster.add("b1")
    cluster.add("b2", "b3", **AUTORECOVERY)
    cluster.write(3)
    cluster.add("b4")
    operator.repeat("autorecovery status")
    operator.skip("generate systemd")
    operator.skip("autorecovery start")

    cluster.bookies["b1"].kill()
    assert "3 rw, 0 ro, 0 down, 1 lost" in operator.repeat("health", ERROR)
    operator.skip("explain")
    operator.skip("sudo -u")
    cluster.run("bookie readonly on b4:3181")
    operator.run("autorecovery audit")
    operator.repeat("autorecovery list")
    operator.repeat("health", ERROR)
    cluster.run("bookie readonly off b4:3181")
    confirm_full_replication(operator)
    assert cluster.run("ledger list --bookie b1:3181") == []
    operator.run("autorecovery delay")


@follows("maintenance.md#replace-a-lost-bookie", CONFIRM)
def replaced_bookie(cluster, operator):
    cluster.add("b1", "b2", "b3")
    cluster.write(3)
    cluster.bookies["b2"].kill()
    cluster.add("b4")
    eventually(lambda: b"BOOKIE_LOST" in cluster.bkctl.run("health").stdout, "b2 is lost")
    operator.run("bookie decommission")
    confirm_full_replication(operator)
    cluster.run("cluster wait-healthy --code BOOKIE_LOST")


@follows("troubleshooting.md#a-disk-is-full")
def full_disk(cluster, operator):
    disk = cluster.data / "1"
    disk.mkdir(parents=True)
    cluster.stack.enter_context(mounted(disk, 256))
    small_reserves = {"bkctl.ledgerReserveBytes": 1 << 20, "bkctl.queuedAddBytesMax": 1 << 20}
    cluster.add("b1", journalDirectories=disk / "journal", journalMaxBackups=0, **small_reserves)
    cluster.add("b2", "b3")
    expired = cluster.write(4, size_bytes=40_000)
    (garbage,) = cluster.write(1)  # too small a part of its entry log for a compaction
    cluster.write(1, size_bytes=20_000)
    cluster.run("bookie flush b1:3181")
    cluster.run(f"ledger delete {garbage} --confirm 1")
    cluster.run("gc run b1:3181 --wait")
    with (disk / "foreign").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(disk).free - (6 << 20))

    operator.repeat("why-readonly")
    operator.repeat("gc status")
    operator.run("bookie flush")
    operator.run("bookie du")
    operator.run("ledger delete")
    cluster.give_up(garbage, *expired)
    operator.run("gc run")
    operator.repeat("why-readonly")
    cluster.write(1)  # needs all three bookies


@follows("disks.md#failed-directories", "disks.md#bring-back-a-healthy-disk", "disks.md#replace-a-disk")
def failed_disk(cluster, operator):
    cluster.add("b1", ledgerDirectories=ledger_disks(cluster, 3))
    cluster.add("b2", "b3", **AUTORECOVERY)
    cluster.write(6)
    cluster.add("b4")
    cluster.run("bookie flush b1:3181")

    unmounted = (cluster.data / "2").rename(cluster.data / "unmounted")
    eventually(lambda: len(cluster.run("ledger list --bookie b4:3181")) == 2, "its ledgers have moved")
    operator.repeat("health", WARNING)
    operator.run("disk list")
    unmounted.rename(cluster.data / "2")
    operator.run("--keep-data")
    wait_until_restored(cluster, "DIRECTORY_RESTORING")

    cluster.run("autorecovery off")  # so that the bookie itself must fill the new disk
    operator.run("disk offline")
    shutil.rmtree(cluster.data / "3")
    (cluster.data / "3/ledgers").mkdir(parents=True)
    operator.run("disk online")
    operator.run("wait-healthy")
    assert [disk["state"] for disk in cluster.run("disk list b1:3181")] == ["online"] * 3


@follows("troubleshooting.md#a-disk-is-lost")
def lost_disk(cluster, operator):
    cluster.add("b1", "b2", "b3")
    cluster.write(3)
    cluster.stop("b1")
    shutil.rmtree(cluster.data / "1/ledgers/current")
    # Later writes would have removed the journal, whose replay would restore all entries.
    for path in cluster.data.rglob("*.txn"):
        path.unlink()

    operator.run("bookie start", {5})
    operator.systemctl("stop")
    operator.run_until_ready("--accept-empty")
    operator.systemctl("start")
    operator.run("wait-healthy")


@follows("disks.md#slow-disks")
def slow_disk(cluster, operator):
    disks = Disks(build_library(cluster.directory), cluster.home)
    cluster.prefix = disks.prefix
    cluster.add("b1", "b2", "b3")
    disks.slow_down("b1/0", sync_ms=200)

    with cluster.writing():
        operator.repeat("health", WARNING)
        cluster.add("b4")
        operator.run("readonly on")
        eventually(lambda: cluster.run("ledger list --bookie b4:3181"), "the writer has moved")
    operator.prefix = disks.prefix
    operator.run("doctor disk", ERROR)
    operator.prefix = ()
    disks.thaw()
    operator.run("readonly off")
    cluster.run("bookie readonly on b4:3181")  # so that the next writer uses b1
    with cluster.writing():
        operator.run("wait-healthy")


@follows("disks.md#swapped-and-stale-disks")
def swapped_and_stale_disks(cluster, operator):
    def swap(one, other):
        aside = (cluster.data / one).rename(cluster.data / "aside")
        (cluster.data / other).rename(cluster.data / one)
        aside.rename(cluster.data / other)

    cluster.add("b1", ledgerDirectories=ledger_disks(cluster, 2))
    cluster.add("b2", "b3")
    cluster.write(2)
    cluster.stop("b1")
    shutil.copytree(cluster.data / "1", cluster.data / "snapshot")
    swap("1", "2")
    operator.run("bookie start", {5})
    swap("1", "2")
    cluster.start("b1")

    cluster.write(2)
    cluster.stop("b1")
    swap("1", "snapshot")
    operator.run("doctor", OF_THE_MACHINE)
    cluster.start("b1")
    operator.run("wait-healthy")


@follows("troubleshooting.md#an-index-or-journal-is-corrupt", "troubleshooting.md#a-corrupt-journal")
def corrupt_index_and_journal(cluster, operator):
    cluster.add("b1", "b2", "b3", **NO_FLUSH)
    cluster.write(2)
    cluster.stop("b1")
    for manifest in cluster.data.rglob("MANIFEST-*"):
        overwrite(manifest, 0, b"corrupt")
    operator.run("bookie start", {5})
    operator.systemctl("stop")
    operator.run("rebuild ledgers")
    operator.run("rebuild locations")
    operator.run("index verify")
    operator.systemctl("start")
    wait_until_restored(cluster)

    ledger_id, _ = cluster.write(2)
    cluster.bookies["b1"].kill()
    journal, offset = locate(cluster.bookies["b1"], "*.txn", cluster.acknowledged[ledger_id][100])
    overwrite(journal, offset - 40, b"\xff" * 4)  # the record's size, before the entry's header and digest
    operator.run("bookie start", {5})
    operator.run("journal replay")
    cluster.start("b1")
    wait_until_restored(cluster)


@follows(
    "disks.md#scrubbing",
    "disks.md#repair",
    "disks.md#entries-that-cannot-be-repaired",
    "troubleshooting.md#lost-entries",
)
def corrupt_entries(cluster, operator):
    cluster.add("b1", "b2", "b3")
    cluster.write(3)
    cluster.stop()
    overwrite(*locate(cluster.bookies["b1"], "current/*.log", cluster.acknowledged[0][100]), b"rot")
    cluster.start()
    cluster.run("scrub start --all --wait")
    operator.run("scrub status")
    operator.run("scrub start")
    operator.run("scrub pause")
    operator.run("scrub resume")
    operator.repeat("events")

    cluster.stop()
    lost = cluster.acknowledged[2].pop(100)
    for bookie in cluster.bookies.values():
        overwrite(*locate(bookie, "current/*.log", lost), b"rot")
    cluster.start()
    assert cluster.bkctl.run("scrub", "start", "--all", "--wait").returncode == 7
    operator.repeat("health", ERROR)
    operator.run("ledger diagnose", {7})
    assert "2:100-100" in operator.run("--dry-run")
    operator.run("accept-loss")


@follows("backup.md#export-and-import-ledgers", "backup.md#restore-a-ledger-from-an-export")
def exported_ledger(cluster, operator):
    cluster.add("b1", "b2", "b3")
    with cluster.client() as client:
        cluster.append(writer := client.create_ledger(ack_quorum_size=3))
        writer.abort()
    cluster.run("ledger recover 0 --yes")
    operator.run("ledger export")
    operator.run("ledger import")
    cluster.stop()
    payload = cluster.acknowledged[0][100]
    for log in cluster.home.rglob("current/*.log"):
        log.write_bytes(log.read_bytes().replace(payload, payload.upper()))
    cluster.start()
    assert cluster.bkctl.run("ledger", "verify", "0").returncode == 7

    operator.run("--new-ids")
    operator.run("ledger verify")
    cluster.acknowledged[1] = cluster.acknowledged.pop(0)
    cluster.run("ledger delete 0 --confirm 1")
    assert b"--new-ids" in cluster.bkctl.run("ledger", "import", f"{cluster.directory}/ledgers.tar").stderr


@follows("troubleshooting.md#after-a-power-failure-with-unsynced-journals")
def power_failure(cluster, operator):
    cluster.add("b1", "b2", "b3", journalSyncData="false", **NO_FLUSH)
    cluster.write(1)
    with cluster.client() as client:
        writers = [client.create_ledger(ack_quorum_size=3) for _ in range(3)]
        for writer in writers:
            cluster.append(writer)
        for _ in range(3):
            cluster.append(writers[0], 1)
        for writer in writers:
            writer.abort()
    for bookie in cluster.bookies.values():
        bookie.kill()
    # The journals lose different tails: entry 200 is left on two bookies, 201 on one, and 202 on none.
    entries = cluster.acknowledged[writers[0].ledger_id]
    for entry_id, bookie in enumerate(cluster.bookies.values(), 200):
        os.truncate(*locate(bookie, "*.txn", entries[entry_id]))
        dirty = bookie.directory / "1/ledgers/current/DIRTY"
        dirty.write_text(f"{dirty.read_text().split()[0]} an-earlier-boot\n")
    del entries[202]

    cluster.start()
    blocked = [str(writer.ledger_id) for writer in writers]
    assert cluster.bkctl.run("ledger", "recover", *blocked, "--yes").returncode == 9  # as applications do
    with cluster.writing():  # the runbook must not fence a new writer
        operator.run("ledger list")
        operator.run("ledger recover", {9})
        operator.run("--dry-run")
        operator.run("--confirm")
        operator.run("wait-healthy")


@follows(
    "backup.md#back-up-metadata", "backup.md#restore-metadata", CONFIRM, "backup.md#release-retained-ledgers"
)
def restore(cluster, operator):
    zookeeper = cluster.use_zookeeper()
    cluster.add("b1", "b2", "b3", **AUTORECOVERY)
    cluster.write(3)
    cluster.bkctl.items("log", "write", "orders", stdin=b"one\ntwo\n")
    with cluster.client() as client, client.create_ledger(ack_quorum_size=3) as writer:
        cluster.append(writer)
        operator.run("metadata backup")
        cluster.append(writer)  # the backup has this ledger as open
    operator.run("metadata verify")
    operator.run("--keep")
    newer = cluster.write(2)

    cluster.stop()  # first, because they would otherwise wait for their long sessions to expire
    zookeeper.kill()
    shutil.rmtree(cluster.directory / "zookeeper/data")
    zookeeper.start()
    operator.run("metadata restore")
    cluster.start()
    confirm_full_replication(operator)
    assert f"{newer[0]}-{newer[1]}" in operator.run("--dry-run")
    operator.run("gc release")
    cluster.give_up(*newer)
    cluster.bkctl.run("health", "--mute", "DISK_SLOW")  # a busy machine can cause it, for 15 minutes
    operator.repeat("health")
    cluster.run(f"ledger recover {writer.ledger_id} --yes")  # as its application does
    assert cluster.write(1)[0] > max(newer)
    assert cluster.bkctl.run("log", "read", "orders", "--raw").stdout == b"one\ntwo\n"


@follows("backup.md#older-metadata")
def older_metadata(cluster, operator):
    zookeeper = cluster.use_zookeeper()
    data, snapshot = cluster.directory / "zookeeper/data", cluster.directory / "snapshot"
    cluster.add("b1", "b2", "b3")
    cluster.write(2)
    cluster.stop()
    shutil.copytree(data, snapshot)
    cluster.start()
    newer = cluster.write(2)
    cluster.stop()
    zookeeper.kill()
    shutil.rmtree(data)
    snapshot.rename(data)
    zookeeper.start()

    operator.run("bookie start", {3})
    operator.run("gc accept-store")
    cluster.start()
    assert [row["ledger_ids"] for row in cluster.run("gc release --all --dry-run")] == [newer] * 3
    cluster.give_up(*newer)
    assert cluster.write(1)[0] > max(newer)


@follows("backup.md#undo-a-command", "backup.md#restore-single-items")
def deleted_ledgers(cluster, operator):
    cluster.add("b1", "b2", "b3")
    cluster.write(6)
    cluster.run(f"metadata backup {cluster.directory}/metadata.gz")
    with closing(operator.enter("bkctl ledger delete 3", answers=["1"])) as mistake:
        assert mistake.wait() == 0
    operator.run("undo list")
    operator.run("undo apply")
    operator.run("ledger verify")

    cluster.run("ledger delete 5 --confirm 1")
    cluster.give_up(5)
    cluster.run("gc run --all --wait")
    operator.run("undo apply", {7})

    cluster.run("ledger delete 4 --confirm 1")
    operator.run("metadata restore")


@pytest.mark.parametrize("scenario", SECTIONS)
def test_the_runbook_works_as_written(scenario, bkctl, tmp_path):
    with ExitStack() as stack:
        cluster = Cluster(tmp_path, bkctl, stack)
        operator = Operator(cluster, SECTIONS[scenario])
        scenario(cluster, operator)
        assert [f"{step}: {step.command}" for step in operator.remaining] == []
        cluster.assert_nothing_is_lost()


def test_every_runbook_block_belongs_to_a_scenario():
    followed = {step for sections in SECTIONS.values() for section in sections for step in steps_in(section)}
    steps = [step for page in (ROOT / "README.md", *DOCS.rglob("*.md")) for step in steps_of(page)]
    assert [str(step) for step in steps if step.is_runbook and step not in followed] == []
