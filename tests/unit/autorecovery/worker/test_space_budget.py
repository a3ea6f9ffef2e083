"""I31: the claims of several processes on one bookie."""

import asyncio
import random
from contextlib import AsyncExitStack, asynccontextmanager
from unittest.mock import AsyncMock

import pytest

from bkctl.autorecovery.worker import space_budget
from bkctl.autorecovery.worker.space_budget import NoSpaceError, SpaceBudget
from bkctl.formats.disk_parts import Capacity
from bkctl.metadata.copies import SpaceClaims
from bkctl.metadata.generations import timeline_path
from bkctl.placement.fitting import with_margin
from tests.unit.autorecovery.helpers import B1
from tests.unit.client.fake_cluster import FakeChannel, FakeCluster

pytestmark = pytest.mark.instant


class Target:
    """A bookie with two pools, for even and for odd ledgers. It fails a copy that exceeds its space."""

    def __init__(self):
        self.left, self.garbage, self.delay_s = [1000, 1000], 0, lambda: 0.01
        self.cluster = FakeCluster(1)

    async def capacity(self, _awaited_bytes):
        await asyncio.sleep(self.delay_s())
        found = Capacity(1 << 40, 0, 0, tuple(self.left), (0, 1), reclaimable_copy_bytes=2 * self.garbage)
        await asyncio.sleep(self.delay_s())
        return found

    @asynccontextmanager
    async def process(self):
        async with self.cluster.client() as client:
            budget = SpaceBudget(client)
            try:
                yield budget, client.metadata
            finally:
                await budget.close()

    async def copy(self, budget, size, *, ledger_id=0, claimed=None, batch_s=0.01):
        """Return the bytes that were written. Like a command, it waits for the claims of others."""
        written = 0
        while True:
            try:
                async with budget.claim(ledger_id, B1, claimed or size - written) as guard:
                    while written < size:
                        async with guard(size // 10):
                            await asyncio.sleep(batch_s)
                            self.left[ledger_id % 2] -= size // 10
                            written += size // 10
                            assert min(self.left) >= 0
                return written
            except NoSpaceError as error:
                if not error.is_contended:
                    return written
            await asyncio.sleep(0.5)


@pytest.fixture
def target(monkeypatch):
    target = Target()
    monkeypatch.setattr(FakeChannel, "capacity", target.capacity)
    monkeypatch.setattr(space_budget, "random", random.Random(0))
    return target


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
async def test_competing_processes_complete_what_fits_and_begin_nothing_else(target, seed):
    draw = random.Random(seed)
    target.left = [draw.randrange(50_000, 200_000) for _ in range(2)]
    target.delay_s = lambda: draw.random() * (seed % 3) / 10  # without delays, the processes collide in step
    sizes = [10 * draw.choice((1, 9, 2000, 4500)) for _ in range(20)]
    async with AsyncExitStack() as stack, asyncio.timeout(120):
        budgets = [(await stack.enter_async_context(target.process()))[0] for _ in range(4)]
        written = await asyncio.gather(
            *(
                target.copy(draw.choice(budgets), size, ledger_id=i, batch_s=draw.random() / 4)
                for i, size in enumerate(sizes)
            )
        )
    for i, size in enumerate(sizes):
        assert written[i] == size or (written[i] == 0 and with_margin(size) > target.left[i % 2])


async def test_a_claim_ends_with_the_session_of_its_process(target):
    async with target.process() as (first, store), target.process() as (second, _), first.claim(0, B1, 900):
        waiting = asyncio.create_task(target.copy(second, 500))
        await asyncio.sleep(10)
        assert target.left[0] == 1000
        await store.close()
        assert await waiting == 500


async def test_a_claim_that_ends_during_an_outage_is_withdrawn_afterwards(target):
    async with target.process() as (budget, store):
        observer = SpaceClaims(store.tree, store.root, 99)
        async with budget.claim(0, B1, 900):
            assert await observer.of_others()
            store.tree.suspend()
        await budget.close()
        store.tree.resume()
        await asyncio.sleep(1)
        assert not await observer.of_others()


async def test_only_the_copies_that_no_longer_fit_stop_after_clients_have_taken_space(target):
    async with target.process() as (first, _), target.process() as (second, _):
        copies = asyncio.gather(*(target.copy(each, 400, batch_s=5) for each in (first, second)))
        await asyncio.sleep(2)
        target.left[0] = 500
        assert sorted(await copies) == [40, 400]


async def test_a_few_adds_of_clients_stop_no_copy(target):
    async with target.process() as (budget, _):
        copies = asyncio.gather(*(target.copy(budget, 500, batch_s=1) for _ in range(2)))
        await asyncio.sleep(2)
        target.left[0] -= 10
        assert sorted(await copies) == [0, 500]


async def test_a_copy_that_is_larger_than_its_estimate_stops_at_the_limit(target):
    async with target.process() as (budget, _):
        assert await target.copy(budget, 3000, claimed=10) == 900


@pytest.mark.parametrize(("is_collected", "expected"), [(True, [1500, 1500]), (False, [0, 900])])
async def test_one_copy_at_a_time_relies_on_garbage(target, is_collected, expected):
    target.garbage = 2100
    async with target.process() as (budget, _):
        copies = asyncio.gather(target.copy(budget, 1500), target.copy(budget, 1500))
        await asyncio.sleep(10)
        if is_collected:
            target.left[0], target.garbage = target.left[0] + 2100, 0
        assert sorted(await copies) == expected


async def test_small_copies_share_their_requests_and_leave_no_claim(target, monkeypatch):
    target.left = [1 << 30] * 2
    async with target.process() as (budget, store):
        monkeypatch.setattr(store.tree, "sync", exchanges := AsyncMock())
        for _ in range(100):
            await target.copy(budget, 1000, batch_s=0)
        assert exchanges.call_count == 2
        await asyncio.sleep(100)
        assert exchanges.call_count <= 5
        assert not await SpaceClaims(store.tree, store.root, 99).of_others()


async def test_a_bookie_that_never_reports_delays_only_the_first_copy(target):
    target.delay_s = lambda: 3600
    async with target.process() as (budget, _):
        assert await target.copy(budget, 10) == 10
        async with asyncio.timeout(3):
            assert [await target.copy(budget, 10) for _ in range(20)] == [10] * 20


@pytest.mark.parametrize("data", [b"\xff", b"[1]", b'{"b1/0": "x"}', b'{"b1/0": -5000}'])
async def test_a_corrupt_claim_counts_as_none(target, data):
    async with target.process() as (budget, store):
        await store.tree.create(f"{timeline_path(store.root)}/claims/0", data, parents=True)
        assert [await target.copy(budget, size) for size in (2000, 900)] == [0, 900]
