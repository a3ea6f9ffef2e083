"""A bookie with several ledger directories: every entry is where the other storage looks for it."""

from pathlib import Path

import pytest

from bkctl.errors import CorruptDataError, RefusedError
from bkctl.formats import cookie as cookie_format
from bkctl.formats import entry_log, index_file
from bkctl.offline.directories import BookieDirectories
from bkctl.offline.entry_logs import entries, log_files
from bkctl.offline.indexes import entry_of, find_indexes
from bkctl.offline.repair.storage_conversion import convert_storage, plan
from bkctl.storage.entry_log_writer import first_free_id
from bkctl.storage.fs import OsFs
from bkctl.types import BookieId
from tests.unit.offline.sample_files import entries_of, log_bytes

STORED = {(ledger_id, entry_id) for ledger_id in (4, 5, 6) for entry_id in range(6)}


@pytest.fixture
def interleaved(tmp_path: Path) -> BookieDirectories:
    """Ledgers 4 to 6 with the first half of their entries in one directory, and the second in the other."""
    journals, ledgers = [f"{tmp_path}/journal"], [f"{tmp_path}/a", f"{tmp_path}/b"]
    cookie = cookie_format.encode(cookie_format.make_cookie(BookieId("b1"), journals, ledgers, None, []))
    for name in (*journals, *ledgers):
        Path(name, "current").mkdir(parents=True)
        Path(name, "current", "VERSION").write_bytes(cookie)
    slots: dict[int, dict[int, int]] = {4: {}, 5: {}, 6: {}}
    for log_id, name in enumerate(ledgers):
        found = [entry for ledger_id in slots for entry in entries_of(ledger_id, 3, first=3 * log_id)]
        path = Path(name, "current", entry_log.file_name(log_id))
        path.write_bytes(log_bytes(found, sealed=not log_id))
        for entry in entries(path):
            slots[entry.ledger_id][entry.entry_id] = entry_log.pack_location(log_id, entry.position)
    for ledger_id, places in slots.items():
        path = Path(ledgers[0], "current", index_file.index_file_path(ledger_id))
        path.parent.mkdir(parents=True)
        header = index_file.pack_index_file_header(b"k" * 20, fenced=ledger_id == 5, explicit_lac=None)
        path.write_bytes(header + b"".join(places[i].to_bytes(8, "big") for i in range(6)))
    return BookieDirectories.of(journals, ledgers)


def converted(directories: BookieDirectories, stamp: str) -> list[Path]:
    planned = plan(directories, OsFs(), lambda _count: None)
    return convert_storage(directories, planned, stamp, OsFs(), lambda _count: None)


def stored(directories: BookieDirectories) -> dict[tuple[int, int], bytes]:
    """The entries, each read where the storage looks for it. No two of its logs have the same id."""
    found = {}
    for index in find_indexes(directories):
        logs = log_files(index.log_directories)
        assert len({log.log_id for log in logs}) == len(logs)
        places = {(log.log_id, entry.position): entry.entry for log in logs for entry in entries(log.path)}
        with index.locations() as locations:
            for ledger_id, entry_id, location in (
                entry_of(r) for batch in locations.records() for r in batch
            ):
                found[ledger_id, entry_id] = places[entry_log.unpack_location(location)]
    return found


def test_entries_follow_their_ledgers_there_and_back(interleaved: BookieDirectories) -> None:
    before = stored(interleaved)
    assert before.keys() == STORED
    converted(interleaved, "T1")
    assert stored(interleaved) == before
    assert [sorted(i for i, _ in index.ledgers()) for index in find_indexes(interleaved)] == [[4, 6], [5]]
    for directory in interleaved.ledgers:  # a bookie goes on with ids of its own in each
        (directory / "lastId").write_text("7\n")
        (directory / "7.log").write_bytes(log_bytes(entries_of(9, 1)))
    converted(interleaved, "T2")
    assert stored(interleaved) == before
    assert {(directory / "lastId").read_text() for directory in interleaved.ledgers} == {"9\n"}
    converted(interleaved, "T3")
    assert stored(interleaved) == before


@pytest.mark.parametrize(("last_id", "free_id_min"), [("ff\n", 0x100), ("", 30_000_000)])
def test_a_conversion_frees_no_id_of_a_deleted_log(interleaved, monkeypatch, last_id, free_id_min) -> None:
    monkeypatch.setattr("bkctl.storage.entry_log_writer.now_ms", lambda: 1_800_000_000_000)  # in 2027
    for stamp in ("T1", "T2"):  # in both directions
        (interleaved.ledgers[1] / "lastId").write_text(last_id)
        converted(interleaved, stamp)
        assert first_free_id(interleaved.ledgers[1], OsFs()) >= free_id_min


def test_logs_that_no_such_storage_leaves_are_refused(interleaved: BookieDirectories) -> None:
    one, other = interleaved.ledgers
    (other / "0.log").write_bytes(log_bytes(entries_of(5, 1)))
    with pytest.raises(CorruptDataError, match=r"both have 0\.log"):
        converted(interleaved, "T")
    (other / "0.log").unlink()
    (one / "7fffffff.log").write_bytes(log_bytes(entries_of(5, 1)))
    with pytest.raises(RefusedError, match="too few free ids"):
        converted(interleaved, "T")
