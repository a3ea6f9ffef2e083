"""Summarizes the cluster's capacity, ledgers, re-replication and scrubbing for the overview."""

from rich.text import Text

from bkctl.formats.scrub import PAUSED
from bkctl.tui import numbers
from bkctl.tui.disk_usage import fullest
from bkctl.tui.frame import Frame, disk_bar
from bkctl.tui.panel import pairs
from bkctl.tui.replication_text import autorecovery_text, time_remaining_text, under_replicated_text

_NAME_WIDTH = 8


def fact_lines(frame: Frame, width: int) -> list[Text]:
    """Render one line for each fact."""
    palette, snapshot = frame.palette, frame.snapshot
    running = [bookie for bookie in snapshot.bookies if bookie.condition in ("rw", "ro")]
    spaces, usage = [b.space.value for b in running if b.space.value is not None], fullest(running)
    used, full = (None, False) if usage is None else (usage.ratio, usage.full)
    total, free = sum(s.total_bytes for s in spaces), sum(s.free_bytes for s in spaces)
    counts, replication = snapshot.counts.value, snapshot.replication.value
    facts: list[tuple[str, Text | str]] = [
        ("fullest", disk_bar(used, width - _NAME_WIDTH - 1, palette, full=full)),
        ("free", f"{numbers.size(free)} of {numbers.size(total)}" if total else "-"),
        ("ledgers", _ledgers(frame)),
    ]
    if counts is not None:
        counted = Text(f"{numbers.size(counts.closed_bytes)}", palette.text)
        facts.append(("closed", counted.append(f", counted {frame.age(snapshot.counts)} ago", palette.muted)))
    facts += _replication(frame)
    if replication is not None:
        facts.append(("auditor", replication.auditor or Text("none", palette.muted)))
    facts += _scrub(frame)
    return pairs(palette, *facts, name_width=_NAME_WIDTH)


def fact_line(frame: Frame, width: int) -> Text:
    """Render the most important facts in one line, for a screen that has no space for `fact_lines`."""
    line = Text()
    for name, value in [*_replication(frame), ("ledgers", _ledgers(frame)), *_scrub(frame)]:
        fact = Text.assemble("  " if line else "", (f"{name} ", frame.palette.muted), value)
        if not line or line.cell_len + fact.cell_len <= width:
            line.append_text(fact)
    return line


def _ledgers(frame: Frame) -> Text:
    palette, reading = frame.palette, frame.snapshot.counts
    counts = reading.value
    if reading.error is not None:
        return Text(frame.error_text(reading), palette.error)
    if counts is None:
        return Text("counting …", palette.muted)
    more = "" if counts.complete else "+"
    recovering = f", {counts.in_recovery:,} in recovery" if counts.in_recovery else ""
    text = Text(f"{counts.ledgers:,}{more}", palette.text)
    return text.append(f" ({counts.open:,} open{recovering})", palette.muted)


def _scrub(frame: Frame) -> list[tuple[str, Text]]:
    """Return the worst scrub status of all bookies, or nothing if none of them scrubs."""
    palette = frame.palette
    found = [b.scrub for b in frame.snapshot.bookies if b.scrub is not None and b.condition != "lost"]
    if not found:
        return []
    if unrepaired := sum(scrub.unrepaired_entries for scrub in found):
        return [("scrub", Text(f"✗ {unrepaired:,} unrepaired", palette.error))]
    if failed := sum(bool(scrub.error) for scrub in found):
        return [("scrub", Text(f"✗ failed on {failed} of {len(found)}", palette.error))]
    if paused := sum(scrub.state == PAUSED for scrub in found):
        return [("scrub", Text(f"paused on {paused} of {len(found)}", palette.warning))]
    style = palette.warning if any(scrub.overdue for scrub in found) else palette.text
    if waiting := sum(not scrub.last_pass_ms for scrub in found):
        return [("scrub", Text(f"no pass yet on {waiting} of {len(found)}", style))]
    oldest_ms = min(scrub.last_pass_ms for scrub in found)
    return [("scrub", Text(f"oldest pass {numbers.span(frame.now_ms - oldest_ms)} ago", style))]


def _replication(frame: Frame) -> list[tuple[str, Text]]:
    palette, reading = frame.palette, frame.snapshot.replication
    replication = reading.value
    if reading.error is not None:
        return [("repairs", Text(frame.error_text(reading), palette.error))]
    if replication is None:
        return [("repairs", Text("loading …", palette.muted))]
    pending = under_replicated_text(frame, palette)
    if (remaining := time_remaining_text(frame, replication)) != "-":
        pending.append(f", {remaining}", palette.muted)
    return [("pending", pending), ("repairs", autorecovery_text(frame, replication, palette))]
