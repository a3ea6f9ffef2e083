"""A viewer's memory does not grow with the ledgers of the cluster: only a window of them is kept."""

import asyncio
import gc
import tracemalloc

import pytest

from benchmarks.measurements.many_ledgers import shapes
from benchmarks.measurements.top_scale import MadeUp
from bkctl.monitoring.poller import ClusterPoller
from bkctl.monitoring.settings import PollerSettings
from bkctl.monitoring.snapshot import LedgerQuery
from tests.unit.monitoring.fake_source import FakeClock

FEW, MANY = 2_000, 20_000
GROWTH_MAX = 1 << 20  # bytes, for when garbage is collected; a row of each further ledger takes 4 MiB


def peak_bytes(count: int, query: LedgerQuery) -> int:
    """Of a second pass over that many ledgers: the first shows what it has early, and cuts it then."""

    async def look() -> int:
        source = MadeUp(count=count, kinds=tuple(shapes(10)))
        source.add_bookies(10)
        collector = ClusterPoller(source, PollerSettings(slice_pause_ms=0), FakeClock())
        collector.select(query=query)
        await collector.collect_once()
        gc.collect()
        tracemalloc.start()
        try:
            snapshot = await collector.collect_once()
            assert snapshot.counts.value is not None
            assert (snapshot.counts.value.ledgers, snapshot.counts.value.complete) == (count, True)
            assert snapshot.page.value is not None
            assert len(snapshot.page.value.rows) == query.limit
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
            await collector.close()

    return asyncio.run(look())


@pytest.mark.long
@pytest.mark.parametrize(
    "query",
    [LedgerQuery(), LedgerQuery(text="!topic-7$", sort="owner", descending=True, offset=400)],
    ids=["all", "filtered"],
)
def test_ten_times_the_ledgers_take_no_more_memory(query: LedgerQuery) -> None:
    peak_bytes(FEW, query)  # what is imported and cached at the first time
    assert peak_bytes(MANY, query) - peak_bytes(FEW, query) < GROWTH_MAX
