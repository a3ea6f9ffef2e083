"""Keeps a recovery from taking the entries of a deleted ledger for those of a new one with the same id.

If the new writer has crashed before its first add, the fence is the first that a bookie learns of the new
ledger. While the journal syncs that fence, the bookie therefore reads the ledger's metadata. As in
`fence_lookup`, it waits only briefly for a slow store, so that recoveries stay available.
"""

from collections.abc import Callable
from functools import partial

from bkctl.errors import BookKeeperError, DataUnknownError
from bkctl.metadata.store import MetadataStore
from bkctl.server.life_cycle.succession import Completion, Successions
from bkctl.server.life_cycle.table import Request
from bkctl.server.metadata_lookup import Found, MetadataLookup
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

    def begin(self, ledger: LedgerDescriptor, *, is_first_read: bool) -> None:
        """Start the check for a recovery's first read, or repeat one that has failed."""
        ledger_id = LedgerId(ledger.ledger_id)
        is_due = ledger_id in self._errors or (is_first_read and ledger.highest_entry_id >= 0)
        if is_due and ledger_id not in self._waiting:
            self._waiting[ledger_id] = []
            self._lookup.request(
                ledger_id, partial(self._on_found, ledger_id), partial(self._decide_without_store, ledger_id)
            )

    def when_checked(self, ledger_id: LedgerId, then: Completion) -> None:
        """Call `then` once no check of the ledger is in progress."""
        if ledger_id in self._waiting:
            self._waiting[ledger_id].append(then)
        else:
            then(DataUnknownError(self._errors[ledger_id]) if ledger_id in self._errors else None)

    def _on_found(self, ledger_id: LedgerId, found: Found) -> None:
        self._on_metadata(ledger_id, found)
        self._successions.admit(Request.FENCE, ledger_id, found, partial(self._finish, ledger_id))

    def _decide_without_store(self, ledger_id: LedgerId, _waited_s: float) -> bool:
        self._release(ledger_id)
        return True

    def _finish(self, ledger_id: LedgerId, error: BookKeeperError | None) -> None:
        if error is None:
            self._errors.pop(ledger_id, None)
        else:
            self._errors[ledger_id] = f"ledger {ledger_id}: {error}"
        self._release(ledger_id)

    def _release(self, ledger_id: LedgerId) -> None:
        for then in self._waiting.pop(ledger_id):
            self.when_checked(ledger_id, then)


def _is_in_recovery(found: Found) -> bool:
    return isinstance(found, LedgerMetadata) and found.state is MetadataState.IN_RECOVERY
