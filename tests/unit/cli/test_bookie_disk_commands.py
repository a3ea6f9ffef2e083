"""`bkctl bookie du`, `why-readonly` and `expand`, on disks that Apache BookKeeper and bkctl wrote."""

import re
import shutil
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from bkctl.config.bookie import BookieSettings
from bkctl.formats import cookie as cookie_format
from bkctl.metadata.store import MetadataStore
from bkctl.server.environment import Environment
from bkctl.server.start_stop import start_bookie
from bkctl.storage.fs import OsFs
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, Segment
from tests.support.embedded_bookie import Wire, add, entry, read, settings_for
from tests.unit.cli.conftest import Bkctl, Result
from tests.unit.cli.metadata_fixtures import in_store
from tests.unit.cli.results import items
from tests.unit.offline.bookie_disks import DB, IDX, changed_ledgers, copied, untouched
from tests.unit.pulsar.broker_bytes import made_for

pytestmark = pytest.mark.slow

# -- du -------------------------------------------------------------------------------------------


def used(bkctl: Bkctl, current: Path, *arguments: str) -> list[dict[str, Any]]:
    with untouched(current):
        return items(bkctl("bookie", "du", "-l", str(current), "-o", "json", *arguments))


@pytest.mark.parametrize("disk", [DB, IDX])
def test_du_adds_up_what_the_logs_hold(bkctl: Bkctl, tmp_path: Path, disk: tuple[str, ...]) -> None:
    current = copied(tmp_path, disk)
    logs = items(bkctl("gc", "explain", "-l", str(current), "-o", "json"))
    total = sum(log["entry_bytes"] for log in logs)
    rows = used(bkctl, current)
    sizes = [row["size_bytes"] for row in rows]
    assert sum(sizes) == total > 0
    assert sizes == sorted(sizes, reverse=True)
    assert sum(row["share"] for row in rows) == pytest.approx(1)
    by_log = used(bkctl, current, "--by", "log")
    assert sum(row["live_bytes"] + row["dead_bytes"] for row in by_log) == total
    parts = ("live_bytes", "dead_bytes", "other_bytes")
    assert [sum(row[part] for part in parts) for row in by_log] == [row["size_bytes"] for row in by_log]
    for by in ("state", "age"):
        groups = used(bkctl, current, "--by", by)
        assert sum(group["size_bytes"] for group in groups) == total
        assert sum(group["ledgers"] for group in groups) == len(rows)


def test_du_distinguishes_garbage_deleted_and_known_ledgers(bkctl: Bkctl, tmp_path: Path, uri: str) -> None:
    current = copied(tmp_path, DB)
    rows = used(bkctl, current)
    assert {row["state"] for row in rows} == {"unknown"}
    largest = rows[0]["ledger_id"]
    with changed_ledgers(current) as index:
        index.load()
        index.write({}, [largest])
    states = {row["ledger_id"]: row["state"] for row in used(bkctl, current, "-u", uri)}
    assert states.pop(largest) == "garbage"
    assert set(states.values()) == {"deleted"}  # nothing of them is in this metadata store
    groups = {row["name"]: row for row in used(bkctl, current, "--by", "state", "-u", uri)}
    assert groups["garbage"]["size_bytes"] == rows[0]["size_bytes"]
    assert groups["deleted"]["ledgers"] == len(states)


