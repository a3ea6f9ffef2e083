import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import pytest

from bkctl.errors import BookieHandleNotAvailableError, MetadataUnreachableError
from bkctl.formats import service_info
from bkctl.formats.bookie_identity import BookieIdentity, BookieTarget
from bkctl.formats.service_info import BOOKIE_RPC, IDENTITY_PROPERTY, BookieServiceInfo, Endpoint
from bkctl.metadata import addresses
from bkctl.metadata.addresses import BookieAddresses
from bkctl.metadata.api import ANY_VERSION, Node, Watcher
from bkctl.metadata.cluster import read_instance_id
from bkctl.metadata.drivers.memory import MemoryTree
from bkctl.metadata.store import MetadataStore
from bkctl.types import Address, BookieId

pytestmark = pytest.mark.instant

NAMED, SPELLED = BookieId("shelf-7"), BookieId("host-b:3181")
OLD, NEW = Address("host-a", 1), Address("host-a", 2)
SPELLED_ADDRESS = Address("host-b", 3181)


class SlowTree(MemoryTree):
    """`slow`: connected, but it answers no read."""

    slow = False

    async def get(self, path: str, watcher: Watcher | None = None) -> Node:
        if self.slow:
            await asyncio.Event().wait()
        return await super().get(path, watcher)


@asynccontextmanager
async def _world() -> AsyncIterator[tuple[SlowTree, BookieAddresses]]:
    tree = SlowTree()
    store = await MetadataStore.open("memory://", create=True, tree=tree)
    try:
        yield tree, store.addresses
    finally:
        await store.close()


async def _register(tree: MemoryTree, bookie_id: BookieId, address: Address, *, proves: bool = False) -> str:
    endpoint = Endpoint("rpc", address.host, address.port, BOOKIE_RPC)
    info = BookieServiceInfo((endpoint,), {IDENTITY_PROPERTY: "true"} if proves else {})
    return await tree.create(f"/ledgers/available/{bookie_id}", service_info.encode(info), parents=True)


async def _address(known: BookieAddresses, bookie_id: BookieId) -> Address:
    return (await known.locate(bookie_id)).address


async def test_the_last_known_address_is_used_while_the_store_is_unavailable() -> None:
    async with _world() as (tree, known):
        await _register(tree, NAMED, OLD)
        assert await _address(known, NAMED) == OLD
        tree.suspend()
        assert await _address(known, NAMED) == OLD
        assert await _address(known, SPELLED) == SPELLED_ADDRESS


async def test_a_prefetched_address_needs_no_store_at_the_first_connect() -> None:
    async with _world() as (tree, known):
        await _register(tree, NAMED, OLD)
        await known.prefetch([NAMED, SPELLED, BookieId("gone")])
        tree.suspend()
        assert await _address(known, NAMED) == OLD
        with pytest.raises(MetadataUnreachableError):
            await known.prefetch([BookieId("another")])


async def test_a_slow_store_holds_no_connection_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(addresses, "LOOKUP_TIMEOUT_S", 0.01)
    async with _world() as (tree, known):
        tree.slow = True
        async with asyncio.timeout(addresses.LOOKUP_TIMEOUT_S * 50):
            assert await _address(known, SPELLED) == SPELLED_ADDRESS


async def test_an_unregistered_bookie_is_found_only_if_its_id_is_an_address() -> None:
    async with _world() as (_, known):
        assert await _address(known, SPELLED) == SPELLED_ADDRESS
        with pytest.raises(BookieHandleNotAvailableError, match="shelf-7 is not registered"):
            await _address(known, NAMED)


async def test_a_registered_address_has_precedence_over_the_one_in_the_id() -> None:
    async with _world() as (tree, known):
        await _register(tree, SPELLED, OLD)
        assert await _address(known, SPELLED) == OLD
        tree.suspend()
        assert await _address(known, SPELLED) == OLD


async def test_a_lookup_of_an_unknown_address_waits_for_a_new_session() -> None:
    async with _world() as (tree, known):
        await _register(tree, NAMED, OLD)
        tree.expire_session()
        assert await _address(known, NAMED) == OLD


