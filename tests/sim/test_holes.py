"""A power loss or a failed call at each step of punching holes leaves every log intact for every reader."""

import errno
import os
import random
from itertools import product
from pathlib import Path
from unittest.mock import patch

import numpy as np
import pytest

from bkctl.formats import entry_log as fmt
from bkctl.storage.fs import suppress_errno
from bkctl.storage.gc import holes, pieces
from bkctl.storage.gc.directory import DirectoryCollector
from bkctl.storage.gc.holes import HolePuncher
from bkctl.storage.sparse import punched_bytes
from tests.sim.disk import Disk, Loss, SimEntryLogMetadataIndex, SimFs
from tests.sim.mutant import edited
from tests.sim.storage_node import StorageNode
from tests.sim.storage_workloads import CrashPoint, Expected, check
from tests.support.collection import punch_all, run_to_end

pytestmark = pytest.mark.slow

_SECTOR = 512
_LARGE = {"entry_log_bytes_max": 1 << 20, "journal_bytes_max": 1 << 20}
LAYOUTS = {"entry log": _LARGE, "former journal": _LARGE | {"piece_bytes_min": 2000}}
_FREED_BYTES_MIN = 16 << 10


@pytest.fixture(autouse=True)
def _small_holes():
    with patch.multiple(pieces, HOLE_BYTES_MIN=4096, hole_bytes_min=lambda _model: 4096):
        yield


def collector_of(node):
    (current,), (directory,) = node.storage.current_directories, node.storage.directories
    return DirectoryCollector(
        current,
        node.fs,
        directory,
        open_metadata=lambda: SimEntryLogMetadataIndex(node.disk, current / "metadata-cache"),
        is_cleared=lambda _: True,
    )


def punch(collector):
    storage = collector.storage
    run_to_end(collector.refresh(storage.closed_log_ids(ending=[*storage.flusher.open_ledger_bytes()])))
    return punch_all(collector)


def filled(layout):
    """Return a node whose ledgers 2 and 3 have adjacent pieces. The first starts at the end of a sector."""
    node = StorageNode(Disk(), **layout)
    node.start()
    node.early_collector = collector_of(node)  # which learns the pieces from the flushes
    for first in (0, 3):
        node.add(1, first, b"a" * (4096 + 470))
        for ledger_id, entry_id in product((2, 3), range(first, first + 3)):
            node.add(ledger_id, entry_id, b"b" * 3500)
            if entry_id % 3 == 2:
                node.sync()
                node.checkpoint()
    for entry_id in range(24):  # small groups are copied, and leave duplicates in a journal
        node.add(10, entry_id, b"c" * 30)
        node.sync()
    node.checkpoint()
    node.add(4, 0, b"d" * 5000)
    node.sync()
    node.end_journal_logs()
    return node


def crash_points(node, work):
    points = []

    def record(_kind, file):
        points.append(CrashPoint(len(points), file, node.disk.copy(), Expected(node)))

    node.disk.operation = record
    work()
    record("end", "")
    return points


