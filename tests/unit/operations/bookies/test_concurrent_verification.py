"""A verification checks small ledgers concurrently, and still reports them one after the other."""

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence

import pytest

from bkctl.errors import IncorrectParameterError
from bkctl.inspection import verify
from bkctl.operations import BookKeeperAdmin
from bkctl.replicas.reader import ReplicaReader, Responses
from bkctl.types import BookieId
from tests.support.polling import eventually_async
from tests.unit.cli.inspection_helpers import flip
from tests.unit.cli.small_cluster import SmallCluster, small_cluster

pytestmark = pytest.mark.slow

LEDGERS = list(range(1, 73))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SmallCluster]:
    with small_cluster(tmp_path_factory.mktemp("cluster"), 2) as cluster:
        for ledger_id in LEDGERS:
            cluster.ledger(ledger_id, sizes=(2, 2, 2), segments={0: "ab"})
        flip(cluster, "a", 1, 3)
        flip(cluster, "b", 2, 3)
        yield cluster


class HeldReads:
    """Delays the reads of ledger 1 until `released` is set, and records the ledgers that were read."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.released, self.read = asyncio.Event(), set[int]()
        read = ReplicaReader.read

        async def held(reader: ReplicaReader, bookie: BookieId, ledger: int, ids: Sequence[int]) -> Responses:
            if ledger == 1:
                await self.released.wait()
            found = await read(reader, bookie, ledger, ids)
            self.read.add(ledger)
            return found

        monkeypatch.setattr(ReplicaReader, "read", held)


async def test_later_ledgers_are_read_ahead_and_reported_in_order(
    cluster: SmallCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    reads, events = HeldReads(monkeypatch), list[tuple[str, int]]()
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        running = asyncio.create_task(
            admin.verify_ledgers(
                LEDGERS,
                on_bad=lambda ledger_id, _: events.append(("bad", ledger_id)),
                on_ledger=lambda check: events.append(("done", check.ledger_id)),
            )
        )

        async def window_is_read() -> bool:
            return len(reads.read) >= 63

        await eventually_async(window_is_read, "the ledgers behind the first one are read")
        assert (reads.read, events) == (set(range(2, 65)), [])
        reads.released.set()
        assert (await running).states == {"bad": 2, "ok": 70}
    assert events == [("bad", 1), ("done", 1), ("bad", 2), *(("done", each) for each in LEDGERS[1:])]


async def test_a_large_ledger_is_not_read_before_its_turn(
    cluster: SmallCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(verify, "_SMALL_ENTRIES", 1)
    reads, read_when_done = HeldReads(monkeypatch), list[set[int]]()
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        await admin.verify_ledgers([3, 4, 5], on_ledger=lambda _: read_when_done.append(set(reads.read)))
    assert read_when_done == [{3}, {3, 4}, {3, 4, 5}]


async def test_an_invalid_id_is_raised_after_the_results_before_it(cluster: SmallCluster) -> None:
    done: list[int] = []
    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        with pytest.raises(IncorrectParameterError):
            await admin.verify_ledgers([3, 4, -1, 5], on_ledger=lambda check: done.append(check.ledger_id))
    assert done == [3, 4]


async def test_results_do_not_wait_for_the_next_id_and_a_cancellation_ends_all_checks(
    cluster: SmallCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    HeldReads(monkeypatch)
    reported, waiting = asyncio.Event(), asyncio.Event()

    async def ledger_ids() -> AsyncIterator[int]:
        yield 3
        await reported.wait()
        yield 1
        yield 1
        waiting.set()
        await asyncio.Event().wait()

    async with await BookKeeperAdmin.connect(cluster.uri) as admin:
        running = asyncio.create_task(admin.verify_ledgers(ledger_ids(), on_ledger=lambda _: reported.set()))
        await waiting.wait()
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running
        assert [task for task in asyncio.all_tasks() if "verify_ledger" in repr(task.get_coro())] == []
