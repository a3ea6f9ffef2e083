"""Measures reads of a ledger, in order or at random."""

import asyncio
import random
import time
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import replace
from functools import partial
from itertools import count as endless
from typing import TYPE_CHECKING, Any

from bkctl.bench.load import (
    NS_PER_S,
    Load,
    Measurement,
    drive,
    drive_sequentially,
    iso_now,
    load_progress,
    replication,
)
from bkctl.bench.processes import Processes, describe_machine
from bkctl.errors import NoSuchEntryError
from bkctl.operations.ledgers.reading import open_reader
from bkctl.operations.progress import ProgressCallback
from bkctl.runtime.histogram import Histogram
from bkctl.runtime.tasks import run_all, supervised
from bkctl.types import EntryId, LedgerId

if TYPE_CHECKING:
    from bkctl.client.reader import LedgerReader

_SEED = 1  # so that each run reads the same entries
_SHOWN_INTERVAL_S = 0.25


async def measure_reads(
    uri: str,
    ledger_id: LedgerId,
    password: bytes | None,
    load: Load,
    warm_up: Load | None,
    in_random_order: bool,
    *,
    progress: ProgressCallback | None = None,
) -> tuple[dict[str, Any], Histogram]:
    from bkctl.client.bookkeeper import BookKeeper

    started_at = iso_now()
    async with await BookKeeper.connect(uri) as client:
        reader = await open_reader(client, ledger_id, password)
        available = reader.last_add_confirmed + 1
        if available == 0:
            raise NoSuchEntryError(f"ledger {ledger_id} has no confirmed entries to read")
        bookies = {bookie_id for segment in reader.metadata.segments for bookie_id in segment.ensemble}
        processes = await Processes.of(client, bookies)
        facts = describe_machine(processes.file_system())
        warmup_entries = 0
        if warm_up is not None:
            warmed, _ = await _read_all(reader, warm_up, available, in_random_order, "warming up", progress)
            warmup_entries = warmed.latencies.count
        processes.begin()
        limit = load.entries or available
        load = replace(load, entries=limit if in_random_order else min(limit, available))
        measurement, payload_bytes = await _read_all(
            reader, load, available, in_random_order, "reading", progress
        )
        count = measurement.latencies.count
        summary = {
            "ledger_id": ledger_id,
            "benchmark": "read",
            **measurement.result(payload_bytes, "reads_per_s", "cpu_us_per_read"),
            "entry_bytes": payload_bytes // max(count, 1),
            **replication(reader.metadata),
            "proto": "v2",
            "batch": load.batch,
            "outstanding": load.outstanding,
            "random": in_random_order,
            "warmup_entries": warmup_entries,
            "started_at": started_at,
            **processes.result(count),
            "machine": facts,
        }
        return summary, measurement.latencies


async def _read_all(
    reader: "LedgerReader",
    load: Load,
    available: int,
    in_random_order: bool,
    title: str,
    progress: ProgressCallback | None,
) -> tuple[Measurement, int]:
    """Run the load, and return the measurement and the payload bytes. Raises the error of a failed read."""
    reading = _ReadWorkload(reader, load, available, in_random_order)
    if load.outstanding == load.batch:
        await drive_sequentially(
            load, reading.measurement, reading.read_sequentially, title, progress=progress
        )
    elif in_random_order:
        with load_progress(title, load, reading.measurement, progress) as show:
            async with supervised(partial(_show_periodically, show)):
                await run_all(reading.readers())
            show()
    else:
        await drive(load, reading.measurement, reading.send, title, progress=progress)
    return reading.measurement, reading.payload_bytes


class _ReadWorkload:
    """Generates reads of the first `available` entries of a ledger."""

    def __init__(self, reader: "LedgerReader", load: Load, available: int, in_random_order: bool) -> None:
        self._read = reader.read
        self._load = load
        self._available = available
        self._in_random_order = in_random_order
        self._chosen = random.Random(_SEED)
        self.measurement = Measurement(load)
        self.payload_bytes = 0

    def _at_random(self) -> int:
        return int(self._chosen.random() * self._available)

    def _batches(self, number: int, count: int) -> Iterator[tuple[int, range]]:
        """Yield each batch's first entry id and the numbers of its entries within the load."""
        end = number + count
        while number < end:
            if self._in_random_order:
                first, count = self._at_random(), 1
            else:  # a warm-up may read more entries than there are, so begin again with the first one
                first = number % self._available
                count = min(end - number, self._available - first)
            yield first, range(number, number + count)
            number += count

    def send(self, number: int, count: int) -> "Iterator[tuple[asyncio.Future[Any], range]]":
        """Start the reads of these entries; see `drive`."""
        for first, numbers in self._batches(number, count):
            yield asyncio.ensure_future(self._read_batch(first, len(numbers))), numbers

    async def _read_batch(self, first: int, count: int) -> None:
        for entry in await self._read(EntryId(first), EntryId(first + count - 1)):
            self.payload_bytes += len(entry.payload)

    async def read_sequentially(self, number: int, count: int, until_ns: float) -> int:
        """Read batches back to back with minimal work between clock readings; see `drive_sequentially`."""
        wanted = [
            (EntryId(first), EntryId(first + len(ids) - 1)) for first, ids in self._batches(number, count)
        ]
        read, now_ns, payload_bytes = self._read, time.perf_counter_ns, 0
        times_ns = [now_ns()]
        for ids in wanted:
            for entry in await read(*ids):
                payload_bytes += len(entry.payload)
            times_ns.append(now_ns())
            if times_ns[-1] >= until_ns:
                break
        self.payload_bytes += payload_bytes
        return self.measurement.record_sequential(times_ns, [last - first + 1 for first, last in wanted])

    def readers(self) -> Iterator[Coroutine[Any, Any, None]]:
        """Return one coroutine per outstanding entry, so that a read needs no task of its own."""
        numbers = endless() if self._load.entries is None else iter(range(self._load.entries))
        return (self._read_some(numbers) for _ in range(self._load.outstanding))

    async def _read_some(self, numbers: Iterator[int]) -> None:
        """Read an entry for each of these numbers, and time it."""
        read, now_ns, record = self._read, time.perf_counter_ns, self.measurement.latencies.record
        end_ns = self.measurement.began_ns + self._load.end_s * NS_PER_S
        for _ in numbers:
            entry_id, began_ns = EntryId(self._at_random()), now_ns()
            if began_ns >= end_ns:
                break
            (entry,) = await read(entry_id, entry_id)
            record(now_ns() - began_ns)
            self.payload_bytes += len(entry.payload)


async def _show_periodically(show: Callable[[], None]) -> None:
    while True:
        await asyncio.sleep(_SHOWN_INTERVAL_S)
        show()
