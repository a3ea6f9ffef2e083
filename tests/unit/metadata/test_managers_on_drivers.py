"""The managers above real stores: what they rely on holds there too."""

import asyncio
import itertools
from pathlib import Path
from typing import Any

import pytest

from bkctl.errors import (
    BookieHandleNotAvailableError,
    LedgerExistsError,
    MetadataVersionError,
    NodeExistsError,
    RefusedError,
)
from bkctl.formats.cookie import make_cookie
from bkctl.formats.service_info import BOOKIE_RPC, BookieServiceInfo, Endpoint
from bkctl.metadata.api import ANY_VERSION
from bkctl.metadata.cluster import nuke_cluster
from bkctl.metadata.registration import BookieSets, RegistrationManager
from bkctl.metadata.store import MetadataStore
from bkctl.types import Address, EntryId, LedgerId, LedgerMetadata, Versioned
from tests.conformance.tree_drivers import Driver, SqliteDriver, ZooKeeperDriver
from tests.support.polling import eventually_async
from tests.unit.metadata.world import METADATA, A, B

INFO = BookieServiceInfo((Endpoint("bookie", "host-a", 3181, BOOKIE_RPC),))

_roots = (f"/managers-{number}" for number in itertools.count())


@pytest.fixture(params=["sqlite", pytest.param("zookeeper", marks=pytest.mark.zookeeper)])
def driver(request: pytest.FixtureRequest, tmp_path: Path) -> Driver:
    if request.param == "sqlite":
        return SqliteDriver(tmp_path)
    return ZooKeeperDriver(request.getfixturevalue("zookeeper_server"), next(_roots))


async def open_store(driver: Driver) -> MetadataStore:
    return await MetadataStore.open("memory:///ledgers", create=True, tree=driver.tree())


async def test_two_clients_see_each_others_creations_changes_and_deletions_of_ledgers(driver: Driver) -> None:
    first, second = await open_store(driver), await open_store(driver)
    made = await asyncio.gather(
        *(each.ledgers.create(METADATA, creator_token=1) for each in (first, second) * 5)
    )
    assert sorted(ledger_id for ledger_id, _ in made) == list(range(10))
    await first.ledgers.create(METADATA, LedgerId(10**10), creator_token=1)
    with pytest.raises(LedgerExistsError):
        await second.ledgers.create(METADATA, LedgerId(10**10), creator_token=2)
    assert [ids async for ids in second.ledgers.ranges()] == [list(range(10)), [10**10]]

    seen: list[Versioned[LedgerMetadata] | None] = []
    await first.ledgers.watch(LedgerId(0), seen.append)
    await eventually_async(lambda: len(seen) == 1)
    found = await second.ledgers.read(LedgerId(0))
    closed = await second.ledgers.write(LedgerId(0), found.value.with_closed(EntryId(1), 9), found.version)
    with pytest.raises(MetadataVersionError):
        await first.ledgers.write(LedgerId(0), found.value, found.version)
    await eventually_async(lambda: len(seen) == 2)
    for ledger_id in (*range(10), 10**10):
        await second.ledgers.delete(LedgerId(ledger_id))
    await eventually_async(lambda: len(seen) == 3)
    assert seen == [found, closed, None]
    assert [ids async for ids in first.ledgers.ranges()] == []
    assert (await first.tree.children("/ledgers"))[1].child_count == 4  # available, idgen and two values
    for each in (first, second):
        await each.close()


async def test_a_bookie_registers_again_after_its_session_is_lost(driver: Driver) -> None:
    client, bookie = await open_store(driver), await open_store(driver)
    seen: list[BookieSets] = []
    await client.registration.watch_bookies(seen.append)
    registration = RegistrationManager(bookie.tree, bookie.root)
    await registration.register(A, INFO, readonly=False)
    await bookie.cookies.create(A, make_cookie(A, ["/j"], ["/l"], "id"))
    there = BookieSets(frozenset({A}), frozenset())
    await eventually_async(lambda: bool(seen) and seen[-1] == there)
    assert await client.registration.resolve(A) == Address("host-a", 3181)

    before = bookie.tree.session_id
    await driver.lose_session(bookie.tree)

    async def registered_again() -> bool:
        stat = await client.tree.exists(f"{client.root}/available/{A}")
        return stat is not None and stat.owner not in (0, before)

    await eventually_async(registered_again, "a new registration")
    with pytest.raises(RefusedError):
        await nuke_cluster(client.tree, client.root, force=True)

    await registration.unregister()
    await eventually_async(lambda: seen[-1] == BookieSets(frozenset(), frozenset()))
    with pytest.raises(BookieHandleNotAvailableError):
        await client.registration.resolve(A)
    assert await client.registration.all() == [A]
    await nuke_cluster(client.tree, client.root, force=True)
    assert await client.tree.exists(client.root) is None
    for each in (client, bookie):
        await each.close()


