"""Writes interleaved ledgers with short and long lives to one bookie, and deletes them as a retention does.

Eight ledgers are open at a time. Half of them are long-lived, and that half holds 80 % of the live data, so
they live four times as long. Every entry log therefore loses half of its entries early, and only a compaction
frees that space before the rest expires.
"""

import asyncio
import random
import struct
import time
from collections import deque
from dataclasses import dataclass, field

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.writer import LedgerWriter
from bkctl.runtime.histogram import Histogram
from bkctl.types import EntryId, LedgerId

ENTRY_BYTES = 16 << 10
_BATCH_ENTRIES = 8
_BATCH_BYTES = _BATCH_ENTRIES * ENTRY_BYTES
_BATCHES_IN_FLIGHT_MAX = 256
_WRITERS_PER_TOPIC = 4
_LEDGERS_PER_VOLUME = 256
_IDS = struct.Struct(">qq")
_NOISE = random.Random(1).randbytes(2 * ENTRY_BYTES)


def payload(ledger_id: int, entry_id: int) -> bytes:
    start = (ledger_id * 1_000_003 + entry_id * 7_919) % ENTRY_BYTES
    return _IDS.pack(ledger_id, entry_id) + _NOISE[start : start + ENTRY_BYTES - _IDS.size]


@dataclass(slots=True)
class _Topic:
    """The ledgers of one retention period. `share` is their part of the live data."""

    share: float
    live_bytes: int = 0
    open: set[LedgerId] = field(default_factory=set)
    closed: deque[LedgerId] = field(default_factory=deque)


class RetentionLoad:
    """Keeps the payloads of the live ledgers at `live_share` of a volume.

    Attributes:
        written_bytes: The payloads of all acknowledged adds.
        latency: Of these adds.
    """

    def __init__(self, client: BookKeeper, volume_bytes: int, live_share: float, bytes_per_s: float) -> None:
        self.written_bytes = 0
        self.latency = Histogram()
        self._client = client
        self._live_bytes_max = live_share * volume_bytes
        self._ledger_batches = volume_bytes / _LEDGERS_PER_VOLUME / _BATCH_BYTES
        self._batch_interval_s = _BATCH_BYTES / bytes_per_s
        self._topics = _Topic(0.2), _Topic(0.8)
        self._acknowledged: dict[LedgerId, int] = {}  # the number of entries of each live ledger
        self._random = random.Random(2)

    @property
    def live_bytes(self) -> int:
        return sum(topic.live_bytes for topic in self._topics)

    async def write(self, total_bytes: float) -> None:
        """Write until `written_bytes` has reached `total_bytes`, and close the ledgers.

        Raises an ExceptionGroup after the first failure. Call `recover` before writing again.
        """
        self._due = time.monotonic()
        self._window = asyncio.Semaphore(_BATCHES_IN_FLIGHT_MAX)
        async with asyncio.TaskGroup() as tasks:
            for topic in self._topics * _WRITERS_PER_TOPIC:
                tasks.create_task(self._write_ledgers(topic, total_bytes, tasks))

    async def _write_ledgers(self, topic: _Topic, total_bytes: float, tasks: asyncio.TaskGroup) -> None:
        while self.written_bytes < total_bytes:
            writer = await self._client.create_ledger(ensemble_size=1, write_quorum_size=1, ack_quorum_size=1)
            self._acknowledged[writer.ledger_id] = 0
            topic.open.add(writer.ledger_id)
            adds = []
            for _ in range(max(1, round(self._ledger_batches * self._random.uniform(0.5, 1.5)))):
                self._due += self._batch_interval_s
                await asyncio.sleep(self._due - time.monotonic())
                await self._window.acquire()
                adds.append(tasks.create_task(self._add(topic, writer)))
            tasks.create_task(self._close(topic, writer, adds))

    async def _add(self, topic: _Topic, writer: LedgerWriter) -> None:
        first = writer.last_add_pushed + 1
        payloads = [payload(writer.ledger_id, first + n) for n in range(_BATCH_ENTRIES)]
        started_ns = time.perf_counter_ns()
        await writer.append_many(payloads)
        self.latency.record(time.perf_counter_ns() - started_ns, _BATCH_ENTRIES)
        self._window.release()
        self._note_stored(topic, writer.ledger_id, first + _BATCH_ENTRIES)

    def _note_stored(self, topic: _Topic, ledger_id: LedgerId, count: int) -> None:
        added_bytes = (count - self._acknowledged[ledger_id]) * ENTRY_BYTES
        assert added_bytes >= 0, f"ledger {ledger_id} has lost acknowledged entries"
        self._acknowledged[ledger_id] = count
        topic.live_bytes += added_bytes
        self.written_bytes += added_bytes

    async def _close(self, topic: _Topic, writer: LedgerWriter, adds: list[asyncio.Task[None]]) -> None:
        await asyncio.wait(adds)
        await writer.close()
        topic.open.remove(writer.ledger_id)
        topic.closed.append(writer.ledger_id)
        await asyncio.shield(self._expire())  # an interrupted deletion would leave an uncounted ledger

    async def _expire(self) -> None:
        """Delete the oldest ledgers of the topic that exceeds its share most, until the live data fits."""
        while self.live_bytes > self._live_bytes_max:
            topic = max(self._topics, key=lambda each: each.live_bytes / each.share)
            if not topic.closed:
                return
            ledger_id = topic.closed.popleft()
            topic.live_bytes -= self._acknowledged.pop(ledger_id) * ENTRY_BYTES
            await self._client.delete_ledger(ledger_id)

    async def recover(self) -> None:
        """Close the ledgers that a failure has left open, and check that they keep what was acknowledged."""
        for topic in self._topics:
            while topic.open:
                report = await self._client.recover_ledger(topic.open.pop())
                self._note_stored(topic, report.ledger_id, report.last_entry_id + 1)
                topic.closed.append(report.ledger_id)
        await self._expire()

    async def read_back(self) -> int:
        """Compare every live entry with its payload, and return their size."""
        read_bytes = 0
        for ledger_id, count in self._acknowledged.items():
            reader = await self._client.open_ledger(ledger_id)
            assert reader.last_add_confirmed + 1 == count, f"ledger {ledger_id}"
            if count:
                async for entry in reader.entries(EntryId(0), EntryId(count - 1)):
                    assert entry.payload == payload(ledger_id, entry.entry_id), f"ledger {ledger_id}"
                    read_bytes += len(entry.payload)
            await reader.close()
        return read_bytes
