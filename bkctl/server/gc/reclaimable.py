"""Predicts how much garbage the planner frees by itself while a directory fills up. Performs no I/O."""

from bisect import bisect_left
from dataclasses import replace
from itertools import accumulate
from typing import NamedTuple

from bkctl.server.gc import planner
from bkctl.server.gc.policy import CompactionType, GcPolicy
from bkctl.server.gc.survey import Survey
from bkctl.storage.gc import ranking

_STALL_FACTOR = 9 / 8  # a copy waits before it reaches its limit, because it sends whole batches


class Reclaimable(NamedTuple):
    """The garbage that returns for clients, and for copies, which stop at a lower pressure.

    `repair_bytes` is `copy_bytes` together with what the ledgers in their grace period would free.
    `writer_bytes` is what writers need until the next of these periods ends by itself.
    """

    client_bytes: int = 0
    copy_bytes: int = 0
    repair_bytes: int = 0
    writer_bytes: int = 0


def predict_reclaimable(
    policy: GcPolicy, state: planner.DirectoryState, survey: Survey, writer_bytes: int = 0
) -> Reclaimable:
    """Return the garbage that compactions free without a request."""
    client_bytes = _freed_when_full(policy, state, survey)
    copy_bytes = repair_bytes = min(client_bytes, _freed_at_copy_limit(policy, state, survey))
    if (after := survey.after_deletions) is not None:
        compacted_bytes = _freed_at_copy_limit(policy, replace(state, since_deletion_s=0), after)
        repair_bytes = max(copy_bytes, survey.deleted_log_bytes + compacted_bytes)
    return Reclaimable(client_bytes, copy_bytes, repair_bytes, writer_bytes)


def _freed_when_full(policy: GcPolicy, state: planner.DirectoryState, survey: Survey) -> int:
    full = replace(state.disk, is_full=True)
    kinds = [kind for kind in CompactionType if planner.may_run(policy, state, kind)]
    ratio = max((planner.ratio_of(policy, kind, full) for kind in kinds), default=0)
    closed_bytes = sum(each.usage.garbage_bytes for each in ranking.below(survey.ranked, ratio))
    return closed_bytes + sum(usage.garbage_bytes for usage in survey.open_logs if usage.ratio < ratio)


def _freed_at_copy_limit(policy: GcPolicy, state: planner.DirectoryState, survey: Survey) -> int:
    """Follow the planner while a copy keeps the disk at its limit. A copy cannot wait for a schedule."""
    disk = state.disk
    # A journal file that is also an entry log counts as data, so the journals' space may all be free.
    usable_bytes = disk.floor_bytes + disk.journal_kept_bytes + int(_STALL_FACTOR * disk.client_bytes)
    at_limit = replace(
        state,
        disk=replace(disk, usable_bytes=usable_bytes, is_full=False),
        since_s=dict.fromkeys(CompactionType, 0),
        request=planner.Request(),
    )
    freed = [*accumulate((each.usage.garbage_bytes for each in survey.ranked), initial=0)]

    def is_left(position: int) -> bool:
        goal = planner.choose_goal(policy, replace(at_limit, garbage_bytes=freed[-1] - freed[position]))
        return goal is None or survey.ranked[position].ratio >= goal.ratio

    # The logs become denser while the threshold falls with the garbage, so the compactions end only once.
    freed_bytes = freed[bisect_left(range(len(survey.ranked)), True, key=is_left)]
    for usage in survey.open_logs:
        alone = replace(at_limit, garbage_bytes=usage.garbage_bytes)
        if planner.should_end_log(policy, alone, usage, includes_all=False):
            freed_bytes += usage.garbage_bytes
    return freed_bytes