async def test_the_next_candidate_becomes_the_auditor_when_the_first_loses_its_session(
    driver: Driver,
) -> None:
    first, second = await open_store(driver), await open_store(driver)
    in_doubt = await first.underreplication.wait_until_elected(A)
    next_one = asyncio.create_task(second.underreplication.wait_until_elected(B))
    await asyncio.sleep(0.1)
    assert not next_one.done()
    assert (await second.underreplication.auditor() or ())[0] == A
    await driver.lose_session(first.tree)
    await next_one
    await eventually_async(in_doubt.is_set)
    assert (await second.underreplication.auditor() or ())[0] == B
    assert not next_one.result().is_set()
    for each in (first, second):
        await each.close()


async def test_a_candidate_is_elected_if_the_auditor_leaves_while_its_node_is_checked(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An auditor of Pulsar's driver has the node; it is gone when the next one asks whose it is."""
    pulsar, store = await open_store(driver), await open_store(driver)
    leader = f"{store.root}/underreplication/leader"
    await pulsar.tree.create(leader, b'"pulsar"', ephemeral=True, parents=True)
    create = store.tree.create

    async def create_and_lose(path: str, *arguments: Any, **options: Any) -> str:
        try:
            return await create(path, *arguments, **options)
        except NodeExistsError:
            if path == leader:
                await pulsar.tree.delete(leader, ANY_VERSION)
            raise

    monkeypatch.setattr(store.tree, "create", create_and_lose)
    async with asyncio.timeout(60):
        await store.underreplication.wait_until_elected(A)
    assert (await pulsar.underreplication.auditor() or ())[0] == A
    for each in (pulsar, store):
        await each.close()


async def test_a_bkctl_candidate_that_waits_for_the_pulsar_auditor_is_not_reported_as_auditor(
    driver: Driver,
) -> None:
    pulsar, store = await open_store(driver), await open_store(driver)
    leader = f"{store.root}/underreplication/leader"
    await pulsar.tree.create(leader, b'"pulsar"', ephemeral=True, parents=True)
    waiting, marks = (
        asyncio.create_task(store.underreplication.wait_until_elected(A)),
        pulsar.underreplication,
    )

    async def found() -> list[tuple[str, bool]]:
        return [(process.bookie_id, process.is_auditor) for process in await marks.processes()]

    await eventually_async(found, "a vote")
    assert (await marks.auditor() or ())[0] == "pulsar"
    assert await found() == [(A, False)]
    await pulsar.tree.delete(leader, ANY_VERSION)
    await waiting
    assert (await marks.auditor() or ())[0] == A
    assert await found() == [(A, True)]
    for each in (pulsar, store):
        await each.close()


async def test_marks_are_written_as_upstream_writes_them(driver: Driver) -> None:
    store = await open_store(driver)
    marks, ledger_id = store.underreplication, LedgerId(0x1_0002_0003)
    await marks.prepare()
    assert await marks.add_missing(ledger_id, [A, B], 5)
    assert not await marks.add_missing(ledger_id, [B], 6)
    path = f"{store.root}/underreplication/ledgers/0000/0001/0002/0003/urL{ledger_id:010d}"
    assert (await store.tree.get(path)).data == b'replica: "a:3181"\nreplica: "b:3181"\nctime: 5\n'
    mark = await marks.read_versioned_marker(ledger_id)
    assert mark is not None
    assert await marks.unmark(ledger_id, mark.version)
    assert not await marks.unmark(ledger_id, mark.version)
    assert (await store.tree.children(f"{store.root}/underreplication/ledgers"))[0] == []
    await store.close()
