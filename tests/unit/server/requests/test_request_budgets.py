"""Each kind of small request has a budget of Python calls and of hand-overs between threads.

A budget may only fall. If a change exceeds one, the failure lists the calls.

The bookie runs as in production, on uvloop with the C extension. Its background work comes and goes, so only
the calls that occur in each of several repetitions count. Nothing else may depend on a race:

- The metadata store responds only after the journal has synced the fences, which is the costlier order.
- The count includes the tasks that end after the response.
- The calls of a journal's thread depend on when it wakes, so they count only where it must make none, and in
  bursts, which it handles as a whole.
"""

import asyncio
from collections import Counter
from dataclasses import replace
from functools import partial, reduce
from itertools import count
from operator import and_

import pytest
import uvloop

from bkctl.formats import request_v2 as v2
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.native import extension
from bkctl.server.admission import metadata_lookup
from bkctl.server.directories.labels import LabelWriter
from bkctl.server.store_guard import StoreGuard
from bkctl.storage.fs import NativeFs
from bkctl.types import LedgerMetadata, MetadataState, Segment
from tests.support.call_counts import IN_JOURNAL, counted_calls
from tests.support.embedded_bookie import KEY, Wire, entry, running_bookie

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(extension.Outbox is None, reason="needs the C extension, on Linux"),
]

REPETITIONS = 15
BURST_LEDGERS, BURST_REPETITIONS = 128, 3

# The calls and the hand-overs, in protocol versions 2 and 3.
BUDGETS = {
    "lone_add": {2: (0, 1), 3: (0, 1)},
    "first_add": {2: (258, 1), 3: (262, 1)},
    "cached_read": {2: (7, 0), 3: (7, 0)},
    "miss": {2: (49, 2), 3: (49, 2)},
    "long_poll": {3: (63, 1)},
    "fence": {2: (192, 2), 3: (190, 2)},
    "recovery": {2: (415, 3), 3: (392, 3)},
    "polled_add": {3: (1, 1)},  # last, because its polls keep waiting
}

# The calls for each ledger, and the group commits of the whole burst. A burst lasts so long that background
# work may fall into every repetition, for which each budget has a few calls to spare.
BURST_BUDGETS = {
    "first_add": {2: (108, 1), 3: (108, 1)},
    "fence": {2: (127, 2), 3: (128, 2)},
    "recovery": {2: (318, 4), 3: (299, 4)},
}


