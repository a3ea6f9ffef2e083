"""Scripted bookies that can stop and start, each with a metadata session of its own, on any driver."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from bkctl.formats import service_info
from bkctl.formats.entry import HEADER
from bkctl.formats.service_info import BOOKIE_RPC, BookieServiceInfo, Endpoint
from bkctl.formats.underreplication import encode_bookie
from bkctl.metadata.api import MetadataTree
from bkctl.metadata.store import MetadataStore
from bkctl.operations import BookKeeperAdmin
from bkctl.operations.bookies import rolling_restart, stop_evidence
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, Segment
from tests.conformance.tree_drivers import Driver
from tests.support.module_time import shorten_sleeps
from tests.unit.inspection.scripted_cluster import ScriptedBookie

URI = "memory:///ledgers"


def poll_quickly(patch: pytest.MonkeyPatch) -> None:
    """Shorten the polling intervals of restarts and stop checks."""
    shorten_sleeps(patch, rolling_restart, stop_evidence)


class RestartableCluster:
    """Bookies b0, b1 and so on. `restarted` lists the calls of `restart`."""

    def __init__(self, driver: Driver, store: MetadataStore, stack: AsyncExitStack) -> None:
        self.driver = driver
        self.store = store
        self.bookies: dict[str, ScriptedBookie] = {}
        self.restarted: list[str] = []
        self._stack = stack
        self._sessions: dict[str, MetadataTree] = {}

    async def admin(self) -> BookKeeperAdmin:
        """Return an admin with a session of its own."""
        store = await MetadataStore.open(URI, tree=self.driver.tree())
        return await self._stack.enter_async_context(BookKeeperAdmin.from_store(store))

    async def add(self, name: str, session: MetadataTree | None = None) -> None:
        self.bookies[name] = bookie = ScriptedBookie()
        self._stack.callback((await bookie.wire.listen()).close)
        await self.store.tree.create(f"/ledgers/cookies/{name}", b"cookie", parents=True)
        await self.start(name, session=session)

    async def start(
        self,
        name: str,
        *,
        parent: str = "available",
        host: str = "127.0.0.1",
        session: MetadataTree | None = None,
    ) -> None:
        if session is None:
            session = self._sessions[name] = self.driver.tree()
            await session.open()
            self._stack.push_async_callback(session.close)
        info = BookieServiceInfo((Endpoint("rpc", host, self.bookies[name].wire.port, BOOKIE_RPC),))
        await session.create(
            f"/ledgers/{parent}/{name}", service_info.encode(info), ephemeral=True, parents=True
        )

    async def stop(self, name: str) -> None:
        await self._sessions.pop(name).close()

    async def restart(self, name: str) -> None:
        self.restarted.append(name)
        await self.stop(name)
        await self.start(name)

    async def ledger(
        self,
        ensemble: Sequence[str],
        quorums: tuple[int, int] = (3, 2),
        *,
        closed: bool = True,
        at: int | None = None,
    ) -> LedgerId:
        metadata = LedgerMetadata(
            len(ensemble), *quorums, (Segment(EntryId(0), tuple(map(BookieId, ensemble))),)
        )
        metadata = metadata.with_closed(EntryId(9), 100) if closed else metadata
        ledger_id = None if at is None else LedgerId(at)
        return (await self.store.ledgers.create(metadata, ledger_id, creator_token=7))[0]

    def store_entries(self, name: str, ledger_id: int, entry_ids: Iterable[int]) -> None:
        """Give a bookie exactly these entries, of which only the headers are valid."""
        self.bookies[name].entries[ledger_id] = {e: HEADER.pack(ledger_id, e, e - 1, 0) for e in entry_ids}

    async def vote(self, name: str, *, keeper: bool = False) -> None:
        """Add a candidate for auditor: Apache BookKeeper's, or with `keeper` one of bkctl."""
        store = (await self.admin())._store
        path = "/ledgers/underreplication/auditorelection/V_"
        await store.tree.create(path, encode_bookie(name), ephemeral=True, sequential=True, parents=True)
        if keeper:
            await store.maintenance.register_keeper()

    async def reserved(self) -> list[BookieId]:
        await self.store.tree.sync("/ledgers")
        return sorted(await self.store.maintenance.active())

    async def delay_s(self) -> int | None:
        await self.store.tree.sync("/ledgers")
        return await self.store.underreplication.lost_bookie_delay_s()


@asynccontextmanager
async def restartable_cluster(driver: Driver, count: int) -> AsyncIterator[RestartableCluster]:
    """Yield a cluster whose lostBookieRecoveryDelay is 0, as after the first start of an auditor."""
    async with AsyncExitStack() as stack:
        store = await MetadataStore.open(URI, create=True, tree=driver.tree())
        stack.push_async_callback(store.close)
        await store.underreplication.set_lost_bookie_delay(0)
        cluster = RestartableCluster(driver, store, stack)
        for number in range(count):
            await cluster.add(f"b{number}")
        yield cluster
    await asyncio.sleep(0)  # lets the transports close