async def test_addresses_are_refreshed_after_an_outage_so_that_they_outlast_the_next(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The first one ended all sessions, and the client is back before the bookie is."""
    monkeypatch.setattr(addresses, "REFRESH_INTERVAL_S", 0.001, raising=False)
    async with _world() as (tree, known), asyncio.timeout(10):
        path = await _register(tree, NAMED, OLD)
        await _address(known, NAMED)
        tree.expire_session()
        await tree.connected()
        await tree.delete(path, ANY_VERSION)
        await asyncio.sleep(0.01)
        await _register(tree, NAMED, NEW)
        found = None
        while found is None:
            await asyncio.sleep(0.01)
            tree.suspend()
            with suppress(TimeoutError):
                async with asyncio.timeout(0.01):
                    found = await _address(known, NAMED)
            tree.resume()
        assert found == NEW


@pytest.mark.parametrize("lost", [False, True])
async def test_an_address_that_may_now_belong_to_another_bookie_is_forgotten(lost: bool) -> None:
    """Nobody asked for it since: the store said that it no longer holds, or had no way to say so."""
    async with _world() as (tree, known):
        path = await _register(tree, NAMED, OLD)
        await _address(known, NAMED)
        if lost:
            tree.expire_session()
            await tree.reopen()
        await tree.delete(path, ANY_VERSION)
        await _register(tree, NAMED, NEW)
        tree.suspend()
        asked = asyncio.create_task(_address(known, NAMED))
        for _ in range(20):
            await asyncio.sleep(0)
        assert not asked.done()
        tree.resume()
        assert await asked == NEW


@pytest.mark.parametrize("bookie_id", [NAMED, SPELLED])
async def test_the_registration_decides_about_the_proof_through_an_upgrade_and_a_rollback(bookie_id) -> None:
    async with _world() as (tree, known):
        expected = BookieIdentity(bookie_id, await read_instance_id(tree, "/ledgers"))
        for proves in (False, True, False):
            path = await _register(tree, bookie_id, SPELLED_ADDRESS, proves=proves)
            assert await known.locate(bookie_id) == BookieTarget(SPELLED_ADDRESS, expected, proves)
            await tree.delete(path, ANY_VERSION)


@pytest.mark.parametrize("proves", [False, True])
async def test_the_last_registration_decides_while_there_is_no_current_one(proves: bool) -> None:
    async with _world() as (tree, known):
        expected = BookieIdentity(SPELLED, await read_instance_id(tree, "/ledgers"))
        path = await _register(tree, SPELLED, SPELLED_ADDRESS, proves=proves)
        await known.prefetch([SPELLED])
        tree.suspend()
        assert await known.locate(SPELLED) == BookieTarget(SPELLED_ADDRESS, expected, proves)
        tree.resume()
        await tree.delete(path, ANY_VERSION)
        assert await known.locate(SPELLED) == BookieTarget(
            SPELLED_ADDRESS, expected, proves, registered=False
        )


async def test_a_bookie_with_an_empty_registration_gets_no_identity_request() -> None:
    async with _world() as (tree, known):
        await tree.create(f"/ledgers/available/{SPELLED}")
        assert await known.locate(SPELLED) == BookieTarget(SPELLED_ADDRESS)


@pytest.mark.fault("F12")
@pytest.mark.parametrize("down_s", [0, 3600])
@pytest.mark.parametrize("parent", ["", "readonly/"])
async def test_an_idle_client_knows_the_address_of_a_restarted_bookie_in_a_later_outage(parent, down_s):
    async with _world() as (tree, known):
        path = await _register(tree, NAMED, OLD)
        assert await _address(known, NAMED) == OLD
        for address in (OLD, NEW):
            await tree.delete(path, ANY_VERSION)
            await asyncio.sleep(down_s)
            path = await _register(tree, BookieId(parent + NAMED), address)
            await asyncio.sleep(1)
        tree.suspend()
        async with asyncio.timeout(1):
            assert await _address(known, NAMED) == NEW
