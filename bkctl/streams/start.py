"""The ways to specify where a stream's reader starts."""

import enum
from typing import NamedTuple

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
        records: The number of existing records to read.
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
