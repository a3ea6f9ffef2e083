"""The state machines for reading entries: replica order, verification and failover.

A SegmentRead reads entries of one segment, grouped by bookie. It verifies every entry, tries the next replica
if one is missing, corrupt or slow, and succeeds or fails as a whole.

Source: upstream ReadOpBase, PendingReadOp.
"""

from collections.abc import Collection, Sequence
from functools import lru_cache
from itertools import chain
from typing import NamedTuple, cast

from bkctl.errors import (
    BookieHandleNotAvailableError,
    BookKeeperError,
    DigestMatchError,
)
from bkctl.formats.entry import Digester
from bkctl.native import loop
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


def replica_orders(
    schedule: RoundRobinSchedule,
    start_index: int,
    avoid: Collection[BookieIndex],
    near: Collection[BookieIndex],
) -> Sequence[Sequence[BookieIndex]]:
    """Return the order of the replicas for each write set, indexed by the entry id modulo their number.

    Every Qw-th bookie from `start_index` on is preferred. Together they have all entries, and each of them
    reads a contiguous part of its entry log, instead of skipping the entries that others serve.

    >>> replica_orders(RoundRobinSchedule(4, 2, 2), 0, avoid=(), near=())
    ((0, 1), (2, 1), (2, 3), (0, 3))
    """
    return _replica_orders(schedule, start_index % schedule.ensemble_size, tuple(avoid), tuple(near))


@lru_cache(maxsize=256)
def _replica_orders(
    schedule: RoundRobinSchedule, start_index: int, avoid: tuple[int, ...], near: tuple[int, ...]
) -> Sequence[Sequence[BookieIndex]]:
    def rank(index: BookieIndex) -> tuple[int, ...]:
        distance = (index - start_index) % schedule.ensemble_size
        return index in avoid, index not in near, distance % schedule.write_quorum_size, distance

    return tuple(tuple(sorted(write_set, key=rank)) for write_set in write_sets(schedule))


@lru_cache(maxsize=256)
def write_sets(schedule: RoundRobinSchedule) -> Sequence[Sequence[BookieIndex]]:
    """Return the distinct write sets, of which an unstriped ledger has one."""
    return tuple(schedule.write_set(EntryId(entry_id)) for entry_id in range(schedule.stripe_count))


def ids_on[Id: int](
    index: BookieIndex, bookies: Sequence[Collection[BookieIndex]], entry_ids: Sequence[Id]
) -> list[Id]:
    """Return those of `entry_ids` that `bookies`, which has the positions of each write set, assigns to one.

    >>> ids_on(0, write_sets(RoundRobinSchedule(3, 2, 2)), range(6))
    [0, 2, 3, 5]
    """
    selected = bytes([index in positions for positions in bookies])
    return [*entry_ids] if all(selected) else select_ids(entry_ids, selected)


@loop
def select_ids[Id: int](entry_ids: Sequence[Id], selected: bytes) -> list[Id]:
    """Return the ids whose byte in `selected`, at the id modulo its length, is not zero."""
    return [entry_id for entry_id in entry_ids if selected[entry_id % len(selected)]]


def entry_ids_between(first: int, last: int) -> Sequence[EntryId]:
    """Return the ids first..last, inclusive."""
    return cast("Sequence[EntryId]", range(first, last + 1))


