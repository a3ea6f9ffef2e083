"""`bkctl bookie layout`: upgrade and rollback of very old directories."""

import json
import shutil
from pathlib import Path

import pytest

from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, Segment
from tests.support.golden_data import fixture_path
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.metadata_fixtures import in_store
from tests.unit.offline.bookie_disks import untouched

pytestmark = pytest.mark.slow


@pytest.fixture
def home(tmp_path: Path, uri: str) -> Path:
    """A bookie with layout 2: all its files are directly in its directories."""
    home = tmp_path / "b1"
    for name in ("journal", "ledgers"):
        shutil.copytree(fixture_path("bookie-sorted", name, "current"), home / name)
        (home / name / "VERSION").write_text("2\n")
    (home / "conf").write_text(
        f"journalDirectories={home}/journal\nledgerDirectories={home}/ledgers\nbookieId=b1\n"
        f"metadataServiceUri={uri}\n"
    )
    return home


def layout(bkctl: Bkctl, home: Path, verb: str, *flags: str, code: int = 0) -> list[tuple[str, int]]:
    """(state, files) of both directories."""
    result = bkctl("bookie", "layout", verb, "-c", str(home / "conf"), "-o", "json", *flags)
    assert result.code == code, result.err
    return [(row["state"], row["files"]) for row in json.loads(result.out)["items"]] if not code else []


def test_an_upgrade_can_be_taken_back_until_it_is_final(bkctl: Bkctl, home: Path) -> None:
    before = {path: path.read_bytes() for path in home.rglob("*") if path.is_file()}
    with untouched(home):
        layout(bkctl, home, "upgrade", code=4)
        layout(bkctl, home, "finalize", "--yes", code=8)
    assert layout(bkctl, home, "upgrade", "--yes") == [("upgraded", 1), ("upgraded", 12)]
    assert layout(bkctl, home, "upgrade", "--yes") == [("not changed", 0)] * 2
    assert bkctl("cookie", "diff", "-c", str(home / "conf")).code == 0
    assert bkctl("index", "convert", "--to", "db", "-c", str(home / "conf"), "--yes").code == 0
    (home / "ledgers/current/lastMark").write_bytes(bytes(16))  # as a bookie does, in place
    with untouched(home / "ledgers"):
        layout(bkctl, home, "rollback", "--yes", code=4)
    assert layout(bkctl, home, "rollback", "--confirm", "b1") == [("rolled back", 1), ("rolled back", 12)]
    assert {path: path.read_bytes() for path in home.rglob("*") if path.is_file()} == before
    assert bkctl("cookie", "list", "-c", str(home / "conf")).out.count("b1") == 0

    layout(bkctl, home, "upgrade", "--yes")
    assert layout(bkctl, home, "finalize", "--yes") == [("finalized", 1), ("finalized", 12)]
    assert [path.name for path in (home / "ledgers").iterdir()] == ["current"]
    assert bkctl("index", "verify", "-l", str(home / "ledgers")).code == 0
    with untouched(home):
        layout(bkctl, home, "rollback", "--confirm", "b1", code=8)  # nothing to go back to


def test_a_rollback_deletes_a_last_replica_only_with_accept_loss(bkctl: Bkctl, home: Path, uri: str) -> None:
    layout(bkctl, home, "upgrade", "--yes")
    metadata = LedgerMetadata(1, 1, 1, (Segment(EntryId(0), (BookieId("b1"),)),))
    in_store(uri, lambda store: store.ledgers.create(metadata, LedgerId(1000), creator_token=1))
    with untouched(home / "ledgers"):
        layout(bkctl, home, "rollback", "--confirm", "b1", code=4)
    assert layout(bkctl, home, "rollback", "--confirm", "b1", "--accept-loss")[0] == ("rolled back", 1)


def test_an_interrupted_upgrade_continues(bkctl: Bkctl, home: Path) -> None:
    layout(bkctl, home, "upgrade", "--yes")
    shutil.move(home / "ledgers/current", home / "ledgers/current.NEW-T")
    assert layout(bkctl, home, "upgrade", "--yes") == [("not changed", 0), ("upgraded", 12)]
    assert not (home / "ledgers/current.NEW-T").exists()
