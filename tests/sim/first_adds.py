"""Checks the batched admission of first adds (`held_adds`) against the general decision.

Two bookies get the same generated bursts, verdicts and events, and one of them decides about every add. After
each step, they must have the same responses and ledgers, and the same journal records for each ledger.
"""

import asyncio
import random
from collections import Counter, defaultdict
from contextlib import ExitStack, suppress
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

from bkctl.errors import BookKeeperError, LedgerFencedError
from bkctl.formats import journal as journal_format
from bkctl.formats import request_v2 as v2
from bkctl.formats.bookie_identity import BookieIdentity
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.server.admission.fence_check import ACCEPT_ALL, AddVerdict, FenceCheck, decide_verdict
from bkctl.server.bookie import Bookie
from bkctl.server.requests.connection import Connection
from bkctl.server.requests.connection_memory import ConnectionLimits
from bkctl.server.requests.memory_limiter import MemoryLimiter
from bkctl.server.requests.reads import ReadProcessor
from bkctl.server.requests.rejection_log import RejectionLog
from bkctl.server.requests.v2 import RequestProcessor
from bkctl.server.requests.v3 import RequestProcessorV3
from bkctl.storage.fs import OsFs
from bkctl.storage.journal.settings import JournalSettings
from bkctl.types import LedgerMetadata, Segment
from tests.sim.bookie_node import MemoryStorage
from tests.sim.shortcuts import MemoryJournal, RecordingTransport, frame_v3
from tests.sim.simulation import ViolationError
from tests.support.embedded_bookie import KEY, OTHER_KEY, WITHOUT_HISTORY, entry
from tests.support.virtual_time import run_instantly

_STEPS, _LEDGERS = 25, 24
_NO_LIMIT = 1 << 30
_OPEN = LedgerMetadata(1, 1, 1, (Segment(0, ("bookie",)),), creator_token=1, created_ms=1)
OPEN = decide_verdict(0, _OPEN, "bookie")
_VERDICTS = [
    *[OPEN] * 6,
    OPEN._replace(identity=b"\x01" + OPEN.identity[1:]),  # another ledger with the same id
    OPEN._replace(master_key=OTHER_KEY),
    OPEN._replace(rejection=LedgerFencedError("in recovery")),
    decide_verdict(0, _OPEN.with_closed(0, 7), "bookie"),
    AddVerdict(LedgerFencedError("deleted")),
    ACCEPT_ALL,
]


