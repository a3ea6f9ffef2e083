"""A metadata store with an operator's recording client, a second client, and scripted bookie checks."""

from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import replace
from functools import wraps
from typing import Any

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.settings import ClientSettings
from bkctl.formats import service_uri
from bkctl.formats.ledger_path import ledger_path
from bkctl.formats.log_segment import LogSegment
from bkctl.formats.metadata_backup import StoredNode
from bkctl.inspection.restorable import Restorability
from bkctl.metadata.api import ANY_VERSION
from bkctl.metadata.recording_tree import NodeChange, RecordingTree
from bkctl.metadata.store import MetadataStore
from bkctl.operations.metadata.backup import BackupSource, read_live_backup
from bkctl.operations.metadata.changes import RecordedChange
from bkctl.operations.metadata.restore import BackupContents, count_missing_nodes, restore_all, scan_backup
from bkctl.streams import transactions
from bkctl.streams.binding import bind_namespace
from bkctl.streams.discovery import read_stream
from bkctl.streams.lock import WriterLock
from bkctl.streams.retention import Upkeep
from bkctl.streams.store import StreamStore
from bkctl.types import EntryId, LedgerId, LedgerMetadata
from tests.conformance.tree_drivers import Driver
from tests.unit.metadata.world import METADATA, ROOT

URI = f"memory://{ROOT}"
CLOSED = METADATA.with_closed(EntryId(9), 90)
NAMESPACE = "/app/logs"
HOME = f"{NAMESPACE}/orders/<default>"


def on_site(test: Callable[..., Awaitable[None]]) -> Callable[..., Awaitable[None]]:
    """Open and close the fixture `site` in the test's event loop."""

    @wraps(test)
    async def run(site: "Site", **fixtures: Any) -> None:
        await site.open()
        try:
            await test(site=site, **fixtures)
        finally:
            await site.close()

    return run


class Site:
    """`operator` records its changes, `other` does not. `during[n]` runs in the n-th check of the bookies."""

    operator: BookKeeper
    other: MetadataStore

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._changes: list[RecordedChange] = []
        self.answers: dict[LedgerId, Restorability] = {}
        self.lacks: str | None = None
        self.during: dict[int, Callable[[], Awaitable[object]]] = {}
        self.checks = 0

    async def open(self) -> None:
        async def record(change: NodeChange) -> None:
            self._changes.append(RecordedChange.of(change))

        self.other = await MetadataStore.open(URI, create=True, tree=self._driver.tree())
        store = await MetadataStore.open(URI, tree=RecordingTree(self._driver.tree(), record))
        self.operator = BookKeeper.over(store, ClientSettings())

    async def close(self) -> None:
        await self.operator.close()
        await self.other.close()

    def record(self) -> list[RecordedChange]:
        """Return the operator's changes since the last call."""
        changes, self._changes = self._changes, []
        return changes

    async def _check(self) -> None:
        self.checks += 1
        if action := self.during.get(self.checks):
            await action()

    async def check_restorable(
        self, client: BookKeeper, ledger_id: LedgerId, metadata: LedgerMetadata
    ) -> Restorability:
        answer = self.answers.get(ledger_id, Restorability(None))
        await self._check()
        return answer

    async def successor_lacks(self, *_: object) -> str | None:
        await self._check()
        return self.lacks

    def path(self, ledger_id: LedgerId) -> str:
        return ledger_path(ROOT, self.other.layout.manager, ledger_id)

    async def ledger(self, metadata: LedgerMetadata = CLOSED, changes: int = 0) -> LedgerId:
        ledger_id, _ = await self.other.ledgers.create(metadata, creator_token=1)
        await self.touch(ledger_id, changes)
        return ledger_id

    async def touch(self, ledger_id: LedgerId, times: int = 1) -> None:
        """Raise the version of a ledger, as a change of its ensemble does."""
        for _ in range(times):
            path = self.path(ledger_id)
            await self.other.tree.set(path, (await self.other.tree.get(path)).data, ANY_VERSION)

    async def version(self, ledger_id: LedgerId) -> int:
        return (await self.other.ledgers.read(ledger_id)).version

    async def deleted(self, ledger_id: LedgerId) -> list[RecordedChange]:
        self.record()
        await self.operator.delete_ledger(ledger_id)
        return self.record()

    async def ledger_ids(self) -> list[LedgerId]:
        return [ledger_id async for some in self.other.ledgers.ranges() for ledger_id in some]

    # -- the stream "orders" -------------------------------------------------------------------------

    @property
    def streams(self) -> StreamStore:
        return StreamStore(self.other.tree, NAMESPACE, 0)

    @property
    def upkeep(self) -> Upkeep:
        return Upkeep(StreamStore(self.operator.metadata.tree, NAMESPACE, 0), self.operator, "orders")

    async def write_segments(self, count: int) -> list[LedgerId]:
        """Append completed segments of ten entries, with the transactions of a writer."""
        await bind_namespace(self.other.tree, self.other.uri, NAMESPACE)
        store, ledger_ids = self.streams, []
        await store.create("orders")
        paths, known = store.paths("orders"), await store.versions("orders")
        for _ in range(count):
            ledger_ids.append(await self.ledger())
            number = known.highest.value + 1
            segment = LogSegment(ledger_ids[-1], number, number)
            done = replace(
                segment, last_txid=number, completed_ms=1, records=10, last_entry_id=9, last_slot=0
            )
            known = await store.commit("orders", transactions.allocate(paths, known, segment.ledger_id))
            known = await store.commit("orders", transactions.start(paths, known, segment))
            known = await store.commit("orders", transactions.complete(paths, known, segment.name, done))
        return ledger_ids

    async def stream_deleted(self) -> list[RecordedChange]:
        self.record()
        await self.upkeep.delete(
            WriterLock(StreamStore(self.operator.metadata.tree, NAMESPACE, 0), "orders", "me")
        )
        return self.record()

    async def stream(self, home: str = HOME) -> dict[str, bytes]:
        nodes = await read_stream(self.other.tree, home)
        return {path.removeprefix(home): node.data for path, node in nodes.items()}

    # -- backups -------------------------------------------------------------------------------------

    async def backup(self) -> BackupSource:
        live = await read_live_backup(self.other.tree, self.other.uri, self.other.layout.manager)
        saved = [node async for node in live.nodes()]

        async def nodes() -> AsyncIterator[StoredNode]:
            for node in saved:
                yield node

        return BackupSource(live.head, nodes)

    async def lose_everything(self, *kept: str) -> None:
        async def delete(path: str) -> None:
            for name in (await self.other.tree.children(path or "/"))[0]:
                if f"{path}/{name}" not in kept:
                    await delete(f"{path}/{name}")
                    await self.other.tree.delete(f"{path}/{name}", ANY_VERSION)

        await delete("")

    async def restore(self, backup: BackupSource, uri: str = URI) -> BackupContents:
        tree, parsed = self.operator.metadata.tree, service_uri.parse(uri)
        contents = await scan_backup(backup)
        assert await count_missing_nodes(tree, parsed, backup, contents)
        await restore_all(tree, parsed, backup, contents)
        assert await count_missing_nodes(tree, parsed, backup, replace(contents)) == 0
        return contents