def test_du_and_gc_explain_name_owners(bkctl: Bkctl, tmp_path: Path, uri: str) -> None:
    current = copied(tmp_path, DB)
    rows = used(bkctl, current)
    sizes = {row["ledger_id"]: row["size_bytes"] for row in rows}
    largest, second, *others = sizes
    orders = made_for("managed-ledger", managed_ledger="public/default/persistent/orders", cursor="s")

    async def store_metadata(store: MetadataStore) -> None:
        for ledger_id, custom_metadata in ((largest, orders), (second, {"application": b"mine"})):
            metadata = LedgerMetadata(
                1, 1, 1, (Segment(EntryId(0), (BookieId("b"),)),), custom_metadata=custom_metadata
            )
            await store.ledgers.create(metadata, LedgerId(ledger_id), creator_token=1)

    in_store(uri, store_metadata)
    topic, cursor = "persistent://public/default/orders", "persistent://public/default/orders cursor s"
    assert [row["owner"] for row in used(bkctl, current, "-u", uri)[:3]] == [cursor, "mine", None]
    for by, name in (("topic", topic), ("namespace", "public/default")):
        groups = {row["name"]: row["size_bytes"] for row in used(bkctl, current, "--by", by, "-u", uri)}
        deleted = sum(sizes[ledger_id] for ledger_id in others)
        assert groups == {name: sizes[largest], "other": sizes[second], "deleted": deleted}
    log = max(items(bkctl("gc", "explain", "-l", str(current), "-o", "json")), key=lambda row: row["ledgers"])
    words = "gc", "explain", log["path"], "-l", str(current), "-u", uri, "-o", "json"
    assert cursor in {row["owner"] for row in items(bkctl(*words))}


def test_du_continues_when_the_metadata_store_cannot_be_reached(bkctl: Bkctl, tmp_path: Path) -> None:
    current = copied(tmp_path, DB)
    result = bkctl("bookie", "du", "-l", str(current), "-u", f"sqlite://{tmp_path}/none.db", "-o", "json")
    assert {row["state"] for row in items(result)} == {"unknown"}
    assert "states of ledgers are unknown" in result.err


@pytest.mark.parametrize("by", ["ledger", "log"])
def test_du_of_a_corrupt_log_is_incomplete(bkctl: Bkctl, tmp_path: Path, by: str) -> None:
    current = copied(tmp_path, DB)
    (current / "ff.log").write_bytes(b"not an entry log" * 200)
    result = bkctl("bookie", "du", "-l", str(current), "--by", by, "-o", "json")
    assert (bool(items(result, 9)), "ff.log is corrupt" in result.err) == (True, True)


def test_du_needs_a_ledger_directory(bkctl: Bkctl, tmp_path: Path) -> None:
    assert bkctl("bookie", "du").code == 2
    assert bkctl("bookie", "du", "-l", str(tmp_path / "none")).code == 3


# -- why-readonly ---------------------------------------------------------------------------------


def test_why_readonly_reports_nothing_for_a_healthy_cluster(bkctl: Bkctl, uri: str) -> None:
    result = bkctl("bookie", "why-readonly", "-u", uri, "-o", "json")
    assert items(result) == []
    assert "no bookie is read-only" in result.err
    assert bkctl("bookie", "why-readonly", "b1:3181", "-u", uri).code == 3


def test_why_readonly_checks_the_directories_of_this_machine(bkctl: Bkctl, uri: str, tmp_path: Path) -> None:
    conf = configured(tmp_path, uri, 1)
    ran(uri, conf)
    with conf.open("a") as file:
        file.write("diskUsageThreshold=0.0101\ndiskUsageWarnThreshold=0.01\nforceReadOnlyBookie=true\n")
    rows = items(bkctl("bookie", "why-readonly", "-c", str(conf), "-u", uri, "-o", "json"))
    assert {(row["bookie_id"], row["state"]) for row in rows} == {("bookie-1", "lost")}
    reasons = {row["source"]: row["reason"] for row in reversed(rows)}
    assert reasons["directories"] == "forceReadOnlyBookie"
    assert reasons["metadata"].startswith("it is not registered")
    (full,) = [row for row in rows if "ledger directory" in row["reason"]]
    assert "diskUsageThreshold is 1.0%" in full["reason"]
    assert "delete ledgers" in full["remedy"]


# -- expand ---------------------------------------------------------------------------------------


