"""Finds the ledgers that still have no replacement bookie, with bulk reads instead of an attempt for each."""

from collections.abc import Sequence
from contextlib import suppress

from bkctl.autorecovery.auditor.bookie_check import ledger_bookies
from bkctl.autorecovery.worker.space_budget import NoSpaceError
from bkctl.autorecovery.worker.target_choice import Candidates, TargetChoice
from bkctl.errors import BkctlError, MetadataStoreError, NotEnoughBookiesError
from bkctl.metadata.store import MetadataStore
from bkctl.replicas.fragments import find_missing_fragments
from bkctl.runtime.tasks import together
from bkctl.types import INVALID_ENTRY_ID, BookieId, LedgerId, LedgerMetadata


def lacks_replacement(error: BkctlError) -> bool:
    """Return whether an attempt failed because the placement policy offered no bookie."""
    return isinstance(error, NotEnoughBookiesError) and not isinstance(error, NoSpaceError)


class BlockedLedgers:
    """Examines the ledgers of one scan. Every coroutine may raise MetadataStoreError."""

    def __init__(self, store: MetadataStore, targets: TargetChoice) -> None:
        self._store = store
        self._targets = targets
        self._cluster: tuple[frozenset[BookieId], Candidates] | None = None

    async def among(self, ledger_ids: Sequence[LedgerId]) -> list[LedgerId]:
        """Return the ledgers that are marked only for absent bookies, none of which can be replaced."""
        if not ledger_ids:
            return []
        store = self._store
        if self._cluster is None:
            sets, candidates = await together(store.registration.sets(), self._targets.snapshot())
            self._cluster = sets.registered, candidates
        registered, candidates = self._cluster
        markers = await store.underreplication.missing_bookies(ledger_ids)
        absent = [ledger_id for ledger_id, missing in markers.items() if registered.isdisjoint(missing)]
        return [
            ledger_id
            async for group in store.ledgers.read_many(absent)
            for ledger_id, found in group
            if isinstance(found, LedgerMetadata) and await self._is_blocked(found, registered, candidates)
        ]

    async def _is_blocked(
        self, metadata: LedgerMetadata, registered: frozenset[BookieId], candidates: Candidates
    ) -> bool:
        present = dict.fromkeys(ledger_bookies(metadata) & registered)
        try:
            lost = find_missing_fragments(metadata, INVALID_ENTRY_ID, present)
            for fragment in lost:
                with suppress(NotEnoughBookiesError):
                    await self._targets.replacement(metadata, fragment, candidates)
                    return False
        except MetadataStoreError:
            raise
        except BkctlError:  # an attempt reports it
            return False
        return bool(lost)
