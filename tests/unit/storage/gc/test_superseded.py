"""Superseded records count as garbage, also after a restart, and a wrong estimate loses no entry."""

import errno
import random
from collections import Counter
from itertools import count, islice
from pathlib import Path
from unittest.mock import patch

import pytest

from bkctl.formats import superseded as fmt
from bkctl.formats.index import entry_key
from bkctl.server.gc.survey import usage_of_open_logs
from bkctl.storage.fs import OsFs, write_file
from bkctl.storage.gc.directory import DirectoryCollector
from bkctl.storage.superseded import SupersededBytes
from tests.sim.disk import Disk, SimEntryLogMetadataIndex, SimFs, SimLocationsIndex
from tests.sim.storage_node import StorageNode
from tests.support.collection import compact_all, delete_dead, run_to_end

PAYLOAD = b"x" * 464
RECORD_BYTES = 500  # a log holds six
CURRENT = Path("/ledgers-0/current")


class World:
    """A directory whose process can be killed. `entries` are the ids that it must have."""

    def __init__(self):
        self.disk, self.entries = Disk(), set()
        self.restart()

    def restart(self):
        self.node = StorageNode(self.disk)
        self.node.start()
        (self.storage,) = self.node.storage.directories
        store = SimEntryLogMetadataIndex(self.disk, CURRENT / "metadata-cache")
        self.collector = DirectoryCollector(
            CURRENT, self.node.fs, self.storage, open_metadata=lambda: store, is_cleared=lambda _: True
        )

    def add(self, ledger_id, entry_ids):
        for entry_id in entry_ids:
            self.node.sent[ledger_id, entry_id] = [b""]  # which makes it a recovery add
            self.node.add(ledger_id, entry_id, PAYLOAD)
            self.entries.add((ledger_id, entry_id))
            while self.node.journals[0].written < self.node.journals[0].appended:
                self.node.sync()

    def delete(self, ledger_id):
        self.node.delete(ledger_id)
        self.entries = {each for each in self.entries if each[0] != ledger_id}

    def usages(self):
        run_to_end(self.collector.refresh(self.storage.closed_log_ids()))
        return self.collector.usage.logs | usage_of_open_logs(
            self.storage.flusher.open_ledger_bytes(), self.storage
        )

    def check_estimate(self):
        estimated = Counter({i: usage.live_bytes // RECORD_BYTES for i, usage in self.usages().items()})
        locations = self.storage.loader.locations([entry_key(*each) for each in self.entries])
        assert estimated == Counter(location >> 32 for location in locations)

    def check_collection(self):
        self.storage.closed_log_ids(ending=self.storage.flusher.open_ledger_bytes())
        self.usages()
        delete_dead(self.collector)
        compact_all(self.collector, 1, 4096)
        assert sum(each.total_bytes for each in self.usages().values()) == RECORD_BYTES * len(self.entries)
        assert all(self.node.read(*each).endswith(PAYLOAD) for each in self.entries)
        assert not self.node.fs.exists(CURRENT / fmt.NAME)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_the_estimate_follows_repeated_copies_replays_and_deletions(seed):
    draw, w = random.Random(seed), World()
    for _ in range(12):
        ledger_id, first = draw.randrange(3), draw.randrange(8)
        w.add(ledger_id, range(first, first + draw.randint(1, 6)))
        draw.choice((w.node.checkpoint, w.node.flush_caches, w.restart))()
        if draw.random() < 0.2:
            w.delete(ledger_id)
            w.check_estimate()
        elif draw.random() < 0.3:
            w.check_estimate()
    w.check_estimate()
    w.check_collection()


def test_records_that_a_crash_kept_from_the_index_are_garbage():
    w = World()
    w.add(1, range(4))
    with (
        patch.object(SimLocationsIndex, "put", side_effect=OSError("no")),
        pytest.raises(OSError, match="no"),
    ):
        w.node.checkpoint()
    w.restart()
    assert len(w.usages()) == 2
    w.check_estimate()
    w.check_collection()


@pytest.mark.parametrize("has_links", [True, False])
def test_a_compaction_that_is_killed_at_any_step_leaves_only_visible_garbage(has_links):
    def reject(*_):
        raise OSError(errno.EPERM, "no hard links")

    for steps in count(1):
        w = World()
        w.add(1, range(7))
        w.node.checkpoint()
        w.usages()
        with patch.object(SimFs, "link", SimFs.link if has_links else reject):
            if len([*islice(w.collector.compact([0]), steps)]) < steps:
                break
        w.restart()
        if has_links:
            w.check_estimate()
        w.check_collection()
    assert steps > 5


@pytest.mark.parametrize(
    "data",
    [b"", b"BKU1" + bytes(28), *(fmt.encode([(0, i, size)]) for i in (-1, 1) for size in (-5, 1 << 62))],
    ids=range(6),
)
def test_a_wrong_estimate_makes_no_log_look_dead(data):
    w = World()
    w.add(1, range(7))
    w.node.checkpoint()
    write_file(w.node.fs, CURRENT / fmt.NAME, data, sync=False)
    w.restart()
    assert 0 < w.usages()[0].live_bytes <= 6 * RECORD_BYTES
    assert w.collector.dead_logs() == []
    compact_all(w.collector, 1, 4096)
    assert all(w.node.read(*each).endswith(PAYLOAD) for each in w.entries)


def test_new_entries_need_no_lookup():
    w = World()
    with patch.object(SimLocationsIndex, "locate") as locate:
        for first in (0, 4):
            w.add(1, range(first, first + 4))
            w.node.checkpoint()
    assert not locate.called


def test_the_largest_rows_remain_at_the_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(fmt, "ROWS_MAX", 8)
    estimate = SupersededBytes(OsFs(), tmp_path)
    estimate.raise_to(0, {ledger_id: 1000 - ledger_id for ledger_id in range(50)})
    estimate.save()
    kept = SupersededBytes(OsFs(), tmp_path).ledgers_of(0)
    assert (len(kept) <= 8, sorted(kept)[:6]) == (True, [*range(6)])
