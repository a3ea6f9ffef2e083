"""After a deletion, garbage collection reads the records of the affected entry logs only."""

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from bkctl.formats.entry_log_metadata import EntryLogMetadata
from bkctl.storage.gc.log_ledgers import LogLedgers
from bkctl.storage.index import EntryLogMetadataIndex
from tests.support.ledger_directory import Disk


@pytest.mark.slow
@pytest.mark.parametrize("id_max", [300, 1_000_000, 1 << 62])
def test_no_affected_log_is_missed(id_max: int) -> None:
    rng = random.Random(id_max)
    stored = set(rng.sample(range(id_max), 300))
    logs = {
        log_id: set(rng.sample(sorted(stored), rng.choice([0, 1, 2, 64, 65, 200]))) for log_id in range(30)
    }
    summary = LogLedgers()
    for log_id, ledgers in logs.items():
        summary.put(log_id, ledgers)
        if log_id == 15:  # a large log makes the summary merge the ids so far
            summary.put(99, range(id_max, id_max + 70_000))
            summary.forget(99)
    while stored:
        stored -= set(rng.sample(sorted(stored), min(len(stored), rng.choice([1, 20]))))
        for log_id in summary.take_affected(stored.__contains__):
            logs[log_id] &= stored
            summary.put(log_id, logs[log_id])
        assert all(ledgers <= stored for ledgers in logs.values())


def test_long_lived_ledgers_do_not_make_a_log_cover_the_ids_between_them() -> None:
    summary, long_lived = LogLedgers(), range(0, 50_000, 1000)
    summary.put(0, range(100, 200))
    summary.put(1, [*long_lived, *range(90_000, 95_000, 3)])
    assert summary.take_affected(lambda ledger_id: ledger_id != 150) == [0]
    assert summary.take_affected(lambda ledger_id: ledger_id != 150) == []
    assert summary.take_affected(lambda ledger_id: ledger_id != 7000) == [1]
    summary.forget(0)
    assert summary.take_affected(lambda _: False) == [1]


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Disk]:
    """Return a directory whose closed log N holds ledgers 10 N and 10 N + 1, for N from 0 to 3."""
    disk = Disk(tmp_path)
    for log_id in range(5):
        disk.add(10 * log_id, *range(4))
        disk.add(10 * log_id + 1, *range(3))
        disk.flush()
    disk.refresh()
    yield disk
    disk.close()


def shrunk(disk: Disk) -> list[int]:
    return [log_id for log_id in range(4) if disk.usage(log_id)[1] < disk.usage(log_id)[0]]


def test_only_the_records_of_affected_logs_are_read(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    read, get = [], EntryLogMetadataIndex.get

    def recording_get(index: EntryLogMetadataIndex, log_id: int) -> EntryLogMetadata | None:
        read.append(log_id)
        return get(index, log_id)

    monkeypatch.setattr(EntryLogMetadataIndex, "get", recording_get)
    disk.delete(11, 30)
    disk.refresh()
    assert read == shrunk(disk) == [1, 3]


def test_the_next_refresh_completes_one_that_failed(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise OSError("disk full")

    disk.delete(11, 30)
    with monkeypatch.context() as patch:
        patch.setattr(EntryLogMetadataIndex, "put", fail)
        with pytest.raises(OSError, match="disk full"):
            disk.refresh()
    assert shrunk(disk) == []
    disk.refresh()
    assert shrunk(disk) == [1, 3]
