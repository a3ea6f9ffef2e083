"""Checks the credit of adds, and the shortcut for a recovery's later reads, against the general path.

Two bookies get the same generated requests and events, and one of them takes no shortcut. After each step,
everything that a client, a journal or a checkpoint can observe must be equal.
"""

import asyncio
import random
from collections import Counter
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock, patch

from bkctl.errors import BookKeeperError, CorruptDataError, WriteError
from bkctl.formats import request_v2 as v2
from bkctl.formats import request_v3 as v3
from bkctl.formats.bookie_identity import BookieIdentity
from bkctl.formats.index import entry_key
from bkctl.formats.ledger_identity import identity_of
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.server.admission.backpressure import CREDIT_BYTES_MAX
from bkctl.server.bookie import Bookie
from bkctl.server.life_cycle.recovery_check import RecoveryCheck
from bkctl.server.requests.connection import Connection
from bkctl.server.requests.connection_memory import ConnectionLimits
from bkctl.server.requests.memory_limiter import MemoryLimiter
from bkctl.server.requests.reads import ReadProcessor
from bkctl.server.requests.rejection_log import RejectionLog
from bkctl.server.requests.v2 import RequestProcessor
from bkctl.server.requests.v3 import RequestProcessorV3
from bkctl.storage.fs import NativeFs, OsFs
from bkctl.storage.journal.settings import JournalSettings
from bkctl.storage.journal.writer import Journal
from bkctl.storage.write_cache import WriteCache
from bkctl.types import LedgerMetadata, Segment
from tests.sim.bookie_node import MemoryStorage, frames_in
from tests.sim.simulation import ViolationError
from tests.support.embedded_bookie import KEY, OTHER_KEY, WITHOUT_HISTORY, entry
from tests.support.virtual_time import run_instantly

STEPS = 80
_LEDGERS, _CONNECTIONS = 3, 2
_IDENTITY = identity_of(LedgerMetadata(1, 1, 1, (Segment(0, ("bookie",)),), creator_token=1, created_ms=1))


class MemoryJournal(Journal):
    """A journal without a file or a thread."""

    def sync(self, bookie, seen):
        while not self._queue.empty():
            group, _ = self._take()
            seen += [b"".join(append.parts) for append in group]
            early, late = self._written(group, 1, self._done_bytes)
            self._done_bytes += sum(append.size_bytes for append in group)
            bookie.completed(early + late)
            bookie.release_appends()  # which a fence on the general path would hold for one iteration


class RecordingTransport:
    """Records what a connection does to its transport and to the coalescer, for which it also stands in."""

    def __init__(self, bookie, seen):
        self._bookie, self._seen = bookie, seen
        self.socket = Mock()

    def write(self, data):
        self._seen += [bytes(data[start:end]) for start, end in frames_in(data)]

    def writelines(self, pieces):
        self.write(b"".join(pieces))

    def on_received(self, peer, adds):
        if self._bookie.statistics.coalescing and adds:
            self._seen.append("the coalescer learns of adds")

    def get_extra_info(self, name):
        return self.socket

    def __getattr__(self, name):
        return lambda *_: 0


def _load_lost(directory, wanted, _bytes_max):
    """Find nothing on disk, and fail for the entries that are reported as corrupt."""
    return [
        CorruptDataError("lost") if entry_key(*ids) in directory.corruption.unrepaired else None
        for ids in wanted
    ]


class _Recoveries(RecoveryCheck):
    """Appends the completion of each check to `checks`. It takes the check's error, or None."""

    def __init__(self, checks):
        successions = SimpleNamespace(admit=lambda _request, _id, error, then: then(error))
        super().__init__(None, successions, None, lambda *_: None)
        self._lookup = SimpleNamespace(request=lambda _id, on_found, _on_overdue: checks.append(on_found))


class _Reads(ReadProcessor):
    """Counts the reads that take the shortcut. Without `counts`, none does."""

    def __init__(self, bookie, recoveries, counts):
        super().__init__(bookie, recoveries=recoveries)
        self._counts = counts

    def _continues_recovery(self, *asked):
        if self._counts is None or not super()._continues_recovery(*asked):
            return False
        self._counts["short recovery reads"] += 1
        return True


