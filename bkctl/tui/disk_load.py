"""Describes what occupies a disk, and what a bookie's requests are waiting for."""

from collections.abc import Mapping

from rich.text import Text

from bkctl.monitoring.disk_health import classify_bottleneck
from bkctl.monitoring.snapshot import BookieStatistics, Bottleneck, DiskLoad, Severity
from bkctl.tui import numbers
from bkctl.tui.palette import Palette
from bkctl.tui.panel import pairs

_SHOWN_SHARE_MIN = 0.005


def bottleneck_text(bottleneck: Bottleneck, palette: Palette) -> Text:
    """Name a bottleneck, such as `flush /data/ledgers`."""
    is_warning = classify_bottleneck(bottleneck)[1] is Severity.WARNING
    name = f"{bottleneck.resource.replace('_', ' ')} {bottleneck.path}".rstrip()
    return Text(name, palette.warning if is_warning else palette.text)


def is_saturated(statistics: BookieStatistics | None, path: str) -> bool:
    return statistics is not None and any(
        each.saturated and each.path == path for each in statistics.bottlenecks
    )


def held_reads_ratio(statistics: BookieStatistics) -> float:
    """Return the largest share of the time for which a disk's scheduler has held clients' reads back."""
    return max((each.load.held.get("read", 0.0) for each in statistics.directories if each.load), default=0.0)


def load_lines(load: DiskLoad, palette: Palette) -> list[Text]:
    """Return two lines: the shares of the disk's time, and its rates."""
    time = _shares(load.busy) or "idle"
    if held := _shares(load.held):
        time += f"; held back: {held}"
    writes = f"{numbers.size(load.written_bytes_per_second)}/s"
    if load.bandwidth_bytes_per_second is not None:
        writes += f" of {numbers.size(load.bandwidth_bytes_per_second)}/s"
    if load.operation_ms is not None:
        writes += f", {numbers.milliseconds(load.operation_ms)} ms per operation"
    if load.waited_ratio >= _SHOWN_SHARE_MIN:
        writes += f"; adds wait {numbers.percent(load.waited_ratio)}"
    return pairs(palette, ("time", time), ("writes", writes))


def _shares(shares: Mapping[str, float]) -> str:
    return ", ".join(
        f"{name.replace('_', ' ')} {numbers.percent(share)}"
        for name, share in sorted(shares.items(), key=lambda each: (-each[1], each[0]))
        if share >= _SHOWN_SHARE_MIN
    )
