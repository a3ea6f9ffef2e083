"""Decides from the responses to a fencing read whether a recovery keeps an entry, and in which version.

Replicas differ only if a second writer has used the ledger's id. A *vote* is a read by a recovery that has
seen such a difference. It waits for the whole write set, and keeps the version that most bookies have.

This module performs no I/O. Source: upstream PendingReadOp, which keeps the first valid response.
"""

import enum
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from bkctl.errors import (
    BookKeeperError,
    DataUnknownError,
    DigestMatchError,
    LedgerRecoveryError,
    ReadError,
)
from bkctl.formats.entry_versions import has_same_content
from bkctl.quorum.lac import NEGATIVE
from bkctl.quorum.reads import first_error
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import BookieIndex, EntryId

_UNREADABLE = (DataUnknownError, DigestMatchError, ReadError)  # a retry would not return an entry either


class Recoverable(enum.Enum):
    """What the responses to a recovery read prove about an entry."""

    PENDING = "pending"  # too few responses to decide
    FOUND = "found"  # the entry may have been acknowledged, so it must be kept
    ABSENT = "absent"  # no ack quorum can have the entry, so it was never acknowledged
    UNKNOWN = "unknown"  # all replicas have responded, but the result is inconclusive


@dataclass(slots=True)
class Dispute:
    """What a recovery knows about the bookies of a ledger whose replicas differ.

    Attributes:
        are_immutable: Whether all bookies are known to keep a stored entry from a second writer. A bookie
            with one version then never had another.
        outvoted: The bookies that had the losing version of an entry.
        unavailable: The bookies that have not responded to a read, so that votes no longer wait for them.
    """

    are_immutable: bool
    outvoted: set[BookieIndex] = field(default_factory=set)
    unavailable: set[BookieIndex] = field(default_factory=set)


class RecoveryRead:
    """Collects the responses to a fencing read of one entry. "Unknown" never counts as "absent".

    Attributes:
        requested: The bookies to which the read was sent.
        versions: The first response with each version, and the bookies that have it.
        body: The version to keep, once `decide` or `vote` has returned FOUND. Until then, any version.
    """

    def __init__(self, schedule: RoundRobinSchedule, entry_id: EntryId, digest_bytes: int) -> None:
        self.requested: Sequence[BookieIndex] = ()
        self.versions: list[tuple[bytes, set[BookieIndex]]] = []
        self.body: bytes | None = None
        self.error: BookKeeperError | None = None
        self._schedule = schedule
        self._entry_id = entry_id
        self._digest_bytes = digest_bytes
        self._unanswered = set(schedule.write_set(entry_id))
        self._unavailable: set[BookieIndex] = set()
        self._negatives = self._unreadable = 0

    def found(self, index: BookieIndex, body: bytes) -> None:
        """Record that a replica has the entry with a valid digest."""
        if index not in self._unanswered:
            return  # each bookie counts once
        self._unanswered.discard(index)
        self.body = self.body or body
        for version, holders in self.versions:
            if has_same_content(version, body, self._digest_bytes):
                holders.add(index)
                return
        self.versions.append((body, {index}))

    def failed(self, index: BookieIndex, error: BookKeeperError) -> None:
        """Record that a replica lacks the entry or failed to provide it."""
        if index not in self._unanswered:
            return
        self._unanswered.discard(index)
        if isinstance(error, NEGATIVE):
            self._negatives += 1
        elif isinstance(error, _UNREADABLE):
            self._unreadable += 1
        else:
            self._unavailable.add(index)
        self.error = first_error(self.error, error)

    def awaits(self, index: BookieIndex) -> bool:
        """Return whether this bookie was asked, and has not responded yet."""
        return index in self.requested and index in self._unanswered

    @property
    def exhausted(self) -> bool:
        """Whether the whole write set has responded."""
        return not self._unanswered

    def decide(self, is_trusted: Callable[[BookieIndex], bool]) -> Recoverable:
        """Return the result while no replicas are known to differ. One trusted bookie suffices."""
        holders = self.versions[0][1] if self.versions else set()
        if len(holders) >= self._schedule.entry_coverage or any(map(is_trusted, holders)):
            return Recoverable.FOUND
        if self._negatives >= self._schedule.entry_coverage:
            return Recoverable.ABSENT
        return Recoverable.PENDING if self._unanswered else self._conclude(len(holders), 0)

    def vote(self, dispute: Dispute) -> Recoverable:
        """Return the result for a ledger whose replicas differ. Call this in the order of the entries."""
        dispute.unavailable |= self._unavailable
        if self._negatives >= self._schedule.entry_coverage:
            return Recoverable.ABSENT
        if not self._unanswered <= dispute.unavailable:
            return Recoverable.PENDING
        undecided = len(self._unanswered) + len(self._unavailable) + self._unreadable
        ranked = sorted(self.versions, key=lambda version: -len(version[1]))
        has_quorum = bool(ranked) and len(ranked[0][1]) + undecided >= self._schedule.ack_quorum_size
        if len(ranked) > 1 and dispute.are_immutable and not has_quorum:
            return Recoverable.ABSENT
        ranked = [version for version in ranked if not version[1] <= dispute.outvoted] or ranked
        most, second, *_ = [*(len(holders) for _, holders in ranked), 0, 0]
        result = self._conclude(most, second)
        if result is Recoverable.FOUND:
            self.body = ranked[0][0]
            dispute.outvoted.update(*(holders for body, holders in self.versions if body is not self.body))
        elif self._unanswered:
            return Recoverable.PENDING
        elif second:
            self.error = LedgerRecoveryError(
                f"the replicas of entry {self._entry_id} differ, and no majority shows which is right; start"
                " the ledger's other bookies, or accept the loss of the entries from that one on"
            )
        return result

    def _conclude(self, most: int, second: int) -> Recoverable:
        """Keep the leading version, unless the unavailable bookies may have an acknowledged one."""
        rival = second + len(self._unanswered) + len(self._unavailable)
        is_safe = most > second and (most > rival or rival < self._schedule.ack_quorum_size)
        return Recoverable.FOUND if is_safe else Recoverable.UNKNOWN
