"""The fast path for plain reads responds like the general path, and never with a stale entry."""

import asyncio
import random
import sys
import threading
from collections import Counter
from contextlib import closing
from unittest.mock import patch

import pytest

from bkctl import native
from bkctl.errors import CorruptDataError
from bkctl.formats import entry_log
from bkctl.formats import request_v2 as v2
from bkctl.formats import request_v3 as v3
from bkctl.formats.entry import Digester
from bkctl.formats.entry_batch import CONSECUTIVE, IdPattern
from bkctl.formats.index import ID_MAX, entry_key
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode
from bkctl.server.requests import plain_reads
from bkctl.server.requests.batch_reads import BatchReads
from bkctl.server.requests.reads import ReadProcessor
from bkctl.storage.fs import NativeFs, OsFs
from bkctl.storage.gc.directory import DirectoryCollector
from bkctl.storage.index import EntryLogMetadataIndex, LocationsIndex
from bkctl.types import DigestType
from tests.support.collection import compact_all, delete_dead, run_to_end
from tests.support.embedded_bookie import Wire, add, entry, read, running_bookie
from tests.support.ledger_directory import Disk, entry_of
from tests.support.polling import eventually_async
from tests.support.sweeps import sweep

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(native.compiled is None, reason="the fast path needs the C extension"),
]
needs_compiled_jobs = pytest.mark.skipif(sys.platform != "linux", reason="compiled jobs need Linux")

MIB = 1 << 20
LEDGERS, ENTRIES = 4, 40
PATTERNS = [IdPattern(period, mask) for period in range(1, 8) for mask in range(1, 1 << period, 2)]


def striped_read(ledger_id, entry_id, pattern, count_max, bytes_max=MIB):
    """Return a striped batch read whose request id identifies its pattern."""
    fields = ledger_id, entry_id, PATTERNS.index(pattern), count_max, bytes_max
    return v2.BatchReadRequest(v2.STRIPED, *fields, pattern=pattern)


def v3_read(txn_id, ledger_id, entry_id):
    request = v3.new_request(pb.READ_ENTRY, txn_id)
    request.readRequest.ledgerId, request.readRequest.entryId = ledger_id, entry_id
    return request


async def exchange(wire, frames):
    wire.send(b"".join(frames))
    return sorted([await wire.frame() for _ in frames])


def entries_in(body):
    """Return the ids that a response refers to, each with its entry or None."""
    if body[0] == 0x0A:
        found = v3.decode_response(body).readResponse
        return [((found.ledgerId, found.entryId), found.body or None)]
    found = v2.decode_response(body)
    entries = [found.entry] if isinstance(found, v2.ReadResponse) else v2.unpack_records(found.records)
    pattern = PATTERNS[found.request_id] if getattr(found, "striped", False) else CONSECUTIVE
    pairs = zip(pattern.entry_ids(found.entry_id), entries or [b""], strict=False)
    return [((found.ledger_id, entry_id), each or None) for entry_id, each in pairs]


