"""The state machines for reading entries: replica order, verification and failover.

A SegmentRead reads entries of one segment, grouped by bookie. It verifies every entry, tries the next replica
if one is missing, corrupt or slow, and succeeds or fails as a whole. A RecoveryRead determines whether an
entry of an unclosed ledger may have been acknowledged.

Source: upstream ReadOpBase, PendingReadOp.
"""

import enum
from collections.abc import Collection, Sequence
from typing import NamedTuple, cast

from bkctl.errors import (
    BookieHandleNotAvailableError,
    BookKeeperError,
    DigestMatchError,
)
from bkctl.formats.entry import Digester
from bkctl.quorum.lac import NEGATIVE
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import INVALID_ENTRY_ID, BookieId, BookieIndex, EntryId, LedgerId, LedgerMetadata


class Entry(NamedTuple):
    """An entry that was read from a ledger and verified against its digest.

    Attributes:
        entry_id: The id of the entry.
        payload: The content of the entry.
        last_add_confirmed: The writer's last add confirmed at the time it sent the entry, or -1.
        length: The total payload size of the ledger up to and including this entry, in bytes.
    """

    entry_id: EntryId
    payload: bytes
    last_add_confirmed: EntryId
    length: int


def verified_entry(
    digester: Digester, ledger_id: LedgerId, entry_id: EntryId, response: bytes | BookKeeperError
) -> Entry | None:
    """Return the entry in a bookie's response, or None for an error or a wrong or corrupt entry."""
    found = digester.open_one(ledger_id, entry_id, response)
    return None if found is None else tuple.__new__(Entry, found)


def first_error(before: BookKeeperError | None, error: BookKeeperError) -> BookKeeperError:
    """Choose the error to report for an entry. It is "no such entry" only if all replicas agree."""
    if before is None or isinstance(before, NEGATIVE):
        return error
    if isinstance(before, BookieHandleNotAvailableError) and not isinstance(error, NEGATIVE):
        return error
    return before


Groups = dict[BookieIndex, list[EntryId]]  # the entries to request from each bookie


def replicas_in_order(
    schedule: RoundRobinSchedule,
    entry_id: EntryId,
    start_index: int,
    avoid: Collection[BookieIndex],
    near: Collection[BookieIndex],
) -> list[BookieIndex]:
    """Return the order in which to try the replicas of an entry; see SegmentRead."""
    write_set = list(schedule.write_set(entry_id))
    if not schedule.striped:
        size = schedule.ensemble_size
        write_set = [BookieIndex((start_index + i) % size) for i in range(size)]
    return sorted(write_set, key=lambda index: (index in avoid, index not in near))


def entry_ids_between(first: int, last: int) -> Sequence[EntryId]:
    """Return the ids first..last, inclusive."""
    return cast(Sequence[EntryId], range(first, last + 1))