class CheckingBookie:
    """A bookie without files whose lookups wait for `release`. Its connection 1 uses protocol version 3."""

    def __init__(self, directories=1, journals=1, *, limits=None, held_bytes_max=_NO_LIMIT):
        self.asked, self.responses, self.handed_off = {}, [[], []], set()
        self.records = defaultdict(list)  # by ledger
        self.storage = MemoryStorage(directories)
        self.journals = [
            MemoryJournal(JournalSettings(Path()), OsFs(), completed=None, failed=None)
            for _ in range(journals)
        ]
        self._noted_offsets = []
        for directory in self.storage.directories:
            directory.journal_logs = SimpleNamespace(
                note_meta_record=self._note_meta_record, after_meta_record=self._after_meta_record
            )
        history = SimpleNamespace(was_handed_off=self.handed_off.__contains__, deleted=lambda _id: False)
        self.bookie = bookie = Bookie(
            self.storage,
            self.journals,
            queued_bytes_max=_NO_LIMIT,
            request_checkpoint=lambda: None,
            fence_check=FenceCheck(self.asked.__setitem__, held_bytes_max=held_bytes_max),
            **WITHOUT_HISTORY | {"history": history},
        )
        reads, memory = ReadProcessor(bookie), MemoryLimiter()
        v3_requests = RequestProcessorV3(bookie, reads, None, BookieIdentity("bookie"))
        requests = RequestProcessor(bookie, reads, v3_requests, batch_read_bytes_max=1 << 20)
        self.connections = []
        for seen in self.responses:
            peer = Connection(requests, limits or ConnectionLimits(1 << 20), memory, id, RejectionLog())
            peer.connection_made(RecordingTransport(bookie, seen))
            self.connections.append(peer)

    def _note_meta_record(self, _journal_id, offset):
        self._noted_offsets.append(offset)

    def _after_meta_record(self, size_bytes, placed):
        def both(journal_id, offset):
            self._note_meta_record(journal_id, offset)
            if placed is not None:
                placed(journal_id, offset + size_bytes)

        return both

    def receive(self, number, data):
        connection = self.connections[number]
        connection.get_buffer(-1)[: len(data)] = data
        connection.buffer_updated(len(data))

    def release(self, verdicts):
        """Pass on the verdicts that were asked for, also to the adds that the release holds again."""
        while due := {key: value for key, value in verdicts.items() if key in self.asked}:
            *_, then = map(self.asked.pop, due)
            then(due)

    def sync(self):
        """Complete all appends. Raises ViolationError unless exactly the other records' offsets are noted."""
        for journal in self.journals:
            written, position = [], journal._done_bytes
            journal.sync(self.bookie, written)
            data, at, offsets = b"".join(written), 0, []
            while at < len(data):
                record = data[at : at + 4 + int.from_bytes(data[at : at + 4])]
                self.records[int.from_bytes(record[4:12])].append(record)
                if int.from_bytes(record[12:20], signed=True) < 0:
                    offsets.append(position + at)
                at += len(record)
            if offsets != self._noted_offsets:
                raise ViolationError("a sealed journal file would keep or lose the wrong records")
            self._noted_offsets.clear()

    def entry_ids(self, ledger_id):
        """Return the ids of the ledger's journaled entries, in their order."""
        scan = journal_format.scan_records(b"".join(self.records[ledger_id]), 0, 6, at_end_of_file=True)
        return [each.entry_id for each in scan.records if each.kind is journal_format.RecordKind.ENTRY]

    def state(self):
        def writer_of(ledger):
            return ledger.writer and self.connections.index(ledger.writer())

        ledgers = [*filter(None, map(self.storage.ledger, range(_LEDGERS)))]
        return {
            "responses": [*map(Counter, self.responses)],
            "records": self.records,
            "ledgers": [(each.data, each.highest_entry_id, each.max_lac) for each in ledgers],
            "writers": [(each.writer_checked, writer_of(each), each.watched) for each in ledgers],
            "lookups": set(self.asked),
            "memory": [each.account.held_bytes for each in self.connections],
            "removals": [*map(self.bookie.removals.stage_of, range(_LEDGERS))],
            "holds": self.bookie.holds_appends,
        }

    def set_mode(self, number):
        self.bookie.read_only = number % 6 == 0
        self.storage.directory_for(number // 6).accepts_adds = number % 6 != 1

    def change_ledger(self, number):
        ledger_id, change = number % _LEDGERS, number // _LEDGERS % 5
        directory, is_stored = self.storage.directory_for(ledger_id), self.storage.ledger(ledger_id)
        if change == 0:
            with suppress(BookKeeperError):
                self.bookie.fence(ledger_id, KEY, lambda: None)
        elif change == 1:
            self.bookie.removals.deleted.begin([ledger_id], [1], 0)
        elif change == 2:
            self.handed_off.add(ledger_id)
        elif change == 3:
            directory.retain_ledger(ledger_id) if is_stored else directory.tombstones.add(ledger_id)
        elif is_stored:
            self.bookie.delete_ledger(ledger_id)


def add_frame(number, ledger_id, entry_id, size_bytes=7, *, key=KEY, recovery=False):
    """Return the frame of an add for the connection with this number."""
    body = entry(ledger_id, entry_id, bytes(size_bytes))
    if number == 0:
        return v2.AddRequest(v2.RECOVERY_ADD * recovery, key, body).encode()
    flag = {"flag": pb.AddRequest.RECOVERY_ADD} if recovery else {}
    asked = pb.AddRequest(ledgerId=ledger_id, entryId=entry_id, masterKey=key, body=body, **flag)
    return frame_v3(pb.ADD_ENTRY, addRequest=asked)


def _burst(rng, number, next_ids, odd_share):
    frames = []
    for ledger_id in rng.choices(
        rng.sample(range(_LEDGERS), rng.choice((1, 3, 8))), k=rng.choice((1, 6, 12))
    ):
        next_ids[ledger_id] += rng.random() >= odd_share
        key, recovery = OTHER_KEY if rng.random() < odd_share else KEY, rng.random() < odd_share
        entry_id = max(next_ids[ledger_id], 0)
        frames.append(add_frame(number, ledger_id, entry_id, entry_id % 3, key=key, recovery=recovery))
    return b"".join(frames)


async def _compare(seed):
    rng = random.Random(seed)
    shape, odd_share = (rng.choice((1, 1, 2)), rng.choice((1, 1, 3))), rng.choice((0, 0.1))
    general, batched, next_ids = CheckingBookie(*shape), CheckingBookie(*shape), [-1] * _LEDGERS
    for step in range(_STEPS):
        name = rng.choice(("receive",) * 3 + ("release", "change_ledger") * 2 + ("set_mode",))
        arguments = (rng.randrange(10**6),)
        if name == "receive":
            arguments = (number := rng.randrange(2)), _burst(rng, number, next_ids, odd_share)
        elif name == "release":
            arguments = ({each: rng.choice(_VERDICTS) for each in general.asked if rng.random() < 0.8},)
        for twin in general, batched:
            with ExitStack() as patches:
                for module in ("bookie", "requests.held_adds") if twin is general else ():
                    patches.enter_context(
                        patch(f"bkctl.server.{module}.needs_only_verdict", lambda *_: False)
                    )
                getattr(twin, name)(*arguments)
                await asyncio.sleep(0.001)  # virtual time passes only when the bookie is idle
                twin.sync()
        expected, found = general.state(), batched.state()
        if differences := [key for key in expected if expected[key] != found[key]]:
            raise ViolationError(f"seed {seed}, step {step}: `{name}` gives other {', '.join(differences)}")
    return [sum(journal.appended for journal in twin.journals) for twin in (general, batched)]


def run_seed(seed):
    """Return the number of appends without and with batches. Raises ViolationError."""
    return run_instantly(_compare(seed))
