"""`bkctl metadata backup|restore|diff|verify`, with an SQLite store. tests/integration has real ledgers."""

import gzip
import json
import stat
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest

from bkctl.formats.cookie import make_cookie
from bkctl.metadata import copying
from bkctl.metadata.drivers.sqlite import SqliteTree
from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId, MetadataState
from tests.support.sweeps import sweep
from tests.unit.cli.conftest import Bkctl, Result
from tests.unit.cli.json_output import items
from tests.unit.cli.metadata_fixtures import (
    backup,
    create_ledgers,
    full,
    in_store,
    tree_of,
)

pytestmark = pytest.mark.slow

__all__ = ["backup", "full"]  # fixtures


@pytest.mark.parametrize("initialised", [False, True])
def test_restored_into_an_empty_cluster_it_is_the_same(
    bkctl: Bkctl, full: str, backup: Path, tmp_path: Path, initialised: bool
) -> None:
    new = f"sqlite://{tmp_path}/new.db"
    if initialised:
        assert bkctl("cluster", "init", "-u", new).code == 0
    (planned,) = items(bkctl, "metadata", "restore", str(backup), "--plan", "-u", new)
    assert planned["state"] == "missing"
    assert (tmp_path / "new.db").exists() is initialised, "a plan writes nothing"
    assert bkctl("metadata", "restore", str(backup), "--no-input", "-u", new).code == 4
    (done,) = items(bkctl, "metadata", "restore", str(backup), "--yes", "-u", new)
    assert (done["state"], done["ledgers"]) == ("complete", 6)
    assert tree_of(new) == tree_of(full)


@pytest.mark.usefixtures("addressed_advice")
@pytest.mark.parametrize("state", [MetadataState.OPEN, MetadataState.CLOSED])
def test_a_restore_shows_how_to_recover_the_ledgers_that_were_open(bkctl, uri, tmp_path, state) -> None:
    create_ledgers(uri, [MetadataState.CLOSED, state])
    file, new = str(tmp_path / "backup.gz"), f"sqlite://{tmp_path}/new.db"
    assert bkctl("metadata", "backup", file, "-u", uri).code == 0
    restored = bkctl("metadata", "restore", file, "--yes", "-u", new)
    pipe = f"bkctl -u {new} ledger list --state in_recovery -o name | bkctl -u {new} ledger recover - --yes"
    assert (pipe in restored.err) == (state is MetadataState.OPEN)


@pytest.mark.parametrize("had_ledgers", [False, True])
def test_new_ledgers_do_not_get_the_ids_of_those_that_are_younger_than_the_backup(
    bkctl: Bkctl, uri: str, tmp_path: Path, had_ledgers: bool
) -> None:
    """Bookies still have the entries of these, and would give them to readers of the new ones."""
    if had_ledgers:
        create_ledgers(uri, [MetadataState.CLOSED] * 2)
    assert bkctl("metadata", "backup", str(tmp_path / "backup.gz"), "-u", uri).code == 0
    younger = create_ledgers(uri, [MetadataState.OPEN] * 3)
    new = f"sqlite://{tmp_path}/new.db"
    assert bkctl("metadata", "restore", str(tmp_path / "backup.gz"), "--yes", "-u", new).code == 0
    assert create_ledgers(new, [MetadataState.OPEN])[0] > max(younger)


@pytest.mark.parametrize(
    ("before", "passed_s", "left_out"),
    [
        (0, 0, 1_000),
        (9, -9, 1_000),
        (9, 3_600, 36_000),
        (9, 1e9, 50_000),
        (9_000, 1e9, 90_000),
        (10**6, 1e9, 10**6),
    ],
)
def test_the_older_a_backup_the_more_ids_are_left_out(before: int, passed_s: float, left_out: int) -> None:
    noon_s = 1_769_860_800
    given = copying.estimate_issued_ids(before, "2026-01-31T12:00:00.000Z", noon_s + passed_s)
    assert given == before + left_out