class SegmentRead:
    """The state of one read of ascending entries within a segment.

    `start_index` rotates the replica order, so that consecutive reads of an unstriped ledger go to different
    bookies. The positions in `near` are tried first, and those in `avoid` last. With `parallel`, all replicas
    are read at once and the first valid response wins.
    """

    def __init__(
        self,
        schedule: RoundRobinSchedule,
        digester: Digester,
        ledger_id: LedgerId,
        entry_ids: Sequence[EntryId],
        *,
        start_index: int = 0,
        avoid: Collection[BookieIndex] = (),
        near: Collection[BookieIndex] = (),
        parallel: bool = False,
    ) -> None:
        assert entry_ids[0] >= 0, entry_ids
        self._schedule = schedule
        self._digester = digester
        self._ledger_id = ledger_id
        self.entry_ids = entry_ids
        self._bodies = [b""] * len(entry_ids)  # empty until the entry is read
        self._verified: Sequence[bytes] = self._bodies  # or the one response that had all entries
        self._missing = len(entry_ids)
        self.last_add_confirmed = INVALID_ENTRY_ID  # the highest that an entry has carried
        self._start_index = start_index
        self._avoid = avoid
        self._near = near
        self._parallel = parallel
        self._tried: dict[int, int] = {}  # replicas tried, for entries that needed more than one
        self._failures: dict[int, int] = {}  # how many of those have failed
        self._errors: dict[int, BookKeeperError] = {}
        self.error: BookKeeperError | None = None
        self.failed_entry_id = -1  # the entry that caused `error`
        self.digest_mismatches: list[tuple[BookieIndex, EntryId]] = []

    @property
    def done(self) -> bool:
        """Whether all entries were read or `error` is set."""
        return self._missing == 0 or self.error is not None

    def verified(self) -> Sequence[bytes]:
        """Return the entries in order, for `Digester.unpack`. The read must have succeeded."""
        assert self._missing == 0
        return self._verified

    def _order(self, entry_id: int) -> list[BookieIndex]:
        return replicas_in_order(
            self._schedule, EntryId(entry_id), self._start_index, self._avoid, self._near
        )

    def start(self) -> Groups:
        """Return the initial reads: one replica of each entry, or all replicas with `parallel`."""
        ids = [*self.entry_ids]
        if self._parallel:
            everywhere: Groups = {}
            for at, entry_id in enumerate(ids):
                self._tried[at] = self._schedule.write_quorum_size
                for index in self._order(entry_id):
                    everywhere.setdefault(index, []).append(entry_id)
            return everywhere
        if not self._schedule.striped:
            return {self._order(0)[0]: ids}
        groups: Groups = {}
        first_of = [self._order(entry_id)[0] for entry_id in range(self._schedule.ensemble_size)]
        for entry_id in ids:
            groups.setdefault(first_of[entry_id % len(first_of)], []).append(entry_id)
        return groups

    def record_response(
        self, index: BookieIndex, entry_ids: Sequence[EntryId], responses: Sequence[bytes | BookKeeperError]
    ) -> Groups:
        """Process a bookie's entry or error for each of `entry_ids`, and return the follow-up reads."""
        if self.done:
            return {}
        invalid, lac = self._digester.verify_batch(self._ledger_id, entry_ids, responses)
        self.last_add_confirmed = max(self.last_add_confirmed, EntryId(lac))
        if len(entry_ids) == len(responses) == self._missing == len(self._bodies) and not invalid:
            self._verified, self._missing = cast(Sequence[bytes], responses), 0
            return {}
        groups: Groups = {}
        position = {entry_id: at for at, entry_id in enumerate(self.entry_ids)}
        invalid_ids = {entry_ids[each] for each in invalid}
        for entry_id, response in zip(entry_ids, responses, strict=True):
            at = position[entry_id]
            if self._bodies[at] or self.error is not None:
                continue
            if entry_id in invalid_ids:
                error = self._digester.error_of(response, self._ledger_id, entry_id)
                if isinstance(error, DigestMatchError):
                    self.digest_mismatches.append((index, entry_id))
                self._fail(at, error, groups)
            else:
                self._bodies[at] = cast(bytes, response)
                self._missing -= 1
        return groups

    def _fail(self, at: int, error: BookKeeperError, groups: Groups) -> None:
        self._errors[at] = first_error(self._errors.get(at), error)
        self._failures[at] = self._failures.get(at, 0) + 1
        if self._failures[at] < self._tried.get(at, 1):
            return  # a read of another replica is still in flight
        if not self._try_next_replica(at, groups):
            self.error, self.failed_entry_id = self._errors[at], self.entry_ids[at]

    def _try_next_replica(self, at: int, groups: Groups) -> bool:
        tried = self._tried.get(at, 1)
        if tried == self._schedule.write_quorum_size:
            return False
        self._tried[at] = tried + 1
        entry_id = self.entry_ids[at]
        groups.setdefault(self._order(entry_id)[tried], []).append(entry_id)
        return True

    def speculate(self) -> Groups:
        """Return speculative reads of the next replica for the entries that have no response yet."""
        groups: Groups = {}
        if not self.done:
            for at, body in enumerate(self._bodies):
                if not body and at not in self._failures:
                    self._try_next_replica(at, groups)
        return groups


def changed_ensemble(
    before: LedgerMetadata, now: LedgerMetadata, first: EntryId, last: EntryId
) -> tuple[BookieId, ...] | None:
    """Return the new ensemble of the entries first..last, or None if it is unchanged or not uniform.

    Re-replication copies a segment to other bookies, and then replaces the old ones one at a time.
    """
    ensemble = now.segment_at(first).ensemble
    if ensemble == before.segment_at(first).ensemble or ensemble != now.segment_at(last).ensemble:
        return None
    return ensemble


class Recoverable(enum.Enum):
    """What the responses to a recovery read prove about an entry."""

    PENDING = "pending"  # too few responses to decide
    FOUND = "found"  # a replica has the entry, so it must be kept
    ABSENT = "absent"  # no ack quorum can have the entry, so it was never acknowledged
    UNKNOWN = "unknown"  # all replicas have responded, but the result is inconclusive


class RecoveryRead:
    """Collects the responses to a fencing read of one entry. "Unknown" never counts as "absent"."""

    def __init__(self, schedule: RoundRobinSchedule, entry_id: EntryId) -> None:
        self._entry_coverage = schedule.entry_coverage
        self._unanswered = set(schedule.write_set(entry_id))
        self._negatives = 0
        self.body: bytes | None = None
        self.error: BookKeeperError | None = None

    def found(self, index: BookieIndex, body: bytes) -> None:
        """Record that a replica has the entry with a valid digest."""
        self._unanswered.discard(index)
        if self.body is None:
            self.body = body

    def failed(self, index: BookieIndex, error: BookKeeperError) -> None:
        """Record that a replica lacks the entry or failed to provide it."""
        if index not in self._unanswered:
            return  # each bookie counts once
        self._unanswered.discard(index)
        if isinstance(error, NEGATIVE):
            self._negatives += 1
        self.error = first_error(self.error, error)

    @property
    def exhausted(self) -> bool:
        """Whether the whole write set has responded."""
        return not self._unanswered

    @property
    def state(self) -> Recoverable:
        if self.body is not None:
            return Recoverable.FOUND
        if self._negatives >= self._entry_coverage:
            return Recoverable.ABSENT
        return Recoverable.PENDING if self._unanswered else Recoverable.UNKNOWN
