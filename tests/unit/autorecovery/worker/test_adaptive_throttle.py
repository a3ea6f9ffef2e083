"""Re-replication yields to the clients of its target, but never stops."""

import asyncio
from statistics import median

import pytest

from bkctl.autorecovery.worker.throttle import ReplicationThrottle
from bkctl.runtime.tasks import cancel

pytestmark = [pytest.mark.instant, pytest.mark.slow]

MIB = 1 << 20
BATCH_BYTES = MIB // 4
BYTES_PER_S = 100 * MIB


class Journal:
    """Writes in the order of arrival, as that of any bookie does. Clients add `clients_s` to a sync."""

    def __init__(self):
        self.clients_s = self._free_at_s = 0
        self._waits_s = []

    async def _copy(self, throttle, source_s):
        clock = asyncio.get_running_loop().time
        while True:
            async with throttle.batch("target", BATCH_BYTES) as batch:
                await asyncio.sleep(source_s)
                wait_s = max(0, self._free_at_s - clock())
                self._free_at_s = clock() + wait_s + BATCH_BYTES / BYTES_PER_S
                self._waits_s.append(wait_s)
                with batch.storing():
                    await asyncio.sleep(self._free_at_s - clock() + 0.001 + self.clients_s)

    async def measure(self, throttles, seconds, source_s=0.001):
        """Copy with each throttle, and return the copies' share of the bandwidth, and the usual queue."""
        self._waits_s.clear()
        copies = [asyncio.create_task(self._copy(each, source_s)) for each in throttles for _ in range(32)]
        await asyncio.sleep(seconds)
        await cancel(copies)
        return len(self._waits_s) * BATCH_BYTES / seconds / BYTES_PER_S, median(self._waits_s)


@pytest.mark.parametrize("workers", [1, 4])
async def test_copies_use_an_idle_journal_with_a_shorter_queue_than_a_fixed_window(workers):
    share, queue_s = await Journal().measure([ReplicationThrottle(0) for _ in range(workers)], 3)
    _, fixed_queue_s = await Journal().measure([ReplicationThrottle(BYTES_PER_S) for _ in range(workers)], 3)
    assert share > 0.8
    assert queue_s < fixed_queue_s / 2


async def test_a_slow_source_does_not_shrink_the_window():
    share, _ = await Journal().measure([ReplicationThrottle(0)], 3, source_s=0.03)
    assert share > 0.8


async def test_copies_yield_to_clients_until_they_leave_or_their_load_is_usual():
    journal, throttles = Journal(), [ReplicationThrottle(0)]

    async def share(clients_s, seconds):
        journal.clients_s = clients_s
        await journal.measure(throttles, seconds)
        return (await journal.measure(throttles, 1))[0]

    assert await share(0, 1) > 0.8
    assert 0.02 < await share(0.05, 1) < 0.1
    assert await share(0, 1) > 0.8
    assert await share(0.05, 35) > 0.5
