"""Records which states and events of the client's state machines the simulations have reached.

A *cell* is one event in one state, such as "writer OPEN AddOk". Programs count cells in `World.covered`.
`python -m tests.sim --coverage` prints the counts, and explains why some cells are unreachable.
"""

from collections import Counter
from typing import Any

from bkctl.errors import (
    BookKeeperError,
    LedgerFencedError,
    NotEnoughBookiesError,
    UnauthorizedAccessError,
)
from bkctl.quorum.actions import ChooseReplacements, RecoveryAborted, RecoveryOutdated, WriteMetadata
from bkctl.quorum.adds import LedgerAdds
from bkctl.quorum.lac import NEGATIVE
from bkctl.quorum.recovery import LedgerRecovery, RecoveryState

HOOKS = (
    "added", "recovery added", "synced", "fenced", "fence acknowledged",
    "metadata sent", "metadata completed",
    "mark sent", "mark applied", "mark completed", "change sent", "change applied", "change completed",
    "close sent", "close applied", "close completed", "swap sent", "swap applied", "swap completed",
    "first negative", "last recovery add", "replicas durable",
)  # fmt: skip
FAULTS = (
    "bookie crash", "bookie wiped", "bit rot", "bookie collects", "network drop", "metadata conflict",
    "metadata reply lost", "metadata request lost", "first add checked", "first add accepted early",
    "bookie formatted",
    "bookie starts empty, nothing", "bookie starts empty, limbo", "bookie starts empty, fenced",
    "bookie retired", "bookie session lost", "bookies not listed", "reader follows its entries",
    "bookie lost", "bookie whole again", "session ended",
)  # fmt: skip

WRITER = [
    *(f"{state} Add" for state in ("OPEN", "CHANGING", "CLOSING", "CLOSED", "WITHDRAWN")),
    "OPEN AddOk", "OPEN AddOk of a bookie replaced", "CHANGING AddOk", "CHANGING AddOk of a bookie replaced",
    *(f"{state} AddErr, entry pending" for state in ("OPEN", "CHANGING")),
    *(f"{state} AddErr, entry acknowledged" for state in ("OPEN", "CHANGING")),
    "OPEN FENCED", "CHANGING FENCED",
    "OPEN bookie lost", "CHANGING bookie lost",
    "CHANGING CasOk, moved", "CHANGING CasOk, more have failed",
    "CHANGING CasConflict, OPEN, still needed", "CHANGING CasConflict, OPEN, done already",
    "CHANGING CasConflict, IN_RECOVERY", "CHANGING CasConflict, CLOSED",
    "CHANGING metadata fails", "CHANGING no bookie, continues", "CHANGING no bookie, gives up",
    "OPEN Close", "CHANGING Close", "CLOSING CasOk", "CLOSING CasConflict, CLOSED there",
    "CLOSING CasConflict, CLOSED elsewhere", "CLOSING CasConflict, not closed", "CLOSING metadata fails",
    "CLOSING reply",
]  # fmt: skip
RECOVERY = [
    "start Meta(CLOSED)", "start Meta(OPEN)", "start Meta(IN_RECOVERY)",
    "MARKING CasOk", "MARKING CasConflict, OPEN", "MARKING CasConflict, IN_RECOVERY",
    "MARKING CasConflict, CLOSED", "MARKING metadata fails",
    "FENCING OK", "FENCING negative", "FENCING unknown", "FENCING covered",
    "FENCING all in, not covered",
    "REWRITING read OK", "REWRITING negative", "REWRITING unknown", "REWRITING end found, adds pending",
    "REWRITING end found, nothing pending", "REWRITING all in, undecided",
    "REWRITING AddOk", "REWRITING AddErr", "DRAINING AddOk", "DRAINING AddErr",
    "REWRITING bookies replaced", "DRAINING bookies replaced", "no bookie is left",
    "DRAINING last add complete", "DRAINING length read",
    "CLOSING CasOk", "CLOSING CasConflict, CLOSED", "CLOSING CasConflict, IN_RECOVERY, same segments",
    "CLOSING CasConflict, segments changed", "CLOSING deleted or fails",
    "late FENCING reply", "late read reply", "late AddOk", "late AddErr",
]  # fmt: skip
READ = [
    "reply, verified", "reply, bad digest", "reply, negative", "reply, unknown", "next replica asked",
    "no replica left, failed", "SpecTimer, next asked", "SpecTimer, no replica left",
]  # fmt: skip
LAC_READ = ["OK", "negative", "unknown", "covered", "all in, not covered"]
REPLICATION = [
    "done", "nothing to do", "deleted", "gave up", "entries read", "copies stored", "an entry cannot be read",
    "a replica cannot be stored", "no bookie is left", "CasOk", "CasConflict, still needed",
    "CasConflict, done already", "metadata fails",
]  # fmt: skip
TABLES = {
    "writer": WRITER,
    "recovery": RECOVERY,
    "read": READ,
    "LAC read": LAC_READ,
    "re-replication": REPLICATION,
}

