"""Gives a bookie's data integrity check access to other bookies (`server.integrity.check.Peers`)."""

from collections.abc import Mapping, Sequence

from bkctl.client.ensemble.bookie_watcher import BookieWatcher
from bkctl.client.factory import client_settings
from bkctl.client.recovery import RecoveryRun
from bkctl.client.repair.entry_copier import EntryCopier, no_replica_error
from bkctl.client.settings import ClientSettings
from bkctl.client.transport.pool import BookiePool
from bkctl.formats.availability import Availability
from bkctl.formats.entry import Digester
from bkctl.metadata.store import MetadataStore
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import BookieId, BookieIndex, EntryId, LedgerId, LedgerMetadata, Versioned


class ClientPeers:
    """Recovers ledgers and reads replicas on behalf of a bookie.

    It shares the bookie's metadata store session, and does not close it.
    """

    def __init__(self, store: MetadataStore, settings: ClientSettings | None = None) -> None:
        self._settings = settings = settings or client_settings()
        self._ledgers = store.ledgers
        self._pool = BookiePool(
            store.addresses.locate,
            connect_timeout_ms=settings.connect_timeout_ms,
            read_timeout_ms=settings.read_timeout_ms,
            add_timeout_ms=settings.add_timeout_ms,
        )
        self._chooser = BookieWatcher.of(store, self._pool, settings)
        self._copier = EntryCopier(self._pool, self._chooser, settings)

    async def recover(self, ledger_id: LedgerId, metadata: Versioned[LedgerMetadata]) -> LedgerMetadata:
        """Recover a ledger with the password in its metadata, and return the closed metadata."""
        run = RecoveryRun(
            ledger_id,
            Digester.of(metadata.value),
            pool=self._pool,
            ledgers=self._ledgers,
            chooser=self._chooser,
            settings=self._settings,
        )
        return (await run.run(metadata)).metadata.value

    async def read(
        self,
        ledger_id: LedgerId,
        digester: Digester,
        schedule: RoundRobinSchedule,
        sources: Mapping[BookieIndex, BookieId],
        entry_ids: Sequence[EntryId],
        failed: set[BookieId],
    ) -> dict[EntryId, bytes]:
        """Read a batch as `EntryCopier.read` does. Raises ReadError if the first entry is unavailable."""
        bodies = await self._copier.read(ledger_id, digester, schedule, sources, entry_ids, failed)
        if entry_ids[0] not in bodies:
            raise no_replica_error(entry_ids[0], sources.values(), failed)
        return bodies

    async def list_entries(self, bookie_id: BookieId, ledger_id: LedgerId) -> Availability:
        """Return which entries of a ledger another bookie stores."""
        return await self._pool.channel(bookie_id, replication=True).list_entries(ledger_id)

    async def close(self) -> None:
        await self._pool.close()
