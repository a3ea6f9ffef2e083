"""The ways to specify where a stream's reader starts."""

import enum
from typing import NamedTuple

from bkctl.client.arguments import INT, NUMBER, Rule, one_of, satisfying, tuple_of
from bkctl.formats.dlsn import Dlsn


class End(enum.Enum):
    """The two ends of a stream, as start positions.

    Attributes:
        OLDEST: Start at the oldest record that is not truncated.
        NEWEST: Start after the current last record, to receive only new records.
    """

    OLDEST = "oldest"
    NEWEST = "newest"


OLDEST, NEWEST = End.OLDEST, End.NEWEST


class AtTxid(NamedTuple):
    """Start at the first record whose transaction id is at least `txid`.

    Attributes:
        txid: The transaction id.
    """

    txid: int


class AtTime(NamedTuple):
    """Start at the first record that was written at or after a time; see `Positions.at_time`.

    Attributes:
        time_ms: The time, in milliseconds since the epoch.
    """

    time_ms: int


class Last(NamedTuple):
    """Start a number of records before the current end of the stream.

    Attributes:
        records: The number of existing records to read. A negative number counts as 0.
    """

    records: int


class ReaderPosition(Dlsn):
    """The `position` of a reader: the first position that it has not returned yet.

    `commit` expects the last record that was processed, so it must be able to tell the two apart.
    """

    __slots__ = ()

    def _replace(self, **changes: int) -> Dlsn:  # type: ignore[override]
        """Return a plain Dlsn, because a computed position is no longer the reader's."""
        return Dlsn(*self)._replace(**changes)


Start = End | Dlsn | AtTxid | AtTime | Last

POSITION = Rule("a Dlsn of three ints", tuple_of(INT, INT, INT).convert).then(
    lambda position: position if isinstance(position, Dlsn) else Dlsn(*position)
)


def _start_of(kind: type, fields: Rule) -> Rule:
    return satisfying(kind.__name__, lambda start: isinstance(start, kind)).then(fields.convert)


START = Rule(
    "OLDEST, NEWEST, a Dlsn, AtTxid, AtTime or Last",
    one_of(
        satisfying("an end", lambda start: isinstance(start, End)),
        _start_of(Dlsn, POSITION),
        _start_of(AtTxid, tuple_of(NUMBER)),
        _start_of(AtTime, tuple_of(NUMBER)),
        _start_of(Last, tuple_of(NUMBER)),
    ).convert,
)
