"""Records how much a replication worker has copied, which markers show only while they exist."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from bkctl.autorecovery.statistics import WorkerStatistics
from bkctl.formats.events import Severity
from bkctl.metadata.event_history import EventQueue
from bkctl.metadata.event_observer import EventObserver
from bkctl.metadata.store import MetadataStore
from bkctl.runtime.tasks import cancel
from bkctl.runtime.text import count_of

_POLL_S = 2.0
_BUSY_POLLS = 150  # a worker that stays busy is reported every five minutes
_PAUSE_S = 30.0  # keeps the events within the history's rate limit


async def report_replication(statistics: WorkerStatistics, name: str, queue: EventQueue) -> None:
    """Report the copied entries whenever the worker `name` pauses. Runs until cancelled."""
    reported = 0
    while True:
        for _ in range(_BUSY_POLLS):
            before = statistics.written_entries
            await asyncio.sleep(_POLL_S)
            if statistics.written_entries == before:
                break
        if count := statistics.written_entries - reported:
            queue.put(Severity.INFO, "ledgers_replicated", name, f"re-replicated {count_of(count, 'entry')}")
            reported += count
            await asyncio.sleep(_PAUSE_S)


@asynccontextmanager
async def reporting(
    store: MetadataStore, statistics: WorkerStatistics, name: str
) -> AsyncIterator[EventQueue]:
    """Record the events of a standalone process during the block, and after it until cancelled."""
    queue = EventQueue(store.tree, store.root)
    work = EventObserver(store).run(), report_replication(statistics, name, queue)
    tasks = [asyncio.create_task(each) for each in work]
    try:
        yield queue
        await asyncio.wait(tasks)
    finally:
        await cancel(tasks)
        await queue.close()