class SegmentRead:
    """The state of one read of ascending entries within a segment.

    `start_index` rotates the replica order, so that consecutive reads go to different bookies. The positions
    in `near` are tried first, and those in `avoid` last. With `parallel`, all replicas are read at once and
    the first valid response wins.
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
        self._digester = digester
        self._ledger_id = ledger_id
        self.entry_ids = entry_ids
        self._bodies: dict[EntryId, bytes] = {}
        self._verified: Sequence[bytes] | None = None  # all entries in order, once they are read
        self.last_add_confirmed = INVALID_ENTRY_ID  # the highest that an entry has carried
        self._orders = replica_orders(schedule, start_index, avoid, near)
        self._tried_first = schedule.write_quorum_size if parallel else 1
        self._tried: dict[int, int] = {}  # replicas tried, for entries that needed further ones
        self._failures: dict[int, int] = {}  # how many of those have failed
        self._errors: dict[int, BookKeeperError] = {}
        self.error: BookKeeperError | None = None
        self.failed_entry_id = -1  # the entry that caused `error`
        self.digest_mismatches: list[tuple[BookieIndex, EntryId]] = []

    @property
    def done(self) -> bool:
        """Whether all entries were read or `error` is set."""
        return self._verified is not None or self.error is not None

    def verified(self) -> Sequence[bytes]:
        """Return the entries in order, for `Digester.unpack`. The read must have succeeded."""
        assert self._verified is not None
        return self._verified

    def start(self) -> Groups:
        """Return the initial reads: one replica of each entry, or all replicas with `parallel`."""
        first = [order[: self._tried_first] for order in self._orders]
        indexes = dict.fromkeys(chain.from_iterable(first))
        return {index: ids for index in indexes if (ids := ids_on(index, first, self.entry_ids))}

    def record_response(
        self, index: BookieIndex, entry_ids: Sequence[EntryId], responses: Sequence[bytes | BookKeeperError]
    ) -> Groups:
        """Process a bookie's entry or error for each of `entry_ids`, and return the follow-up reads."""
        if self.done:
            return {}
        invalid, lac = self._digester.verify_batch(self._ledger_id, entry_ids, responses)
        self.last_add_confirmed = max(self.last_add_confirmed, EntryId(lac))
        if len(entry_ids) == len(responses) == len(self.entry_ids) and not invalid:
            self._verified = cast("Sequence[bytes]", responses)  # a batch stays in its receive buffer
            return {}
        groups: Groups = {}
        received = dict(zip(entry_ids, responses, strict=True))
        for entry_id in map(entry_ids.__getitem__, invalid):
            response = received.pop(entry_id)
            if entry_id not in self._bodies and self.error is None:
                error = self._digester.error_of(response, self._ledger_id, entry_id)
                if isinstance(error, DigestMatchError):
                    self.digest_mismatches.append((index, entry_id))
                self._fail(entry_id, error, groups)
        self._bodies |= cast(dict[EntryId, bytes], received)
        if len(self._bodies) == len(self.entry_ids):
            self._verified = [*map(self._bodies.__getitem__, self.entry_ids)]
        return groups

    def _fail(self, entry_id: EntryId, error: BookKeeperError, groups: Groups) -> None:
        self._errors[entry_id] = first_error(self._errors.get(entry_id), error)
        self._failures[entry_id] = self._failures.get(entry_id, 0) + 1
        if self._failures[entry_id] < self._tried.get(entry_id, self._tried_first):
            return  # a read of another replica is still in flight
        if not self._try_next_replica(entry_id, groups):
            self.error, self.failed_entry_id = self._errors[entry_id], entry_id

    def _try_next_replica(self, entry_id: EntryId, groups: Groups) -> bool:
        order = self._orders[entry_id % len(self._orders)]
        tried = self._tried.get(entry_id, self._tried_first)
        if tried == len(order):
            return False
        self._tried[entry_id] = tried + 1
        groups.setdefault(order[tried], []).append(entry_id)
        return True

    def speculate(self, *delayed: int) -> Groups:
        """Return speculative reads of the next replica for the entries that have no response yet.

        The responses of the `delayed` positions only wait for the network, so their entries are left alone.
        """
        groups: Groups = {}
        if not self.done:
            for entry_id in self.entry_ids:
                if entry_id not in self._bodies and entry_id not in self._failures:
                    order = self._orders[entry_id % len(self._orders)]
                    if order[self._tried.get(entry_id, self._tried_first) - 1] not in delayed:
                        self._try_next_replica(entry_id, groups)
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
