"""Determines the last add confirmed (LAC) of a ledger from the responses of its bookies.

Source: upstream ReadLastConfirmedOp, PendingReadLacOp, ReadLastConfirmedAndEntryOp. Difference: a LAC with a
bad digest does not count as a response.
"""

import enum

from bkctl.errors import (
    BookKeeperError,
    ClientClosedError,
    NoSuchEntryError,
    NoSuchLedgerError,
    ReadError,
    UnauthorizedAccessError,
)
from bkctl.formats.entry import Digester
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import INVALID_ENTRY_ID, BookieIndex, EntryId, LedgerId

NEGATIVE = (NoSuchEntryError, NoSuchLedgerError)  # the bookie is certain that it has no such entry
_FINAL = (ClientClosedError, UnauthorizedAccessError)  # other responses do not make up for these


class Coverage(enum.Enum):
    """Whether enough bookies have responded to determine the LAC."""

    PENDING = "pending"  # too few responses to decide
    COVERED = "covered"  # every ack quorum includes a bookie that responded
    FAILED = "failed"  # `error` gives the reason


class LacCoverage:
    """Collects responses until every possible ack quorum includes a bookie that has responded.

    A "no such entry" response counts as LAC -1. `last_add_confirmed` is the highest LAC so far.
    """

    def __init__(self, schedule: RoundRobinSchedule) -> None:
        self._schedule = schedule
        self._valid: set[BookieIndex] = set()
        self._invalid: set[BookieIndex] = set()
        self.last_add_confirmed = INVALID_ENTRY_ID
        self.error: BookKeeperError | None = None

    def record_response(self, index: BookieIndex, lac: EntryId) -> Coverage:
        """Record the LAC of the bookie at `index`, which is -1 if it knows none."""
        self._valid.add(index)
        self.last_add_confirmed = max(self.last_add_confirmed, lac)
        return self.state

    def failed(self, index: BookieIndex, error: BookKeeperError) -> Coverage:
        """Record an error or a timeout of the bookie at `index`."""
        if isinstance(error, NEGATIVE):
            return self.record_response(index, INVALID_ENTRY_ID)
        self._invalid.add(index)
        if not isinstance(self.error, _FINAL):
            self.error = error
        return self.state

    @property
    def has_lower_bound(self) -> bool:
        """Whether `last_add_confirmed` suffices for a follower, which needs only one bookie's response."""
        return bool(self._valid) and not isinstance(self.error, _FINAL)

    @property
    def lacks_polled_bookie(self) -> bool:
        """Whether the LAC is determined, but the bookie that would first learn of a higher one is missing."""
        polled = self._schedule.long_poll_index(EntryId(self.last_add_confirmed + 1))
        return self.state is Coverage.COVERED and polled not in self._valid | self._invalid

    @property
    def state(self) -> Coverage:
        if isinstance(self.error, _FINAL):
            return Coverage.FAILED
        if self._schedule.covers_ensemble(self._valid):
            return Coverage.COVERED
        if len(self._valid | self._invalid) == self._schedule.ensemble_size:
            return Coverage.FAILED
        return Coverage.PENDING


def lac_of_response(
    digester: Digester, ledger_id: LedgerId, lac_packet: bytes | None, last_entry: bytes | None
) -> EntryId:
    """Return the LAC in a READ_LAC response: the higher of the explicit and the piggybacked one.

    Raises:
        DigestMatchError: A part of the response is corrupt.
        ReadError: The response is empty.
    """
    lacs = []
    if lac_packet:
        lacs.append(digester.open_lac(lac_packet, ledger_id))
    if last_entry:
        lacs.append(digester.open_last_entry(last_entry, ledger_id).lac)
    if not lacs:
        raise ReadError(f"ledger {ledger_id}: the bookie's response contains no LAC")
    return EntryId(max(lacs))


class TailPoll:
    """Decides when a long poll of an ensemble for the entry after `previous_lac` is complete.

    It completes when any bookie reports a higher LAC, or when so many report no progress that no ack quorum
    can have more. It fails only if no bookie responds, or if one denies access.
    """

    def __init__(self, schedule: RoundRobinSchedule, previous_lac: EntryId) -> None:
        self._coverage = LacCoverage(schedule)
        self._previous_lac = previous_lac

    def record_response(self, index: BookieIndex, lac: EntryId) -> bool:
        """Record a bookie's LAC, and return whether the poll is complete."""
        state = self._coverage.record_response(index, lac)
        return lac > self._previous_lac or state is not Coverage.PENDING

    def failed(self, index: BookieIndex, error: BookKeeperError) -> bool:
        """Record a bookie's error or timeout, and return whether the poll is complete."""
        return self._coverage.failed(index, error) is not Coverage.PENDING

    @property
    def last_add_confirmed(self) -> EntryId:
        return self._coverage.last_add_confirmed

    @property
    def has_lower_bound(self) -> bool:
        """Whether a bookie has responded, so that the poll may end without the others."""
        return self._coverage.has_lower_bound

    @property
    def is_inconclusive(self) -> bool:
        """Whether all bookies have responded or failed, and only those that failed can know of progress."""
        return self.last_add_confirmed <= self._previous_lac and self._coverage.state is Coverage.FAILED

    @property
    def error(self) -> BookKeeperError | None:
        """The reason why the poll failed, or None."""
        failed = self._coverage.state is Coverage.FAILED and not self.has_lower_bound
        return self._coverage.error if failed else None
