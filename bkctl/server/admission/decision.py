"""Decides whether an add is stored, waits or is rejected. Performs no I/O, and changes nothing.

An add is first checked for access to its ledger. The bookie then opens the ledger for it, which can create
the ledger or replace its writer, and calls `decide` again for the capacity and the stored entries.

A full write cache causes backpressure, not rejection. Only a directory whose flush makes no progress rejects
adds instead, because a client uses one connection for the ledgers of all directories.
"""

import enum
from dataclasses import dataclass
from hmac import compare_digest
from typing import Protocol

from bkctl.errors import (
    BookKeeperError,
    IncorrectParameterError,
    LedgerFencedError,
    UnauthorizedAccessError,
    WriteError,
    WriteOnReadOnlyBookieError,
)
from bkctl.formats.journal import RECORD_BYTES_MAX
from bkctl.formats.recovery_adds import RecoveryAdds
from bkctl.server.admission.backpressure import Backpressure
from bkctl.server.admission.fence_check import AddVerdict
from bkctl.server.admission.overwrite_check import OverwriteCheck, is_vacant
from bkctl.server.admission.redundant_adds import RedundantAdds
from bkctl.server.life_cycle.table import Request, Stage
from bkctl.server.life_cycle.tracker import LifeCycles
from bkctl.server.peer import Peer
from bkctl.storage.directory_storage import DirectoryStorage, LedgerDescriptor
from bkctl.storage.ledger_storage import LedgerStorage

READ_ONLY = "this bookie is read-only"
OFFLINE = "the directory of ledger {} is offline on this bookie"
UNRESPONSIVE = "the directory of ledger {} does not respond on this bookie"
_ONLY_UNUSED = [Stage.UNUSED]


class Action(enum.Enum):
    """Whether an add is stored now, or else what it waits for."""

    STORE = enum.auto()
    AWAIT_FENCE_CHECK = enum.auto()
    AWAIT_OPENING = enum.auto()
    AWAIT_CAPACITY = enum.auto()
    AWAIT_SPLIT = enum.auto()  # from its run, because a check needs the entry
    AWAIT_REDUNDANCY_CHECK = enum.auto()
    AWAIT_OVERWRITE_CHECK = enum.auto()
    AWAIT_MEMORY = enum.auto()  # of the overwrite check


Decision = Action | BookKeeperError
"""What happens to an add. An error rejects it with that error's result code."""


@dataclass(slots=True)
class Add:
    """An add, and how far its admission has come."""

    peer: Peer | None  # None for a replica that this bookie has fetched itself
    ledger_id: int
    entry_id: int
    master_key: bytes
    entry: bytes | None  # None for the first add of a run, which stays in the receive buffer
    record_bytes: int
    recovery: bool
    high_priority: bool
    ledger: LedgerDescriptor | None = None  # set once the ledger is open for this add
    verdict: AddVerdict | None = None  # that of the fence check, if the add has needed one
    belongs_here: bool = False  # it was accepted although the ledger rejects other entries
    was_held: bool = False  # by the overwrite check, which has now released it


class BookieState(Protocol):
    """The parts of a `Bookie` that a decision reads."""

    storage: LedgerStorage
    life_cycles: LifeCycles
    backpressure: Backpressure
    overwrites: OverwriteCheck
    redundant_adds: RedundantAdds
    read_only: bool

    def recovery_adds(self, directory: DirectoryStorage) -> RecoveryAdds: ...


def decide(bookie: BookieState, add: Add) -> Decision:
    """Return what happens to the add next."""
    ledger = add.ledger
    if ledger is None:
        return _check_mode(bookie, add) or _check_writer(bookie, add) or Action.AWAIT_OPENING
    if add.was_held:
        return _check_later_events(add, ledger) or _check_capacity(bookie, add, ledger) or Action.STORE
    if add.recovery and bookie.recovery_adds(ledger.directory) is RecoveryAdds.STORED:
        if bookie.redundant_adds.held_bytes > bookie.backpressure.queued_bytes_max:
            return WriteOnReadOnlyBookieError(READ_ONLY)
        return Action.AWAIT_SPLIT if add.entry is None else Action.AWAIT_REDUNDANCY_CHECK
    return _check_capacity(bookie, add, ledger) or _check_overwrite(bookie, add, ledger) or Action.STORE


def needs_only_verdict(bookie: BookieState, ledger_id: int) -> bool:
    """Return whether the verdict alone decides if a normal add creates this ledger.

    That holds for a new ledger on a writable directory. `decide` would return AWAIT_FENCE_CHECK without a
    verdict, and AWAIT_OPENING with one that `accepts_all` adds.
    """
    if ledger_id < 0 or bookie.read_only or not bookie.storage.directory_for(ledger_id).accepts_adds:
        return False
    return bookie.life_cycles.stages(ledger_id) == _ONLY_UNUSED


def accepts_all(verdict: AddVerdict, master_key: bytes) -> bool:
    """Return whether the verdict accepts every add with this key."""
    has_key = verdict.master_key is None or compare_digest(verdict.master_key, master_key)
    return has_key and verdict.rejection is None