class Client:
    """Sends what the Java client does. Each kind of request is a method, which yields once it is prepared."""

    def __init__(self, server, wire, version):
        self.server, self.wire, self.version, self.tokens = server, wire, version, count(1)

    async def new_ledger(self):
        metadata = LedgerMetadata(1, 1, 1, (Segment(0, ("bookie-1",)),))
        return (await self.server.store.ledgers.create(metadata, creator_token=next(self.tokens)))[0]

    async def written_ledger(self, entries=1):
        ledger_id = await self.new_ledger()
        for entry_id in range(entries):
            await self.add(ledger_id, entry_id)
        return ledger_id

    async def ledgers_in_recovery(self, number):
        ledgers, ledger_ids = self.server.store.ledgers, [await self.new_ledger() for _ in range(number)]
        await self.exchange(*(self.add_frame(each, 0) for each in ledger_ids))
        for each in ledger_ids:
            found = await ledgers.read(each)
            await ledgers.write(each, replace(found.value, state=MetadataState.IN_RECOVERY), found.version)
        return ledger_ids

    async def exchange(self, *frames, succeeds=True):
        self.wire.send(b"".join(frames))
        for _ in frames:
            body = await self.wire.frame()
            code = int.from_bytes(body[4:8]) if self.version == 2 else pb.Response.FromString(body).status
            assert (code == 0) == succeeds

    async def begin_poll(self, ledger_id, previous_lac):
        asked = {"previousLAC": previous_lac, "timeOut": 60_000, "flag": pb.ReadRequest.ENTRY_PIGGYBACK}
        self.wire.send(self.read_frame(ledger_id, -1, **asked))
        while ledger_id not in self.server.bookie.lac_waiters.by_ledger:
            await asyncio.sleep(0)

    def add_frame(self, ledger_id, entry_id, *, recovery=False):
        body = entry(ledger_id, entry_id)
        if self.version == 2:
            flags = v2.RECOVERY_ADD | v2.HIGH_PRIORITY if recovery else 0
            return frame_v2(0x02010000 | flags, KEY + body)
        more = {"flag": pb.AddRequest.RECOVERY_ADD} if recovery else {}
        fields = pb.AddRequest(ledgerId=ledger_id, entryId=entry_id, masterKey=KEY, body=body, **more)
        return frame_v3(pb.ADD_ENTRY, recovery, addRequest=fields)

    def read_frame(self, ledger_id, entry_id, *, fences=False, **more):
        if self.version == 2:
            ids = ledger_id.to_bytes(8) + entry_id.to_bytes(8, signed=True)
            flags = v2.FENCING | v2.HIGH_PRIORITY if fences else 0
            return frame_v2(0x02020000 | flags, ids + KEY * fences)
        if fences:
            more = {"flag": pb.ReadRequest.FENCE_LEDGER, "masterKey": KEY}
        fields = pb.ReadRequest(ledgerId=ledger_id, entryId=entry_id, **more)
        return frame_v3(pb.READ_ENTRY, fences, readRequest=fields)

    async def add(self, ledger_id, entry_id, **named):
        await self.exchange(self.add_frame(ledger_id, entry_id, **named))

    async def fencing_reads(self, ledger_ids, entry_id, **named):
        await self.exchange(*(self.read_frame(each, entry_id, fences=True) for each in ledger_ids), **named)

    async def lone_add(self):
        ledger_id = await self.written_ledger(2)
        yield
        await self.add(ledger_id, 2)

    async def polled_add(self):
        """An add stays on the compiled path while a poll waits, which this one does not wake."""
        ledger_id = await self.written_ledger(2)
        await self.begin_poll(ledger_id, 5)
        yield
        await self.add(ledger_id, 2)

    async def first_add(self, ledgers=1):
        ledger_ids = [await self.new_ledger() for _ in range(ledgers)]
        yield
        await self.exchange(*(self.add_frame(each, 0) for each in ledger_ids))

    async def cached_read(self):
        ledger_id = await self.written_ledger()
        yield
        await self.exchange(self.read_frame(ledger_id, 0))

    async def miss(self):
        ledger_id = await self.written_ledger()
        await self.server.flush()
        yield
        await self.exchange(self.read_frame(ledger_id, 0))

    async def long_poll(self):
        """This includes the add that wakes the poll."""
        ledger_id = await self.written_ledger(2)
        yield
        await self.begin_poll(ledger_id, 0)
        await self.add(ledger_id, 2)
        await self.exchange(b"")

    async def fence(self, ledgers=1):
        ledger_ids = await self.ledgers_in_recovery(ledgers)
        yield
        await self.fencing_reads(ledger_ids, -1)

    async def recovery(self, ledgers=1):
        ledger_ids = await self.ledgers_in_recovery(ledgers)
        yield
        await self.fencing_reads(ledger_ids, -1)
        await self.fencing_reads(ledger_ids, 0)
        await self.exchange(*(self.add_frame(each, 0, recovery=True) for each in ledger_ids))
        await self.fencing_reads(ledger_ids, 1, succeeds=False)


def frame_v2(header, body):
    """The frames are encoded here, because bkctl's encoders would count as calls."""
    return (4 + len(body)).to_bytes(4) + header.to_bytes(4) + body


def frame_v3(operation, is_urgent, **message):
    header = pb.BKPacketHeader(version=pb.VERSION_THREE, operation=operation, txnId=1000)
    if is_urgent:
        header.priority = 99
    body = pb.Request(header=header, **message).SerializeToString()
    return len(body).to_bytes(4) + body


