"""Each kind of small request has a budget of Python calls and of hand-overs between threads.

A budget may only fall. If a change exceeds one, the failure lists the calls.

The bookie runs as in production, on uvloop with the C extension. Its background work comes and goes, so only
the calls that occur in each of several repetitions count.
"""

import asyncio
from collections import Counter
from dataclasses import replace
from functools import reduce
from itertools import count
from operator import and_

import pytest
import uvloop

from bkctl.formats import request_v2 as v2
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.native import extension
from bkctl.storage.fs import NativeFs
from bkctl.types import LedgerMetadata, MetadataState, Segment
from tests.support.call_counts import counted_calls
from tests.support.embedded_bookie import KEY, Wire, entry, running_bookie

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(extension.Outbox is None, reason="needs the C extension, on Linux"),
]

REPETITIONS = 15

# The calls and the hand-overs, in protocol versions 2 and 3. Where the journal and the metadata store work at
# the same time, the number of calls depends by about 2 % on which of them finishes first.
BUDGETS = {
    "lone_add": {2: (0, 1), 3: (0, 1)},
    "first_add": {2: (312, 1), 3: (326, 1)},
    "cached_read": {2: (7, 0), 3: (7, 0)},
    "miss": {2: (49, 2), 3: (49, 2)},
    "long_poll": {3: (66, 1)},
    "fence": {2: (230, 2), 3: (230, 2)},
    "recovery": {2: (462, 3), 3: (467, 3)},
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

    async def ledger_in_recovery(self):
        ledgers, ledger_id = self.server.store.ledgers, await self.written_ledger()
        found = await ledgers.read(ledger_id)
        await ledgers.write(ledger_id, replace(found.value, state=MetadataState.IN_RECOVERY), found.version)
        return ledger_id

    async def exchange(self, frame, *, succeeds=True):
        self.wire.send(frame)
        response = await self.wire.frame()
        code = int.from_bytes(response[4:8]) if self.version == 2 else pb.Response.FromString(response).status
        assert (code == 0) == succeeds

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

    async def lone_add(self):
        ledger_id = await self.written_ledger(2)
        yield
        await self.add(ledger_id, 2)

    async def first_add(self):
        ledger_id = await self.new_ledger()
        yield
        await self.add(ledger_id, 0)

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
        ledger_id, waiters = await self.written_ledger(2), self.server.bookie.lac_waiters
        yield
        asked = {"previousLAC": 0, "timeOut": 60_000, "flag": pb.ReadRequest.ENTRY_PIGGYBACK}
        self.wire.send(self.read_frame(ledger_id, -1, **asked))
        while not waiters.by_ledger:
            await asyncio.sleep(0)
        await self.add(ledger_id, 2)
        await self.exchange(b"")

    async def fence(self):
        ledger_id = await self.ledger_in_recovery()
        yield
        await self.exchange(self.read_frame(ledger_id, -1, fences=True))

    async def recovery(self):
        ledger_id = await self.ledger_in_recovery()
        yield
        await self.exchange(self.read_frame(ledger_id, -1, fences=True))
        await self.exchange(self.read_frame(ledger_id, 0, fences=True))
        await self.add(ledger_id, 0, recovery=True)
        await self.exchange(self.read_frame(ledger_id, 1, fences=True), succeeds=False)


def frame_v2(header, body):
    """The frames are encoded here, because bkctl's encoders would count as calls."""
    return (4 + len(body)).to_bytes(4) + header.to_bytes(4) + body


def frame_v3(operation, is_urgent, **message):
    header = pb.BKPacketHeader(version=pb.VERSION_THREE, operation=operation, txnId=1000)
    if is_urgent:
        header.priority = 99
    body = pb.Request(header=header, **message).SerializeToString()
    return len(body).to_bytes(4) + body


async def cheapest(client, kind, calls):
    """Return the calls that all repetitions make, by name, and the fewest hand-overs."""
    found, journal = [], client.server.journals[0]
    for _ in range(REPETITIONS):
        steps = getattr(client, kind)()
        await anext(steps)
        for _ in range(20):  # until the preparation's tasks have ended
            await asyncio.sleep(0)
        groups = journal.statistics.groups
        calls.clear()
        await anext(steps, None)
        made = Counter(calls)
        # A job goes to a thread and back. A group goes to the journal thread, which may post it to the loop.
        hand_overs = 2 * made["DiskExecutor.enqueue"] + made["JournalCallbacks._post_all"]
        found.append((made, hand_overs + journal.statistics.groups - groups))
    return reduce(and_, (made for made, _ in found)), min(number for _, number in found)


@pytest.mark.parametrize("version", [2, 3])
def test_no_request_exceeds_its_budget(tmp_path, version):
    async def measure(calls):
        async with running_bookie(tmp_path, fs=NativeFs(), **{"bkctl.checkFirstAdds": "true"}) as server:
            client = Client(server, await Wire.to(server), version)
            return {kind: await cheapest(client, kind, calls) for kind in BUDGETS if version in BUDGETS[kind]}

    with counted_calls() as calls, asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        costs = runner.run(measure(calls))
    exceeded = [
        f"{kind}: {made.total()} calls and {hand_overs} hand-overs: {dict(made)}"
        for kind, (made, hand_overs) in costs.items()
        if made.total() > BUDGETS[kind][version][0] or hand_overs > BUDGETS[kind][version][1]
    ]
    assert not exceeded, "\n".join(exceeded)