UNREACHABLE = {
    "writer EUA": "every program has the ledger's password; tests/unit/quorum/test_adds.py",
    "writer CLOSED and WITHDRAWN reply": "the handle has left its bookies; tests/unit/quorum/test_adds.py",
    "writer bookies unknown": "a writer waits for the metadata store; tests/unit/quorum/test_adds.py",
    "writer IllegalOp": "a bookie of protocol version 2 only; tests/unit/quorum/test_adds.py",
    "writer QuorumTimeout": "handled outside the state machine; tests/unit/client/test_writer.py",
    "recovery FENCING EUA": "every program has the password; tests/unit/quorum/test_recovery.py",
    "read parallel": "readers of simulations read sequentially; tests/unit/quorum/test_reads.py",
    "read reply after the end": "the reader sends no further request; tests/unit/quorum/test_reads.py",
    "LAC read reply after the end": "the reader sends no further request; tests/unit/quorum/test_lac.py",
    "LAC read EUA": "reading a LAC needs no password; tests/unit/quorum/test_lac.py",
}


def counted(cell: str) -> str:
    """Return a cell's key in `World.covered`."""
    return f"cell {cell}"


def note(
    covered: Counter[str],
    machine: Any,
    before: Any,
    event: str,
    arguments: tuple[Any, ...],
    actions: list[Any],
) -> None:
    """Count a transition of `machine`, in which `event` in the state `before` caused `actions`."""
    if isinstance(machine, LedgerAdds):
        cell = _of_writer(machine, before.name, event, arguments, actions)
        table = "writer"
    elif isinstance(machine, LedgerRecovery):
        cell, table = _of_recovery(machine, before, event, arguments, actions), "recovery"
    else:
        return
    if cell is not None:
        covered[f"cell {table} {cell}"] += 1


def _of_writer(
    machine: LedgerAdds, state: str, event: str, arguments: tuple[Any, ...], actions: list[Any]
) -> str | None:
    if state not in ("OPEN", "CHANGING") and event in ("stored", "failed", "bookie_failed"):
        return f"{state} reply"
    match event:
        case "stored":
            known = arguments[0] in machine._pending.index_of
            return f"{state} AddOk" + ("" if known else " of a bookie replaced")
        case "failed":
            if isinstance(arguments[2], LedgerFencedError):
                return f"{state} FENCED"
            pending = arguments[1] > machine._pending.acked
            return f"{state} AddErr, entry " + ("pending" if pending else "acknowledged")
        case "bookie_failed":
            return f"{state} bookie lost"
        case "close":
            return f"{state} Close"
        case "replacements_chosen":
            if arguments[0] or state != "CHANGING":
                return None
            gave_up = machine.state.name not in ("OPEN", "CHANGING")
            return "CHANGING no bookie, " + ("gives up" if gave_up else "continues")
        case "replacements_unknown" if state in ("CHANGING", "CLOSING"):
            return f"{state} bookies unknown"
        case "metadata_written" if state == "CHANGING":
            again = any(isinstance(action, ChooseReplacements) for action in actions)
            return "CHANGING CasOk, " + ("more have failed" if again else "moved")
        case "metadata_written" if state == "CLOSING":
            return "CLOSING CasOk"
        case "metadata_failed":
            return f"{state} metadata fails" if state in ("CHANGING", "CLOSING") else None
        case "metadata_conflict":
            return _of_conflict(state, arguments[0].value, machine, actions)
    return None


