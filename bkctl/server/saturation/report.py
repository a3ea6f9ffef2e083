"""Describes the load of a disk, and explains a verdict with its remedy. All views show these texts."""

from collections.abc import Mapping
from typing import NamedTuple

from bkctl.runtime.text import format_short_bytes
from bkctl.server.saturation.rule import Resource, Totals, Verdict

_SHOWN_SHARE_MIN = 0.05
_RIVAL_SHARE_MIN = 0.25
_RIVAL_REMEDIES = {
    "read": "reduce the reads of backlogs",
    "warm_read": "reduce the reads of backlogs",
    "repair": "limit replicationRateByBytes",
    "compaction": "free space or limit the compaction rate",
    "scrub": "pause the scrub",
}


class DiskLoad(NamedTuple):
    """The recent use of a directory's disk, with the fields of the admin service's message."""

    busy: Mapping[str, float]
    held: Mapping[str, float]
    written_bytes_per_s: float
    waited_share: float
    bandwidth_bytes_per_s: float | None
    operation_ms: float | None


class Bottleneck(NamedTuple):
    """A resource that limits the bookie, with the fields of the admin service's message."""

    resource: Resource
    path: str
    saturated: bool
    text: str
    remedy: str


def explain(
    resource: Resource, path: str, verdict: Verdict, recent: Totals, load: DiskLoad | None
) -> Bottleneck:
    """Describe a resource for which adds wait."""
    saturated = verdict is Verdict.SATURATED
    waits = f"wait {recent.share(recent.waited_s):.0%} of the time for"
    name = f"the flush of {path}" if resource is Resource.FLUSH else f"the journal in {path}"
    if resource is Resource.THROTTLE:
        text = f"adds {waits} the garbage collector, which throttles them while a disk is nearly full"
        remedy = "delete ledgers, enlarge the disk or add bookies"
    elif resource is Resource.MEMORY:
        text = f"requests {waits} connection memory"
        remedy = "give the bookie more memory, or keep fewer large requests in flight"
    elif saturated:
        busy = load.busy if load else {}
        symptom = waits if recent.share(recent.waited_s) >= _SHOWN_SHARE_MIN else _early_symptom(recent)
        rate = format_short_bytes(recent.per_second(recent.written_bytes))
        text = f"adds {symptom} {name}, which writes {rate}/s (disk time: {_describe_shares(busy)})"
        remedy = _remedy(_busiest(busy, _RIVAL_SHARE_MIN))
    else:
        text = f"adds {waits} {name}, but not for its disk's bandwidth"
        remedy = "check the CPU, the index's disk, and whether a disk has paused"
    return Bottleneck(resource, path, saturated, text, remedy)


def explain_cpu_limit(recent: Totals, cpus: float) -> Bottleneck:
    limit = f"its CPU limit of {cpus:.3g}" if cpus else "a CPU limit that it cannot see"
    text = f"{limit} throttles it for up to {recent.share(recent.waited_s):.0%} of the time"
    return Bottleneck(Resource.CPU, "", False, text, "raise or remove that limit, or add bookies")


def explain_queued_reads(path: str, age_s: float, load: DiskLoad) -> Bottleneck:
    """Describe the reads of a directory, of which the oldest has recently waited for `age_s`."""
    text = f"reads queue for up to {age_s:,.0f} s at {path} (disk time: {_describe_shares(load.busy)})"
    return Bottleneck(Resource.READS, path, False, text, "reduce the reads of backlogs, or use a faster disk")


def _early_symptom(recent: Totals) -> str:
    """Return what adds do at a saturated disk for which no writer is paused yet."""
    if recent.queue_delay_s:
        return f"wait {1000 * recent.queue_delay_s:,.0f} ms for"
    if recent.added_bytes > recent.written_bytes:
        return f"of {format_short_bytes(recent.per_second(recent.added_bytes))}/s exceed"
    return "have recently exceeded"


def _describe_shares(busy: Mapping[str, float]) -> str:
    shown = _busiest(busy, _SHOWN_SHARE_MIN)
    return ", ".join(f"{name.replace('_', ' ')} {busy[name]:.0%}" for name in shown) or "idle"


def _busiest(busy: Mapping[str, float], share_min: float) -> list[str]:
    return sorted((name for name in busy if busy[name] >= share_min), key=lambda name: -busy[name])


def _remedy(activities: list[str]) -> str:
    """Return what would relieve a saturated disk, given its main activities, the busiest first."""
    if "journal" in activities and len(activities) > 1:
        first = ["give the journal its own disk"]
    else:
        first = [_RIVAL_REMEDIES[each] for each in activities if each in _RIVAL_REMEDIES][:1]
    return ", ".join([*first, "use a faster disk, or add bookies"])
