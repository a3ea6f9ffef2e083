"""Re-replicates one ledger. The caller holds the ledger's replication lock.

Invariants:

1. Replicas and metadata change only as `fragment_replicator` describes.
2. A writer is fenced only if it is idle, and if a replacement for the lost bookie exists.
3. With `honour_maintenance`, the fragments of a bookie in maintenance wait, and the ledger keeps its marker.
   That excuses only its absence: a loss that the running bookie reports is repaired. The same holds for
   the recovery delay, if the ledger was marked only for bookies that are running.
4. A bookie that does not know what it has is left to restore its entries, unless it rejects them.

After a crash at any step the ledger has at least as many replicas as before, and another worker starts again.

Source: upstream ReplicationWorker, LedgerFragmentReplicator. A registered bookie that lacks entries gets them
back, whereas upstream replaces it. Upstream does not check whether a writer is active.
"""

import asyncio
import logging
from collections import Counter
from dataclasses import replace
from itertools import groupby

from bkctl.autorecovery.auditor.bookie_check import BookieCheck, ledger_bookies
from bkctl.autorecovery.worker.blocked import lacks_replacement
from bkctl.autorecovery.worker.fragment_replicator import (
    FragmentReplicator,
    OpenFragmentRejectedError,
    UnreadableEntriesError,
)
from bkctl.autorecovery.worker.stray_replicas import adopt_stray_replica
from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import (
    BkctlError,
    DataUnknownError,
    MetadataStoreError,
    NoSuchLedgerOnMetadataServerError,
    ReadError,
)
from bkctl.replicas.checker import LedgerCheckResult, UnknownReplicasError
from bkctl.replicas.fragments import LedgerFragment
from bkctl.runtime.tasks import for_each
from bkctl.runtime.timestamps import now_ms
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, MetadataState

_ROUNDS_MAX = 5  # while other processes change the ledger
_COPIES_MAX = 2  # to a bookie that accepts its entries and still lacks them
_SEGMENTS_AT_ONCE = 8
_MAINTENANCE_POLL_S = 30.0

log = logging.getLogger(__name__)


