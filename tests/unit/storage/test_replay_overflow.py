"""On a full disk, a replay of any length fits into the write cache's memory, and hides or loses no entry."""

import errno
import random
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from bkctl.errors import CorruptDataError
from bkctl.formats.journal import ledger_key_record
from bkctl.formats.small_files import ZERO_MARK
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.entry_loader import NotLoadedError
from bkctl.storage.entry_log_writer import EntryLogWriter
from bkctl.storage.fs import OsFs
from bkctl.storage.index import LocationsIndex
from bkctl.storage.journal.files import replay
from bkctl.storage.ledger_storage import LedgerStorage, StorageSettings, flush_now
from tests.unit.offline.sample_files import framed, journal_bytes
from tests.unit.storage.small_bookie import KEY, KIB, entry_of

LEDGER_IDS = (0, 256, 2**63 - 1)
ENTRY_IDS = range(30)
Entries = dict[tuple[int, int], bytes]


@pytest.fixture
def storage(tmp_path: Path) -> Iterator[LedgerStorage]:
    with closing(LedgerStorage(StorageSettings([tmp_path], [tmp_path], 16 * KIB, 1 << 20), OsFs())) as opened:
        opened.open()
        yield opened


@contextmanager
def full_after(calls: int, owner: type = EntryLogWriter, name: str = "append") -> Iterator[None]:
    real, left = getattr(owner, name), iter(range(calls))

    def write(*arguments: Any) -> Any:
        if next(left, None) is None:
            raise OSError(errno.ENOSPC, "full")
        return real(*arguments)

    with patch.object(owner, name, write):
        yield


def replay_drawn(draw: random.Random, journal: Path, storage: LedgerStorage) -> Entries:
    """Replay three files in which many entries have several versions, and return the latest ones."""
    latest: Entries = {}
    for number in (1, 2, 3):
        records = [ledger_key_record(ledger_id, KEY) for ledger_id in LEDGER_IDS]
        for mark in range(1, 40):
            ids = draw.choice(LEDGER_IDS), draw.choice(ENTRY_IDS)
            latest[ids] = entry_of(*ids, size=draw.choice((*range(1, 100, 3), 3000)), mark=mark) + b"end"
            records += framed([latest[ids]])
        (journal / f"{number}.txn").write_bytes(journal_bytes([records]))
    for batch in replay(journal, OsFs(), ZERO_MARK):
        storage.replay(batch)
    storage.flush_all()
    return latest


def check_reads(directory: DirectoryStorage, latest: Entries) -> None:
    for ledger_id in LEDGER_IDS:
        stored = sorted(entry_id for owner, entry_id in latest if owner == ledger_id)
        assert directory.loader.load_entry_ids(ledger_id).tolist() == stored
        last = max(directory.cached_last_entry(ledger_id), directory.loader.load_last_entry_id(ledger_id))
        assert last == max(stored, default=-1)
        for entry_id in ENTRY_IDS:
            expected = latest.get((ledger_id, entry_id))
            if (cached := directory.cached_entry(ledger_id, entry_id)) is not None:
                assert cached == expected
                continue
            assert directory.loader.load_entries([(ledger_id, entry_id)]) == [expected]
            assert directory.loader.load_replaceable(ledger_id, [entry_id], KIB) == {entry_id: expected}
            assert directory.loader.load_records(ledger_id, entry_id, 1, KIB)[0][4:] == (expected or b"")
            following = ledger_id, entry_id + 1
            if expected and directory.cached_entry(*following) is None:
                records, count = directory.loader.load_records(ledger_id, entry_id, 2, 400)
                assert records == b"".join(framed([expected, latest.get(following, b"")][:count]))
                assert count == 1 or len(records) <= 400


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("step", [(EntryLogWriter, "append"), (LocationsIndex, "sync")], ids=["log", "index"])
def test_every_read_finds_the_latest_version_until_the_flush_succeeds(
    tmp_path: Path, storage: LedgerStorage, seed: int, step: tuple[type, str]
) -> None:
    draw, (directory,) = random.Random(seed), storage.directories
    with full_after(2 * seed, *step):
        latest = replay_drawn(draw, tmp_path, storage)
    assert len(directory.overflow.runs) > 2
    assert directory.unflushed_bytes <= 17 * KIB
    check_reads(directory, latest)

    directory.delete_ledger(deleted := draw.choice(LEDGER_IDS))
    latest = {ids: entry for ids, entry in latest.items() if ids[0] != deleted}
    with full_after(2, *step), suppress(OSError):
        flush_now(directory)
    assert directory.overflow.runs
    check_reads(directory, latest)

    storage.flush_all(must_fit=True)
    for path in tmp_path.glob("*.txn"):
        path.unlink()
    check_reads(directory, latest)


def test_reads_are_bounded_and_a_corrupt_journal_causes_no_denial(
    tmp_path: Path, storage: LedgerStorage
) -> None:
    (directory,) = storage.directories
    with full_after(0):
        latest = replay_drawn(random.Random(0), tmp_path, storage)
    wanted = [ids for ids in latest if directory.cached_entry(*ids) is None]
    assert [*map(type, directory.loader.load_entries(wanted[:2], 1))] == [bytes, NotLoadedError]
    for path in tmp_path.glob("*.txn"):
        path.write_bytes(b"")
    assert {*map(type, directory.loader.load_entries(wanted))} == {CorruptDataError}
    with pytest.raises(CorruptDataError):
        flush_now(directory)
