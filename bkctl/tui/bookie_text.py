"""Describes a bookie's maintenance, scrubbing and directories in a few words."""

from rich.text import Text

from bkctl.formats.scrub import PAUSED, SCRUBBING, WAITING, ScrubStatus
from bkctl.monitoring.snapshot import Bookie, Directory, Maintenance
from bkctl.runtime.text import count_of
from bkctl.tui import numbers
from bkctl.tui.disk_usage import OUT_OF_SERVICE
from bkctl.tui.frame import Frame
from bkctl.tui.palette import Palette


def maintenance_text(frame: Frame, maintenance: Maintenance) -> Text:
    """Format a maintenance, such as `12m left: new kernel (alice@ops)`."""
    palette, left_ms = frame.palette, maintenance.left_ms(frame.snapshot.taken_ms)
    text = Text(f"{numbers.span(left_ms)} left" if left_ms else "maintenance expired", palette.warning)
    text.append(f": {maintenance.reason}" if maintenance.reason else "", palette.muted)
    return text.append(f" ({maintenance.holder})" if maintenance.holder else "", palette.muted)


def directory_state_text(directory: Directory, palette: Palette) -> Text:
    """Format the state of a directory with its reason, such as `✗ offline: Input/output error`."""
    if directory.stuck:
        age = f" {numbers.span(directory.unsynced_age_ms)}" if directory.kind == "journal" else ""
        return Text(f"✗ stuck{age}", palette.error)
    sign = "✗ " if directory.state in OUT_OF_SERVICE else ""
    reason = f": {directory.reason}" if directory.reason else ""
    return Text(f"{sign}{directory.state}{reason}", palette.of_directory(directory.state))


def scrub_text(frame: Frame, scrub: ScrubStatus | None) -> Text:
    """Format a scrub status with the most urgent part first, such as `scrubbing 42%, last pass 3d ago`."""
    palette = frame.palette
    if scrub is None:
        return Text("-", palette.muted)
    last = f"last pass {numbers.span(frame.now_ms - scrub.last_pass_ms)} ago"
    parts = [
        Text(f"✗ {scrub.unrepaired_entries:,} unrepaired" if scrub.unrepaired_entries else "", palette.error),
        Text(f"✗ {scrub.error}" if scrub.error else "", palette.error),
        _scrub_activity(scrub, palette),
        Text(
            last if scrub.last_pass_ms else "no pass yet", palette.warning if scrub.overdue else palette.text
        ),
        Text(f"{scrub.repaired_entries:,} repaired" if scrub.repaired_entries else "", palette.text),
    ]
    return Text(", ", palette.muted).join(filter(None, parts))


def _scrub_activity(scrub: ScrubStatus, palette: Palette) -> Text:
    progress = f" {numbers.percent(scrub.scanned_bytes / scrub.total_bytes)}" if scrub.total_bytes else ""
    if scrub.state == PAUSED:
        return Text(f"scrub paused{progress}", palette.warning)
    if scrub.state == WAITING:
        return Text(f"scrub waiting{progress}", palette.muted)
    return Text(f"scrubbing{progress}" if scrub.state == SCRUBBING else "", palette.muted)


def note_text(frame: Frame, bookie: Bookie) -> Text:
    """Return the most important fact about a bookie that its state and its figures do not show."""
    palette, statistics = frame.palette, bookie.current_statistics
    if bookie.maintenance is not None:
        return maintenance_text(frame, bookie.maintenance)
    if bookie.bookie_id in frame.failures.bookies:
        age = bookie.space.age_ms(frame.now_ms)
        return Text("not responding" if age is None else f"last seen {numbers.span(age)} ago", palette.error)
    if frame.snapshot.reaches_no_bookie:
        return Text("registered", palette.muted)
    if statistics is None:
        silent = bookie.statistics.error is not None or bookie.statistics.read_ms is not None
        return Text("reports no statistics" if silent else "", palette.muted)
    scrub, states = (
        statistics.scrub or ScrubStatus(),
        [directory.state for directory in statistics.directories],
    )
    offline, restoring = sum(state in OUT_OF_SERVICE for state in states), states.count("restoring")
    stuck_kinds = {directory.kind for directory in statistics.directories if directory.stuck}
    stuck = "journal" in stuck_kinds
    codes = {problem.code for problem in frame.snapshot.problems if problem.subject == bookie.bookie_id}
    notes = [
        Text(f"✗ journal stuck {numbers.span(statistics.unsynced_age_ms)}" if stuck else "", palette.error),
        Text("✗ disk stuck" if stuck_kinds - {"journal"} else "", palette.error),
        Text(f"✗ {count_of(offline, 'directory')} offline" if offline else "", palette.error),
        Text(f"✗ {scrub.unrepaired_entries:,} unrepaired" if scrub.unrepaired_entries else "", palette.error),
        Text("✗ scrub failed" if scrub.error else "", palette.error),
        Text("; ".join(statistics.readonly_reasons), palette.warning),
        Text("saturated disk" if "DISK_SATURATED" in codes else "", palette.warning),
        Text("adds throttled" if "ADDS_THROTTLED" in codes else "", palette.warning),
        Text("CPU throttled" if "CPU_THROTTLED" in codes else "", palette.warning),
        Text("reads queue" if "READS_QUEUED" in codes else "", palette.warning),
        Text("slow disk" if "DISK_SLOW" in codes else "", palette.warning),
        Text("unreliable disk" if "DISK_UNRELIABLE" in codes else "", palette.warning),
        Text(f"restoring {count_of(restoring, 'directory')}" if restoring else "", palette.warning),
        Text("adds wait" if "ADDS_WAITING" in codes else "", palette.muted),
        Text(f"{statistics.gc.compaction} compaction" if statistics.gc.compaction else "", palette.muted),
        _scrub_activity(scrub, palette),
    ]
    return next(filter(None, notes), Text())