def _of_conflict(state: str, current: Any, machine: LedgerAdds, actions: list[Any]) -> str | None:
    if state == "CHANGING" and current.state.name == "OPEN":
        needed = any(isinstance(action, WriteMetadata) for action in actions)
        return "CHANGING CasConflict, OPEN, " + ("still needed" if needed else "done already")
    if state == "CHANGING":
        return f"CHANGING CasConflict, {current.state.name}"
    if state == "CLOSING" and current.closed:
        there = current.last_entry_id == machine.last_add_confirmed
        return "CLOSING CasConflict, CLOSED " + ("there" if there else "elsewhere")
    return "CLOSING CasConflict, not closed" if state == "CLOSING" else None


def _of_recovery(
    machine: LedgerRecovery, before: Any, event: str, arguments: tuple[Any, ...], actions: list[Any]
) -> str | None:
    after, state = machine.state, before.name
    aborted = next((a for a in actions if isinstance(a, RecoveryAborted)), None)
    if aborted is not None and isinstance(aborted.error, NotEnoughBookiesError):
        return "no bookie is left"
    match event:
        case "fenced":
            if before is not RecoveryState.FENCING:
                return "late FENCING reply"
            if after is not before:
                return "FENCING all in, not covered" if aborted else "FENCING covered"
            return "FENCING " + _kind(arguments[1])
        case "entry_read":
            return _of_entry_read(machine, before, after, arguments, aborted)
        case "stored" if before is RecoveryState.DRAINING and after is RecoveryState.CLOSING:
            return "DRAINING last add complete"
        case "stored" | "failed" | "bookie_failed":
            what = "AddOk" if event == "stored" else "AddErr"
            busy = before in (RecoveryState.REWRITING, RecoveryState.DRAINING)
            return f"{state} {what}" if busy else f"late {what}"
        case "replacements_chosen" if before in (RecoveryState.REWRITING, RecoveryState.DRAINING):
            return f"{state} bookies replaced"
        case "metadata_written":
            return f"{state} CasOk"
        case "metadata_failed":
            return "MARKING metadata fails" if before is RecoveryState.MARKING else "CLOSING deleted or fails"
        case "metadata_conflict":
            same = ", same segments" if state == "CLOSING" and not arguments[0].value.closed else ""
            if any(isinstance(action, RecoveryOutdated) for action in actions):
                return "CLOSING CasConflict, segments changed"
            return f"{state} CasConflict, {arguments[0].value.state.name}{same}"
    return None


def _of_entry_read(
    machine: LedgerRecovery, before: Any, after: Any, arguments: tuple[Any, ...], aborted: object
) -> str:
    if before is RecoveryState.DRAINING:
        return "late read reply" if after is before else "DRAINING length read"
    if before is not RecoveryState.REWRITING:
        return "late read reply"
    if after is RecoveryState.CLOSING:
        return "REWRITING end found, nothing pending"
    if after is RecoveryState.DRAINING:
        return "REWRITING end found, adds pending"
    if aborted is not None:
        return "REWRITING all in, undecided"
    kind = _kind(arguments[2])
    return "REWRITING " + ("read OK" if kind == "OK" else kind)


def _kind(response: Any) -> str:
    if isinstance(response, NEGATIVE):
        return "negative"
    assert not isinstance(response, UnauthorizedAccessError)
    return "unknown" if isinstance(response, BookKeeperError) else "OK"


def table(covered: Counter[str]) -> list[tuple[str, int]]:
    """List every reachable cell, hook and fault with its count."""
    rows = [
        (f"{name} {cell}", covered[counted(f"{name} {cell}")])
        for name, cells in TABLES.items()
        for cell in cells
    ]
    rows += [(f"hook {hook}", covered[f"hook {hook}"]) for hook in HOOKS]
    return rows + [(f"fault {fault}", covered[fault]) for fault in FAULTS]


def missing(covered: Counter[str]) -> list[str]:
    """Return the cells, hooks and faults that were never reached."""
    return [what for what, count in table(covered) if not count]
