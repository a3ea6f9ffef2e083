"""Reads many entries in batches, within a limit in bytes; the asyncio driver of `quorum.spans`.

On a narrow link, fewer and smaller batches are in flight than the limits allow. Distant bookies get more, as
far as the measured rate requires it.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import aclosing
from functools import partial
from itertools import batched
from typing import Any

from bkctl.client.read.window import DISTANT_S, ReadWindow
from bkctl.quorum.spans import OVERHEAD_BYTES, Extent, ReadLimits, SpanPlanner
from bkctl.runtime.tasks import cancel
from bkctl.types import LedgerMetadata

GROWTH_MAX = 8  # of the number of batches, for distant bookies
_SAMPLED_BATCHES = 8  # while the window limits nothing, one of this many is measured, which saves CPU
_PLANNED_IDS_MAX = 16_384  # taken from an iterator at once


class ReadAhead[T]:
    """One pass over ascending entries of a ledger. `T` is the result of reading a batch."""

    def __init__(
        self,
        metadata: LedgerMetadata,
        limits: ReadLimits,
        fetch: Callable[[Sequence[int]], Coroutine[Any, Any, T]],
        measure: Callable[[T], Extent | None],
        *,
        batch_end: Callable[[int, int], int] | None = None,
        replicas: int = 1,
    ) -> None:
        """Create a pass.

        Args:
            metadata: The metadata of the ledger.
            limits: The limits of the read-ahead.
            fetch: Reads a batch.
            measure: Returns the extent of a batch, or None if it has no readable entry.
            batch_end: For consecutive ids: returns the last of first..last that may share a batch with first.
            replicas: How many replicas of each entry `fetch` reads.
        """
        self._planner = SpanPlanner(limits, metadata.length if metadata.closed else None)
        self._limits = limits
        self._fetch = fetch
        self._measure = measure
        self._batch_end = batch_end
        self._replicas = replicas
        self._mean_bytes = (
            OVERHEAD_BYTES + metadata.length // max(1, metadata.last_entry_id + 1) * metadata.closed
        )
        self._window = ReadWindow()
        self._ample_bytes = limits.span_bytes * replicas
        self._started = 0
        self._probe: tuple[int, asyncio.Task[T]] | None = None  # with the index of its entry

    async def batches(self, entry_ids: Iterable[int], *, previous: Extent | None = None) -> AsyncGenerator[T]:
        """Yield the result of each batch in order. `previous` describes entries that precede `entry_ids`."""
        self._planner.record_batch(previous)
        running: deque[tuple[asyncio.Task[T], int]] = deque()  # with the expected size of each
        try:
            async with aclosing(self._start_batches(entry_ids)) as starting:
                while True:
                    while self._may_start(running) and (started := await anext(starting, None)):
                        running.append(started)
                    if not running:
                        return
                    if not (self._window.has_room or running[0][0].done()):
                        await self._window.wait_for_release()
                        continue
                    self._planner.record_batch(self._measure(await running[0][0]))
                    yield running.popleft()[0].result()
        finally:
            await cancel([*(task for task, _ in running), self._probe and self._probe[1]])

    def _may_start(self, running: Sequence[tuple[asyncio.Task[T], int]]) -> bool:
        """Return whether the link and the memory limit allow another batch."""
        limits = self._limits
        if running and not self._window.has_room:
            return False
        if len(running) < limits.batches:
            return True
        needed_bytes, batches_max = self._window.distance_bytes // self._replicas, GROWTH_MAX * limits.batches
        if not needed_bytes or len(running) >= batches_max:
            return False
        batches = min(max(limits.batches, needed_bytes // limits.batch_bytes), batches_max)
        self._planner.widen(batches)
        return sum(size_bytes for _, size_bytes in running) < batches * limits.batch_bytes

    @property
    def _entry_bytes(self) -> int:
        return int(self._planner.entry_bytes) or self._mean_bytes

    def _start(self, batch: Sequence[int]) -> tuple[asyncio.Task[T], int]:
        """Start reading a batch, and return its task and its expected size."""
        size_bytes, read = len(batch) * self._entry_bytes, asyncio.create_task(self._fetch(batch))
        window, self._started = self._window, self._started + 1
        is_ample = window.least_latency_s < DISTANT_S and window.size > self._ample_bytes
        if not is_ample or self._started % _SAMPLED_BATCHES == 0:
            window.track(read, size_bytes * self._replicas, partial(self._transferred_bytes, len(batch)))
        return read, size_bytes

    def _transferred_bytes(self, count: int, result: T) -> int:
        if (extent := self._measure(result)) is None:
            return 0
        return count * self._replicas * (OVERHEAD_BYTES + extent.size_bytes // extent.entries)

    async def _start_batches(self, entry_ids: Iterable[int]) -> AsyncGenerator[tuple[asyncio.Task[T], int]]:
        """Start one batch for each step, and yield what `_start` returns."""
        planner = self._planner
        parts = [entry_ids] if isinstance(entry_ids, range) else batched(entry_ids, _PLANNED_IDS_MAX)
        for ids in parts:
            start = 0
            while start < len(ids):
                self._start_probe(ids, start)
                if self._probe is None:
                    end = len(ids) if planner.rest_fits() else start + 1
                    for batch in self._cut(ids[start:end]):
                        yield self._start(batch)
                    start = end
                    continue
                index, probe = self._probe
                await asyncio.wait([probe])
                self._probe = None
                if planner.accept_probe(None if probe.exception() else self._measure(probe.result())):
                    self._start_probe(ids, index + 1)
                    for batch in self._cut(ids[start:index]):
                        yield self._start(batch)
                    yield probe, self._entry_bytes
                    start = index + 1

    def _start_probe(self, ids: Sequence[int], start: int) -> None:
        """Start the probe for a span from `ids[start]`, unless it is in flight or none is needed."""
        if self._probe is None and start < len(ids):
            index = self._planner.choose_probe(ids, start)
            if index is not None:
                self._probe = index, self._start(ids[index : index + 1])[0]

    def _cut(self, span: Sequence[int]) -> Iterator[Sequence[int]]:
        start = 0
        while start < len(span):
            # With several batches in the window, the link stays busy while the next one is requested.
            fitting = self._window.size // (2 * self._replicas * self._entry_bytes)
            batch = span[start : start + max(1, min(fitting, self._planner.batch_entries()))]
            if self._batch_end is not None:
                batch = batch[: self._batch_end(batch[0], batch[-1]) - batch[0] + 1]
            yield batch
            start += len(batch)