def check_access(
    bookie: BookieState, request: Request, ledger_id: int, master_key: bytes
) -> BookKeeperError | None:
    """Return the error if the ledger can neither be opened nor created with this key."""
    if ledger_id < 0:
        return IncorrectParameterError(f"negative ledger id {ledger_id}")
    ledger = bookie.storage.ledger(ledger_id)
    if (ledger is None or request is Request.ADD) and (error := bookie.life_cycles.error(request, ledger_id)):
        return error
    if ledger is not None and any(ledger.master_key) and not compare_digest(ledger.master_key, master_key):
        return UnauthorizedAccessError(f"wrong master key for ledger {ledger_id}")
    return None


def check_fence(ledger: LedgerDescriptor | None, rejection: BookKeeperError | None) -> BookKeeperError | None:
    """Return the error for the normal adds that do not belong here. `rejection` is that of the verdict."""
    if ledger is not None and ledger.fenced:
        return LedgerFencedError(f"ledger {ledger.ledger_id} is fenced")
    if ledger is not None and ledger.limbo:  # this error triggers an ensemble change
        return rejection or WriteError(f"entries of ledger {ledger.ledger_id} may have been lost here")
    return rejection


def _check_mode(bookie: BookieState, add: Add) -> Decision | None:
    directory = bookie.storage.directory_for(add.ledger_id)
    if add.ledger_id < 0:
        return None  # `check_access` rejects it in any mode
    if directory.offline:
        return WriteOnReadOnlyBookieError(OFFLINE.format(add.ledger_id))
    if directory.accepts_adds and not bookie.read_only:
        return None
    accepted = bookie.recovery_adds(directory) if add.high_priority else RecoveryAdds.NONE
    may_be_redundant = add.recovery and add.peer is not None and add.ledger_id in directory.ledgers
    if accepted is RecoveryAdds.ALL or (accepted is RecoveryAdds.STORED and may_be_redundant):
        return None
    return WriteOnReadOnlyBookieError(READ_ONLY)


def _check_writer(bookie: BookieState, add: Add) -> Decision | None:
    ledger, verdict = bookie.storage.ledger(add.ledger_id), add.verdict
    if add.recovery or (ledger is not None and ledger.writer_checked):
        return check_access(bookie, Request.REPAIR, add.ledger_id, add.master_key)
    if error := check_access(bookie, Request.ADD, add.ledger_id, add.master_key):
        return error  # a wrong key is rejected without a metadata read
    if verdict is None:
        return Action.AWAIT_FENCE_CHECK
    if verdict.master_key is not None and not compare_digest(verdict.master_key, add.master_key):
        return UnauthorizedAccessError(f"wrong master key for ledger {add.ledger_id}")
    return None if verdict.belongs_here(add.entry_id) else check_fence(ledger, verdict.rejection)


def _check_later_events(add: Add, ledger: LedgerDescriptor) -> Decision | None:
    """Check what has happened while an add was held. It was accepted earlier, so any space will do."""
    if not (add.recovery or add.belongs_here) and (error := check_fence(ledger, None)):
        return error
    has_space = ledger.directory.accepts_adds or ledger.directory.accepts_recovery_adds
    return None if has_space else WriteOnReadOnlyBookieError(READ_ONLY)


def _check_capacity(bookie: BookieState, add: Add, ledger: LedgerDescriptor) -> Decision | None:
    if add.record_bytes > RECORD_BYTES_MAX:  # a replay would reject it as corrupt
        return IncorrectParameterError(
            f"a record of {add.record_bytes} bytes exceeds the limit of {RECORD_BYTES_MAX}"
        )
    if add.peer is None and bookie.backpressure.is_journal_full(add.ledger_id):
        return Action.AWAIT_CAPACITY  # a peer is paused after its add instead
    if ledger.directory.has_capacity(add.record_bytes):
        return None
    return _check_progress(add, ledger) or Action.AWAIT_CAPACITY


def _check_overwrite(bookie: BookieState, add: Add, ledger: LedgerDescriptor) -> Decision | None:
    overwrites, peer = bookie.overwrites, add.peer
    if peer is None:  # the bookie fetches only the replicas that it has found missing or corrupt
        return None
    if add.entry is None:
        if add.recovery:  # a run would not report a filled gap to the check
            return None if not ledger.watched and is_vacant(ledger, add.entry_id) else Action.AWAIT_SPLIT
        may_replace = add.entry_id <= ledger.highest_entry_id
        return Action.AWAIT_SPLIT if may_replace or overwrites.is_watching(peer, ledger) else None
    if not overwrites.must_hold(peer, ledger, add.entry_id, add.entry):
        return None
    if overwrites.has_capacity(peer, ledger):
        return Action.AWAIT_OVERWRITE_CHECK
    return _check_progress(add, ledger) or Action.AWAIT_MEMORY


def _check_progress(add: Add, ledger: LedgerDescriptor) -> Decision | None:
    """Reject an add that would block its connection for a directory whose flush makes no progress."""
    if add.peer is not None and ledger.directory.rejects_when_full:
        return WriteOnReadOnlyBookieError(UNRESPONSIVE.format(add.ledger_id))
    return None