@pytest.mark.system
def test_a_restore_that_was_killed_continues(
    bkctl: Bkctl, full: str, backup: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After each second write, as if the process had ended there."""
    monkeypatch.setattr("bkctl.operations.metadata.restore.ITEMS_AT_ONCE", 1)
    create, left = SqliteTree.create, 0

    async def dying(tree: SqliteTree, path: str, data: bytes = b"", **how: Any) -> str:
        nonlocal left
        if not left:
            raise KeyboardInterrupt
        made = await create(tree, path, data, **how)
        left -= 1
        return made

    monkeypatch.setattr(SqliteTree, "create", dying)
    # The history is written after the restore has finished.
    monkeypatch.setattr("bkctl.metadata.event_history.EventHistory.append", AsyncMock())
    restore = ["metadata", "restore", str(backup), "--yes", "-u", f"sqlite://{tmp_path}/new.db"]
    found = []
    for _ in range(50):
        left = 2
        ended = bkctl(*restore).code
        if ended == 0:
            break
        found.append(bkctl("ledger", "list", "-u", restore[-1]).code)
        assert ended == 130
    monkeypatch.setattr(SqliteTree, "create", create)
    assert len(found) > 10
    assert set(found[:-1]) == {3}, "until the end there is no cluster"
    assert tree_of(restore[-1]) == tree_of(full)


def test_a_part_comes_back_into_a_cluster_in_use(bkctl: Bkctl, full: str, backup: Path) -> None:
    async def lose(store: MetadataStore) -> None:
        await store.cookies.delete(BookieId("b1:3181"))
        await store.underreplication.set_enabled(on=True)

    before = tree_of(full)
    in_store(full, lose)
    assert bkctl("ledger", "delete", "2", "--confirm", "1", "-u", full).code == 0
    changes = items(bkctl, "metadata", "diff", str(backup), "-u", full, code=10)
    assert [(row["kind"], row["name"], row["change"]) for row in changes] == [
        ("ledger", "2", "deleted"),
        ("setting", "disable", "deleted"),
        ("cookie", "b1:3181", "deleted"),
    ]
    parts = ["--only", "cookie", "--only", "setting"]
    assert bkctl("metadata", "restore", str(backup), *parts, "--yes", "-u", full).code == 0
    assert before.items() - tree_of(full).items() == {
        ("/ledgers/00/0000/L0002", before["/ledgers/00/0000/L0002"])
    }
    (step,) = items(bkctl, "metadata", "restore", str(backup), "--ledger", "2", "--yes", "-u", full, code=7)
    assert step["state"] == "stays", "no bookie has its entries"
    assert bkctl("ledger", "delete", "0", "--confirm", "1", "-u", full).code == 0
    (step,) = items(bkctl, "metadata", "restore", str(backup), "--ledger", "0", "--plan", "-u", full, code=8)
    assert step["reason"] == "it was not closed when it was saved, so its end may be on other bookies"


def test_a_cluster_with_other_ledgers_is_left_alone(bkctl: Bkctl, full: str, backup: Path) -> None:
    create_ledgers(full, [MetadataState.OPEN])
    before = tree_of(full)
    result = bkctl("metadata", "restore", str(backup), "--yes", "-u", full)
    assert (result.code, "is not empty: /ledgers/00/0000/L0005 is not in the backup" in result.err) == (
        8,
        True,
    )
    assert tree_of(full) == before


def damaged(backup: Path, how: str) -> None:
    data = backup.read_bytes()
    if how == "cut off":
        backup.write_bytes(data[: len(data) // 2])
    elif how == "no gzip":
        backup.write_bytes(b"nothing")
    else:
        lines = gzip.decompress(data).splitlines(keepends=True)
        changed = {
            "a line less": lines[:5] + lines[6:],
            "without its end": lines[:-1],
            "another value": [*lines[:5], lines[5].replace(b'"version":0', b'"version":1'), *lines[6:]],
            "another format": [lines[0].replace(b"metadata-1", b"metadata-3"), *lines[1:]],
            "no JSON": [*lines[:5], b"{\n", *lines[6:]],
        }[how]
        assert changed != lines
        backup.write_bytes(gzip.compress(b"".join(changed)))


@sweep(
    "how",
    ["cut off", "no gzip", "a line less", "without its end", "another value", "another format", "no JSON"],
)
def test_a_corrupt_backup_writes_nothing(bkctl: Bkctl, backup: Path, tmp_path: Path, how: str) -> None:
    damaged(backup, how)
    told: list[Result] = [
        bkctl("metadata", "restore", str(backup), "--yes", "-u", f"sqlite://{tmp_path}/new.db"),
        bkctl("metadata", "verify", str(backup)),
    ]
    for result in told:
        assert (result.code, result.err.count("\n"), str(backup) in result.err) == (7, 1, True), result
    assert not (tmp_path / "new.db").exists()


def test_a_backup_is_private_complete_and_never_written_over(bkctl: Bkctl, full: str, backup: Path) -> None:
    assert stat.S_IMODE(backup.stat().st_mode) == 0o600
    assert bkctl("metadata", "verify", str(backup)).code == 0
    assert bkctl("metadata", "backup", str(backup), "-u", full).code == 8
    assert not backup.with_name("backup.gz.part").exists()
    lines = [json.loads(line) for line in gzip.decompress(backup.read_bytes()).splitlines()]
    assert (lines[0]["format"], lines[-1]["nodes"]) == ("bkctl-metadata-1", len(lines) - 2)


def test_what_is_wrong_in_a_store_is_listed(bkctl: Bkctl, full: str) -> None:
    async def damage(store: MetadataStore) -> None:
        await store.tree.set("/ledgers/00/0000/L0001", b"nothing", 0)
        await store.tree.create("/ledgers/00/0000/M0001", b"something")
        cookie = make_cookie("b2:3181", ["/j"], ["/l"], "another")
        await store.cookies.create(BookieId("b2:3181"), cookie)

    assert items(bkctl, "metadata", "verify", "-u", full) == []
    in_store(full, damage)
    rows = items(bkctl, "metadata", "verify", "-u", full, code=7)
    assert [(row["kind"], row["name"]) for row in rows] == [
        ("ledger", "1"),
        ("other", "/ledgers/00/0000/M0001"),
        ("cookie", "b2:3181"),
    ]


def test_counting_continues_behind_the_ids_that_were_given_out(bkctl: Bkctl, uri: str) -> None:
    async def count(store: MetadataStore) -> None:
        await copying.advance_id_counter(store.tree, "/ledgers/idgen", 1_234)

    in_store(uri, count)
    assert create_ledgers(uri, [MetadataState.OPEN]) == [1_234]