def torn_images(point):
    """Yield what a power loss can leave, including each unsynced sector of a log, and all but that one."""
    for loss in Loss:
        yield point.image(loss)
    for path, file in point.disk.names.items():
        changes = [each for each in file.unsynced if each[1]] if path.suffix == ".log" else []
        edges = {edge // _SECTOR for at, data in changes for edge in (at, at + len(data) - 1)}
        for sector, (base, other) in product(edges, [(file.durable, file.data), (file.data, file.durable)]):
            image, part = point.image(Loss.ALL), slice(sector * _SECTOR, (sector + 1) * _SECTOR)
            if path in image.names and len(file.data) == len(file.durable):
                image.names[path].data[:] = base
                image.names[path].data[part] = other[part]
                image.names[path].sync()
                yield image


def logs_of(disk):
    return {path: bytes(file.data) for path, file in disk.names.items() if path.suffix == ".log"}


def check_records(disk, where):
    """Follow the size fields as Apache BookKeeper does, which knows neither checksums nor holes."""
    for path, data in logs_of(disk).items():
        header = (
            fmt.unpack_header(data.ljust(fmt.HEADER_BYTES, b"\0")) if data[:4] == b"BKLO" else fmt.Header()
        )
        position, hole_bytes = fmt.FIRST_POSITION, 0
        while position < header.ledgers_map_offset:
            size, ledger_id, entry_id = fmt.ENTRY_HEAD.unpack_from(data, position)
            record = data[position : position + fmt.SIZE_BYTES + size]
            assert size >= fmt.ENTRY_BYTES_MIN, f"{where}: no record at {position} of {path}"
            assert -1 <= ledger_id <= 10, f"{where}: a torn head at {position} of {path}"
            assert ledger_id == -1 or (entry_id >= 0 and 0 not in record[36:]), f"{where}: a part of an entry"
            hole_bytes += len(record) * fmt.is_hole_head(record, position)
            position += len(record)
        assert hole_bytes <= header.hole_bytes, f"{where}: {path} has a hole that its header omits"


def punched(node):
    return sum(punched_bytes(node.fs, path) for path in logs_of(node.disk))


def check_after_restart(image, expected, layout, where):
    """Check the logs and the entries, and that the next collection finishes the work."""
    check_records(image, where)
    after = StorageNode(image, **layout)
    after.start()
    check(expected, after, where)
    after.delete(*after.storage.directories[0].ledgers.keys() & expected.deleting)
    punch(collector := collector_of(after))
    assert not collector.usage.damaged, where
    check_records(image, where)
    check(expected, after, where)
    after.close()
    return punched(after)


def lose_power_everywhere(layout, *, scans=True):
    node = filled(layout)
    collector, points = collector_of(node) if scans else node.early_collector, []
    for ledger_id in (2, 3):  # the second holes absorb the first ones
        node.disk.operation = lambda *_: None
        node.delete(ledger_id)
        run_to_end(collector.refresh(collector.storage.closed_log_ids(ending=[*range(9)])))
        with patch.object(holes, "batches_of", side_effect=holes.batches_of) as scan:
            points += crash_points(node, lambda: punch(collector))
        assert scans or not scan.called
    seen = []
    for point in points:
        for image in torn_images(point):
            if (state := logs_of(image)) not in seen:
                seen.append(state)
                freed_bytes = check_after_restart(image, point.expected, layout, f"change {point.number}")
                assert freed_bytes >= (_FREED_BYTES_MIN if 3 in point.expected.deleted else 4096)
    assert len(seen) > 10


@pytest.mark.fault("F05", "F22")
@pytest.mark.system
@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_power_loss_between_or_within_fillers_and_holes_loses_nothing(layout):
    lose_power_everywhere(LAYOUTS[layout])


@pytest.mark.system
def test_a_power_loss_among_holes_that_needed_no_scan_loses_nothing():
    lose_power_everywhere(_LARGE, scans=False)


def test_the_duplicates_in_a_former_journal_count_as_garbage_and_get_holes():
    node = filled(LAYOUTS["former journal"])
    collector = collector_of(node)
    assert punch(collector) >= 4096
    before = collector.usage.logs[0]
    punch(collector)
    assert before.garbage_bytes - collector.usage.logs[0].garbage_bytes >= 4096
    check(node, node, "after the holes")


def fail_once(kind, number, count):
    """Return a node and its collector after call `count` of this kind has failed, if there is one."""
    node = filled(_LARGE)
    node.delete(2, 3)
    collector, calls = collector_of(node), []
    run_to_end(collector.refresh(collector.storage.closed_log_ids(ending=[0])))

    def fail(its_kind, name):
        if its_kind == kind and name.endswith(".log"):
            calls.append(name)
            if len(calls) == count + 1:
                if kind == "sync":  # the page cache keeps the data, which no later sync writes
                    node.disk.names[Path(name)].unsynced.clear()
                raise OSError(number, os.strerror(number))

    node.disk.operation = fail
    with suppress_errno([errno.ENOSPC]):
        punch_all(collector)
        assert number != errno.ENOSPC or len(calls) <= count, "a full disk is not reported"
    return (node, collector) if len(calls) > count else None


def _sync_only_unsynced(fs, fd):
    file, path = fs._open[fd]
    fs.disk.change("sync", path)
    file.durable = bytes(file.survivor(Loss.NOTHING, random.Random(0)).data)
    file.unsynced.clear()


def fail_everywhere(kind, number):
    count = 0
    with patch.object(SimFs, "fdatasync", _sync_only_unsynced):
        while failed := fail_once(kind, number, count):
            node, collector = failed
            assert bool(collector.usage.damaged) == (number == errno.EIO)
            punch(collector)
            assert number == errno.EIO or punched(node) >= _FREED_BYTES_MIN
            image = node.disk.after_power_loss(Loss.NOTHING, random.Random(0))
            assert check_after_restart(image, Expected(node), _LARGE, f"{kind} {count}") >= _FREED_BYTES_MIN
            count += 1
    assert count >= 2


@pytest.mark.system
@pytest.mark.parametrize("kind", ["write", "sync", "punch"])
@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EIO], ids=errno.errorcode.get)
def test_a_failed_call_loses_nothing_and_the_work_is_finished_later(kind, number):
    fail_everywhere(kind, number)


