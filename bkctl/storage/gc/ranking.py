"""Orders entry logs by what their compaction frees for each byte copied, and groups them. Performs no I/O."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import takewhile
from typing import NamedTuple

from bkctl.storage.gc.log_usage import LogUsage

_SOURCES_MAX = 256  # per compaction; each source needs a marker file
_SOURCE_LOGS_MAX = 4  # their size in full logs, because nothing is freed until all have been read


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


def below(ranked: Iterable[Candidate], ratio: float) -> Iterable[Candidate]:
    """Yield the leading candidates whose live share is below `ratio`."""
    return takewhile(lambda candidate: candidate.ratio < ratio, ranked)


def group_sources(
    ranked: Iterable[Candidate], ratio: float, log_bytes: int, has_space_for: Callable[[int], bool]
) -> Iterator[list[int]]:
    """Group the logs below `ratio` in their order, so that the live entries of a group fit into one log."""
    group: list[Candidate] = []
    live_bytes = total_bytes = 0
    for candidate in below(ranked, ratio):
        usage = candidate.usage
        is_large = total_bytes >= _SOURCE_LOGS_MAX * log_bytes or len(group) == _SOURCES_MAX
        if group and (is_large or live_bytes + usage.live_bytes > log_bytes):
            if _is_worthwhile(group, ratio):
                yield [each.log_id for each in group]
            group, live_bytes, total_bytes = [], 0, 0
        if has_space_for(live_bytes + usage.live_bytes):  # otherwise a smaller log may still fit
            group.append(candidate)
            live_bytes += usage.live_bytes
            total_bytes += usage.total_bytes
    if _is_worthwhile(group, ratio):
        yield [each.log_id for each in group]


def _is_worthwhile(chosen: Sequence[Candidate], ratio: float) -> bool:
    """Reject a log that is only small and has nothing to merge with, because its copy would be as small."""
    return len(chosen) > 1 or any(candidate.usage.ratio < ratio for candidate in chosen)