class _Twin:
    """One of the two bookies. `form` is "general", "python" or "compiled"."""

    def __init__(self, form, plan):
        self.seen, self.checks, self.handed_off, self.counts = [], [], set(), Counter()
        self.storage = MemoryStorage(plan.directories)
        for directory in self.storage.directories:
            directory.loader.load_entries = partial(_load_lost, directory)
            directory.cache_policy.due_bytes = plan.due_bytes
            directory.journal_logs = SimpleNamespace(
                note_meta_record=lambda *_: None, after_meta_record=lambda _size, placed: placed
            )
        fs = NativeFs() if form == "compiled" else OsFs()
        self.journals = [
            MemoryJournal(JournalSettings(Path()), fs, completed=None, failed=None)
            for _ in range(plan.journals)
        ]
        history = SimpleNamespace(was_handed_off=self.handed_off.__contains__, deleted=lambda _id: False)
        self.bookie = bookie = Bookie(
            self.storage,
            self.journals,
            queued_bytes_max=plan.queued_bytes_max,
            request_checkpoint=partial(self.seen.append, "checkpoint"),
            **WITHOUT_HISTORY | {"history": history, "on_new_ledger": lambda _id: _IDENTITY},
        )
        reads = _Reads(bookie, _Recoveries(self.checks), None if form == "general" else self.counts)
        if form == "general":
            bookie.backpressure.grant_credit = lambda: None
        v3_requests = RequestProcessorV3(bookie, reads, None, BookieIdentity("bookie"))
        self._requests = RequestProcessor(bookie, reads, v3_requests, batch_read_bytes_max=1 << 20)
        self._limits, self._memory = ConnectionLimits(plan.frame_bytes_max), plan.memory
        self.connections = [self.connect() for _ in range(_CONNECTIONS)]

    def connect(self):
        transport = RecordingTransport(self.bookie, self.seen)
        connection = Connection(
            self._requests, self._limits, self._memory, lambda _: None, RejectionLog(), coalescer=transport
        )
        connection.connection_made(transport)
        return connection

    def receive(self, number, data):
        """Deliver bytes even to a paused connection, as a TLS stream may."""
        connection, credit = self.connections[number], self.bookie.backpressure.credit
        reads_left, overlaps = credit.reads_left, credit.overlapping_reads
        connection.get_buffer(-1)[: len(data)] = data
        connection.buffer_updated(len(data))
        if credit.reads_left < reads_left:
            self.counts["reads on credit"] += 1
            assert credit.overlapping_reads - overlaps == self.bookie.adds_overlap

    def state(self):
        bookie, seen = self.bookie, self.seen.copy()
        self.seen.clear()
        caches = [directory.active for directory in self.storage.directories]
        ledgers = filter(None, map(self.storage.ledger, range(_LEDGERS)))
        return {
            "seen": Counter(seen),
            "caches": [
                (bytes(cache.view[: cache.used]), cache.last_entry, cache.placements) for cache in caches
            ],
            "ledgers": [(each.highest_entry_id, each.max_lac, each.fenced) for each in ledgers],
            "journals": [(journal.appended, journal.queued_bytes) for journal in self.journals],
            "connections": [
                (each.paused, each.closed, each.account.moved_bytes) for each in self.connections
            ],
            "counters": (bookie.received_adds, bookie.statistics.adds.size_bytes, len(self.checks)),
        }

    # Events, each with a random number.

    def sync(self, _number):
        for journal in self.journals:
            journal.sync(self.bookie, self.seen)

    def flush(self, number):
        directory = self.storage.directory_for(number)
        directory.active = WriteCache(directory.active.capacity)
        self.bookie.resume_writers()

    def limit_space(self, number):
        sizes = dict.fromkeys(self.storage.directories, number % 5000)
        self.bookie.backpressure.limit_adds(sizes if number % 4 else {})

    def store_replica(self, number):
        with suppress(BookKeeperError):
            self.bookie.store_replica(9, KEY, entry(9, number, bytes(number % 2500)), lambda: None)

    def write_lac(self, number):
        with suppress(BookKeeperError):
            self.bookie.write_lac(9, -1, KEY, bytes(number % 2500), lambda: None)

    def end_check(self, number):
        if self.checks:
            self.checks.pop(0)(None if number % 3 else WriteError("the check has failed"))

    def set_mode(self, number):
        self.bookie.read_only = number % 5 == 0
        self.bookie.statistics.coalescing = number % 5 == 1
        for directory in self.storage.directories:
            directory.accepts_adds = number % 5 != 2

    def pause(self, number):
        for connection in self.connections:
            (connection.resume if number % 2 else connection.pause)("a limit")

    def restrict(self, number):
        handler = SimpleNamespace(handle=lambda *arguments: arguments[4], reject_oversized=lambda *_: False)
        self.connections[number % _CONNECTIONS].authorize((lambda _: handler) if number % 3 else None)

    def drop(self, number):
        self.connections[number % _CONNECTIONS].drop()

    def change_ledger(self, number):
        ledger, change = self.storage.ledger(number % _LEDGERS), number // _LEDGERS % 5
        if ledger is not None:
            ledger.leftovers, ledger.limbo = range(99 if change == 0 else 0), change == 1
            ledger.directory.corruption.unrepaired = {entry_key(0, 200)} if change == 3 else set()
            (self.handed_off.add if change == 2 else self.handed_off.discard)(ledger.ledger_id)


_EVENTS = (
    "change_ledger", "drop", "flush", "limit_space", "pause", "restrict", "set_mode", "store_replica",
    "write_lac",
)  # fmt: skip