class LedgerReplicator:
    """Re-replicates any ledger, and tracks the grace periods of their writers."""

    def __init__(
        self,
        client: BookKeeper,
        bookie_check: BookieCheck,
        fragment_replicator: FragmentReplicator,
        *,
        grace_s: float,
        honour_maintenance: bool = False,
    ) -> None:
        """Create the replicator. A writer has `grace_s` to replace a lost bookie on its own."""
        self._client = client
        self._bookie_check = bookie_check
        self._fragment_replicator = fragment_replicator
        self.budget = fragment_replicator.budget
        self.targets = fragment_replicator.targets
        self._grace_s = grace_s
        self._honour_maintenance = honour_maintenance
        self._waiting: dict[LedgerId, tuple[EntryId, float]] = {}  # the last entry seen, and since when

    async def replicate(self, ledger_id: LedgerId) -> float | None:
        """Re-replicate a marked ledger, and remove its marker. Raises BkctlError if that is impossible.

        Returns None when it is done, or the seconds to wait for the ledger's writer or for a maintenance.
        """
        copies, rejecting = Counter[LedgerFragment](), set[BookieId]()
        for _ in range(_ROUNDS_MAX):
            found = await self._check(ledger_id, rejecting)
            if found is None:
                self._waiting.pop(ledger_id, None)
                return None
            copies.update(f for f in found.fragments if not f.gone)
            rejecting.update(f.bookie_id for f in found.fragments if copies[f] > _COPIES_MAX)
            fragments = [f.as_gone() if f.bookie_id in rejecting else f for f in found.fragments]
            found = replace(found, fragments=fragments)
            if self._honour_maintenance and found.fragments:
                excused = await self._excused(ledger_id, found, rejecting)
                due = [f for f in fragments if not f.gone or f.bookie_id not in excused]
                found = replace(found, fragments=due)
                if not found.fragments:
                    return _MAINTENANCE_POLL_S
            last = found.metadata.last_segment
            at_end = [fragment for fragment in found.fragments if fragment.gone and fragment.segment == last]
            if found.metadata.closed:
                at_end = []
            if all(fragment.segment != last for fragment in found.fragments):  # its writer has replaced them
                self._waiting.pop(ledger_id, None)
            try:
                fillable = [fragment for fragment in found.fragments if fragment not in at_end]
                await self._fill(ledger_id, found.metadata, fillable, rejecting)
            except NoSuchLedgerOnMetadataServerError:
                continue  # the next check removes the marker
            except UnreadableEntriesError:
                # The end of an open ledger, or the parts of a split segment, may still need other bookies.
                current = await self._client.metadata.ledgers.read(ledger_id)
                if not at_end and current.value.segments == found.metadata.segments:
                    raise
            if at_end and (wait_s := await self.close_if_idle(ledger_id, found, at_end)):
                return wait_s
        raise ReadError("the ledger's metadata keeps changing; try again later")

    async def _excused(
        self, ledger_id: LedgerId, found: LedgerCheckResult, rejecting: set[BookieId]
    ) -> set[BookieId]:
        """Return the absent bookies that must not be replaced yet."""
        store, marks = self._client.metadata, self._client.metadata.underreplication
        absent = {f.bookie_id for f in found.fragments if f.gone} - found.offline - rejecting
        marker = await marks.read_marker(ledger_id) if absent else None
        present = ledger_bookies(found.metadata) - absent
        if marker is not None and marker.replicas and present.issuperset(marker.replicas):
            # The auditor adds a bookie to the marker once it counts as lost.
            delay_ms = 1000 * (await marks.lost_bookie_delay_s() or 0)
            if 0 <= now_ms() - (marker.ctime_ms or 0) < delay_ms:
                return absent
        return absent & await store.maintenance.excused()

    async def _check(self, ledger_id: LedgerId, rejecting: set[BookieId]) -> LedgerCheckResult | None:
        """Settle the ledger. A bookie that neither lists nor accepts its entries lacks all of them.

        Such a bookie is added to `rejecting`.
        """
        try:
            found = await self._bookie_check.settle(ledger_id)
        except UnknownReplicasError as error:
            found = error.found
        if found is None or found.unknown_error is None:
            return found
        for bookie_id in sorted({f.bookie_id for f in found.unknown} - rejecting):
            probe = next((f for f in found.unknown if f.bookie_id == bookie_id and f.gaps), None)
            if probe is not None and await self._fragment_replicator.rejects(
                ledger_id, found.metadata, probe
            ):
                rejecting.add(bookie_id)
        fragments = [*found.fragments, *(f for f in found.unknown if f.bookie_id in rejecting)]
        if not fragments:
            raise DataUnknownError(str(found.unknown_error))
        return replace(found, fragments=sorted(fragments, key=lambda f: f.segment.first_entry_id))

    async def _fill(
        self,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        fragments: list[LedgerFragment],
        rejecting: set[BookieId],
    ) -> None:
        """Re-replicate as many fragments as possible, and then raise the first error.

        The lack of a replacement ranks last, because a worker retries other failures sooner.
        A bookie that rejects the entries of an open segment is added to `rejecting`.
        """
        failed: dict[tuple[bool, EntryId], BkctlError] = {}  # so that each attempt reports the same error
        # A segment's fragments are filled in sequence, because their replacements must differ.
        segments = (list(group) for _, group in groupby(fragments, lambda fragment: fragment.segment))

        async def fill_segment(group: list[LedgerFragment]) -> None:
            for fragment in group:
                try:
                    await self._fragment_replicator.fill(ledger_id, metadata, fragment)
                except MetadataStoreError, NoSuchLedgerOnMetadataServerError:
                    raise
                except OpenFragmentRejectedError:
                    rejecting.add(fragment.bookie_id)
                except BkctlError as error:
                    if not (
                        isinstance(error, ReadError)
                        and await adopt_stray_replica(self._client, self._bookie_check, ledger_id, fragment)
                    ):
                        failed.setdefault((lacks_replacement(error), fragment.segment.first_entry_id), error)

        await for_each(fill_segment, segments, _SEGMENTS_AT_ONCE)
        if failed:
            raise failed[min(failed)]

    def writer_wait_s(self, ledger_id: LedgerId, last_entry_id: EntryId) -> float:
        """Return the rest of a writer's grace period, which restarts whenever `last_entry_id` changes."""
        now_s = asyncio.get_running_loop().time()
        seen, since_s = self._waiting.get(ledger_id, (None, now_s))
        if seen != last_entry_id:
            self._waiting[ledger_id] = last_entry_id, now_s
            since_s = now_s
        return max(0, since_s + self._grace_s - now_s)

    async def close_if_idle(
        self, ledger_id: LedgerId, found: LedgerCheckResult, lost: list[LedgerFragment]
    ) -> float:
        """Close a ledger whose writer is idle and keeps its lost bookies, or return how long to wait."""
        if wait_s := self.writer_wait_s(ledger_id, found.confirmed):
            return wait_s
        if found.metadata.state is MetadataState.OPEN:
            await self.targets.replacement(found.metadata, lost[0])
        log.info(
            "ledger %d: its writer is gone or idle, and %s is lost: closing it", ledger_id, lost[0].bookie_id
        )
        await self._client.recover_ledger(ledger_id)
        return 0
