"""Tracks the failed bookies in a writer's ensemble.

| State | Meaning | Receives adds | Next state |
|---|---|---|---|
| tolerated | misses entries that still reach their ack quorum | yes | failed, once an entry does not |
| delayed | failed, but no pending add needs it | no | failed, with the next add |
| failed | awaits replacement | no | replacing |
| replacing | an ensemble change is in progress | no | removed, or absent without a replacement |
| absent | no replacement is available | no | reinstated, or failed again |

A failure proves nothing about the present, because the bookie may have restarted since, or only an old
connection may have been broken. An entry therefore fails only after the absent bookies that it needs have
been reinstated for it, and have failed again.

Bookies are tolerated only if ensemble changes are delayed.

Source: upstream LedgerHandle, which counts the failures of a delayed change per entry. Difference: here a
failure counts for all entries that were sent to the bookie earlier, so a change may come earlier, but never
later.
"""

from collections.abc import Collection, Mapping

from bkctl.quorum.actions import ChooseReplacements
from bkctl.quorum.ensemble import replace_bookies
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import BookieId, BookieIndex


class FailedBookies:
    """The failure state of each ensemble position. `ensemble` arguments are the current ensemble."""

    def __init__(self, schedule: RoundRobinSchedule) -> None:
        self._schedule = schedule
        self._tolerated: dict[BookieIndex, tuple[BookieId, int]] = {}  # with the last entry that it may lack
        self.delayed: dict[BookieIndex, BookieId] = {}
        self._failed: dict[BookieIndex, BookieId] = {}  # to be replaced next
        self._replacing: dict[BookieIndex, BookieId] = {}
        self.absent: dict[BookieIndex, BookieId] = {}
        self._excluded: set[BookieId] = set()  # failed during this change, so not eligible as replacements
        self._retried: set[BookieId] = set()  # reinstated as a last resort for the entry `_retried_for`
        self._retried_for: int | None = None

    def skipped_indexes(self) -> Collection[BookieIndex]:
        """Return the positions that currently receive no adds. A replacement receives what they miss."""
        if not (self.delayed or self._failed or self._replacing or self.absent):
            return ()
        return self.delayed.keys() | self._failed.keys() | self._replacing.keys() | self.absent.keys()

    def tolerate(self, index: BookieIndex, entry_id: int, ensemble: tuple[BookieId, ...], acked: int) -> bool:
        """Record that a bookie may lack every entry up to `entry_id` for which it has not responded.

        Returns whether all entries after `acked` can still reach their ack quorum.
        """
        bookie_id = ensemble[index]
        known = self._tolerated.get(index)
        if known is not None and known[0] == bookie_id:
            entry_id = max(entry_id, known[1])
        self._tolerated[index] = bookie_id, entry_id
        self._tolerated = {
            i: (b, last) for i, (b, last) in self._tolerated.items() if ensemble[i] == b and last > acked
        }
        gone = self._tolerated.keys() | self.absent.keys()
        return index not in self._tolerated or self._schedule.keeps_ack_quorum_without(gone)

    def end_tolerance(self) -> dict[BookieIndex, BookieId]:
        """Stop tolerating failures, and return the bookies that must now be replaced."""
        tolerated, self._tolerated = self._tolerated, {}
        return {index: bookie_id for index, (bookie_id, _) in tolerated.items()}

    # -- ensemble changes ------------------------------------------------------------------------

    def begin_change(self, failed: Mapping[BookieIndex, BookieId]) -> None:
        """Start an ensemble change for the bookies in `failed` and the delayed ones."""
        assert not self._failed, self._failed
        assert not self._replacing, self._replacing
        self._failed = {**self.delayed, **failed}
        self.delayed.clear()
        self.absent = {index: b for index, b in self.absent.items() if index not in self._failed}
        self._excluded.clear()

    def join_change(self, index: BookieIndex, bookie_id: BookieId) -> None:
        """Add a bookie that failed during the ensemble change."""
        if self._replacing.get(index) != bookie_id:
            self._failed[index] = bookie_id

    def choose_replacements(self, ensemble: tuple[BookieId, ...]) -> ChooseReplacements:
        """Mark the failed bookies as replacing, and return the action that chooses their replacements."""
        assert self._failed
        self._replacing |= self._failed
        self._failed.clear()
        self._excluded |= set(self._replacing.values())
        failed = {index: b for index, b in self._replacing.items() if ensemble[index] == b}
        dispensable = self._schedule.keeps_ack_quorum_without(self.absent.keys() | failed.keys())
        return ChooseReplacements(failed, frozenset(self._excluded.union(ensemble)), dispensable)

    def replaced(
        self, ensemble: tuple[BookieId, ...], chosen: Mapping[BookieIndex, BookieId]
    ) -> tuple[BookieId, ...]:
        """Return `ensemble` with the `chosen` replacements applied."""
        return replace_bookies(ensemble, self._replacing, chosen)

    def has_new_failures(self, ensemble: tuple[BookieId, ...]) -> bool:
        """Return whether more members have failed since the replacements were chosen."""
        self._failed = {i: b for i, b in self._failed.items() if ensemble[i] == b}
        return bool(self._failed)

    def end_change(self, ensemble: tuple[BookieId, ...], waiting: int | None) -> set[BookieIndex] | None:
        """End the change, and mark the members that were not replaced as absent.

        If that leaves no ack quorum, absent bookies are reinstated, each at most once for `waiting`, which is
        the first pending entry or None. Returns their positions, or None if too few are left to try.
        """
        earlier = set(self.absent.values())
        self.absent = {i: b for i, b in (self.absent | self._replacing).items() if ensemble[i] == b}
        self._replacing = {}
        if waiting is None or waiting != self._retried_for:
            self._retried, self._retried_for = set(), waiting
        untried = set(self.absent.values()) - self._retried
        # The bookies that have just failed come last, because they are the least likely to respond.
        for candidates in (set(), untried & earlier, untried):
            if self._schedule.keeps_ack_quorum_without(
                [i for i, b in self.absent.items() if b not in candidates]
            ):
                self._retried |= candidates
                return self.reinstate(candidates)
        return None

    def reinstate(self, writable: Collection[BookieId]) -> set[BookieIndex]:
        """Reinstate the absent bookies that are `writable`, and return their positions."""
        back = {index for index, bookie_id in self.absent.items() if bookie_id in writable}
        self.absent = {index: b for index, b in self.absent.items() if index not in back}
        return back
