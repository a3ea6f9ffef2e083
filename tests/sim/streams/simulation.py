"""Simulates writers that compete for one stream, and readers that tail it.

The production code of `bkctl.streams` runs in virtual time. Writers take over from one another, crash, and
lose their sessions. In half of the runs, there are also outages, after which most writers continue. After a
last record has been written, these invariants must hold:

- S1 All readers have read the same records in the same order.
- S2 Every acknowledged record is at the position that was returned to its writer.
- S3 No record occurs twice.
- S4 The stream has a prefix of each writer's records, in order and without gaps.
- S5 Sequence ids count the records.
- S6 An atomic batch is either complete or absent.
- S7 Retention removes no record that is younger than its period, although one machine's clock is wrong.
- S8 Retention eventually removes every completed segment.
- S9 Every record has the transaction id that its writer assigned.
- S10 A writer without a limit on outages ends only if another one competes, and settles all its records.
- S11 The stream has no record that a writer was given after a successor had opened the stream.
- S12 An open writer fences only its own ledgers.
"""

import asyncio
import math
import time
from collections import Counter
from collections.abc import Callable, Coroutine
from contextlib import ExitStack, aclosing, suppress
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from bkctl.errors import BkctlError, StreamTakenError
from bkctl.formats import log_segment
from bkctl.formats.dlsn import Dlsn
from bkctl.formats.log_binding import Binding
from bkctl.formats.log_record import pack_records, seal
from bkctl.formats.log_segment import LogSegment
from bkctl.metadata.api import ANY_VERSION, CreateOp, DeleteOp, SetOp
from bkctl.metadata.drivers import memory
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.quorum.reads import Entry
from bkctl.streams import writer_state
from bkctl.streams.namespace import LogNamespace
from bkctl.streams.reader import LogReader
from bkctl.streams.reader_state import LogRecord, ReaderState
from bkctl.streams.recovery import LedgerShape
from bkctl.streams.transactions import StreamPaths
from bkctl.streams.writer import LogWriter, WriterOptions
from bkctl.types import EntryId, LedgerId
from tests.sim.event_loop import SimLoop
from tests.sim.streams.clocks import RETENTION_US, Clocks
from tests.sim.streams.ledgers import LedgerWorld, SimClient, _Ledger
from tests.sim.streams.outages import Outages
from tests.sim.streams.tree import LogTree
from tests.sim.world import MS, S, World, sealed

NAME = "orders"
LAST = b"the end"
_PATHS = StreamPaths(f"/logs/{NAME}")
_TROUBLE_US = 900 * MS
_CALM_US = 20 * S
_CLOCK_S = 1_800_000_000


class Process:
    """A program with its own session and namespace handle."""

    def __init__(self, simulation: "Simulation", open_timeout_ms: int | None = None) -> None:
        self.loop = SimLoop(simulation.world)
        simulation.clocks.assign(self.loop)
        with self.loop.running():
            self.tree = LogTree(simulation.world, simulation.store, self.loop)
            self.client = client = SimClient(simulation.ledgers, self.loop)
            client.settings.store_patience_ms = open_timeout_ms
            client.metadata = SimpleNamespace(registration=None, tree=self.tree)
            binding = Binding("here", "/ledgers")
            self.logs = LogNamespace(client, self.tree, "/logs", binding, LedgerShape())  # type: ignore[arg-type]

    def run(self, program: Callable[["Process"], Coroutine[Any, Any, None]]) -> None:
        async def begin() -> None:
            await self.tree.open()
            await program(self)

        self.loop.post_event(lambda: self.loop.create_task(begin()))

    def kill(self) -> None:
        self.loop.end()
        self.tree.killed()