def configured(tmp_path: Path, uri: str, ledgers: int, **more: str) -> Path:
    """A configuration with this many ledger directories."""
    directories = ",".join(f"{tmp_path}/ledgers-{n}" for n in range(ledgers))
    conf = tmp_path / "bk.conf"
    lines = {
        "metadataServiceUri": uri,
        "bookieId": "bookie-1",
        "advertisedAddress": "127.0.0.1",
        "allowLoopback": "true",
        "journalDirectories": f"{tmp_path}/journal",
        "ledgerDirectories": directories,
        **more,
    }
    conf.write_text("".join(f"{key}={value}\n" for key, value in lines.items()))
    return conf


def settings_of(conf: Path) -> BookieSettings:
    lines = dict(line.split("=", 1) for line in conf.read_text().splitlines())
    return settings_for(conf.parent, **(lines | {"dbStorage_writeCacheMaxSizeMb": "16"}))


def ran(uri: str, conf: Path, work: Callable[[Wire], Awaitable[None]] | None = None) -> None:
    """A bookie, from its start to its stop."""

    async def scenario(store: MetadataStore) -> None:
        server = await start_bookie(settings_of(conf), store, Environment(OsFs()))
        try:
            if work is not None:
                await work(await Wire.to(server))
        finally:
            await server.stop()
            while Wire.opened:
                await Wire.opened.pop().close()

    in_store(uri, scenario)


async def add_two(wire: Wire) -> None:
    assert [(await wire.ask(add(ledger, 0))).rc for ledger in (2, 3)] == [0, 0]


async def read_two(wire: Wire) -> None:
    for ledger in (2, 3):
        assert (await wire.ask(read(ledger, 0))).entry == entry(ledger, 0)


def expanded(bkctl: Bkctl, conf: Path, *arguments: str) -> Result:
    return bkctl("bookie", "expand", "-c", str(conf), "-o", "json", *arguments)


def test_an_empty_bookie_gets_directories_and_starts_with_them(
    bkctl: Bkctl, uri: str, tmp_path: Path
) -> None:
    ran(uri, configured(tmp_path, uri, 1))
    conf = configured(tmp_path, uri, 2)
    old = (tmp_path / "ledgers-0/current/VERSION").read_bytes()
    (planned,) = items(expanded(bkctl, conf, "--dry-run"))
    assert (planned["state"], planned["added"]) == ("planned", [f"{tmp_path}/ledgers-1"])
    assert (tmp_path / "ledgers-0/current/VERSION").read_bytes() == old
    assert not (tmp_path / "ledgers-1").exists()
    assert expanded(bkctl, conf).code == 4  # nobody agreed

    (row,) = items(expanded(bkctl, conf, "--yes"))
    assert row["state"] == "expanded"
    assert [Path(path).read_bytes() for path in row["backups"]] == [old, old]  # the journal's, too
    for name in ("journal", "ledgers-0", "ledgers-1"):
        cookie = cookie_format.decode((tmp_path / name / "current/VERSION").read_bytes())
        assert cookie.ledger_dirs == f"2\t{tmp_path}/ledgers-0\t{tmp_path}/ledgers-1"
    ran(uri, conf, add_two)
    ran(uri, conf, read_two)
    assert items(expanded(bkctl, conf))[0]["state"] == "unchanged"


def test_a_bookie_with_ledgers_is_not_expanded(bkctl: Bkctl, uri: str, tmp_path: Path) -> None:
    """Ledger 3 would be looked for in the second directory; also while only the journal has it."""
    conf = configured(tmp_path, uri, 1)
    ran(uri, conf, add_two)
    refused = expanded(bkctl, configured(tmp_path, uri, 2), "--yes")
    assert refused.code == 4
    assert re.search(r"has ledgers \(3…\).*ID % 2", refused.err)
    assert f"config set --yes -c {conf} ledgerDirectories={tmp_path}/ledgers-0\n" in refused.err
    assert "would gain no space" in refused.err  # both directories are on one disk
    assert not (tmp_path / "ledgers-1").exists()
    ran(uri, configured(tmp_path, uri, 1), read_two)


