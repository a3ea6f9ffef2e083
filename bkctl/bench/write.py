"""Measures adds to new ledgers, as fast as possible or at a fixed rate."""

import asyncio
import os
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from bkctl.bench.load import Load, Measurement, drive, iso_now, replication
from bkctl.bench.processes import Processes, describe_machine
from bkctl.bench.scratch import AT_ONCE, scratch_ledgers
from bkctl.operations.ledgers.create import NewLedger
from bkctl.operations.progress import ProgressCallback
from bkctl.runtime.histogram import Histogram
from bkctl.runtime.tasks import for_each

if TYPE_CHECKING:
    from bkctl.client.writer import LedgerWriter


async def measure_writes(
    uri: str,
    wanted: NewLedger,
    size: int,
    load: Load,
    warm_up: Load | None,
    ledgers: int,
    keep: bool,
    *,
    progress: ProgressCallback | None = None,
) -> tuple[dict[str, Any], Histogram]:
    from bkctl.client.bookkeeper import BookKeeper

    started_at = iso_now()
    async with (
        await BookKeeper.connect(uri) as client,
        scratch_ledgers(client, wanted, ledgers, keep=keep, progress=progress) as writers,
    ):
        processes = await Processes.of(client, bookies_of(writers))
        facts = describe_machine(processes.file_system())
        payload = os.urandom(size)
        warmup_entries = 0
        if warm_up is not None:
            warmup_entries = (await add(writers, payload, warm_up, "warming up", progress)).latencies.count
        processes.begin()
        measurement = await add(writers, payload, load, "adding", progress)
        row = measurement.result(measurement.latencies.count * size, "adds_per_s", "cpu_us_per_add")
        costs = processes.result(measurement.latencies.count)
        await for_each(lambda writer: writer.close(), writers, AT_ONCE, finish_started=True)
        metadata = writers[0].metadata
        summary = {
            "ledger_id": writers[0].ledger_id,
            "benchmark": "write",
            **row,
            "entry_bytes": size,
            **replication(metadata),
            "proto": "v2",
            "batch": load.batch,
            "outstanding": load.outstanding,
            "ledgers": ledgers,
            "rate": load.rate,
            "missed": measurement.missed,
            "warmup_entries": warmup_entries,
            "ensemble_changes": sum(writer.ensemble_changes for writer in writers),
            "ledger_ids": [writer.ledger_id for writer in writers],
            "started_at": started_at,
            **costs,
            "machine": facts,
        }
        return summary, measurement.latencies


def bookies_of(writers: "list[LedgerWriter]") -> set[Any]:
    return {bookie_id for writer in writers for bookie_id in writer.metadata.last_segment.ensemble}


async def add(
    writers: "list[LedgerWriter]", payload: bytes, load: Load, title: str, progress: ProgressCallback | None
) -> Measurement:
    """Run the load. Raises the error of a failed add."""
    measurement = Measurement(load)
    dealer = RoundRobinSender(writers, payload)
    await drive(load, measurement, dealer.send, title, dealer.ready, progress=progress)
    return measurement


class RoundRobinSender:
    """Distributes entries round-robin over ledgers. The entries of one call form one batch per ledger."""

    def __init__(self, writers: "list[LedgerWriter]", payload: bytes) -> None:
        self._writers = writers
        self._payload = payload

    async def ready(self, first: int, count: int) -> None:
        """Wait until the writers of these entries accept appends, because they apply backpressure."""
        step = len(self._writers)
        for number in range(first, first + min(step, count)):
            writer = self._writers[number % step]
            if not writer.writable:
                await writer.wait_writable()

    def send(self, first: int, count: int) -> "Iterator[tuple[asyncio.Future[Any], range]]":
        step = len(self._writers)
        for number in range(first, first + min(step, count)):
            writer, numbers = self._writers[number % step], range(number, first + count, step)
            if len(numbers) == 1:
                yield writer.append(self._payload), numbers
            else:
                yield writer.append_many([self._payload] * len(numbers)), numbers
