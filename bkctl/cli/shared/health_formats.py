"""Renders a health report as a status line for Nagios-compatible systems, or as Prometheus metrics.

Source: Monitoring Plugins Development Guidelines (output, performance data, return codes); Prometheus text
exposition format 0.0.4.
"""

from collections import Counter
from typing import TYPE_CHECKING

from bkctl.admin.metrics.exposition import MetricsText
from bkctl.monitoring.health_checks import DISK_ERROR_RATIO, DISK_WARNING_RATIO
from bkctl.monitoring.planned import is_planned
from bkctl.monitoring.snapshot import Problem, Snapshot
from bkctl.monitoring.under_replication import under_replicated
from bkctl.runtime.text import count_of

if TYPE_CHECKING:
    from bkctl.cli.shared.health_report import HealthReport

NAGIOS_UNKNOWN = 3

_CONDITIONS = ("rw", "ro", "down", "lost")
_STATES = {"ok": 0, "degraded": 1, "unhealthy": 2}
_NAGIOS_WORDS = ("OK", "WARNING", "CRITICAL")
_NAGIOS_PROBLEMS_MAX = 5  # in one line
_NAGIOS_TEXT_MAX = 120  # characters per problem


def nagios_line(report: "HealthReport") -> tuple[str, int]:
    """Return the line without a newline, and the plugin's exit code."""
    code = _STATES[report.state] if report.reachable else 2
    words = "; ".join(_nagios_words(problem) for problem in report.problems[:_NAGIOS_PROBLEMS_MAX])
    more = len(report.problems) - _NAGIOS_PROBLEMS_MAX
    if more > 0:
        words += f"; and {more} more"
    snapshot = report.snapshot
    if not words and snapshot is not None:
        words = count_of(snapshot.count("rw"), "writable bookie")
    performance = "" if snapshot is None else " ".join(_performance(snapshot))
    line = f"BOOKKEEPER {_NAGIOS_WORDS[code]} - {words or 'the metadata store cannot be reached'}"
    return f"{line} | {performance}" if performance else line, code


def _nagios_words(problem: Problem) -> str:
    words = " ".join(f"{problem.code} {problem.subject} {problem.text}".split()).replace("|", "/")
    return words if len(words) <= _NAGIOS_TEXT_MAX else words[: _NAGIOS_TEXT_MAX - 1] + "…"


def _performance(snapshot: Snapshot) -> list[str]:
    """Format the performance data as 'label'=value[unit];[warn];[crit];[min];[max], omitting unknowns."""
    found = []
    if snapshot.membership.value is not None:
        found += [f"bookies_{word}={snapshot.count(word)};;;0" for word in _CONDITIONS]
    used = [b.space.value.used_ratio for b in snapshot.bookies if b.space.value is not None]
    if used:
        warning, error = DISK_WARNING_RATIO * 100, DISK_ERROR_RATIO * 100
        found.append(f"disk_used_max={max(used) * 100:.1f}%;{warning:g};{error:g};0;100")
    if (lacking := under_replicated(snapshot)) is not None:
        found.append(f"underreplicated_ledgers={lacking.ledgers};0;;0")
    counts = snapshot.counts.value
    if counts is not None and counts.complete:
        found += [f"ledgers={counts.ledgers};;;0", f"ledgers_damaged={counts.damaged};;0;0"]
    return found


def prometheus_text(report: "HealthReport") -> str:
    """Render the report as `bkctl_health_*` gauges, omitting unknown values."""
    out = MetricsText()
    out.gauge("bkctl_health_metadata_reachable", int(report.reachable))
    out.gauge("bkctl_health_status", _STATES[report.state] if report.reachable else 2)
    by_severity = Counter(problem.severity.value for problem in report.problems)
    for severity in ("error", "warning", "info"):
        out.gauge("bkctl_health_problems", by_severity[severity], {"severity": severity})
    for problems, muted in ((report.problems, "false"), (report.muted, "true")):
        labels_seen = {(p.code, p.severity.value, p.subject): p for p in problems}
        for (code, severity, subject), problem in labels_seen.items():
            labels = {"code": code, "severity": severity, "subject": subject, "muted": muted}
            if report.snapshot is not None and is_planned(problem, report.snapshot):
                labels["planned"] = "true"
            out.gauge("bkctl_health_problem", 1, labels)
    if report.snapshot is not None:
        _write_snapshot(out, report.snapshot)
    return out.text()


def _write_snapshot(out: MetricsText, snapshot: Snapshot) -> None:
    out.gauge("bkctl_health_taken_timestamp_seconds", snapshot.taken_ms / 1000)
    if snapshot.membership.value is not None:
        for word in _CONDITIONS:
            out.gauge("bkctl_health_bookies", snapshot.count(word), {"condition": word})
    for bookie in snapshot.bookies:
        labels = {"bookie_id": bookie.bookie_id}
        is_up = bookie.condition in ("rw", "ro")
        out.gauge("bkctl_health_bookie_up", int(is_up), labels)
        until_ms = 0 if bookie.maintenance is None else bookie.maintenance.until_ms
        out.gauge("bkctl_health_bookie_maintenance_end_timestamp_seconds", until_ms / 1000, labels)
        if is_up and bookie.space.value is not None:
            out.gauge("bkctl_health_bookie_disk_total_bytes", bookie.space.value.total_bytes, labels)
            out.gauge("bkctl_health_bookie_disk_free_bytes", bookie.space.value.free_bytes, labels)
    if (lacking := under_replicated(snapshot)) is not None:
        out.gauge("bkctl_health_underreplicated_ledgers", lacking.ledgers)
    # 0 means that the count is a lower bound, or unknown.
    out.gauge("bkctl_health_underreplicated_ledgers_complete", int(lacking is not None and lacking.complete))
    for name, size_bytes in snapshot.space_forecast.figures().items():
        out.gauge(f"bkctl_health_{name}", size_bytes)
    if (absorbs_loss := snapshot.space_forecast.absorbs_loss) is not None:
        out.gauge("bkctl_health_absorbs_loss", int(absorbs_loss))
    replication = snapshot.replication.value
    if replication is not None:
        out.gauge("bkctl_health_replication_enabled", int(replication.enabled))
        out.gauge("bkctl_health_auditor_present", int(replication.auditor is not None))
    counts = snapshot.counts.value
    if counts is not None:
        out.gauge("bkctl_health_ledgers_complete", int(counts.complete))
    if counts is not None and counts.complete:
        by_state = {"open": counts.open, "in_recovery": counts.in_recovery, "closed": counts.closed}
        for state, count in (
            by_state | {"importing": len(counts.importing), "damaged": counts.damaged}
        ).items():
            out.gauge("bkctl_health_ledgers", count, {"state": state})
