"""`bkctl gc`: predicts a bookie's garbage collection from the files on its disks."""

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli import quantities
from bkctl.cli.app import CommandGroup
from bkctl.cli.confirm import note
from bkctl.cli.progress import counting_progress
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.shared.bookie_options import StorageOptions
from bkctl.cli.shared.offline_files import find_file
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError
from bkctl.runtime.advice import Command
from bkctl.runtime.text import format_bytes

if TYPE_CHECKING:
    from bkctl.cli.shared.known_ledgers import KnownLedger
    from bkctl.offline.directories import BookieDirectories
    from bkctl.offline.gc_report import GcThresholds, LogUsageReport

app = CommandGroup("Control garbage collection, or see why an entry log is kept.")
app.commands_of("bkctl.cli.commands.gc.online", "status", "run", "pause", "resume")
app.commands_of("bkctl.cli.commands.gc.store_rollback", "accept-store", "release")

_LogArgument = Annotated[
    str | None, typer.Argument(metavar="[LOG]", help="Only this log: 26 (decimal), 0x1a, 1a.log or a path.")
]
_Minor = Annotated[
    float | None,
    typer.Option(
        "--minor",
        click_type=quantities.RATIO,
        metavar="RATIO",
        help="Use this as minorCompactionThreshold (default: 0.2).",
    ),
]
_Major = Annotated[
    float | None,
    typer.Option(
        "--major",
        click_type=quantities.RATIO,
        metavar="RATIO",
        help="Use this as majorCompactionThreshold (default: 0.8).",
    ),
]

_LOG_COLUMNS = [
    Column("log_id"),
    Column("name"),
    Column("entry_bytes", text=format_bytes),
    Column("live_bytes", text=format_bytes),
    Column("usage", text=lambda usage: f"{usage:.1%}"),
    Column("live_ledgers"),
    Column("waits_for"),
    Column("reason"),
    Column("bucket", wide=True),
    Column("ledgers", wide=True),
    Column("size_bytes", wide=True, text=format_bytes),
    Column("path", wide=True),
]
_LEDGER_COLUMNS = [
    Column("ledger_id"),
    Column("bytes"),
    Column("share", text=lambda s: f"{s:.1%}"),
    Column("alive"),
    Column("owner"),
]
_STEP_COLUMNS = [
    Column("step"),
    Column("threshold"),
    Column("logs"),
    Column("reclaimed_bytes", text=format_bytes),
    Column("copied_bytes", text=format_bytes),
    Column("new_logs"),
    Column("copied_per_reclaimed", text=lambda ratio: f"{ratio:.2f}"),
]


@app.command("explain")
def explain(log: _LogArgument = None, *, local: StorageOptions) -> None:
    """Show why each entry log is kept, and which step would reclaim it.

    `bkctl gc explain -c bk_server.conf`
    `bkctl gc explain 1a.log -c bk_server.conf`

    `usage` is the fraction of the entry bytes that is live. The file may be larger; see -o wide.

    With LOG, the command lists the ledgers in that log, largest first. The log is kept because of its live
    ledgers, which are those in the bookie's index. If such a ledger has been deleted from the metadata store,
    the next garbage collection deletes it here. `owner` comes from the ledger's metadata.

    The prediction assumes a complete index. The bookie also keeps the logs of ledgers that the index lost.
    """
    from bkctl.cli.shared.known_ledgers import known_ledgers

    if local.conf is None and not local.ledgers:
        bookie = [log] if log is not None and ":" in log else []
        raise BadInputError(
            "this command reads a bookie's files: run it on that machine with -c FILE or -l DIR; for a "
            f"remote bookie, use '{Command('gc status', *bookie)}'"
        )
    directories = local.directories()
    path = None if log is None else find_file(log, "log", directories.ledgers or None, "-l")
    reports = _reports(directories, _thresholds(local.conf, None, None), path)
    if path is None:
        emit("GcLogList", [_log_row(report) for report in reports], _LOG_COLUMNS)
        return
    if not reports:
        raise BadInputError(f"{path} is not in a ledger directory of this bookie")
    row = _log_row(reports[0])
    note(f"{path}: {row['usage']:.1%} of {row['entry_bytes']} bytes are live; {row['reason']}")
    known = known_ledgers(local.conf, [*reports[0].live_ledgers]) or {}
    emit("GcLogLedgerList", _ledger_rows(reports[0], known), _LEDGER_COLUMNS)