class _Clients:
    """Generates the socket reads of each connection. Odd connections use protocol version 3."""

    def __init__(self, rng, plan):
        self._rng, self._plan = rng, plan
        self._next_ids = [0] * _LEDGERS
        self._rests = [[] for _ in range(_CONNECTIONS)]

    def read(self, number):
        rng, rest = self._rng, self._rests[number]
        if not rest:
            data = b"".join(self._frame(number) for _ in range(rng.choice((1, 1, 1, 2, 5))))
            cut = rng.randrange(1, len(data)) if rng.random() < 0.1 else 0
            rest += filter(None, (data[:cut], data[cut:]))
            if number == 0 and rng.random() < 0.02:  # an oversized add, whose end looks like another add
                inner = self._frame(number)
                payload = bytes(self._plan.frame_bytes_max) + inner
                rest += [v2.AddRequest(0, KEY, entry(0, 0, payload)).encode()[: -len(inner)], inner]
        return rest.pop(0)

    def _frame(self, number):
        rng, ledger_id = self._rng, self._rng.randrange(_LEDGERS)
        key = OTHER_KEY if rng.random() < self._plan.odd_share else KEY
        if rng.random() < self._plan.fence_share * (ledger_id == 0):
            entry_id = rng.choice((-1, 0, self._next_ids[0], 200))
            if number % 2 == 0:
                return v2.ReadRequest(v2.FENCING, ledger_id, entry_id, key).encode()
            fence = pb.ReadRequest.FENCE_LEDGER
            asked = pb.ReadRequest(ledgerId=ledger_id, entryId=entry_id, masterKey=key, flag=fence)
            return frame_v3(pb.READ_ENTRY, readRequest=asked)
        if number % 2 and rng.random() < 0.05:
            lac, flag = self._next_ids[ledger_id] - 2, pb.ReadRequest.ENTRY_PIGGYBACK
            asked = pb.ReadRequest(ledgerId=ledger_id, entryId=-1, previousLAC=lac, timeOut=9999, flag=flag)
            return frame_v3(pb.READ_ENTRY, readRequest=asked)
        self._next_ids[ledger_id] += rng.random() >= self._plan.odd_share
        entry_id = self._next_ids[ledger_id]
        body = entry(ledger_id, entry_id, bytes(rng.choice((0, 30, 300, 1100))))
        if number % 2 == 0:
            flags = v2.RECOVERY_ADD if rng.random() < self._plan.odd_share else 0
            return v2.AddRequest(flags, key, body).encode()
        asked = pb.AddRequest(ledgerId=ledger_id, entryId=entry_id, masterKey=key, body=body)
        return frame_v3(pb.ADD_ENTRY, addRequest=asked)


def frame_v3(operation, **message):
    request = v3.new_request(operation, 1)
    request.MergeFrom(pb.Request(**message))
    return v3.encode(request)


async def _compare(seed, form):
    rng = random.Random(seed)
    plan = SimpleNamespace(
        directories=rng.choice((1, 1, 2)),
        journals=rng.choice((1, 1, 2)),
        due_bytes=rng.choice((30_000, 1 << 20, 1 << 20)),
        queued_bytes_max=rng.choice((4_000, 1 << 20)),
        odd_share=rng.choice((0, 0, 0.04)),  # of the adds: wrong keys, repeated ids and recovery adds
        frame_bytes_max=rng.choice((1000, *[CREDIT_BYTES_MAX] * 5)),
        fence_share=rng.choice((0, 0, 0.1, 0.9)),
        memory=MemoryLimiter(),
    )
    general, short, clients = _Twin("general", plan), _Twin(form, plan), _Clients(rng, plan)
    # Each seed has only some kinds of event, so that the shortcuts stay in use for long stretches.
    events = ["sync", "sync", "end_check", *rng.sample(_EVENTS, 2)]
    for step in range(STEPS):
        if rng.random() < 0.75:
            number = rng.randrange(_CONNECTIONS)
            name, arguments = "receive", (number, clients.read(number))
        else:
            name, arguments = rng.choice(events), (rng.randrange(10**6),)
        for twin in general, short:
            getattr(twin, name)(*arguments)
        await asyncio.sleep(0.001)  # virtual time passes only when both bookies are idle
        expected, found = general.state(), short.state()
        if differences := [key for key in expected if expected[key] != found[key]]:
            raise ViolationError(f"seed {seed}, step {step}: `{name}` gives other {', '.join(differences)}")
    return short.counts


def run_seed(seed, form="python"):
    """Return how often the shortcuts were taken. Raises ViolationError."""
    # Responses to long polls have timestamps, and the device's scheduler paces reads by their duration.
    with patch("time.time", lambda: 1.0), patch("time.monotonic", lambda: 1.0):
        return run_instantly(_compare(seed, form))
