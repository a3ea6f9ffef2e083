"""Adds, deletions, clearances and sweeps may happen between any two batches of a compaction."""

import random
from itertools import count

import numpy as np
import pytest

from bkctl.formats import entry_log as fmt
from bkctl.storage import location_changes
from bkctl.storage.gc import compaction, output_log, source_locator
from bkctl.storage.gc.log_usage import open_log, scan_log, trusted_ledgers_map
from bkctl.storage.gc.records import Records
from tests.support.collection import delete_dead, run_to_end
from tests.support.ledger_directory import Disk, entry_of
from tests.support.sweeps import sweep

pytestmark = pytest.mark.slow


class Model:
    """A directory, and the version of each entry that it must return."""

    def __init__(self, disk):
        self.disk, self.marks, self.cleared, self._next_mark = disk, {}, set(), count()
        disk.cleared = self.cleared

    def add(self, ledger_id, entry_id):
        mark = self.marks[ledger_id, entry_id] = next(self._next_mark) % 256
        self.disk.add(ledger_id, entry_id, mark=mark)

    def delete(self, ledger_id):
        if ledger_id in self.disk.directory.ledgers:
            self.disk.delete(ledger_id)
        self.marks.update({ids: None for ids in self.marks if ids[0] == ledger_id})

    def sweep(self):
        self.disk.refresh()
        delete_dead(self.disk.collector)

    def check(self):
        expected = {ids: None if mark is None else entry_of(*ids, mark) for ids, mark in self.marks.items()}
        assert {ids: self.disk.read(*ids) for ids in self.marks} == expected
        assert self.disk.damaged() == []


@pytest.fixture
def model(tmp_path, monkeypatch):
    """Ledgers 0 to 3 alternate in the closed logs 0 to 3, and a batch has two entries."""
    monkeypatch.setattr(fmt, "_SCAN_BATCH_ENTRIES", 2)
    monkeypatch.setattr(output_log, "_MOVED_ENTRIES_MIN", 2)
    model = Model(Disk(tmp_path))
    model.disk.collector.limits.step_bytes_max = 1
    for entry_id in range(8):
        for ledger_id in range(4):
            model.add(ledger_id, entry_id)
        model.disk.flush()
    model.disk.refresh()
    yield model
    model.disk.close()


@sweep("seed", range(40), every=5)
def test_no_entry_is_lost_or_restored_whatever_happens_between_batches(model, monkeypatch, seed):
    chance = random.Random(seed)
    monkeypatch.setattr(location_changes, "_LEDGERS_MAX", chance.choice((1, 100)))
    monkeypatch.setattr(source_locator, "_PROBED_ENTRIES_MIN", chance.choice((1, 8)))
    sort_bytes = chance.choice((0, 5000, 50_000))
    monkeypatch.setattr(compaction, "sort_bytes", lambda *_: sort_bytes)
    for _ in model.disk.collector.compact([0, 1, 2]):
        ledger_id = chance.randrange(4)
        match chance.randrange(10):
            case 0:
                model.delete(ledger_id)
            case 1 | 2:
                model.add(ledger_id, chance.randrange(8))
                model.disk.flush()
            case 3 | 4 | 5:
                model.cleared.add(ledger_id)
            case 6:
                model.sweep()
    model.check()
    model.cleared.update(range(4))
    model.sweep()
    run_to_end(model.disk.collector.compact(sorted({0, 1, 2} & set(model.disk.logs()))))
    model.check()
    assert not {0, 1, 2} & set(model.disk.logs())


@pytest.mark.parametrize("is_cleared", [True, False])
def test_a_ledger_that_is_deleted_during_the_copy_keeps_its_log_unless_it_is_cleared(model, is_cleared):
    disk = model.disk
    steps = disk.collector.compact([0])
    next(step for step in steps if getattr(step, "entries", 0))
    model.delete(2)
    next(steps)  # finds an entry of that ledger
    if is_cleared:
        model.cleared.add(2)
    assert run_to_end(steps).deleted_ids == [0] * is_cleared
    model.check()


def test_indexed_entries_are_moved_even_if_the_state_of_their_ledger_is_lost(model, monkeypatch):
    monkeypatch.setattr(source_locator, "_PROBED_ENTRIES_MIN", 1)
    del model.disk.directory.ledgers[1]
    model.delete(2)
    model.cleared.update((1, 2))
    assert run_to_end(model.disk.collector.compact([0, 1])).deleted_ids == [0, 1]
    model.check()


def test_the_new_log_holds_nothing_from_a_source_that_is_kept(model):
    disk = model.disk
    disk.overwrite(1, fmt.FIRST_POSITION + 5 * (fmt.SIZE_BYTES + len(entry_of(0, 0))), b"\xee" * 20)
    done = run_to_end(disk.collector.compact([0, 1, 2]))
    assert (done.deleted_ids, done.copied_entries) == ([0, 2], 14)
    path = disk.current / fmt.file_name(done.log_id)
    assert sum(trusted_ledgers_map(disk.fs, path).values()) == done.copied_bytes
    with open_log(disk.fs, path) as (read, size_bytes):
        for records in scan_log(read, size_bytes):
            locations = disk.directory.loader.locate(records.ledger_ids, records.entry_ids)
            assert records.are_at(done.log_id, locations).all()


@pytest.mark.parametrize("spread", [1, 255, 256, 2**16, 2**32, 2**63 - 1])
def test_the_new_log_remembers_ids_of_any_spread(model, spread):
    ids = [(0, spread), (spread, 0), (spread, spread)]
    entries = [fmt.ScannedEntry(*each, 0, entry_of(*each) + bytes(300 * n)) for n, each in enumerate(ids)]
    copy = output_log.OutputLog(model.disk.fs, path := model.disk.current / "copy")
    copy.append(Records.of_entries(entries))
    copy.close()
    with open_log(model.disk.fs, path) as (read, size_bytes):
        written = [[each.ledger_id, each.entry_id, each.position] for each in fmt.scan(read, size_bytes)]
    assert [np.column_stack(placed).tolist() for placed in copy.placed()] == [written]
