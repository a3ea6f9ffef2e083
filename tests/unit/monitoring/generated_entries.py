"""Ledgers of any length whose entries are generated on demand, behind the real paging code."""

import asyncio
from collections import Counter

from bkctl.errors import NoSuchEntryError
from bkctl.monitoring.entries.api import START, PasswordNeededError, Replica, ReplicaState
from bkctl.monitoring.entries.decoders import decode_plain
from bkctl.monitoring.entries.live import _LedgerLog
from bkctl.monitoring.entries.paging import Part
from bkctl.quorum.reads import Entry

BATCH_BYTES = 1 << 20


def numbered(entry_id):
    return b"entry %d." % entry_id


class GeneratedReader:
    """The part of a `LedgerReader` that the browser uses. Reads wait while `open_gate` is clear."""

    deleted = False

    def __init__(self, count, payload_of=numbered, *, closed=True, lost=()):
        self.last_add_confirmed, self.closed = count - 1, closed
        self.payload_of, self.lost = payload_of, lost
        self.counted = Counter()
        self.open_gate = asyncio.Event()
        self.open_gate.set()

    def append(self, count):
        self.last_add_confirmed += count

    async def read(self, first, last):
        return [entry async for batch in self.batches(first, last) for entry in batch]

    async def batches(self, first, last):
        assert 0 <= first <= last <= self.last_add_confirmed
        while first <= last:
            await self.open_gate.wait()
            batch, size = [], 0
            while first <= last and size < BATCH_BYTES and len(batch) < 1_000:
                if first in self.lost:
                    raise NoSuchEntryError(f"entry {first} is lost")
                batch.append(Entry(first, self.payload_of(first), first - 1, 0))
                first, size = first + 1, size + len(batch[-1].payload)
            self.counted.update(entries=len(batch), bytes=size)
            yield batch

    async def poll(self, _entry_id, _timeout_ms):
        """Return at once, as a long poll may."""

    async def try_read_last_add_confirmed(self):
        return self.last_add_confirmed

    async def close(self):
        self.counted.update(closes=1)


class GeneratedLog(_LedgerLog):
    """A log of `parts`, whose ledger ids are keys of `readers`. Its second replica is always missing."""

    def __init__(self, readers, parts=None):
        super().__init__(None, (), next(iter(readers)))
        self._generated = readers
        self._given_parts = parts or [Part(self._ledger_id, START, decode_plain)]

    async def _list_parts(self):
        return self._given_parts

    async def _open_reader(self, ledger_id):
        return self._generated[ledger_id]

    async def replicas(self, item):
        states = (ReplicaState.INTACT, ReplicaState.MISSING, ReplicaState.INTACT)
        return [Replica(f"10.0.0.{n}:3181", state) for n, state in zip((1, 3, 5), states, strict=True)]


class GeneratedLogs:
    """Opens every ledger and stream as `reader`."""

    def __init__(self, reader, password=None):
        self.reader, self._password = reader, password

    async def ledger(self, ledger_id, password):
        if password != self._password:
            raise PasswordNeededError(f"ledger {ledger_id} has a password")
        return await GeneratedLog({ledger_id: self.reader}).opened()

    async def stream(self, _name, password):
        return await self.ledger(1, password)

    async def close(self):
        pass