class Simulation:
    def __init__(self, seed: int) -> None:
        self.world = World(seed)
        self.random = self.world.stream("story")
        self.clocks = Clocks(self.world, _CLOCK_S)
        self.store = MemoryStore()
        self.ledgers = LedgerWorld(self.world)
        self.covered = self.world.covered
        self.given: dict[bytes, list[bytes]] = {}  # by writer
        self.acked: dict[bytes, Dlsn] = {}
        self.written_us: dict[bytes, int] = {}  # when each record was given to its writer
        self.together: list[list[bytes]] = []  # atomic batches
        self.readers: list[list[LogRecord]] = []
        self.txids: dict[bytes, int] = {}
        self.has_outages = False
        self.writing: dict[Process, bytes] = {}  # the open writers of live processes
        self.superseded: dict[bytes, int] = {}  # how many records a writer had when a successor opened
        self.contested_us: float = -1  # the last time at which two writers may have competed
        self.calm = False
        self.cut_at = Dlsn(1, 0, 0)
        self.store.create(CreateOp("/logs"), 0, sequential=False, parents=True)

    # -- programs ------------------------------------------------------------------------------------

    async def write(self, process: Process) -> None:
        """Open the stream, write for a while, and leave it in one of many ways."""
        rng = process.loop.world.stream(f"writer {len(self.given)}")
        while not self.calm:
            options = WriterOptions(
                segment_bytes=rng.choice((100, 400, 10_000)),
                visible_after_ms=rng.choice((0.5, 3)),
                max_outage_ms=rng.choice((0, 60, math.inf, math.inf, math.inf)) if self.has_outages else 0,
            )
            earlier, began_us = list(self.writing.values()), self.world.now
            try:
                writer = await process.logs.writer(
                    NAME, take_over=rng.random() < 0.4, wait_ms=rng.random() * 100, options=options
                )
            except BkctlError as error:
                self.covered[f"not opened: {type(error).__name__}"] += 1
                await _sleep(rng.random() * 20)
                continue
            if self.calm:  # it has waited until the end
                await writer.close()
                return
            self.covered["opened"] += 1
            for who in earlier:
                self.superseded.setdefault(who, len(self.given[who]))
            fenced = process.client.fenced_others
            error = await self._use(process, writer, rng)
            del self.writing[process]
            assert process.client.fenced_others == fenced, "S12: a writer has fenced another one"
            if error is not None and options.max_outage_ms == math.inf:
                assert isinstance(error, StreamTakenError), f"S10: a writer ended with {error!r}"
                assert self.contested_us >= began_us, "S10: a writer reported a takeover without a rival"

    async def _use(self, process: Process, writer: LogWriter, rng: Any) -> BkctlError | None:
        """Write and end the writer. Return the error with which it has failed."""
        who = self.writing[process] = b"%d" % len(self.given)
        given = self.given[who] = []
        try:
            for _ in range(rng.randrange(8)):
                for _ in range(rng.randrange(1, 6)):
                    self._append(writer, who, given, rng)
                if rng.random() < 0.6:
                    await writer.flush()
                if self.has_outages and rng.random() < 0.4:  # puts a control record between the entries
                    await writer.wait_visible()
                await _sleep(rng.random() * rng.choice((0.1, 8, 60)))
            if rng.random() < 0.7:
                await writer.close()
                self.covered["closed"] += 1
            else:
                await writer.abandon()
        except BkctlError as error:
            self.covered[f"writer ended: {type(error).__name__}"] += 1
            await writer.abandon()
            return error
        return None

    def _append(self, writer: LogWriter, who: bytes, given: list[bytes], rng: Any) -> None:
        """Append a record or an atomic batch."""
        count = rng.choice((1, 1, 1, 3, 5) if self.has_outages else (1, 1, 1, 3))
        payloads = [b"%s/%d" % (who, len(given) + n) for n in range(count)]
        atomic = count > 1 and rng.random() < 0.5
        outcome: Any = writer.append(payloads[0])
        if count > 1:
            outcome = writer.append_many(payloads[1:], atomic=atomic)
        given += payloads
        self.txids |= dict.fromkeys(payloads, writer.last_txid)
        self.written_us |= dict.fromkeys(payloads, self.world.now)
        if atomic:
            self.together.append(payloads[1:])

        def settled(done: Any) -> None:
            if not done.cancelled() and done.exception() is None:
                if count == 1:
                    self.acked[payloads[0]] = done.result()
                    return
                first, last = self.acked[payloads[1]], self.acked[payloads[-1]] = done.result()
                self.covered["a batch spans segments"] += first[0] != last[0]

        outcome.add_done_callback(settled)

    async def read(self, process: Process) -> None:
        """Tail the stream, and sometimes reopen the reader at its position."""
        seen: list[LogRecord] = []
        self.readers.append(seen)
        rng = process.loop.world.stream(f"reader {len(self.readers)}")
        await process.logs.create(NAME)
        position = Dlsn(1, 0, 0)
        while not seen or seen[-1].payload != LAST:
            reading = ReaderState(position, resumes=bool(seen))
            client: Any = process.logs.client
            reader = LogReader(process.logs.store, client, NAME, b"", reading, follows=True)
            async with reader, aclosing(aiter(reader)) as records:  # type: ignore[type-var]
                async for record in records:
                    seen.append(record)
                    if record.payload == LAST:
                        return
                    if rng.random() < 0.02:
                        position = reader.position
                        self.covered["reader resumed"] += 1
                        break

    async def truncate(self, process: Process) -> None:
        """Truncate the records that both readers have read."""
        await process.logs.create(NAME)
        while not self.calm:
            await _sleep(self.random.random() * 200)
            if all(self.readers[:2]):
                self.cut_at = min(seen[-1].dlsn for seen in self.readers[:2])
                await process.logs.truncate(NAME, self.cut_at)
                self.covered["truncated"] += 1

    async def retain(self, process: Process) -> None:
        """Apply the retention as far as both readers have read, and finally check that it is not stuck."""
        await process.logs.create(NAME)
        upkeep = process.logs.upkeep(NAME)
        while not self.calm:
            await _sleep(self.random.random() * 100)
            if (old := await upkeep.older_than(self.clocks.retention_ms)) is None:
                continue
            for payload, dlsn in self.acked.items():
                if dlsn >= self.cut_at and dlsn < old[0] and payload in self.written_us:
                    age_us = self.world.now - self.written_us[payload]
                    assert age_us >= RETENTION_US, f"S7: {payload!r} expires after {age_us} µs"
            if all(self.readers[:2]):
                self.cut_at = max(self.cut_at, min(old[0], *(seen[-1].dlsn for seen in self.readers[:2])))
                await upkeep.truncate(self.cut_at)
                self.covered["expired"] += 1
        await _sleep(5_000)
        for _ in range(3):  # a wrong clock can hold a segment back for one period
            await _sleep(RETENTION_US / MS)
            old = await upkeep.older_than(self.clocks.retention_ms)
            if old is not None and old[0] > self.acked[LAST]:
                return
        raise AssertionError(f"S8: the retention ends at {old and old[0]}")

    async def end(self, process: Process) -> None:
        """Write the last record, after the faults have ended."""
        self.contested_us = math.inf
        while True:
            try:
                writer = await process.logs.writer(NAME, take_over=True)
                self.acked[LAST] = await writer.write(LAST)
                await writer.close()
                return
            except BkctlError:
                await _sleep(10)

    # -- faults --------------------------------------------------------------------------------------

    def trouble(self, process: Process) -> None:
        if self.calm:
            return
        rng = self.random.random()
        if rng < 0.4:
            self.covered["killed"] += 1
            process.kill()
            self.writing.pop(process, None)
            process = self.start_writer()
        elif rng < 0.7 and process.tree.session_state.value == "connected":
            self.covered["session lost"] += 1
            process.tree.expire()
        self.world.after(int(self.random.random() * 300 * MS), lambda: self.trouble(process))

    def start(
        self, program: Callable[[Process], Coroutine[Any, Any, None]], open_timeout_ms: int | None = None
    ) -> Process:
        process = Process(self, open_timeout_ms)
        process.run(program)
        return process

    def start_writer(self) -> Process:
        """Start a writing process. With a short timeout, every lost message is an outage of the store."""
        return self.start(self.write, self.random.choice((None, 10)) if self.has_outages else None)

    def _contest(self) -> None:
        self.contested_us = max(self.contested_us, self.world.now)

    def java(self) -> None:
        """Imitate a Java writer that locks the stream, deletes an empty segment and reuses its number."""
        if not self.calm:
            self.world.after(int(self.random.random() * 40 * MS), self.java)
        lock, segments = self.store.find(_PATHS.lock), self.store.find(_PATHS.segments)
        if lock is None or segments is None or lock.children:
            return
        self._contest()
        still_open = [name for name in segments.children if name.startswith("inprogress")]
        if segments.children and not still_open and self.random.random() < 0.3:
            self._begin(max(int(name.rpartition("_")[2]) for name in segments.children) + 1)
        for name in still_open:
            node = self.store.find(_PATHS.segment(name))
            assert node is not None
            segment = log_segment.decode(node.data)
            ledger = self.ledgers.find(segment.ledger_id)
            if len(still_open) > 1 or ledger.entries or ledger.closed:
                return
            ledger.fenced = True
            ledger.closed = True
            delay = 1 + int(self.random.random() * 8 * MS)
            self.world.after(delay, lambda n=name, s=segment: self._delete(n, s))

    def _delete(self, name: str, segment: LogSegment) -> None:
        """Delete the segment, unless another writer has taken over meanwhile."""
        self._contest()
        del self.ledgers.ledgers[segment.ledger_id]
        if self.store.find(_PATHS.segment(name)) is not None:
            self.store.delete(DeleteOp(_PATHS.segment(name), ANY_VERSION))
            self.covered["java deleted a segment"] += 1
            if self.random.random() < 0.7:
                self.world.after(1 + int(self.random.random() * 2 * MS), lambda: self._reuse(segment))

    def _begin(self, number: int) -> None:
        """Start a segment, and exit before writing a record."""
        self.ledgers.made += 1
        self.ledgers.ledgers[self.ledgers.made] = _Ledger()
        segment = LogSegment(LedgerId(self.ledgers.made), number, _CLOCK_S * 1000)
        ops = [
            CreateOp(_PATHS.segment(segment.name), log_segment.encode(segment)),
            SetOp(_PATHS.segments, b"%d" % number),
        ]
        self.store.multi(ops, 0)
        self.covered["java left a segment empty"] += 1

    def _reuse(self, old: LogSegment) -> None:
        lock = self.store.find(_PATHS.lock)
        highest = self.store.find(_PATHS.segments)
        assert lock is not None
        assert highest is not None
        taken = {int(name.rpartition("_")[2]) for name in highest.children}
        if lock.children or int(highest.data) != old.number or old.number in taken:
            return
        self._contest()
        who = b"java %d" % old.number
        payloads = [b"%s/%d" % (who, n) for n in range(2)]
        self.given[who] = payloads
        self.ledgers.made += 1
        entries = [
            Entry(
                EntryId(0),
                seal(pack_records(payloads, [old.first_txid] * 2, 1)),
                EntryId(-1),
                0,
            )
        ]
        self.ledgers.ledgers[self.ledgers.made] = _Ledger(entries, 0, 0, fenced=True, closed=True)
        start = 0
        if highest.children:
            newest = self.store.find(_PATHS.segment(max(highest.children)))
            assert newest is not None
            before = log_segment.decode(newest.data)
            start = (before.start_sequence_id or 0) + before.records
        txid, done_ms = old.first_txid, self.clocks.true_ms()
        segment = LogSegment(
            LedgerId(self.ledgers.made), old.number, txid, txid, done_ms, 2, 0, 1, 0, 0, start
        )
        self.store.multi(
            [
                CreateOp(_PATHS.segment(segment.name), log_segment.encode(segment)),
                SetOp(_PATHS.segments, b"%d" % old.number),
                SetOp(_PATHS.max_txid, b"%d" % old.first_txid),
            ],
            0,
        )
        self.acked |= {payload: Dlsn(old.number, 0, slot) for slot, payload in enumerate(payloads)}
        self.covered["java used a number again"] += 1

    # -- the end -------------------------------------------------------------------------------------

    def run(self) -> None:
        """Run from the first action to the last check. Raises AssertionError for a violation."""
        for _ in range(2):
            reader = self.start(self.read)
            self.world.after(int(self.random.random() * _TROUBLE_US), reader.tree.expire)
        if (upkeep := self.random.random()) < 0.4:
            self.start(self.truncate)
        elif upkeep < 0.8:
            self.start(self.retain)
        self.clocks.start(_TROUBLE_US)
        self.has_outages = self.world.stream("profile").random() < 0.5
        if self.has_outages:
            Outages(self.ledgers, _TROUBLE_US).schedule()
        if (writers := self.random.choice((1, 2, 3))) > 1:
            self.contested_us = math.inf
        for _ in range(writers):
            process = self.start_writer()
            self.world.after(int(self.random.random() * 300 * MS), lambda p=process: self.trouble(p))
        self.world.after(10 * MS, self.java)
        self.ledgers.absence = 0.01
        self.world.run(_TROUBLE_US)
        self.calm, self.ledgers.absence = True, 0
        self.world.run(self.world.now + S)
        self.start(self.end)
        self.world.run(self.world.now + S)
        self.start(self.read)
        self.world.run(self.world.now + _CALM_US)
        self.check()
        for loop in self.world.loops:
            loop.end()
            assert loop.failure is None, loop.failure

    def abandon(self) -> None:
        """Stop the processes that are still running after a failure."""
        for loop in self.world.loops:
            with suppress(Exception):
                loop.end()

    def check(self) -> None:
        first, other, late = ([record.payload for record in seen] for seen in self.readers)
        assert first, "S1: a reader saw nothing"
        assert first[-1] == LAST, f"S1: a reader stopped after {first[-1]!r}"
        assert other == first, f"S1: readers saw different records: {_difference(first, other)}"
        cut = first[len(first) - len(late) :]
        oldest = self.readers[2][0].dlsn
        kept = next(record.dlsn for record in self.readers[0] if record.dlsn >= self.cut_at)
        assert oldest <= kept, f"S2: {oldest} is the oldest one left, instead of {kept}"
        assert late == cut, f"S1: a late reader saw others: {_difference(cut, late)}"
        assert len(set(first)) == len(first), f"S3: {Counter(first).most_common(3)}"
        places = {record.payload: record.dlsn for record in self.readers[0]}
        for payload, dlsn in self.acked.items():
            assert payload in places, f"S2: {payload!r} was acknowledged at {dlsn}, and is not there"
            assert places[payload] == dlsn, f"S2: {payload!r} is at {places[payload]}, not at {dlsn}"
        for payloads in self.together:
            assert len([p for p in payloads if p in places]) in (0, len(payloads)), (
                f"S6: a part of {payloads}"
            )
        for who, given in self.given.items():
            there = [payload for payload in first if payload.startswith(who + b"/")]
            assert there == given[: len(there)], f"S4: of writer {who!r} there are {there}"
            assert len(there) <= self.superseded.get(who, len(given)), f"S11: writer {who!r} continued"
        for record in self.readers[0]:
            assert record.txid == self.txids.get(record.payload, record.txid), f"S9: {record}"
        assert not self.writing, f"S10: the writers {list(self.writing.values())} still wait"
        for seen in self.readers:
            ids = [record.sequence_id for record in seen]
            assert ids == list(range(len(first) - len(ids), len(first))), f"S5: {ids}"


def _difference(first: list[bytes], other: list[bytes]) -> str:
    for place, pair in enumerate(zip(first, other, strict=False)):
        if pair[0] != pair[1]:
            return f"{pair[0]!r} and {pair[1]!r} as number {place}"
    return f"{len(first)} and {len(other)}"


async def _sleep(ms: float) -> None:
    await asyncio.sleep(ms / 1000)


def run(seed: int) -> Simulation:
    """Run one seed. Raises AssertionError if an invariant is violated."""
    simulation = Simulation(seed)
    with ExitStack() as stack:
        stack.enter_context(sealed(_CLOCK_S))
        stack.enter_context(patch.object(time, "time_ns", simulation.clocks.process_ns))
        stack.enter_context(patch.object(memory, "now_ms", simulation.clocks.store_ms))
        stack.enter_context(patch.object(writer_state, "ENTRY_BYTES", 60))
        stack.enter_context(patch.object(writer_state, "FULL_BYTES", 80))
        stack.enter_context(patch.object(writer_state, "ENTRIES_IN_FLIGHT_MAX", 3))
        stack.callback(simulation.abandon)
        simulation.run()
    return simulation
