"""Decides which marked ledger a worker takes next. It performs no I/O; times are seconds on one clock.

Invariants:

1. A ledger that could not be re-replicated waits, longer after each failure. New ledgers go first.
2. Two workers rarely compete for a ledger, because each starts at a random one. From there it takes
   neighbouring ids, whose entries are also neighbours on the disks of their bookies.
3. No step handles more than one group of ledgers, even if a million are marked and all of them fail.
4. Ledgers of a lower rank go first. They also get a head start, so that they claim their space before others.
5. A ledger that lacked space counts as new as soon as it fits, and only for as long as it does.
6. A ledger that lacked a replacement may skip attempts, but only for the length of the longest back-off.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, NamedTuple

from bkctl.autorecovery.worker.ranking import Rank
from bkctl.autorecovery.worker.space_budget import Shortage
from bkctl.quorum.fragments import failed_ledger_backoff_ms
from bkctl.runtime.sharded_dict import ShardedDict
from bkctl.types import BookieId, LedgerId

_HEAD_START_S = 1.0


class _Attempt(NamedTuple):
    """The last attempt at a ledger.

    `failures` counts consecutive ones. `hurries` is the number of back-off resets at that time, and
    `scan_number` the last scan in which the ledger was marked. Attempts may be skipped until `skips_until_s`.
    """

    failures: int
    why: str
    not_before_s: float
    hurries: int
    scan_number: int
    shortages: Sequence[Shortage]
    skips_until_s: float


class ReplicationQueue:
    """Hands out each ledger at most once per scan. A scan is `begin`, any number of `add`, and `end`."""

    def __init__(
        self,
        wait_s_max: float,
        shuffle: Callable[[list[Any]], None],
        has_space: Callable[[Sequence[Shortage]], bool],
    ) -> None:
        self.in_progress: set[LedgerId] = set()
        self._wait_ms_max = int(wait_s_max * 1000)
        self.awaited: dict[tuple[BookieId, int], Shortage] = {}  # the smallest shortage on each pool
        self.next_due_s = math.inf  # when a scan of the same markers and locks would hand out more
        self._shuffle = shuffle
        self._has_space = has_space
        self._taken: tuple[Rank, float] = (0, False), 0.0  # the last rank, and the end of its head start
        self._tried = ShardedDict[_Attempt]()
        self._hurries = 0
        self._scans = 0  # finished scans
        self._scanning = False
        self._cleaned = 0  # parts of `_tried`
        self._next: list[tuple[Rank, list[LedgerId]]] = []  # non-empty groups, taken from the end
        self._now_s = 0.0  # this and the next three belong to the current scan
        self._others: Collection[LedgerId] = ()
        self._new: list[tuple[Rank, list[LedgerId]]] = []
        self._again: list[tuple[Rank, list[LedgerId]]] = []

    @property
    def is_empty(self) -> bool:
        return not self._next

    def begin(self, now_s: float, others: Collection[LedgerId] = ()) -> None:
        """Start a scan of all markers. Other workers hold the locks of `others`."""
        self._now_s, self._others = now_s, others
        self._new, self._again, self._scanning = [], [], True
        self.awaited, self.next_due_s = {}, math.inf

    def due(self, marked: Collection[LedgerId]) -> list[LedgerId]:
        """Return those of the marked ledgers that this scan will hand out."""
        free = (i for i in marked if i not in self.in_progress and i not in self._others)
        return [i for i in free if self._is_due(i)]

    def skippable(self, marked: Collection[LedgerId]) -> list[LedgerId]:
        """Return the due ledgers that need no attempt if they still lack a replacement."""
        return [
            ledger_id
            for ledger_id in self.due(marked)
            if (tried := self._known(ledger_id))
            and tried.hurries == self._hurries
            and self._now_s < tried.skips_until_s
        ]

    def skip(self, ledger_id: LedgerId) -> None:
        """Extend the back-off of a ledger from `skippable`, as if another attempt had failed."""
        if (tried := self._known(ledger_id)) is not None:
            until_s = min(self._now_s + self._backoff_s(tried.failures), tried.skips_until_s)
            self._tried[ledger_id] = tried._replace(failures=tried.failures + 1, not_before_s=until_s)

    def _backoff_s(self, failures: int) -> float:
        return failed_ledger_backoff_ms(failures, self._wait_ms_max) / 1000

    def add(self, marked: Collection[LedgerId], ranks: Mapping[LedgerId, Rank]) -> None:
        """Add marked ledgers to the scan. Only those in `ranks` are handed out."""
        due, groups = self.due(ranks), defaultdict[tuple[bool, Rank], list[LedgerId]](list)
        self._shuffle(due)
        for ledger_id in sorted(due, key=lambda each: (each < due[-1], each), reverse=True):
            groups[self._not_before_s(ledger_id) is None, ranks[ledger_id]].append(ledger_id)
        for (is_new, rank), group in groups.items():
            (self._new if is_new else self._again).append((rank, group))
        for ledger_id in marked:
            if (tried := self._known(ledger_id)) is not None:
                self._tried[ledger_id] = tried._replace(scan_number=self._scans + 1)
                self._await(tried.shortages)
                if tried.not_before_s > self._now_s:
                    self.next_due_s = min(self.next_due_s, tried.not_before_s)
        self._clean()

    def end(self) -> None:
        """Finish the scan, and forget the ledgers that are no longer marked."""
        for groups in (self._new, self._again):
            self._shuffle(groups)
            groups.sort(key=lambda group: group[0], reverse=True)
        self._next = self._again + self._new
        self._scans, self._scanning = self._scans + 1, False
        self._clean()

    def _known(self, ledger_id: LedgerId) -> _Attempt | None:
        """Return the last attempt, or None if there was none or the last scan found no marker."""
        tried = self._tried.get(ledger_id)
        return None if tried is None or tried.scan_number < self._scans else tried

    def _not_before_s(self, ledger_id: LedgerId) -> float | None:
        """Return the end of the ledger's back-off, or None if it has none."""
        tried = self._known(ledger_id)
        if tried is None or tried.hurries < self._hurries or self._has_space(tried.shortages):
            return None
        return tried.not_before_s

    def _is_due(self, ledger_id: LedgerId) -> bool:
        return (self._not_before_s(ledger_id) or 0) <= self._now_s

    def _await(self, shortages: Sequence[Shortage]) -> None:
        for each in shortages:
            key = each.bookie_id, each.pool
            if key not in self.awaited or each.size_bytes < self.awaited[key].size_bytes:
                self.awaited[key] = each

    def _clean(self) -> None:
        """Free the forgotten attempts of one shard."""
        part = self._tried.parts[self._cleaned % len(self._tried.parts)]
        for ledger_id in [i for i, tried in part.items() if tried.scan_number < self._scans]:
            del part[ledger_id]
        self._cleaned += 1

    def must_pause(self, now_s: float) -> bool:
        """Return whether the next ledger must wait for the head start of more urgent ones."""
        rank, until_s = self._taken
        return now_s < until_s and bool(self._next) and self._next[-1][0] > rank

    def take(self, now_s: float) -> LedgerId | None:
        """Return a ledger of the next group, or None. Report back with `refused`, `leave` or `failed`."""
        if not self._next:
            return None
        rank, group = self._next[-1]
        # A ledger may have lost its space to other copies, or may have been taken during the scan.
        while group and (group[-1] in self.in_progress or not self._is_due(group[-1])):
            group.pop()
        ledger_id = group.pop() if group else None
        if not group:
            self._next.pop()
        if ledger_id is not None:
            self.in_progress.add(ledger_id)
            self._taken = rank, now_s + _HEAD_START_S
        return ledger_id

    def refused(self, ledger_id: LedgerId) -> None:
        """Record that another worker took the ledger's lock first."""
        self.next_due_s = 0
        self.in_progress.discard(ledger_id)

    def leave(self, ledger_id: LedgerId, until_s: float | None = None) -> None:
        """Record that the ledger is done, or that it waits for its writer until `until_s`."""
        self.in_progress.discard(ledger_id)
        self._tried.pop(ledger_id, None)
        if until_s is not None:
            self._note(ledger_id, 0, "", until_s)

    def failed(
        self,
        ledger_id: LedgerId,
        why: str,
        now_s: float,
        shortages: Sequence[Shortage],
        *,
        may_skip: bool = False,
    ) -> tuple[float, bool]:
        """Record a failure. Return the back-off, and whether the reason differs from the last one."""
        self.in_progress.discard(ledger_id)
        before = self._known(ledger_id)
        count = before.failures if before else 0
        wait_s = self._backoff_s(count)
        skips_until_s = now_s + self._wait_ms_max / 1000 if may_skip else 0
        self._note(ledger_id, count + 1, why, now_s + wait_s, shortages, skips_until_s)
        self._await(shortages)
        return wait_s, before is None or why != before.why

    def _note(
        self,
        ledger_id: LedgerId,
        failures: int,
        why: str,
        not_before_s: float,
        shortages: Sequence[Shortage] = (),
        skips_until_s: float = 0,
    ) -> None:
        scan_number = self._scans + self._scanning
        self._tried[ledger_id] = _Attempt(
            failures, why, not_before_s, self._hurries, scan_number, shortages, skips_until_s
        )
        self.next_due_s = min(self.next_due_s, not_before_s)

    def reset_backoff(self) -> None:
        """End all back-offs, because failed ledgers may succeed now."""
        self._hurries += 1
