"""Indexes rebuilt from the files of Apache BookKeeper match its own indexes."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from bkctl.formats.index import LedgerData
from bkctl.offline.entry_logs import log_files
from bkctl.offline.indexes import DbIndex
from bkctl.offline.journals import journal_files
from bkctl.offline.repair.ledgers_rebuild import LedgersRebuild, LedgersRebuilder
from bkctl.offline.repair.locations_rebuild import LocationsRebuild, LocationsRebuilder
from bkctl.storage.fs import OsFs
from tests.support.golden_data import fixture_path
from tests.unit.offline.index_helpers import bookie_of

pytestmark = pytest.mark.slow

DISKS = [("bookies-clean", "b1"), ("bookies-clean", "b2"), ("bookies-clean", "b3"), ("bookie1-sigkill", "b1")]


def copied(tmp_path: Path, disk: tuple[str, ...]) -> Path:
    home = tmp_path / "bookie"
    shutil.copytree(fixture_path(*disk), home)
    return home


def records(current: Path) -> list[bytes]:
    with DbIndex(current, current).locations() as locations:
        return [record for batch in locations.records() for record in batch]


def ledgers(current: Path) -> dict[int, LedgerData]:
    found = {}
    for ledger_id, data in DbIndex(current, current).ledgers():
        assert ledger_id is not None
        assert isinstance(data, LedgerData)
        found[ledger_id] = data
    return found


def rebuild_locations(current: Path) -> LocationsRebuild:
    index = DbIndex(current, current)
    rebuilder = LocationsRebuilder(index, log_files([current]), OsFs(), lambda *_: None, bookie_of(current))
    return rebuilder.rebuild("T", skip_damaged=False)


def rebuild_ledgers(home: Path) -> LedgersRebuild:
    current = home / "ledgers" / "current"
    journals = journal_files([home / "journal" / "current"])
    rebuilder = LedgersRebuilder(
        current, log_files([current]), journals, OsFs(), lambda *_: None, 0, bookie_of(current)
    )
    return rebuilder.rebuild("T", skip_damaged=False)


@pytest.mark.parametrize("disk", DISKS)
@pytest.mark.parametrize("lost", [False, True])
def test_locations_are_those_that_the_bookie_wrote(tmp_path: Path, disk: tuple[str, ...], lost: bool) -> None:
    current = copied(tmp_path, disk) / "ledgers" / "current"
    written = records(current)
    assert len(written) > 600
    if lost:
        (current / "locations").rename(current / "elsewhere")
    report = rebuild_locations(current)
    assert records(current) == written
    assert (report.lost, report.limbo_ledgers) == (0, len(ledgers(current)) if lost else 0)
    assert report.not_compared == ("there is none" if lost else "")
    assert report.backup == (None if lost else current / "locations.BACKUP-T")
    if not lost:
        (current / "locations.BACKUP-T").rename(current / "locations.old")
        (current / "locations").rename(current / "locations.new")
        (current / "locations.old").rename(current / "locations")
        assert records(current) == written


@pytest.mark.parametrize("disk", DISKS)
def test_ledgers_are_those_that_the_bookie_knew_fenced(tmp_path: Path, disk: tuple[str, ...]) -> None:
    home = copied(tmp_path, disk)
    current = home / "ledgers" / "current"
    written = ledgers(current)
    report = rebuild_ledgers(home)
    found = ledgers(current)
    assert {i: found[i] for i in written} == {i: replace(data, fenced=True) for i, data in written.items()}
    journal_only = found.keys() - written.keys()
    assert report.added == len(journal_only) == (3 if disk[0] == "bookie1-sigkill" else 0)
    assert all(found[i] == LedgerData(True, b"") for i in journal_only)
    assert report.backup == current / "ledgers.PREV-T"


@pytest.mark.parametrize("disk", DISKS)
def test_ledgers_without_an_old_index_are_found_from_logs_and_journals(
    tmp_path: Path, disk: tuple[str, ...]
) -> None:
    """Master keys and limbo flags are then unknown, so any key is accepted and all ledgers are in limbo."""
    home = copied(tmp_path, disk)
    current = home / "ledgers" / "current"
    written = ledgers(current)
    (current / "ledgers").rename(home / "ledgers.lost")
    report = rebuild_ledgers(home)
    found = ledgers(current)
    assert found.keys() >= written.keys()
    assert set(found.values()) == {LedgerData(True, b"", limbo=True)}
    assert (report.limbo_ledgers, report.with_key, report.backup) == (len(found), 0, None)
    assert rebuild_locations(current).entries > 600
