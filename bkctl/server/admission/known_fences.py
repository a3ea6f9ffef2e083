"""Decides for which ledgers the bookie knows all its fences, so that their adds need no metadata. No I/O.

If a bookie knows every fence that it has ever received for a ledger, readers agree on the ledger's end
whatever other adds it accepts, for these reasons:

- A recovery decides the end only after fencing at least one bookie of every ack quorum. Fenced bookies reject
  adds, so no later entry is acknowledged, whatever the other bookies accept.
- Only a bookie that forgets a fence can break this. A fence applies as soon as it arrives, even before it is
  journaled, and adds check it on the same event loop. A bookie therefore knows all fences since startup.
- A ledger that was *created after startup* had no earlier fence. The others are *old*, even if this bookie
  has none of their entries, because their fences may have been on a disk that was replaced.
- The old ledgers are those in a listing that begins after startup. The highest id is not sufficient, because
  clients may choose ids in any order. A ledger deleted before the listing has no readers, and a ledger that
  reuses its id is new.
- An old ledger that was *still open after startup* had no earlier fence either, because a recovery changes
  the metadata before it fences, and a ledger never becomes open again.
- Deleting a fenced ledger leaves a tombstone. If there are too many, those with the lowest ids are dropped,
  so the fences of ledgers up to the highest dropped id are not known.
"""

from array import array
from bisect import bisect_right
from collections.abc import Iterable

from bkctl.server.admission.fence_check import accepts_writer
from bkctl.storage.ledger_storage import LedgerStorage
from bkctl.types import BookieId, LedgerId, LedgerMetadata

_GAP_MAX = 1000


class OldLedgers:
    """A listing of ledgers, stored as ranges of ids. Unused ids in a short gap count as listed too."""

    def __init__(self) -> None:
        self._firsts, self._lasts = array("q"), array("q")

    def __contains__(self, ledger_id: LedgerId) -> bool:
        run = bisect_right(self._firsts, ledger_id) - 1
        return run >= 0 and ledger_id <= self._lasts[run]

    def extend(self, ledger_ids: Iterable[LedgerId]) -> None:
        """Add ledger ids, which must be ascending and above all earlier ones."""
        for ledger_id in ledger_ids:
            if self._lasts and ledger_id - self._lasts[-1] <= _GAP_MAX:
                self._lasts[-1] = ledger_id
            else:
                self._firsts.append(ledger_id)
                self._lasts.append(ledger_id)


class CompleteScan:
    """The evidence from an ascending scan of all ledgers that another step of the start has made."""

    def __init__(self, bookie_id: BookieId) -> None:
        self.old = OldLedgers()
        self.open: set[LedgerId] = set()
        self._bookie_id = bookie_id

    def add(self, ledger_id: LedgerId, metadata: LedgerMetadata | None) -> None:
        """Record a ledger, whose `metadata` is None if it is corrupt."""
        self.old.extend([ledger_id])
        if metadata is not None and accepts_writer(metadata, self._bookie_id):
            self.open.add(ledger_id)


class KnownFences:
    """The evidence that `startup_scan` has gathered. `old` is None until its listing is complete."""

    def __init__(self, bookie_id: BookieId, storage: LedgerStorage) -> None:
        self.old: OldLedgers | None = None
        self._bookie_id = bookie_id
        self._storage = storage
        self._open: set[LedgerId] = set()

    def adopt(self, scan: CompleteScan) -> None:
        """Use a scan that began after startup, which makes `startup_scan` unnecessary."""
        self.old = scan.old
        self._open |= scan.open

    def note_metadata(self, ledger_id: LedgerId, metadata: LedgerMetadata) -> None:
        """Record metadata that was current at some time after startup.

        An open ledger of other bookies does not count, because its adds may come from a reused address.
        """
        if accepts_writer(metadata, self._bookie_id):
            self._open.add(ledger_id)

    def suffice_for(self, ledger_id: LedgerId) -> bool:
        """Return whether the bookie can accept or reject the ledger's adds by its own records."""
        directory = self._storage.directory_for(ledger_id)
        descriptor = directory.ledgers.get(ledger_id)
        if descriptor is not None and (descriptor.fenced or descriptor.limbo):
            return True  # the adds are rejected
        if ledger_id <= directory.tombstones.forgotten_to:
            return False
        return ledger_id in self._open or (self.old is not None and ledger_id not in self.old)
