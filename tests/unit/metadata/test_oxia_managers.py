"""The managers on Oxia, where nodes can lack their parents and no change is a transaction."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from functools import partial

import pytest

from bkctl.errors import (
    BadVersionError,
    CorruptDataError,
    MetadataLostError,
    MetadataUnreachableError,
    NoNodeError,
    UnsupportedByStoreError,
)
from bkctl.formats.maintenance import Reservation
from bkctl.metadata.cluster import format_cluster, nuke_cluster
from bkctl.metadata.flat_store import create_missing_parents, missing_parents
from bkctl.metadata.generations import Generations, timeline_path
from bkctl.metadata.maintenance import delay_path
from bkctl.metadata.recreation import create_at_version, ledger_history
from bkctl.metadata.store import MetadataStore
from bkctl.metadata.tree_walk import walk_nodes
from bkctl.types import LedgerId
from tests.support.oxia_server import OxiaServer
from tests.unit.metadata.world import METADATA, ROOT, A, B

pytestmark = pytest.mark.system

LONG_ID = LedgerId(1_234_567_890_123)
FIRST = f"{ROOT}/00/0000/L0001"


@pytest.fixture
def server() -> Iterator[OxiaServer]:
    with OxiaServer() as running:
        yield running


@asynccontextmanager
async def opened(server: OxiaServer) -> AsyncIterator[MetadataStore]:
    store = await MetadataStore.open(server.uri(), create=True, session_timeout_ms=60_000)
    try:
        yield store
    finally:
        await store.close()


async def create(store: MetadataStore, ledger_id: int | None = None) -> int:
    return (await store.ledgers.create(METADATA, ledger_id, creator_token=1))[0]


async def listed(store: MetadataStore, first: int = 0) -> list[int]:
    return [ledger_id async for batch in store.ledgers.ranges(first=first) for ledger_id in batch]


def generations(store: MetadataStore) -> Generations:
    return Generations(store.tree, ROOT, store.layout.manager)


async def test_each_id_is_one_modification_of_the_counter(server: OxiaServer) -> None:
    async with opened(server) as first, opened(server) as second:
        assert await create(first) == 1
        assert sorted(await asyncio.gather(*map(create, [first, second] * 10))) == list(range(2, 22))
        assert server.record(f"{ROOT}/idgen")["modifications_count"] == 21


@pytest.mark.parametrize("end", [500_000_000, 3 << 32 | 7])
async def test_the_id_counter_is_raised_in_one_step(server: OxiaServer, end: int) -> None:
    async with opened(server) as store:
        await generations(store).skip_ledger_ids(end)
        assert await generations(store).next_ledger_id() == end
        assert await create(store) == end


async def test_long_ids_follow_the_last_short_one(server: OxiaServer) -> None:
    async with opened(server) as store:
        await generations(store).skip_ledger_ids((1 << 31) - 2)
        assert [await create(store), await create(store)] == [(1 << 31) - 2, 1 << 32 | 1]


async def test_parents_are_never_pruned(server: OxiaServer) -> None:
    async with opened(server) as store:
        marks, ledger_id = store.underreplication, LedgerId(await create(store))
        await marks.add_missing(ledger_id, [A], 1)
        assert (await marks.any_marked(), [n async for n in marks.marker_counts()]) == (True, [1])
        before = set(server.keys())
        await store.ledgers.delete(ledger_id)
        assert await marks.unmark(ledger_id, 0)
        assert sorted(key.rpartition("/")[2] for key in before - set(server.keys())) == [
            "L0001",
            "urL0000000001",
        ]
        assert (await marks.any_marked(), [n async for n in marks.marker_counts()]) == (False, [0])


async def test_ledgers_without_parents_are_listed_saved_and_reconnected(server: OxiaServer) -> None:
    gaps = [f"{ROOT}/00", f"{ROOT}/00/0002", f"{ROOT}/000/0001"]
    async with opened(server) as store:
        ledger_ids = [await create(store, each) for each in (1, 20_000, 20_001, LONG_ID)]
        saved = [node async for node in walk_nodes(store.tree, ROOT, store.layout.manager)]
        for gap in gaps:
            server.delete(gap)
        assert await listed(store) == ledger_ids
        assert await listed(store, 20_001) == ledger_ids[2:]
        assert await listed(store, LONG_ID) == [LONG_ID]
        assert [node async for node in walk_nodes(store.tree, ROOT, store.layout.manager)] == saved
        assert await missing_parents(store.tree, ROOT, thorough=False) == [gaps[0], gaps[2]]
        assert await missing_parents(store.tree, ROOT, thorough=True) == gaps
        await create_missing_parents(store.tree, ROOT)
        assert set(gaps) <= set(server.keys())


async def test_a_stray_node_ends_a_listing(server: OxiaServer) -> None:
    async with opened(server) as store:
        server.put(f"{ROOT}/00/0000/junk")
        with pytest.raises(CorruptDataError, match="junk is a stray node"):
            await listed(store)


async def test_a_listing_without_the_instance_id_is_not_trusted(server: OxiaServer) -> None:
    async with opened(server) as store:
        server.delete(f"{ROOT}/INSTANCEID")
        with pytest.raises(MetadataLostError, match="not trusted"):
            await listed(store)


async def test_format_and_nuke_also_delete_ledgers_without_parents(server: OxiaServer) -> None:
    async with opened(server) as store:
        server.put(FIRST, b"ledger")
        await format_cluster(store.tree, ROOT, store.layout)
        assert server.record(FIRST) is None
        server.put(FIRST, b"ledger")
        await nuke_cluster(store.tree, ROOT, force=True)
        assert server.keys() == []


@pytest.mark.parametrize("applied", [False, True])
@pytest.mark.parametrize("step", range(8))
async def test_an_interrupted_generation_never_goes_back(
    server: OxiaServer, step: int, applied: bool
) -> None:
    async with opened(server) as store:
        nodes = generations(store)
        await nodes.replace(A, await nodes.read(A), 1, 0)
        first = await nodes.read(A)
        server.fail_next("Write", skip=step, applied=applied)
        with pytest.raises(MetadataUnreachableError):
            await nodes.replace(A, first, 2, 0)
        assert not (await nodes.read(A)).is_behind(1)
        assert await nodes.bookies_with_older_shards() == []
        await nodes.replace(A, await nodes.read(A), 3, 0)
        assert (await store.tree.children(f"{timeline_path(ROOT)}/generations/{A}"))[0] == ["3"]
        with pytest.raises(BadVersionError):
            await nodes.replace(A, first, 8, 0)
        assert (await nodes.read(A)).oldest == 3


@pytest.mark.parametrize("step", range(12))
async def test_a_recreated_ledger_has_its_data_only_at_the_high_version(
    server: OxiaServer, step: int
) -> None:
    async def recreate() -> None:
        history = await ledger_history(store.tree, ROOT, LedgerId(1))
        await create_at_version(store.tree, FIRST, b"data", history.next_version(5), history)

    async with opened(server) as store:
        server.fail_next("Write", skip=step)
        with suppress(MetadataUnreachableError):
            await recreate()
        server.clear_faults()
        with pytest.raises((NoNodeError, BadVersionError)):  # the update of the ledger's former writer
            await store.tree.set(FIRST, b"stale", 0)
        if not (server.record(FIRST) or {}).get("value"):
            await recreate()
        node = await store.tree.get(FIRST)
        assert node.data == b"data"
        assert node.stat.version == (await ledger_history(store.tree, ROOT, LedgerId(1))).highest >= 261


async def test_an_old_server_recreates_no_ledger() -> None:
    with OxiaServer(old_release=True) as server:
        async with opened(server) as store:
            with pytest.raises(UnsupportedByStoreError, match=r"Oxia 0\.16"):
                await create_at_version(store.tree, FIRST, b"data", 300)
            assert server.record(FIRST) is None


async def test_maintenance_raises_the_delay_despite_a_concurrent_audit_request(server: OxiaServer) -> None:
    def reserve(_: object, now_ms: int) -> list[Reservation]:
        server.before_next("Write", partial(server.put, delay_path(ROOT), b"30"), skip=1)
        return [Reservation(A, now_ms, now_ms + 600_000, "holder", "", "token")]

    async with opened(server) as store:
        await store.underreplication.set_lost_bookie_delay(30)
        await store.maintenance.update(reserve)
        assert (await store.underreplication.lost_bookie_delay_s(), await store.maintenance.reserved()) == (
            601,
            {A},
        )
        await store.maintenance.update(lambda *_: [])
        assert (await store.underreplication.lost_bookie_delay_s(), await store.maintenance.reserved()) == (
            30,
            set(),
        )


async def test_the_auditor_stays_in_office_when_a_lower_vote_appears(server: OxiaServer) -> None:
    async with opened(server) as store, opened(server) as late:
        await store.underreplication.wait_until_elected(A)
        await late.tree.create(f"{ROOT}/underreplication/auditorelection/V_0000000000", ephemeral=True)
        waiting = asyncio.create_task(late.underreplication.wait_until_elected(B))
        await store.underreplication.wait_until_elected(A)
        assert (await late.underreplication.auditor() or ())[0] == A
        await store.close()
        await waiting
        assert (await late.underreplication.auditor() or ())[0] == B
