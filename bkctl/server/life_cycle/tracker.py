"""Finds the stages of a ledger id in the bookie's records, and applies `table` to them."""

from collections import OrderedDict
from collections.abc import Callable
from copy import copy
from hmac import compare_digest
from typing import Any, NamedTuple, Protocol
from weakref import ref

from bkctl.errors import BookKeeperError, DataUnknownError, LedgerFencedError, NoSuchLedgerError, WriteError
from bkctl.formats.ledger_identity import is_same
from bkctl.server.gc.removals import Removal, Removals
from bkctl.server.life_cycle.table import Outcome, Request, Stage, decide
from bkctl.storage.directory_storage import LedgerDescriptor
from bkctl.storage.ledger_storage import LedgerStorage

REMOVALS_KEPT_MAX = 10_000  # about 3 MiB
_RECENT_NS = 60 * 10**9
_ERRORS = {
    Outcome.REJECT: WriteError,
    Outcome.FENCED: LedgerFencedError,
    Outcome.DENY: NoSuchLedgerError,
    Outcome.UNKNOWN: DataUnknownError,
}


class RemovalHistory(Protocol):
    """The durable record of the ledgers that a bookie has removed; see `storage.store_history`."""

    def was_handed_off(self, ledger_id: int) -> bool: ...

    def deleted(self, ledger_id: int) -> bool: ...


class _RemovedLedger(NamedTuple):
    """What identifies the clients of a removed ledger, which may still be running."""

    time_ns: int
    master_key: bytes
    was_fenced: bool
    identity: bytes | None
    writer: ref[Any] | None
    is_checkpointed: bool = False


class LifeCycles:
    """The life cycles of all ledger ids of one bookie. Use it on the event loop."""

    def __init__(
        self,
        storage: LedgerStorage,
        history: RemovalHistory,
        removals: Removals,
        now_ns: Callable[[], int],
    ) -> None:
        self._storage = storage
        self._history = history
        self._removals = removals
        self._now_ns = now_ns
        self._removed: OrderedDict[int, _RemovedLedger] = OrderedDict()  # oldest first

    def stages(self, ledger_id: int, entry_id: int = -1) -> list[Stage]:
        """Return all stages that apply to the ledger, and to this entry of it."""
        directory = self._storage.directory_for(ledger_id)
        descriptor = directory.ledgers.get(ledger_id)
        stages = [Stage.HANDED_OFF] if self._history.was_handed_off(ledger_id) else []
        if descriptor is not None:
            stages.append(Stage.STORED)
            if descriptor.fenced or descriptor.limbo:  # in limbo, a fence may have been lost
                stages.append(Stage.FENCED)
            if entry_id in descriptor.leftovers:
                stages.append(Stage.LEFTOVER)
            if self._removals.is_pending(ledger_id):
                stages.append(Stage.LEAVING)
        else:
            was_removed = ledger_id in self._removed or self._history.deleted(ledger_id)
            stages.append(Stage.REMOVED if was_removed else Stage.UNUSED)
            if ledger_id in directory.retained:
                stages.append(Stage.RETAINED)
            if ledger_id in directory.tombstones:
                stages.append(Stage.TOMBSTONE)
        if directory.offline:
            stages.append(Stage.OFFLINE)
        return stages

    def outcome(self, request: Request, ledger_id: int, entry_id: int = -1) -> Outcome:
        """Return what the table decides about a request."""
        return decide(request, self.stages(ledger_id, entry_id))[1]

    def error(self, request: Request, ledger_id: int, entry_id: int = -1) -> BookKeeperError | None:
        """Return the error with which the request fails, or None."""
        stage, outcome = decide(request, self.stages(ledger_id, entry_id))
        return _ERRORS[outcome](f"ledger {ledger_id}: {stage.value}") if outcome in _ERRORS else None

    def may_recover(self, ledger_id: int, entry_id: int) -> bool:
        """Return whether both a fence of the ledger and a recovery's read of the entry are allowed."""
        stages = self.stages(ledger_id, entry_id)
        outcomes = decide(Request.FENCE, stages)[1], decide(Request.RECOVER, stages)[1]
        return outcomes == (Outcome.ALLOW, Outcome.ALLOW)

    def require(self, request: Request, ledger_id: int) -> None:
        """Raise the error with which the request fails, if it does."""
        if error := self.error(request, ledger_id):
            raise copy(error)  # a copy avoids a reference cycle through this frame

    def may_collect(self, ledger_id: int, check: Removal) -> bool:
        """Return whether the ledger may be deleted now that this kind of final check has passed."""
        is_allowed = self.outcome(Request.COLLECT, ledger_id) is Outcome.ALLOW
        return is_allowed and self._removals.stage_of(ledger_id) is check

    def note_removal(self, ledger: LedgerDescriptor) -> None:
        """Remember the clients of a ledger that is being deleted."""
        self._removed.pop(ledger.ledger_id, None)
        self._removed[ledger.ledger_id] = _RemovedLedger(
            self._now_ns(), ledger.master_key, ledger.fenced, ledger.identity, ledger.writer
        )
        if len(self._removed) > REMOVALS_KEPT_MAX:
            self._removed.popitem(last=False)

    def note_checkpoint(self, ledger_id: int, began_ns: int) -> None:
        """Note that no replay can restore the ledger, if it was removed before the checkpoint began."""
        if (removal := self._removed.get(ledger_id)) is not None and removal.time_ns <= began_ns:
            self._removed[ledger_id] = removal._replace(is_checkpointed=True)

    def may_replay_another(self, ledger_id: int, identity: bytes) -> bool:
        """Return whether a crash could restore a removed ledger that does not have this identity."""
        removal = self._removed.get(ledger_id)
        return not (removal is None or removal.is_checkpointed or is_same(removal.identity, identity))

    def was_just_removed(self, ledger_id: int, master_key: bytes) -> bool:
        """Return whether a fenced ledger with this key was deleted in the last minute.

        A recovery can race with that deletion, and Apache BookKeeper then responds "no such ledger". A
        tombstone alone does not justify that response to a client that has not verified the bookie's
        identity, because the client may mean another cluster's ledger; see `denial_check`.
        """
        removal = self._removed.get(ledger_id)
        if removal is None or not removal.was_fenced:
            return False
        is_recent = self._now_ns() - removal.time_ns < _RECENT_NS
        return is_recent and compare_digest(removal.master_key, master_key)

    def former_writer(self, ledger_id: int, identity: bytes) -> Any | None:
        """Return the connection that wrote a removed ledger with this id and another identity, if any."""
        removal = self._removed.get(ledger_id)
        if removal is None or removal.writer is None or is_same(removal.identity, identity) is not False:
            return None
        return removal.writer()
