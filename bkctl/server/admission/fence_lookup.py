"""Provides the verdicts for `fence_check`, and decides what happens if the metadata store is slow.

A first add waits briefly for the metadata, because that also reveals a wrong password or a reused address,
and gives the ledger's identity. If the store does not respond by then, the bookie decides by its own fences
as Apache BookKeeper does, provided that it knows them all (`known_fences`). Otherwise the add keeps waiting.
"""

from collections.abc import Callable
from functools import partial

from bkctl.errors import IncorrectParameterError, NoSuchLedgerOnMetadataServerError, WriteError
from bkctl.metadata.store import MetadataStore
from bkctl.server.admission.fence_check import ACCEPT_ALL, AddVerdict, VerdictCallback, decide_verdict
from bkctl.server.admission.known_fences import KnownFences
from bkctl.server.admission.metadata_lookup import Found, MetadataLookup
from bkctl.server.life_cycle.succession import Successions
from bkctl.server.life_cycle.table import Request
from bkctl.server.tasks import Spawn
from bkctl.types import BookieId, LedgerId, LedgerMetadata


class FenceLookup:
    """The `ask` callback of `FenceCheck`."""

    def __init__(
        self,
        store: MetadataStore,
        bookie_id: BookieId,
        fences: KnownFences,
        successions: Callable[[], Successions],
        spawn: Spawn,
    ) -> None:
        self._successions = successions
        self._lookup = MetadataLookup(store, spawn)
        self._bookie_id = bookie_id
        self._fences = fences

    def __call__(self, ledger_id: LedgerId, then: VerdictCallback) -> None:
        self._lookup.request(
            ledger_id,
            partial(self._on_found, ledger_id, then),
            partial(self._decide_without_store, ledger_id, then),
        )

    def waits_briefly(self, ledger_id: LedgerId) -> bool:
        """Return whether the ledger gets its verdict even if the store does not respond."""
        return self._fences.suffice_for(ledger_id) and not self._successions().needs_metadata(ledger_id)

    def _on_found(self, ledger_id: LedgerId, then: VerdictCallback, found: Found) -> None:
        verdict = self._verdict(ledger_id, found)
        if verdict.rejection is not None and not verdict.finished:
            then(verdict)
            return
        self._successions().admit(
            Request.ADD, ledger_id, found, lambda error: then(AddVerdict(error) if error else verdict)
        )

    def _decide_without_store(self, ledger_id: LedgerId, then: VerdictCallback, _waited_s: float) -> bool:
        if not self.waits_briefly(ledger_id):
            return False
        then(ACCEPT_ALL)
        return True

    def _verdict(self, ledger_id: LedgerId, found: Found) -> AddVerdict:
        if isinstance(found, LedgerMetadata):
            return decide_verdict(ledger_id, found, self._bookie_id)
        if isinstance(found, NoSuchLedgerOnMetadataServerError):
            return decide_verdict(ledger_id, None, self._bookie_id)
        if isinstance(found, IncorrectParameterError):
            return AddVerdict(found)
        return AddVerdict(WriteError(f"the metadata of ledger {ledger_id} cannot be read: {found}"))