def read_metadata_after_fences(server):
    ledgers, read_many = server.store.ledgers, server.store.ledgers.read_many

    async def fences_are_synced():
        while server.bookie._fencing:
            await asyncio.sleep(0)

    async def read_later(ledger_ids):
        await asyncio.create_task(fences_are_synced())  # so that the callers are resumed exactly once
        async for group in read_many(ledger_ids):
            yield group

    ledgers.read_many = read_later


def stop_raising_generations():
    """New ledgers start this work, which may last for all repetitions."""
    names = {StoreGuard.run.__qualname__, LabelWriter.run.__qualname__}
    tasks = [task for task in asyncio.all_tasks() if task.get_coro().__qualname__ in names]
    assert len(tasks) == len(names)
    for task in tasks:
        task.cancel()


async def let_tasks_end():
    for _ in range(20):
        await asyncio.sleep(0)


async def cheapest(server, scenario, calls, repetitions):
    """Return the calls that all repetitions make, by name, the fewest group commits and other hand-overs."""
    found, journal = [], server.journals[0]
    for _ in range(repetitions):
        steps = scenario()
        await anext(steps)
        await let_tasks_end()
        groups = journal.statistics.groups
        calls.clear()
        await anext(steps, None)
        await let_tasks_end()
        made = Counter(calls)
        # A job goes to a thread and back, and the journal thread may post a group to the loop.
        hand_overs = 2 * made["DiskExecutor.enqueue"] + made[f"{IN_JOURNAL}JournalCallbacks._post_all"]
        found.append((made, journal.statistics.groups - groups, hand_overs))
    all_made, all_groups, all_hand_overs = zip(*found, strict=True)
    return reduce(and_, all_made), min(all_groups), min(all_hand_overs)


@pytest.fixture
def measure(tmp_path, monkeypatch):
    """Return a function that finds the `cheapest` result for each kind of request."""
    monkeypatch.setattr(metadata_lookup, "OVERDUE_S", 600)

    async def measure_each(calls, version, budgets, repetitions, *arguments):
        async with running_bookie(tmp_path, fs=NativeFs(), **{"bkctl.checkFirstAdds": "true"}) as server:
            read_metadata_after_fences(server)
            stop_raising_generations()
            server.store.tree.pace.restart()
            server.store.tree.pace.record_response(600)  # so that no response time adjusts the scans' window
            client = Client(server, await Wire.to(server), version)
            return {
                kind: await cheapest(server, partial(getattr(client, kind), *arguments), calls, repetitions)
                for kind in budgets
                if version in budgets[kind]
            }

    def run(*arguments):
        with counted_calls() as calls, asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            return runner.run(measure_each(calls, *arguments))

    return run


@pytest.mark.parametrize("version", [2, 3])
def test_no_request_exceeds_its_budget(measure, version):
    exceeded = []
    for kind, (made, groups, others) in measure(version, BUDGETS, REPETITIONS).items():
        calls_max, hand_overs_max = BUDGETS[kind][version]
        number = sum(made[name] for name in made if kind == "lone_add" or not name.startswith(IN_JOURNAL))
        if number > calls_max or groups + others > hand_overs_max:
            exceeded.append(f"{kind}: {number} calls and {groups + others} hand-overs: {dict(made)}")
    assert not exceeded, "\n".join(exceeded)


@pytest.mark.parametrize("version", [2, 3])
def test_no_burst_exceeds_its_budget(measure, version):
    exceeded = []
    for kind, (made, groups, _) in measure(version, BURST_BUDGETS, BURST_REPETITIONS, BURST_LEDGERS).items():
        calls_max, groups_max = BURST_BUDGETS[kind][version]
        if (number := made.total() / BURST_LEDGERS) > calls_max or groups > groups_max:
            exceeded.append(f"{kind}: {number:.1f} calls for each ledger and {groups} groups: {dict(made)}")
    assert not exceeded, "\n".join(exceeded)
