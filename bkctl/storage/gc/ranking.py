"""Orders entry logs by what their compaction frees for each byte copied, and groups them. Performs no I/O."""

import heapq
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import takewhile
from typing import NamedTuple

from bkctl.storage.gc.log_usage import LogUsage

_SOURCES_MAX = 256  # per compaction; each source needs a marker file
_SOURCE_LOGS_MAX = 4  # their size in full logs, because nothing is freed until all have been read
_MERGED_LOGS_MIN = 4
_MERGE_GROWTH_MIN = 1.5  # of its largest source, so that a byte is copied only a logarithmic number of times


class Candidate(NamedTuple):
    """A log that may be compacted. `ratio` is its live share, as it is compared with a threshold."""

    ratio: float
    log_id: int
    usage: LogUsage


def rank(logs: Mapping[int, LogUsage], target_bytes: int = 0) -> list[Candidate]:
    """Order the logs that have garbage by their live share.

    The share of a log below `target_bytes` is computed against that size, so that small logs are merged.
    """
    return sorted(
        Candidate(usage.live_bytes / max(usage.total_bytes, target_bytes, 1), log_id, usage)
        for log_id, usage in logs.items()
        if usage.ratio < 1
    )


def smallest(logs: Mapping[int, LogUsage]) -> list[Candidate]:
    """Return as many of the smallest logs as one compaction can merge, ascending by size."""
    log_ids = heapq.nsmallest(_SOURCES_MAX, logs, key=lambda log_id: logs[log_id].total_bytes)
    return [Candidate(logs[log_id].ratio, log_id, logs[log_id]) for log_id in log_ids]


def group_small(
    ascending: Iterable[Candidate], small_bytes: float, has_space_for: Callable[[int], bool]
) -> list[int]:
    """Return the logs below `small_bytes` that are worth merging into one, or an empty list."""
    group: list[int] = []
    count = total_bytes = 0
    for _, log_id, usage in ascending:
        total_bytes += usage.total_bytes
        if usage.total_bytes >= small_bytes or not has_space_for(total_bytes):
            break
        group.append(log_id)
        if len(group) >= _MERGED_LOGS_MIN and total_bytes >= _MERGE_GROWTH_MIN * usage.total_bytes:
            count = len(group)
    return sorted(group[:count])


def below(ranked: Iterable[Candidate], ratio: float) -> Iterable[Candidate]:
    """Yield the leading candidates whose live share is below `ratio`."""
    return takewhile(lambda candidate: candidate.ratio < ratio, ranked)


def group_sources(
    ranked: Iterable[Candidate], ratio: float, log_bytes: int, has_space_for: Callable[[int], bool]
) -> Iterator[list[int]]:
    """Group the logs below `ratio` in their order, so that the live entries of a group fit into one log."""
    group: list[Candidate] = []
    live_bytes = stored_bytes = total_bytes = 0
    for candidate in below(ranked, ratio):
        usage = candidate.usage
        is_large = total_bytes >= _SOURCE_LOGS_MAX * log_bytes or len(group) == _SOURCES_MAX
        if group and (is_large or stored_bytes + usage.stored_bytes > log_bytes):
            if _is_worthwhile(group, ratio):
                yield [each.log_id for each in group]
            group, live_bytes, stored_bytes, total_bytes = [], 0, 0, 0
        if has_space_for(live_bytes + usage.live_bytes):  # otherwise a smaller log may still fit
            group.append(candidate)
            live_bytes += usage.live_bytes
            stored_bytes += usage.stored_bytes
            total_bytes += usage.total_bytes
    if _is_worthwhile(group, ratio):
        yield [each.log_id for each in group]


def _is_worthwhile(chosen: Sequence[Candidate], ratio: float) -> bool:
    """Reject a log that is only small and has nothing to merge with, because its copy would be as small."""
    return len(chosen) > 1 or any(candidate.usage.ratio < ratio for candidate in chosen)