class History:
    """Applies random changes to a bookie and to a model of its entries."""

    def __init__(self, server, wires, home, seed):
        self.server, self.wires, self.home, self.chance = server, wires, home, random.Random(seed)
        server.bookie.overwrites.must_hold = lambda *_: False  # new payloads show which version is served
        self.stored = {}
        self.counts = Counter()

    async def store(self, ledger_id, entry_ids):
        sizes = self.chance.choice([[100], [1000], [0, 10, 900, 5000], [100] * 9 + [40_000]])
        payloads = {n: self.chance.randbytes(self.chance.choice(sizes)) for n in entry_ids}
        adds = [add(ledger_id, *each, flags=v2.RECOVERY_ADD) for each in payloads.items()]
        for body in await exchange(self.wires[2], [each.encode() for each in adds]):
            assert v2.decode_response(body).rc == 0
        self.stored |= {(ledger_id, n): entry(ledger_id, n, payload) for n, payload in payloads.items()}

    async def add(self, ledger_id, _directory):
        first = self.chance.randrange(ENTRIES)
        await self.store(ledger_id, range(first, ENTRIES, self.chance.choice([1, 1, 1, 3])))

    async def freeze(self, _ledger_id, directory):
        directory.rotate()

    async def flush(self, _ledger_id, directory):
        directory.rotate()
        directory.flush()
        if self.chance.random() < 0.8:
            directory.release()

    async def delete(self, ledger_id, directory):
        if ledger_id in directory.ledgers:
            directory.delete_ledger(ledger_id)
        self.stored = {ids: each for ids, each in self.stored.items() if ids[0] != ledger_id}

    async def compact(self, ledger_id, directory):
        number = ledger_id % len(self.server.storage.directories)
        collector = DirectoryCollector(
            directory.directory,
            OsFs(),
            directory,
            open_metadata=lambda: EntryLogMetadataIndex.open(self.home / f"metadata-{number}"),
            is_cleared=lambda _: True,
        )
        with closing(collector):
            run_to_end(collector.refresh(directory.closed_log_ids()))
            delete_dead(collector)
            self.counts["compactions"] += len(compact_all(collector, 1, MIB, merges_small_logs=True))

    async def move(self, ledger_id, directory):
        """Compact a log in which the ledger's entries are certain to be next to garbage."""
        neighbour = ledger_id + 2 * LEDGERS
        for step, step_id in [
            (self.add, ledger_id), (self.add, neighbour), (self.flush, neighbour),
            (self.delete, neighbour), (self.flush, neighbour), (self.compact, ledger_id),
        ]:  # fmt: skip
            await step(step_id, directory)

    async def repair(self, ledger_id, directory):
        """Corrupt an entry, let the caches take it, and replace it as the scrubber does."""
        entry_id = self.chance.randrange(ENTRIES)
        (location,) = directory.loader.locations([entry_key(ledger_id, entry_id)])
        if location is not None:
            log_id, position = entry_log.unpack_location(location)
            with open(directory.directory / entry_log.file_name(log_id), "r+b") as file:
                file.seek(position + 24)
                file.write(b"rot")
            await self.wires[0].ask(read(ledger_id, entry_id))
            await self.store(ledger_id, [entry_id])

    async def change(self, ledger_id, *more):
        changes = [*[self.add, self.flush] * 4, self.freeze, self.delete, self.compact, self.move, *more]
        await self.chance.choice(changes)(ledger_id, self.server.storage.directory_for(ledger_id))

    def requests(self, ledger_ids):
        """Return a connection, and random reads in its protocol."""
        chance, frames, version3 = self.chance, [], self.chance.random() < 0.3
        for number in range(chance.randrange(1, 25)):
            ids = chance.choice(ledger_ids), chance.randrange(ENTRIES + 2)
            limits = chance.choice([0, 1, 3, 10, 100]), chance.choice([-1, 444, 443, 5000, MIB, MIB, ID_MAX])
            striped = striped_read(*ids, chance.choice(PATTERNS), *limits)
            in_v2 = chance.choice([read(*ids), striped, v2.BatchReadRequest(0, *ids, number, *limits)])
            frames.append(v3.encode(v3_read(number, *ids)) if version3 else in_v2.encode())
        return self.wires[version3], frames

    async def compare(self, ledger_ids):
        wire, frames = self.requests(ledger_ids)
        fast = await exchange(wire, frames)
        with patch.object(plain_reads, "_serve_reads", None):
            assert await exchange(wire, frames) == fast
        self.check(fast, [self.stored])
        return fast

    def check(self, bodies, states):
        for body in bodies:
            for ids, found in entries_in(body):
                assert found in [state.get(ids) for state in states], ids

    async def change_during_reads(self, ledger_id):
        """Stop a fetch before or after one of its steps while the ledger changes."""
        directory, reached, resumed = self.server.storage.directory_for(ledger_id), [], threading.Event()
        if self.chance.random() < 0.7:
            directory.read_cache.discard(b"", [ledger_id])
        steps = [
            (directory.loader, "fetch"),
            (directory._locations, "get"),
            (directory._reader, "read_spans"),
            (directory._locations, "packed_records"),
        ]
        (owner, name), before = self.chance.choice(steps), self.chance.random() < 0.5
        step = getattr(owner, name)

        def stop():
            if threading.current_thread().name.startswith("read"):
                reached.append(name)
                assert resumed.wait(60)

        def stopped_step(*arguments):
            if before:
                stop()
            result = step(*arguments)
            stop()
            return result

        states, (wire, frames) = [dict(self.stored)], self.requests([ledger_id])
        with patch.object(owner, name, stopped_step):
            reading = asyncio.create_task(exchange(wire, frames))
            try:
                await eventually_async(lambda: reached or reading.done())
                for _ in range(4):
                    await self.change(ledger_id)
                    states.append(dict(self.stored))
            finally:
                resumed.set()
            self.check(await reading, states)
        self.check(await exchange(wire, frames), [self.stored])
        self.counts["races"] += bool(reached)

    async def change_during_compiled_reads(self, ledger_id):
        """Hold a prepared fetch back, before or after its thread runs it, while the ledger changes."""
        directory, held = self.server.storage.directory_for(ledger_id), []
        reads, states = self.server.reads.of(directory), [dict(self.stored)]
        name = self.chance.choice(["submit_compiled", "_complete"])
        step = getattr(reads, name)

        def hold(*arguments):
            if any(type(each).__name__ == "LocatedFetch" for each in arguments):
                held.append(arguments)
            else:
                step(*arguments)

        stored = [ids for ids in self.stored if ids[0] == ledger_id] or [(ledger_id, 0)]
        wire, ids = self.wires[0], self.chance.choice(stored)
        frames = [v2.BatchReadRequest(0, *ids, 0, 1, MIB).encode(), read(*ids).encode()]
        directory.read_cache.discard(b"", [ledger_id])
        await exchange(wire, frames[:1])  # opens the log, and caches the location but not the entry
        with patch.object(reads, name, hold):
            reading = asyncio.create_task(exchange(wire, frames))
            await eventually_async(lambda: held or reading.done())
            for _ in range(4):
                await self.change(ledger_id)
                states.append(dict(self.stored))
        for arguments in held:
            step(*arguments)
        self.check(await reading, states)
        self.check(await exchange(wire, frames), [self.stored])
        self.counts["races"] += bool(held)