def test_the_steps_for_a_new_disk_follow_includes_and_avoid_used_ports(
    bkctl: Bkctl, uri: str, tmp_path: Path
) -> None:
    ran(uri, configured(tmp_path, uri, 1), add_two)
    included, conf = configured(tmp_path, uri, 2), tmp_path / "main.conf"
    conf.write_text(f"bkctl.adminPort=3182\ninclude={included}\n")
    (tmp_path / "bookie-5000.conf").write_text("bookiePort=5000\nhttpServerPort=8082\n")
    printed = expanded(bkctl, conf, "--yes").err
    assert f"config set --yes -c {included} ledgerDirectories={tmp_path}/ledgers-0\n" in printed
    assert f"replace the include of {included}" in printed
    assert "bookiePort=3184 bkctl.adminPort=3185 httpServerPort=8083" in printed


def test_a_ledger_that_only_the_journal_has_counts_too(bkctl: Bkctl, uri: str, tmp_path: Path) -> None:
    ran(uri, configured(tmp_path, uri, 1), add_two)
    current = tmp_path / "ledgers-0/current"
    for name in ("ledgers", "locations"):
        shutil.rmtree(current / name)
    for path in [*current.glob("*.log"), current / "lastMark"]:
        path.unlink()
    refused = expanded(bkctl, configured(tmp_path, uri, 2), "--yes")
    assert (refused.code, "has ledgers" in refused.err) == (4, True), refused.err


def test_an_interrupted_expansion_is_finished_by_the_next(bkctl: Bkctl, uri: str, tmp_path: Path) -> None:
    ran(uri, configured(tmp_path, uri, 1))
    before = (tmp_path / "ledgers-0/current/VERSION").read_bytes()
    conf = configured(tmp_path, uri, 2)
    assert expanded(bkctl, conf, "--yes").code == 0
    (tmp_path / "ledgers-0/current/VERSION").write_bytes(before)  # as if it had stopped before this one

    async def metadata_too(store: MetadataStore) -> None:
        (bookie_id,) = await store.cookies.list()
        await store.cookies.update(bookie_id, cookie_format.decode(before), -1)

    in_store(uri, metadata_too)
    (row,) = items(expanded(bkctl, conf, "--yes"))
    assert row["state"] == "expanded"
    ran(uri, conf, add_two)


def _not_empty(tmp_path: Path, uri: str) -> Path:
    (tmp_path / "ledgers-1").mkdir()
    (tmp_path / "ledgers-1/photo.jpg").touch()
    return configured(tmp_path, uri, 2)


def _in_front(tmp_path: Path, uri: str) -> Path:
    return configured(tmp_path, uri, 1, ledgerDirectories=f"{tmp_path}/new,{tmp_path}/ledgers-0")


def _another_journal(tmp_path: Path, uri: str) -> Path:
    return configured(tmp_path, uri, 2, journalDirectories=f"{tmp_path}/journal,{tmp_path}/journal-2")


def _one_less(tmp_path: Path, uri: str) -> Path:
    return configured(tmp_path, uri, 1, ledgerDirectories=f"{tmp_path}/new")


@pytest.mark.parametrize("change", [_not_empty, _in_front, _another_journal, _one_less])
def test_other_changes_of_directories_are_refused(
    bkctl: Bkctl, uri: str, tmp_path: Path, change: Callable[[Path, str], Path]
) -> None:
    ran(uri, configured(tmp_path, uri, 1))
    conf = change(tmp_path, uri)
    versions = {path: path.read_bytes() for path in tmp_path.rglob("VERSION")}
    result = expanded(bkctl, conf, "--yes")
    assert result.code == 8, result.err
    assert {path: path.read_bytes() for path in tmp_path.rglob("VERSION*")} == versions


def test_a_bookie_that_never_started_is_not_expanded(bkctl: Bkctl, uri: str, tmp_path: Path) -> None:
    assert expanded(bkctl, configured(tmp_path, uri, 2), "--yes").code == 3
