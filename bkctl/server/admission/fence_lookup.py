"""Provides the verdicts for `fence_check`, and decides what happens if the metadata store is slow.

A first add waits briefly for the metadata, because that also reveals a wrong password or a reused address,
and gives the ledger's identity. If the store does not respond by then, the bookie decides by its own fences
as Apache BookKeeper does, provided that it knows them all (`known_fences`). Otherwise the add keeps waiting.
"""

from collections import defaultdict
from collections.abc import Callable
from functools import partial

from bkctl.errors import (
    BookKeeperError,
    IncorrectParameterError,
    NoSuchLedgerOnMetadataServerError,
    WriteError,
)
from bkctl.metadata.store import MetadataStore
from bkctl.server.admission.fence_check import ACCEPT_ALL, AddVerdict, VerdictCallback, decide_verdict
from bkctl.server.admission.known_fences import KnownFences
from bkctl.server.admission.metadata_lookup import Found, MetadataLookup
from bkctl.server.life_cycle.succession import Successions
from bkctl.server.life_cycle.table import Request
from bkctl.server.tasks import Spawn
from bkctl.types import BookieId, LedgerId, LedgerMetadata

_RELEASED_AT_ONCE = 128  # ledgers; more would block the event loop for too long if they are not new


class FenceLookup:
    """The `ask` callback of `FenceCheck`. It passes on the verdicts of one lookup together."""

    def __init__(
        self,
        store: MetadataStore,
        bookie_id: BookieId,
        fences: KnownFences,
        successions: Callable[[], Successions],
        spawn: Spawn,
    ) -> None:
        self._successions = successions
        self._lookup = MetadataLookup(store, spawn, at_once=_RELEASED_AT_ONCE, after_results=self._release)
        self._bookie_id = bookie_id
        self._fences = fences
        self._decided = defaultdict[VerdictCallback, dict[LedgerId, AddVerdict]](dict)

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
        verdict, successions = self._verdict(ledger_id, found), self._successions()
        may_store = verdict.rejection is None or verdict.finished
        if may_store and successions.has_predecessor(Request.ADD, ledger_id, found):
            successions.admit(Request.ADD, ledger_id, found, partial(_release_one, ledger_id, verdict, then))
        else:
            self._decided[then][ledger_id] = verdict

    def _decide_without_store(self, ledger_id: LedgerId, then: VerdictCallback, _waited_s: float) -> bool:
        if not self.waits_briefly(ledger_id):
            return False
        self._decided[then][ledger_id] = ACCEPT_ALL
        return True

    def _release(self) -> None:
        while self._decided:
            then, verdicts = self._decided.popitem()
            then(verdicts)

    def _verdict(self, ledger_id: LedgerId, found: Found) -> AddVerdict:
        if isinstance(found, LedgerMetadata):
            return decide_verdict(ledger_id, found, self._bookie_id)
        if isinstance(found, NoSuchLedgerOnMetadataServerError):
            return decide_verdict(ledger_id, None, self._bookie_id)
        if isinstance(found, IncorrectParameterError):
            return AddVerdict(found)
        return AddVerdict(WriteError(f"the metadata of ledger {ledger_id} cannot be read: {found}"))


def _release_one(
    ledger_id: LedgerId, verdict: AddVerdict, then: VerdictCallback, error: BookKeeperError | None
) -> None:
    then({ledger_id: AddVerdict(error) if error else verdict})
