"""Keeps a recovery from taking the entries of a deleted ledger for those of a new one with the same id.

If the new writer has crashed before its first add, the fence is the first that a bookie learns of the new
ledger. bkctl's client sends the ledger's identity with its fence. Unless that matches, the bookie reads the
metadata while the journal syncs the fence. As in `denial_check`, the response waits for a slow store. That
delays no recovery of the Java client, whose denials need the store anyway.
"""

from collections.abc import Callable
from functools import partial

from bkctl.errors import BookKeeperError, DataUnknownError, TooManyRequestsError
from bkctl.formats.ledger_identity import is_from_metadata, is_reuse, is_well_formed
from bkctl.metadata.store import MetadataStore
from bkctl.server.admission.denial_check import ABANDONED_S
from bkctl.server.admission.metadata_lookup import Found, MetadataLookup
from bkctl.server.life_cycle.succession import Completion, Successions
from bkctl.server.life_cycle.table import Request
from bkctl.server.tasks import Spawn
from bkctl.storage.directory_storage import LedgerDescriptor
from bkctl.types import LedgerId, LedgerMetadata, MetadataState


class RecoveryCheck:
    """Delays the fencing reads of a ledger until its entries are known to be those of the current one."""

    def __init__(
        self,
        store: MetadataStore,
        successions: Successions,
        spawn: Spawn,
        on_metadata: Callable[[LedgerId, Found], None],
    ) -> None:
        """`on_metadata` receives the result of each read."""
        self._on_metadata = on_metadata
        self._lookup = MetadataLookup(store, spawn, needs_no_sync=_is_in_recovery)
        self._successions = successions
        self._waiting: dict[LedgerId, list[Completion]] = {}
        self._errors: dict[LedgerId, str] = {}

    def begin(self, ledger: LedgerDescriptor, identity: bytes, *, reads_last: bool) -> None:
        """Start the check for a recovery's first read, or repeat one that has failed.

        A recovery begins by reading the last entry. Another read fences only if that request was lost, and it
        waits only briefly, so that stored entries stay available without the store.
        """
        ledger_id, has_failed = LedgerId(ledger.ledger_id), ledger.ledger_id in self._errors
        is_due = has_failed or ((reads_last or not ledger.fenced) and _may_be_another(ledger, identity))
        if is_due and ledger_id not in self._waiting:
            self._waiting[ledger_id] = []
            on_overdue = self._drop_if_abandoned if reads_last or has_failed else self._skip
            self._lookup.request(
                ledger_id, partial(self._on_found, ledger_id), partial(on_overdue, ledger_id)
            )

    def is_settled(self, ledger_id: int) -> bool:
        """Return whether no check of the ledger is in progress, and the last one has not failed."""
        return ledger_id not in self._waiting and ledger_id not in self._errors

    def when_checked(self, ledger_id: LedgerId, then: Completion) -> None:
        """Call `then` once no check of the ledger is in progress."""
        if ledger_id in self._waiting:
            self._waiting[ledger_id].append(then)
        else:
            then(DataUnknownError(self._errors[ledger_id]) if ledger_id in self._errors else None)

    def _on_found(self, ledger_id: LedgerId, found: Found) -> None:
        self._on_metadata(ledger_id, found)
        self._successions.admit(Request.FENCE, ledger_id, found, partial(self._finish, ledger_id))

    def _skip(self, ledger_id: LedgerId, _waited_s: float) -> bool:
        self._finish(ledger_id, None)
        return True

    def _drop_if_abandoned(self, ledger_id: LedgerId, waited_s: float) -> bool:
        if waited_s < ABANDONED_S:
            return False
        for then in self._waiting.pop(ledger_id):
            then(TooManyRequestsError("the metadata store does not respond"))
        return True

    def _finish(self, ledger_id: LedgerId, error: BookKeeperError | None) -> None:
        if error is None:
            self._errors.pop(ledger_id, None)
        else:
            self._errors[ledger_id] = f"ledger {ledger_id}: {error}"
        for then in self._waiting.pop(ledger_id):
            self.when_checked(ledger_id, then)


def _may_be_another(stored: LedgerDescriptor, identity: bytes) -> bool:
    """Return whether the metadata could show that the stored entries belong to another ledger."""
    if stored.highest_entry_id < 0 or not is_from_metadata(stored.identity):
        return False
    return not is_well_formed(identity) or is_reuse(stored.identity, identity) is not False


def _is_in_recovery(found: Found) -> bool:
    return isinstance(found, LedgerMetadata) and found.state is MetadataState.IN_RECOVERY