@pytest.mark.parametrize("fs", [OsFs, pytest.param(NativeFs, marks=needs_compiled_jobs)])
@sweep("seed", range(4))
async def test_random_histories_give_the_responses_of_the_general_path(tmp_path, seed, fs):
    settings = {
        "ledgerDirectories": f"{tmp_path}/a,{tmp_path}/b",
        "dbStorage_readAheadCacheMaxSizeMb": "1",
        "logSizeLimit": "40000",
    }
    async with running_bookie(tmp_path, fs=fs(), **settings) as server:
        for directory in server.storage.directories:
            directory.corruption.notify = None  # only the history changes the directories
        history = History(server, [await Wire.to(server) for _ in range(3)], tmp_path, seed)
        race = history.change_during_reads if fs is OsFs else history.change_during_compiled_reads
        for step in range(90):
            ledger_id = history.chance.randrange(LEDGERS)
            await (history.change(ledger_id, history.repair) if step % 3 else race(ledger_id))
            await history.compare([ledger_id] * 3 + [*range(LEDGERS + 1)])
        assert history.counts["races"]
        assert history.counts["compactions"]
        server.directories.slots[1].retire(complete=True)
        history.stored = {ids: each for ids, each in history.stored.items() if ids[0] % 2 == 0}
        for _ in range(5):
            await history.compare(range(LEDGERS))
        assert (await history.wires[0].ask(read(1, ENTRIES - 1))).rc == ResultCode.ETOOMANYREQUESTS.rc
        await eventually_async(lambda: not server.listener.memory.held_bytes)