def punch_behind_an_unsynced_index():
    """The index leads to copies of the entries, but a power loss would make it lead to the originals."""
    node = filled(_LARGE)
    directory, (table,) = (
        node.storage.directories[0],
        [t for p, t in node.disk.indexes.items() if "loc" in p.name],
    )
    directory.closed_log_ids(ending=[0])
    keys = [(2, entry_id) for entry_id in range(6)]
    records = b"".join(len(node.acked[each]).to_bytes(4) + node.acked[each] for each in keys)
    sizes = np.full(6, len(records) // 6)
    packed = np.array([node.acked[each][:16] for each in keys], "V16")
    locations = directory._writer.append(memoryview(records), packed, sizes.cumsum() - sizes, sizes)
    directory._writer.force()
    directory._locations.put(packed, locations)
    directory.superseded.raise_to(0, {2: len(records)})
    assert table._unsynced
    assert punch(collector_of(node))
    after = StorageNode(node.disk.after_power_loss(Loss.ALL, random.Random(0)), **_LARGE)
    for path, data in logs_of(node.disk).items():
        after.disk.names[path].data[:] = data
    after.start()
    check(node, after, "after the holes")


def test_a_superseded_record_gets_a_hole_only_after_the_index_is_durable():
    punch_behind_an_unsynced_index()


def _in_any_sector(starts):
    return np.ones(len(starts), np.bool_)


@pytest.mark.mutants
@pytest.mark.parametrize(
    ("mutant", "scenario", "symptom"),
    [
        pytest.param(
            lambda: edited(HolePuncher, "_replace", ("fs.fdatasync(fd)\n            yield", "yield")),
            lambda: lose_power_everywhere(_LARGE),
            "a part of an entry",
            id="hole before its head is synced",
        ),
        pytest.param(
            lambda: edited(HolePuncher, "_replace", ("announcement)\n    fs.fdatasync(fd)", "announcement)")),
            lambda: lose_power_everywhere(_LARGE),
            "a hole that its header omits",
            id="head before the header is synced",
        ),
        pytest.param(
            lambda: patch.object(pieces, "holds_head", _in_any_sector),
            lambda: lose_power_everywhere(_LARGE),
            "no record|a torn head|a part of an entry",
            id="head across two sectors",
        ),
        pytest.param(
            lambda: edited(
                HolePuncher,
                "_replace",
                (
                    "fs.write(fd, fmt.pack_hole_head(filler.start, filler.end), filler.start)",
                    "if fs.read(fd, 24, filler.start) != (head := fmt.pack_hole_head(*filler[:2])):"
                    " fs.write(fd, head, filler.start)",
                ),
            ),
            lambda: fail_everywhere("sync", errno.ENOSPC),
            "a part of an entry",
            id="head of a failed sync is trusted",
        ),
        pytest.param(
            lambda: edited(HolePuncher, "_settle_index", ("yield from self._compactor.sync_locations()", "")),
            punch_behind_an_unsynced_index,
            "is lost",
            id="hole before the index is synced",
        ),
    ],
)
def test_a_known_defect_is_found(mutant, scenario, symptom):
    with mutant(), pytest.raises(AssertionError, match=symptom):
        scenario()
