"""Recognizes a ledger that was created after a disk left service, and so cannot have entries there."""

from array import array
from dataclasses import dataclass
from pathlib import Path

from bkctl.errors import BookieStartError
from bkctl.formats.directory_label import Role
from bkctl.runtime.timestamps import now_ms
from bkctl.server.directories.startup import StartPlan
from bkctl.server.gc.replica_check import held_entries
from bkctl.server.integrity.preboot_check import read_all_ledgers
from bkctl.server.store_guard import StoreGuard
from bkctl.storage.fs import Fs
from bkctl.storage.ledger_ids import ascending_ids
from bkctl.storage.ledger_storage import LedgerStorage
from bkctl.storage.store_history import StoreHistory
from bkctl.types import LedgerMetadata

_LABEL_DELAY_MS = 30_000  # three intervals of `labels`


def last_in_service_ms(fs: Fs, current: Path) -> int:
    """Return the last time on the store's clock at which a disk was certainly in service, or 0. Blocks."""
    try:
        record = StoreHistory(fs, [current]).record
    except BookieStartError:
        return 0
    return 0 if record is None else record.raised_ms


@dataclass(frozen=True, slots=True)
class StoreClock:
    """Relates the times in a ledger's metadata to the bookie's clock.

    Attributes:
        ahead_ms: An upper bound on how far the metadata store's clock is ahead of the bookie's.
        restored_ms: When the store created the bookie's cookie, which a restore does after the ledgers.
    """

    ahead_ms: int
    restored_ms: int

    @classmethod
    async def measure(cls, guard: StoreGuard) -> "StoreClock":
        """Read the store's clock by raising the generation. Raises as `StoreGuard.advance`."""
        before_ms = now_ms()
        await guard.advance()
        cookie = await guard.store.tree.get(f"{guard.store.root}/cookies/{guard.bookie_id}")
        return cls(guard.raised_ms + 1 - before_ms, cookie.stat.ctime_ms)

    def created_after(self, metadata: LedgerMetadata, bookie_ms: int) -> bool:
        """Return whether the ledger is younger than a time on the bookie's clock.

        An undo or a restore gives an old ledger a new node, but keeps the time that its writer stored.
        """
        store_ms = bookie_ms + self.ahead_ms
        if (metadata.created_ms or 0) <= store_ms:
            return False
        if metadata.ctime_ms:
            return metadata.ctime_ms > min(bookie_ms, store_ms)
        return (metadata.created_ms or 0) > self.restored_ms


class StaleLedgers:
    """Finds the ledgers that stale disks bring back although their ids now belong to other ledgers."""

    def __init__(self, plan: StartPlan, storage: LedgerStorage) -> None:
        """Note the ledgers of the stale indexes. Call it before the pre-boot check adds others. Blocks."""
        self._storage = storage
        self._journal_count = sum(Role.JOURNAL in each.positions for each in plan.observed)
        self._labelled_ms = {
            position: each.generation
            for each in plan.observed
            for position in each.positions.items()
            if each.label and each.current in plan.verdict.stale
        }
        self._indexed = set(storage.ledger_ids().tolist() if self._labelled_ms else ())

    async def retain_reused(self, guard: StoreGuard) -> None:
        """Retain them. Call it after the replay, and before the labels are updated. Raises as `guard`."""
        if not self._labelled_ms:
            return
        clock, next_id = await StoreClock.measure(guard), await guard.generations.next_ledger_id()
        reused = array("q")
        async for ledger_id, metadata in read_all_ledgers(guard.store.ledgers):
            since_ms = self._copied_ms(ledger_id)
            if metadata is None or since_ms is None or self._storage.ledger(ledger_id) is None:
                continue
            # A snapshot is slightly younger than its label, and most ids below the counter were generated.
            since_ms += _LABEL_DELAY_MS if ledger_id < next_id else 0
            if (
                clock.created_after(metadata, since_ms)
                and (await held_entries(self._storage, ledger_id)).size
            ):
                reused.append(ledger_id)
        if reused:
            await guard.add_retained(ascending_ids(reused))
        self._indexed.clear()

    def _copied_ms(self, ledger_id: int) -> int | None:
        """Return the time of the stale label from whose disk a ledger's entries come, if there is one."""
        index_ms = self._labelled_ms.get((Role.INDEX, ledger_id % len(self._storage.directories)))
        if index_ms is None or ledger_id in self._indexed:
            return index_ms
        return self._labelled_ms.get((Role.JOURNAL, ledger_id % self._journal_count))
