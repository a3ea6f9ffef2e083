"""Recognizes a ledger that was created while a directory was offline, and so cannot have entries there."""

import time
from dataclasses import dataclass
from pathlib import Path

from bkctl.errors import BookieStartError
from bkctl.server.store_guard import StoreGuard
from bkctl.storage.fs import Fs
from bkctl.storage.store_history import StoreHistory
from bkctl.types import LedgerMetadata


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
        before_ms = time.time_ns() // 1_000_000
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
