"""Commands that know that their result is incomplete exit with 9."""

import shutil
from collections.abc import Sequence
from pathlib import Path

import pytest

from bkctl.errors import MetadataAccessError
from bkctl.metadata.drivers.sqlite import SqliteTree
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.metadata_fixtures import in_store
from tests.unit.offline.bookie_disks import DB, copied

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("to", [(), ("--to",)])
def test_a_backup_that_may_lack_streams(
    bkctl: Bkctl, uri: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, to: tuple[str, ...]
) -> None:
    in_store(uri, lambda store: store.tree.create("/secret"))
    get_many = SqliteTree.get_many

    async def guarded(tree: SqliteTree, paths: Sequence[str]) -> object:
        if "/secret" in paths:
            raise MetadataAccessError("no access")
        return await get_many(tree, paths)

    monkeypatch.setattr(SqliteTree, "get_many", guarded)
    words = ("metadata", "backup", "-q", "-u", uri, *to)
    result = bkctl(*words, str(tmp_path / "first"))
    assert (result.code, "no permission to read /secret" in result.err) == (9, True)
    assert (tmp_path / "first").exists()
    assert bkctl(*words, str(tmp_path / "second"), "--skip-unreadable").code == 0


def test_a_check_of_the_locations_without_the_ledgers(bkctl: Bkctl, tmp_path: Path) -> None:
    current = copied(tmp_path, DB)
    words = ("index", "verify", "--only", "locations", "-l", str(current))
    assert bkctl(*words).code == 0
    shutil.rmtree(current / "ledgers")
    (current / "ledgers").mkdir()
    (current / "ledgers" / "CURRENT").write_text("corrupt")
    result = bkctl(*words)
    assert (result.code, "not checked: whether the ledgers are known" in result.err) == (9, True)


@pytest.mark.parametrize("options", [(), ("--count",)])
def test_the_markers_of_a_bookie_beside_a_corrupt_one(
    bkctl: Bkctl, uri: str, options: tuple[str, ...]
) -> None:
    path = "underreplication/ledgers/0000/0000/0000/0007/urL0000000007"
    in_store(uri, lambda store: store.tree.create(f"{store.root}/{path}", b"\xff corrupt", parents=True))
    in_store(uri, lambda store: store.tree.create(f"{store.root}/available/b1:3181", parents=True))
    assert bkctl("autorecovery", "list", "--bookie", "b1:3181", *options, "-u", uri).code == 9


def test_a_status_that_has_not_counted_all_ledgers(
    bkctl: Bkctl, uri: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert bkctl("autorecovery", "status", "-u", uri).code == 0
    monkeypatch.setattr("bkctl.operations.status.autorecovery.under_replicated", lambda _snapshot: None)
    result = bkctl("autorecovery", "status", "-u", uri)
    assert (result.code, "the count may be too low" in result.err) == (9, True)
