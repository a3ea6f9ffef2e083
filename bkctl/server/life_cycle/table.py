"""Decides what a request may do with a ledger id in each stage of its life cycle. Performs no I/O.

    UNUSED ──► STORED ──► LEAVING ──► REMOVED ──► STORED, for the next ledger with this id
                 │                       │
               FENCED ─────────────► TOMBSTONE

An id can be in several stages at once. For example, a ledger can be both fenced and leaving. The first row of
the table that applies to the id and has an outcome for the request decides.

A deleted ledger is simply STORED during its grace period, because an undo may have restored it unnoticed.
"""

import enum
from collections.abc import Container


class Stage(enum.Enum):
    """What a bookie knows about a ledger id."""

    OFFLINE = "its directory is offline on this bookie"
    RETAINED = "this bookie retains its entries, which the metadata store does not know"
    TOMBSTONE = "it was fenced, and is deleted"
    FENCED = "it is fenced"
    HANDED_OFF = "this bookie has handed its replica off to other bookies"
    LEFTOVER = "the stored entry may belong to an earlier ledger with this id"
    LEAVING = "this bookie is about to delete it"
    STORED = "this bookie still stores it"
    REMOVED = "this bookie has deleted it"
    UNUSED = "this bookie does not have it"


class Request(enum.Enum):
    """The uses of a ledger id, in the order of the table's columns."""

    ADD = enum.auto()  # a writer's first add; `fence_check` has the rules for single entries
    REPAIR = enum.auto()  # a recovery add or an explicit LAC
    CONFIRM = enum.auto()  # a recovery add that the stored entry must stand for, because the disk is full
    READ = enum.auto()
    FENCE = enum.auto()
    RECOVER = enum.auto()  # the read of one entry after a fence
    COLLECT = enum.auto()  # the deletion of the ledger after its final check
    REUSE = enum.auto()  # the creation of another ledger with this id
    JOIN = enum.auto()  # the check before the bookie joins an ensemble of the ledger

    __hash__ = object.__hash__  # that of Enum is a Python function, and every request needs it


class Outcome(enum.Enum):
    """What happens to a request."""

    ALLOW = enum.auto()
    PURGE = enum.auto()  # allowed once no record of the earlier ledger can return, not even from the journal
    REJECT = enum.auto()
    FENCED = enum.auto()
    DENY = enum.auto()  # "no such ledger", on which a recovery relies
    UNKNOWN = enum.auto()

    __hash__ = object.__hash__


_TABLE = """
              ADD      REPAIR   CONFIRM   READ      FENCE     RECOVER   COLLECT   REUSE     JOIN
OFFLINE       reject   reject   reject    unknown   unknown   unknown   reject    unknown   unknown
RETAINED      reject   reject   reject    unknown   unknown   unknown   reject    reject    reject
TOMBSTONE     fenced   -        -         -         -         -         -         fenced    -
FENCED        -        -        -         -         -         -         -         fenced    -
HANDED_OFF    -        -        -         -         unknown   -         -         purge     -
TOMBSTONE     -        -        -         -         deny      -         -         -         -
LEFTOVER      -        -        reject    -         -         unknown   -         -         -
LEAVING       -        -        reject    -         -         -         allow     -         -
STORED        allow    allow    allow     allow     allow     allow     reject    purge     allow
REMOVED       purge    allow    reject    deny      allow     deny      reject    allow     purge
UNUSED        allow    allow    reject    deny      allow     deny      reject    allow     allow
"""


def _parse_columns(table: str) -> dict[Request, list[tuple[Stage, Outcome]]]:
    requests, *rows = map(str.split, table.strip().splitlines())
    return {
        Request[name]: [(Stage[row[0]], Outcome[row[column].upper()]) for row in rows if row[column] != "-"]
        for column, name in enumerate(requests, 1)
    }


_COLUMNS = _parse_columns(_TABLE)


def decide(request: Request, stages: Container[Stage]) -> tuple[Stage, Outcome]:
    """Return the stage that decides the request, and its outcome.

    `stages` must include one of STORED, REMOVED and UNUSED.
    """
    for cell in _COLUMNS[request]:  # a generator would take twice as long
        if cell[0] in stages:
            break
    return cell