@pytest.mark.parametrize("size_bytes", [100, 50_000])
async def test_stored_entries_never_need_the_general_path(tmp_path, monkeypatch, size_bytes):
    monkeypatch.delattr(ReadProcessor, "read")
    monkeypatch.delattr(BatchReads, "batch")
    stored = {(7 + n % 2, n // 2): entry(7 + n % 2, n // 2, bytes(size_bytes)) for n in range(60)}
    async with running_bookie(tmp_path, ledgerDirectories=f"{tmp_path}/a,{tmp_path}/b") as server:
        wire, v3_wire = await Wire.to(server), await Wire.to(server)
        await exchange(wire, [add(*ids, bytes(size_bytes)).encode() for ids in stored])
        kinds = [
            (wire, [read(*ids).encode() for ids in stored]),
            (wire, [v2.BatchReadRequest(0, *ids, 1, 5, MIB).encode() for ids in stored if ids[1] % 5 == 0]),
            (v3_wire, [v3.encode(v3_read(1, *ids)) for ids in stored]),
        ]
        for source in ("write cache", "disk", "read cache"):
            for kind in kinds:
                for directory in server.storage.directories if source == "disk" else ():
                    directory.read_cache.discard(b"", [7, 8])
                assert dict(each for body in await exchange(*kind) for each in entries_in(body)) == stored
            await server.checkpointer.checkpoint()
        hits = [(each.write_cache_hits, each.read_cache.hits) for each in server.storage.directories]
        assert (hits, server.statistics.disk_reads) == ([(90, 90)] * 2, 180)


@pytest.mark.parametrize("path", ["fast", "general"])
async def test_a_striped_batch_has_the_entries_of_its_pattern_within_the_limits(tmp_path, monkeypatch, path):
    if path == "fast":
        monkeypatch.delattr(BatchReads, "batch")
    else:
        monkeypatch.setattr(plain_reads, "_serve_reads", None)
    async with running_bookie(tmp_path) as server:
        wire, record_bytes = await Wire.to(server), 4 + len(entry(7, 0, b"payload"))
        await exchange(wire, [add(7, n, b"payload").encode() for n in range(80)])
        for _source in ("write cache", "disk"):
            for pattern in PATTERNS:
                server.storage.directory_for(7).read_cache.discard(b"", [7])
                selected = [3 + n for n in range(70) if pattern.mask >> n % pattern.period & 1]
                for bytes_max, count in (MIB, 10), (36 + 5 * record_bytes - 1, 4), (0, 1):
                    (body,) = await exchange(wire, [striped_read(7, 3, pattern, 10, bytes_max).encode()])
                    assert entries_in(body) == [((7, n), entry(7, n, b"payload")) for n in selected[:count]]
            await server.checkpointer.checkpoint()
        if path == "general":  # the ids of the pattern exceed 63 bits
            await wire.ask(add(7, ID_MAX - 3, b""))
            (body,) = await exchange(wire, [striped_read(7, ID_MAX - 3, IdPattern(7, 1), 0).encode()])
            assert [ids for ids, found in entries_in(body) if found] == [(7, ID_MAX - 3)]


@pytest.fixture
def disk(tmp_path):
    with closing(Disk(tmp_path, log_bytes=MIB, read_cache_bytes=MIB)) as disk:
        yield disk


def serve(disk, frames, *, version2=True):
    """Return the responses from memory, and the missed reads."""
    served = native.compiled.serve_reads(frames, 0, len(frames), version2, MIB, disk.storage.directories)
    return served[1], served[4].get(disk.directory, [])


@pytest.mark.parametrize("ids", [(0, 0), (127, 128), (ID_MAX - 1, ID_MAX - 5000)])
@pytest.mark.parametrize(("txn_id", "lac"), [(0, ID_MAX), ((1 << 64) - 1, -1)])
def test_a_v3_response_is_that_of_protobuf(disk, ids, txn_id, lac):
    disk.add(*ids)
    disk.directory.ledgers[ids[0]].max_lac = lac
    request = v3_read(txn_id, *ids)
    expected = v3.encode_response(request, ResultCode.EOK, body=entry_of(*ids), maxLAC=lac)
    assert serve(disk, v3.encode(request), version2=False) == (expected, [])
    disk.directory.ledgers[ids[0]].limbo = True
    assert serve(disk, v3.encode(request), version2=False) == (b"", [])


@pytest.mark.parametrize(("ahead", "fetches"), [(100, 4), (0, 250)])
def test_a_sequential_reader_gets_read_ahead_without_the_index(disk, monkeypatch, ahead, fetches):
    disk.add(1, *range(250))
    disk.flush()
    disk.directory.loader.read_ahead.count = ahead
    monkeypatch.setattr(LocationsIndex, "get", lambda _, keys: [None] * len(keys))
    for entry_id in range(250):
        response, missed = serve(disk, read(1, entry_id).encode())
        fetches -= len(missed)
        assert (response or disk.directory.loader.fetch(missed, MIB)[1]).endswith(entry_of(1, entry_id))
    assert fetches == 0


@pytest.mark.parametrize("period", [0, 1, 2, 63, 64, 65, 2**32 - 1])
def test_both_paths_reject_the_same_patterns(disk, period):
    disk.add(1, 0)
    for mask in 0, 1, 2, 3, 5, 2**63 + 1:
        frame = v2.BatchReadRequest(v2.STRIPED, 1, 0, 0, 1, MIB, pattern=IdPattern(period, mask)).encode()
        if serve(disk, frame)[0]:
            assert v2.decode_request(frame[4:]).pattern == (period, mask)
        else:
            with pytest.raises(CorruptDataError, match="period"):
                v2.decode_request(frame[4:])


def test_single_reads_of_a_stripe_cause_no_lookup_of_other_entries(disk, monkeypatch):
    stripe = [entry_id for entry_id in range(300) if entry_id % 3]
    disk.add(1, *stripe)
    disk.flush()
    monkeypatch.setattr(LocationsIndex, "get", None)
    for start in range(0, 200, 25):
        _, missed = serve(disk, b"".join(read(1, n).encode() for n in stripe[start : start + 25]))
        assert disk.directory.loader.fetch(missed, MIB)[2] == 25


@pytest.mark.parametrize("stride", [1, 3])
def test_a_sequential_reader_of_cold_entries_needs_one_scan_and_no_lookup(disk, monkeypatch, stride):
    disk.add(1, *range(240))
    disk.flush()
    disk.directory.read_cache.discard(b"", [1])
    disk.directory.loader.read_ahead.count = 0
    monkeypatch.setattr(LocationsIndex, "get", None)
    for first in range(0, 240, 120):
        entry_ids = range(first, first + 120, stride)
        _, missed = serve(disk, b"".join(read(1, entry_id).encode() for entry_id in entry_ids))
        bodies = v2.unpack_records(disk.directory.loader.fetch(missed, MIB)[1])
        assert [*map(entries_in, bodies)] == [[((1, n), entry_of(1, n))] for n in entry_ids]
        monkeypatch.setattr(LocationsIndex, "packed_records", None)


@pytest.mark.parametrize("fault", ["superseded", "short", "misaligned"])
def test_a_faulty_scan_hides_no_entry_and_caches_no_stale_location(disk, monkeypatch, fault):
    disk.add(1, *range(50))
    disk.flush()
    directory, scan = disk.directory, disk.directory._locations.packed_records
    directory.read_cache.discard(b"", [1])

    def faulty_scan(*arguments):
        packed = scan(*arguments)
        if fault == "superseded":
            disk.add(1, 0)
            disk.flush()
        return {"superseded": packed, "short": packed[:48], "misaligned": packed[:20] + packed[21:]}[fault]

    monkeypatch.setattr(directory._locations, "packed_records", faulty_scan)
    _, missed = serve(disk, v2.BatchReadRequest(0, 1, 0, 0, 60, MIB).encode())
    assert directory.loader.fetch(missed, MIB)[2] == 50
    assert directory.read_cache.consecutive_locations(1, 0, 1) == directory.loader.locations(
        [entry_key(1, 0)]
    )


def test_a_range_that_exceeds_the_cache_is_mostly_cached_when_it_is_read_again(tmp_path):
    cache_bytes = 540 * len(entry_of(1, 0))
    with closing(Disk(tmp_path, log_bytes=MIB, read_cache_bytes=cache_bytes)) as disk:
        for first in range(0, 1800, 600):
            disk.add(1, *range(first, first + 600, 3))
            disk.flush()
        for _ in range(4):
            misses = 0
            for first in range(0, 1800, 60):
                _, missed = serve(disk, b"".join(read(1, n).encode() for n in range(first, first + 60, 3)))
                misses += disk.directory.loader.fetch(missed, MIB)[2] if missed else 0
        assert 60 <= misses < 200


def test_an_entry_is_cached_from_its_second_fetch_on_unless_the_first_was_long_ago(disk):
    def read_all(entry_ids):
        for entry_id in entry_ids:
            _, missed = serve(disk, read(1, entry_id).encode())
            assert not missed or disk.directory.loader.fetch(missed, MIB)[2] == 1
        return sum(disk.directory.cached_entry(1, entry_id) is not None for entry_id in entry_ids)

    for first in range(0, 2500, 250):
        disk.add(1, *range(first, first + 250))
        disk.flush()
    disk.directory.loader.read_ahead.count = 0
    assert read_all(range(200)) < 5  # the filter has false positives
    assert read_all(range(100)) == 100
    assert read_all(range(200, 2500)) < 2300 / 16
    assert read_all(range(100, 200)) < 10


def test_a_fetch_reports_entries_that_match_no_crc(disk):
    frames = b"".join(Digester(DigestType.CRC32C, b"").pack_adds(1, 0, -1, 0, [b"intact"])[0])
    for ledger_id in (1, 2):
        disk.add(ledger_id, 1)
    disk.directory.active.put(1, 0, frames[v2.ADD_PREFIX.size :])
    disk.flush()
    disk.directory.corruption.notify = lambda: None
    disk.directory.corruption.ignore_mismatches(2)
    _, missed = serve(disk, v2.BatchReadRequest(0, 1, 0, 0, 2, MIB).encode() + read(2, 1).encode())
    assert disk.directory.loader.fetch(missed, MIB)[2] == 3
    assert disk.directory.corruption.suspect_keys == {entry_key(1, 1)}


def test_corrupt_frames_and_logs_never_yield_another_entry(disk, monkeypatch):
    chance, read_spans, served = random.Random(1), disk.directory._reader.read_spans, 0
    disk.add(1, *range(200))
    disk.flush()
    disk.directory.ledgers[1].max_lac = 5

    def corrupt(data):
        data = bytearray(data[: chance.choice([None, None, None, chance.randrange(len(data) + 1)])])
        if data and chance.random() < 0.6:
            data[chance.randrange(min(len(data), 44))] = chance.choice([0, 1, 3, 127, 128, 255])
        return bytes(data)

    monkeypatch.setattr(
        disk.directory._reader, "read_spans", lambda spans: [*map(corrupt, read_spans(spans))]
    )
    for number in range(3000):
        disk.directory.read_cache.discard(b"", [1] * (number % 20 == 0))
        ids = 1, chance.randrange(210)
        batch = v2.BatchReadRequest(0, *ids, 0, chance.choice([2, 8, 1024]), 10_000)
        frame = [v3.encode(v3_read(1, *ids)), read(*ids).encode(), batch.encode()][number % 3]
        responses, missed = serve(disk, corrupt(frame) * chance.choice([1] * 20 + [300]), version2=number % 3)
        responses += disk.directory.loader.fetch(missed, chance.choice([0, 5000, MIB]))[1]
        for body in v2.unpack_records(responses):
            served += 1
            assert all(found.startswith(entry_key(*ids)) for ids, found in entries_in(body))
    assert served > 300
    with pytest.raises(ValueError, match="not a read from serve_reads"):
        disk.directory.loader.fetch([bytes(80)], MIB)


async def test_nothing_more_is_fetched_for_a_peer_that_does_not_read(tmp_path):
    async with running_bookie(tmp_path) as server:
        wire = await Wire.to(server)
        assert (await wire.ask(add(7, 0, bytes(300_000)))).rc == 0
        await server.checkpointer.checkpoint()
        wire.send(v2.BatchReadRequest(0, 7, 0, 0, 1, MIB).encode() * 2000)
        await eventually_async(lambda: server.reads._tasks)  # the queue waits for the peer
        assert 0 < server.listener.memory.held_bytes < 4 * MIB
        assert server.statistics.disk_reads < 200
        await wire.close()
        await eventually_async(
            lambda: not (server.listener.memory.held_bytes or server.reads.backlog.held_bytes)
        )
