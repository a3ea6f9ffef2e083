"""Reads many entries in batches, within a limit in bytes; the asyncio driver of `quorum.spans`."""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import aclosing
from typing import Any, Generic, TypeVar

from bkctl.quorum.spans import Extent, ReadLimits, SpanPlanner
from bkctl.runtime.batches import batched
from bkctl.runtime.tasks import cancel
from bkctl.types import LedgerMetadata

_PLANNED_IDS_MAX = 16_384  # taken from an iterator at once

T = TypeVar("T")


class ReadAhead(Generic[T]):
    """One pass over ascending entries of a ledger. `T` is the result of reading a batch."""

    def __init__(
        self,
        metadata: LedgerMetadata,
        limits: ReadLimits,
        fetch: Callable[[Sequence[int]], Coroutine[Any, Any, T]],
        measure: Callable[[T], Extent | None],
        *,
        batch_end: Callable[[int, int], int] | None = None,
    ) -> None:
        """Create a pass.

        Args:
            metadata: The metadata of the ledger.
            limits: The limits of the read-ahead.
            fetch: Reads a batch.
            measure: Returns the extent of a batch, or None if it has no readable entry.
            batch_end: For consecutive ids: returns the last of first..last that may share a batch with first.
        """
        self._planner = SpanPlanner(limits, metadata.length if metadata.closed else None)
        self._limits = limits
        self._fetch = fetch
        self._measure = measure
        self._batch_end = batch_end
        self._probe: tuple[int, asyncio.Task[T]] | None = None  # with the index of its entry

    async def batches(
        self, entry_ids: Iterable[int], *, previous: Extent | None = None
    ) -> AsyncGenerator[T, None]:
        """Yield the result of each batch in order. `previous` describes entries that precede `entry_ids`."""
        self._planner.record_batch(previous)
        running: deque[asyncio.Task[T]] = deque()
        try:
            async with aclosing(self._start_batches(entry_ids)) as starting:
                while True:
                    while len(running) < self._limits.batches and (task := await anext(starting, None)):
                        running.append(task)
                    if not running:
                        return
                    self._planner.record_batch(self._measure(await running[0]))
                    yield running.popleft().result()
        finally:
            await cancel([*running, self._probe and self._probe[1]])

    async def _start_batches(self, entry_ids: Iterable[int]) -> AsyncGenerator[asyncio.Task[T], None]:
        """Start one batch for each step, and yield its task."""
        planner = self._planner
        parts = [entry_ids] if isinstance(entry_ids, range) else batched(entry_ids, _PLANNED_IDS_MAX)
        for ids in parts:
            start = 0
            while start < len(ids):
                self._start_probe(ids, start)
                if self._probe is None:
                    end = len(ids) if planner.rest_fits() else start + 1
                    for batch in self._cut(ids[start:end]):
                        yield asyncio.create_task(self._fetch(batch))
                    start = end
                    continue
                index, probe = self._probe
                await asyncio.wait([probe])
                self._probe = None
                if planner.accept_probe(None if probe.exception() else self._measure(probe.result())):
                    self._start_probe(ids, index + 1)
                    for batch in self._cut(ids[start:index]):
                        yield asyncio.create_task(self._fetch(batch))
                    yield probe
                    start = index + 1

    def _start_probe(self, ids: Sequence[int], start: int) -> None:
        """Start the probe for a span from `ids[start]`, unless it is in flight or none is needed."""
        if self._probe is None and start < len(ids):
            index = self._planner.choose_probe(ids, start)
            if index is not None:
                self._probe = index, asyncio.create_task(self._fetch(ids[index : index + 1]))

    def _cut(self, span: Sequence[int]) -> Iterator[Sequence[int]]:
        start = 0
        while start < len(span):
            batch = span[start : start + self._planner.batch_entries()]
            if self._batch_end is not None:
                batch = batch[: self._batch_end(batch[0], batch[-1]) - batch[0] + 1]
            yield batch
            start += len(batch)
