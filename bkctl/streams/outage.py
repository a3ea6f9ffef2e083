"""Decides whether a stream's writer continues after a failure, and when. It performs no I/O.

An *outage* begins with a failure. It ends when the writer has stored a record again, or has recovered and has
none left to store. A writer that recovers and fails again at once is therefore still in the same outage.
"""

from bkctl.errors import (
    AddEntryQuorumTimeoutError,
    BkctlError,
    BookKeeperError,
    LedgerClosedError,
    LedgerFencedError,
    MetadataUnreachableError,
    MetadataVersionError,
    WriteError,
    WriteOnReadOnlyBookieError,
)
from bkctl.metadata.retry import STORE_UNAVAILABLE
from bkctl.runtime.backoff import Backoff

_FIRST_DELAY_S = 0.01
_POLL_S_MAX = 1.0
_SEGMENT_DELAY_S_MAX = 30.0

# These end one ledger, but not the stream. A fence does not prove a takeover: autorecovery also fences.
_ENDS_LEDGER = (
    AddEntryQuorumTimeoutError,
    LedgerClosedError,
    LedgerFencedError,
    MetadataVersionError,
    WriteOnReadOnlyBookieError,
)


def is_transient(error: BaseException) -> bool:
    """Return whether a new log segment may succeed after `error`, without a change by the user."""
    if isinstance(error, (*STORE_UNAVAILABLE, *_ENDS_LEDGER)):
        return True
    return isinstance(error, BookKeeperError) and error.retriable


class Outage:
    """One outage of a writer.

    Attributes:
        began_s: The time of the first failure.
        cause: The most recent failure.
        polls: The delays between attempts that leave nothing behind. They stay short, for a prompt return.
        segments: The delays between new log segments. They grow further, because each segment that fails
            remains in the stream as an empty one.
    """

    def __init__(self, cause: BaseException, now_s: float) -> None:
        self.began_s = now_s
        self.cause = cause
        self.polls = Backoff(_FIRST_DELAY_S, _POLL_S_MAX)
        self.segments = Backoff(_FIRST_DELAY_S, _SEGMENT_DELAY_S_MAX)

    def final_error(self, name: str, now_s: float) -> BkctlError:
        """Return the error with which the writer of stream `name` gives up."""
        kind = MetadataUnreachableError if isinstance(self.cause, STORE_UNAVAILABLE) else WriteError
        error = kind(f"stream {name}: gave up after an outage of {now_s - self.began_s:.1f} s: {self.cause}")
        error.__cause__ = self.cause
        return error
