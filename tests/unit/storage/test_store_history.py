"""The files in which a bookie records its generation and the ledgers that it has removed."""

import random
import zlib
from pathlib import Path

import numpy as np
import pytest

from bkctl.errors import BookieStartError
from bkctl.formats import bookie_history as fmt
from bkctl.storage import store_history as history_module
from bkctl.storage.fs import OsFs
from bkctl.storage.store_history import LedgerIdArray, StoreHistory

ID_MAX = 2**63 - 1


def ids(*ledger_ids: int) -> LedgerIdArray:
    return np.array(sorted(ledger_ids), np.int64)


def test_the_history_is_loaded_from_whichever_directory_has_it(tmp_path: Path) -> None:
    """`bookie expand` may put a new directory first."""
    history = StoreHistory(OsFs(), [tmp_path])
    record = fmt.GenerationRecord(7, True, 1, 2, 3, 4, 5, 6, (8, 9))
    history.save_record(record)
    history.add_handed_off(ids(3, ID_MAX))
    history.add_deleted(ids(0, 5, 6, ID_MAX), ids())
    history.save_retained(ids(9))
    history = StoreHistory(OsFs(), [tmp_path / "new", tmp_path])
    candidates = [*range(10), ID_MAX - 1, ID_MAX]
    assert (history.record, history.retained.tolist()) == (record, [9])
    assert [*filter(history.was_handed_off, candidates)] == [3, ID_MAX]
    assert [*filter(history.deleted, candidates)] == [0, 5, 6, ID_MAX]


def test_the_stored_bytes_do_not_change() -> None:
    record = fmt.encode_record(fmt.GenerationRecord(7, True, 1, 2, 3, 4, 5, 6, (9,)))
    numbers = (1, 2, 3, 4, 5, 6, *[0] * 15, 9)
    assert record[:-4] == b"BKG1\0\0\0\7\1" + b"".join(number.to_bytes(8) for number in numbers)
    assert fmt.decode_ids(b"BKI1" + zlib.compress((3).to_bytes(8) + (4).to_bytes(8))).tolist() == [3, 7]


@pytest.mark.parametrize("ranges_max", [10, 10_000])
def test_no_deletion_is_forgotten_and_no_stored_ledger_is_added(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ranges_max: int
) -> None:
    monkeypatch.setattr(history_module, "DELETED_RANGES_MAX", ranges_max)
    history, rng = StoreHistory(OsFs(), [tmp_path]), random.Random(1)
    stored, deleted = {100, 300, 301}, set[int]()
    for _ in range(8):
        some = set(rng.sample(range(500), 30)) - stored
        history.add_deleted(ids(*some), ids(*stored))
        deleted |= some
        recorded = set(filter(history.deleted, range(500)))
        assert deleted <= recorded
        assert not stored & recorded
        assert len(history._deleted) <= 2 * ranges_max
    assert (recorded == deleted) is (ranges_max == 10_000)


@pytest.mark.parametrize("damage", [slice(0, -1), slice(1, None)], ids=["cut", "shifted"])
def test_a_corrupt_file_refuses_the_start(tmp_path: Path, damage: slice) -> None:
    (tmp_path / fmt.DELETED_NAME).write_bytes(fmt.encode_ids(ids(1, 2))[damage])
    with pytest.raises(BookieStartError, match="bkctl-deleted is corrupt"):
        StoreHistory(OsFs(), [tmp_path])


def test_nothing_is_written_until_an_offline_directory_is_recorded(tmp_path: Path) -> None:
    def unrecorded() -> None:
        raise OSError("not recorded")

    history = StoreHistory(OsFs(), [tmp_path], unrecorded)
    with pytest.raises(OSError, match="not recorded"):
        history.save_record(fmt.GenerationRecord(7, True, 1))
    with pytest.raises(OSError, match="not recorded"):
        history.add_handed_off(ids(1))
    assert (list(tmp_path.iterdir()), history.was_handed_off(1)) == ([], False)


def test_a_directory_that_missed_the_history_receives_it_with_the_next_change(tmp_path):
    history, late = StoreHistory(OsFs(), [tmp_path]), tmp_path / "late"
    history.add_handed_off(ids(3))
    history = StoreHistory(OsFs(), [tmp_path, late])
    history.replicate()
    late.mkdir()
    history.save_retained(ids(9))
    loaded = StoreHistory(OsFs(), [late])
    assert (loaded.handed_off.tolist(), loaded.retained.tolist()) == ([3], [9])
