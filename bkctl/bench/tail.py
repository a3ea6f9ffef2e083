"""Measures the time from an append until a tailing reader receives the entry."""

import os
from collections import deque
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from bkctl.bench.load import Load, Measurement, drive, iso_now, latency_percentiles, replication
from bkctl.bench.processes import Processes, describe_machine
from bkctl.bench.scratch import scratch_ledgers
from bkctl.bench.write import RoundRobinSender, bookies_of
from bkctl.operations.ledgers.create import NewLedger
from bkctl.operations.progress import ProgressCallback
from bkctl.runtime.histogram import Histogram
from bkctl.runtime.tasks import cancel

if TYPE_CHECKING:
    import asyncio

    from bkctl.client.reader import LedgerReader
    from bkctl.client.writer import LedgerWriter


async def measure_tailing(
    uri: str,
    wanted: NewLedger,
    size: int,
    load: Load,
    warm_up: Load | None,
    lac_interval_ms: int,
    *,
    progress: ProgressCallback | None = None,
) -> tuple[dict[str, Any], Histogram]:
    from bkctl.client.bookkeeper import BookKeeper

    started_at = iso_now()
    payload = os.urandom(size)
    async with (
        await BookKeeper.connect(uri, explicit_lac_interval_ms=lac_interval_ms) as client,
        await BookKeeper.connect(uri) as reading_client,
        scratch_ledgers(client, wanted, 2 if warm_up else 1, progress=progress) as writers,
    ):
        processes = await Processes.of(client, bookies_of(writers))
        facts = describe_machine(processes.file_system())
        warmup_entries = 0
        for writer in writers:
            warming = warm_up is not None and writer is writers[0]
            reader = await reading_client.open_ledger_no_recovery(writer.ledger_id, wanted.password or b"")
            processes.begin()
            following = _TailWorkload(writer, reader, payload)
            title = "warming up" if warming else "following"
            now_load = warm_up if warming and warm_up is not None else load
            added, delivered = await following.run(now_load, title, progress)
            if warming:
                warmup_entries = delivered.latencies.count
        count = delivered.latencies.count
        summary = {
            "ledger_id": writer.ledger_id,
            "benchmark": "tail",
            **delivered.result(count * size, "deliveries_per_s", "cpu_us_per_delivery"),
            **latency_percentiles(added.latencies, "add_"),
            "entry_bytes": size,
            **replication(writer.metadata),
            "proto": "v2",
            "rate": load.rate,
            "missed": added.missed,
            "lac_interval_ms": lac_interval_ms,
            "warmup_entries": warmup_entries,
            "started_at": started_at,
            **processes.result(count),
            "machine": facts,
        }
        return summary, delivered.latencies


class _TailWorkload:
    """Writes one ledger while a reader tails it to its end."""

    def __init__(self, writer: "LedgerWriter", reader: "LedgerReader", payload: bytes) -> None:
        self._writer = writer
        self._reader = reader
        self._dealer = RoundRobinSender([writer], payload)
        self._sent: deque[int] = deque()  # entries that the reader has not received yet

    async def run(
        self, load: Load, title: str, progress: ProgressCallback | None
    ) -> tuple[Measurement, Measurement]:
        """Return the measurements of adds and of deliveries. Raises the error of either."""
        import asyncio

        added, delivered = Measurement(load), Measurement(load)
        following = asyncio.create_task(self._follow(added, delivered))
        try:
            await drive(load, added, self._send, title, self._dealer.ready, progress=progress)
            await self._writer.close()  # this ends the reader, too
            await following
        finally:
            await cancel([following])
        return added, delivered

    def _send(self, first: int, count: int) -> "Iterator[tuple[asyncio.Future[object], range]]":
        self._sent.extend(range(first, first + count))
        return self._dealer.send(first, count)

    async def _follow(self, added: Measurement, delivered: Measurement) -> None:
        """Tail the ledger, and measure each delivery from the time when the entry was due."""
        import time

        async for entry in self._reader.tail():
            number = self._sent.popleft()
            assert entry.entry_id == number, (entry.entry_id, number)
            delivered.latencies.record(max(0, time.perf_counter_ns() - added.due_ns(number)))