@app.command("simulate")
@Traits(cluster=False, timeout=True)
def simulate(local: StorageOptions, minor: _Minor = None, major: _Major = None) -> None:
    """Show what a garbage collection with other thresholds would free and copy.

    `bkctl gc simulate -c bk_server.conf --major 0.5`

    Each kind of compaction is simulated as if it were the only one. A threshold of 0 disables it.
    """
    from bkctl.offline import gc_report

    directories = local.directories()
    thresholds = _thresholds(local.conf, minor, major)
    steps = gc_report.simulate(_reports(directories, thresholds, None), thresholds)
    rows: list[Row] = [
        {
            "step": step.name,
            "threshold": step.ratio,
            "logs": step.logs,
            "reclaimed_bytes": step.reclaimed_bytes,
            "copied_bytes": step.copied_bytes,
            "new_logs": step.new_logs,
            "copied_per_reclaimed": step.copied_bytes / step.reclaimed_bytes
            if step.reclaimed_bytes
            else None,
        }
        for step in steps
    ]
    emit("GcSimulation", rows, _STEP_COLUMNS)


def _thresholds(conf: Path | None, minor: float | None, major: float | None) -> "GcThresholds":
    """Return the given thresholds, or else the configured ones, or else the defaults."""
    from bkctl.config.bookie import load_bookie_settings
    from bkctl.config.fields import nominal
    from bkctl.offline.gc_report import GcThresholds

    settings = load_bookie_settings(conf, {})
    log_bytes = settings.entry_log_bytes_max if settings.compaction_of_small_logs else 0
    ratios = (settings.minor_compaction_ratio, nominal(settings.major_compaction_ratio))
    intervals_s = (
        nominal(settings.minor_compaction_interval_s),
        nominal(settings.major_compaction_interval_s),
    )
    found = [ratio if interval_s > 0 else 0 for ratio, interval_s in zip(ratios, intervals_s, strict=True)]
    return GcThresholds(
        found[0] if minor is None else minor,
        found[1] if major is None else major,
        settings.entry_log_bytes_max,
        log_bytes,
    )


def _reports(
    directories: "BookieDirectories", thresholds: "GcThresholds", only: Path | None
) -> "list[LogUsageReport]":
    from bkctl.offline import gc_report
    from bkctl.offline.entry_logs import log_files

    if not directories.ledgers:
        raise BadInputError("no ledger directories specified; use -c FILE or -l DIR")
    stored = gc_report.stored_ledgers(directories)
    logs = log_files(directories.ledgers)
    in_use = bool(directories.users())
    reports = []
    with counting_progress("reading", "entry logs", len(logs) if only is None else 1) as counted:
        for report in gc_report.explain(logs, stored, thresholds, in_use=in_use, only=only):
            reports.append(report)
            counted(len(reports), len(reports))
    return reports


def _log_row(report: "LogUsageReport") -> Row:
    usage = report.usage
    return {
        "log_id": report.log.log_id,
        "name": report.log.path.name,
        "size_bytes": report.log.space_bytes,
        "live_bytes": usage.live_bytes,
        "usage": usage.ratio,
        "live_ledgers": len(report.live_ledgers),
        "waits_for": report.verdict.value,
        "reason": _reason(report),
        "bucket": report.bucket,
        "ledgers": len(report.ledger_bytes),
        "entry_bytes": usage.total_bytes,
        "path": str(report.log.path),
    }


def _reason(report: "LogUsageReport") -> str:
    from bkctl.offline.gc_report import LogVerdict

    match report.verdict:
        case LogVerdict.DEAD:
            return "it has no live ledger, so the next garbage collection deletes it"
        case LogVerdict.MINOR:
            return "its usage is so low that the next minor compaction rewrites it"
        case LogVerdict.MAJOR:
            return "the next major compaction rewrites it"
        case LogVerdict.ALIVE:
            return "its usage is too high for a compaction"
        case LogVerdict.OPEN:
            return "the bookie writes to it, so it is not collected until it is full or the bookie restarts"
        case LogVerdict.DAMAGED:
            return f"corrupt, and therefore kept: {report.error}"


def _ledger_rows(report: "LogUsageReport", known: "Mapping[int, KnownLedger]") -> list[Row]:
    total_bytes = report.usage.total_bytes
    by_size = sorted(report.ledger_bytes.items(), key=lambda item: (-item[1], item[0]))
    return [
        {
            "ledger_id": ledger_id,
            "bytes": size_bytes,
            "share": size_bytes / total_bytes,
            "alive": ledger_id in report.live_ledgers,
            "owner": known[ledger_id].owner if ledger_id in known else None,
        }
        for ledger_id, size_bytes in by_size
    ]
