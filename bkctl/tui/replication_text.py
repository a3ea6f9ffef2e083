"""Formats the under-replicated ledger count, the remaining time and the state of autorecovery."""

from rich.text import Text

from bkctl.monitoring.repair_rate import remaining_ms, repair_rate
from bkctl.monitoring.snapshot import Replication
from bkctl.monitoring.under_replication import repair_start, under_replicated
from bkctl.tui import numbers
from bkctl.tui.frame import Frame
from bkctl.tui.palette import Palette


def under_replicated_text(frame: Frame, palette: Palette) -> Text:
    """Format the number of under-replicated ledgers, in red if there are any."""
    found = under_replicated(frame.snapshot)
    if found is None:
        return Text("unknown", palette.muted)
    style = palette.error if found.ledgers else palette.ok
    noun = "ledger" if found.ledgers == 1 and found.complete else "ledgers"
    return Text(f"{numbers.whole(found.ledgers)}{'' if found.complete else '+'} {noun}", style)


def time_remaining_text(frame: Frame, replication: Replication) -> str:
    """Format the estimated remaining time and the rate, such as `3m20s at 12.5/s`, or the wait before it."""
    repairs = frame.snapshot.space_forecast.repairs
    if repairs.missing_bytes and repairs.missing_bytes + repairs.no_target_bytes >= repairs.needed_bytes:
        return f"needs {numbers.size(repairs.missing_bytes)} more"
    if not replication.mark_count:
        return repair_start(frame.snapshot) or "-"
    blocked = sum(bool(marker.obstacle) for marker in replication.marks)
    if blocked and blocked == len(replication.marks):
        return "blocked"
    rate, others = repair_rate(frame.history), f"{blocked:,} blocked" if blocked else ""
    if not rate or not (replication.running and replication.enabled):
        return others or "-"
    left = numbers.span(remaining_ms(replication.mark_count - blocked, rate))
    estimate = f"{'' if replication.complete else 'over '}{left} at {numbers.count(rate)}/s"
    return f"{estimate}, {others}" if others else estimate


def space_fact(frame: Frame, palette: Palette) -> tuple[str, Text]:
    """Return a label and the space for the pending repairs, or else for the loss of the fullest bookie."""
    forecast = frame.snapshot.space_forecast
    label, need = (
        ("to copy", forecast.repairs) if forecast.repairs.needed_bytes else ("next loss", forecast.loss)
    )
    if need is None:
        return label, Text("-", palette.muted)
    size = f"{numbers.size(need.needed_bytes)}{'' if forecast.complete else '+'}"
    if need.missing_bytes:
        return label, Text(f"{size}, {numbers.size(need.missing_bytes)} short", palette.warning)
    if need.no_target_bytes:
        return label, Text(f"{size}, no spare", palette.warning)
    if need.no_source_bytes and need is forecast.loss:
        return label, Text(f"{numbers.size(need.no_source_bytes)} would be lost", palette.warning)
    return label, Text(f"{size}, fits", palette.ok) if forecast.complete else Text(size, palette.muted)


def autorecovery_text(frame: Frame, replication: Replication, palette: Palette) -> Text:
    """Format the state of autorecovery, which is `on` only if it is both running and enabled."""
    store = frame.snapshot.store.value
    if not replication.running:
        return Text("not running" if replication.enabled else "off, not running", palette.error)
    if store is not None and store.migration_text:
        return Text("stopped by migration", palette.error)
    if replication.enabled:
        return Text("on", palette.ok)
    if replication.switched_off_ms is None:
        return Text("disabled", palette.warning)
    return Text(f"off for {numbers.span(frame.now_ms - replication.switched_off_ms)}", palette.warning)
