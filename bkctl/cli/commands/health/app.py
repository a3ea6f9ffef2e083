"""`bkctl health`: reports the problems of a cluster."""

import enum
import sys
from collections.abc import Iterator
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bkctl.cli.app import single_command
from bkctl.cli.commands.health import incidents
from bkctl.cli.context import metadata_uri
from bkctl.cli.event_loop import run
from bkctl.cli.options import global_options
from bkctl.cli.render import Column, Row, emit, is_for_people, screen_limit
from bkctl.cli.rows.options import has_row_options, warn_unused
from bkctl.cli.shared.health_report import (
    HealthReport,
    build_report,
    stopped_bookies,
    unreachable_problem,
)
from bkctl.cli.traits import CLUSTER_OPTIONS, Ignored, Traits
from bkctl.errors import (
    BadInputError,
    BkctlError,
    MetadataLostError,
    MetadataMigrationError,
    MetadataUnreachableError,
)
from bkctl.runtime.advice import readdress
from bkctl.runtime.text import escape_lines, first_of, one_line
from bkctl.runtime.timestamps import iso_time, now_ms

if TYPE_CHECKING:
    from bkctl.monitoring.snapshot import Problem, Snapshot

app = single_command()

_SUBJECTS_SHOWN = 3  # in a table cell


class Format(enum.StrEnum):
    """The output formats of `health --format`."""

    NAGIOS = "nagios"
    PROM = "prom"


def _subjects_text(subjects: list[str]) -> str:
    return first_of(subjects, screen_limit(_SUBJECTS_SHOWN)) or "-"


_CHECK_OPTIONS = ("--detail", "--format", "--mute", "--unmute", "--no-ledgers")
_COLUMNS = [
    Column("code"),
    Column("severity", words=("info", "warning", "error")),
    Column("count"),
    Column("subjects", text=_subjects_text),
    Column("text"),
    Column("next", wide=True),
    Column("muted", wide=True),
    Column("muted_until", wide=True),
    Column("last_resort", wide=True),
    Column("action", wide=True),
]
_CODE_COLUMNS = [Column("code"), Column("severity"), Column("meaning"), Column("next")]


@app.command()
@Traits(
    watch=True,
    columns=lambda: _COLUMNS,
    checks_health=True,
    ignores=[
        Ignored(*_CHECK_OPTIONS, beside=("--codes", "--explain")),
        Ignored(*CLUSTER_OPTIONS, beside="--codes"),
        Ignored("--codes", beside="--explain"),
        Ignored("--detail", beside="--format"),
    ],
)
def health(
    detail: Annotated[
        bool, typer.Option("--detail", help="Print a row for each problem, including the informational ones.")
    ] = False,
    form: Annotated[
        Format | None,
        typer.Option(
            "--format", help="nagios: one line, and exit code 0, 1, 2 or 3; prom: metrics for Prometheus."
        ),
    ] = None,
    mute: Annotated[
        list[str] | None,
        typer.Option(
            "--mute",
            metavar="CODE[=DURATION]",
            help="Ignore this code for 30m, 4h, 2d or until --unmute, in later calls too. Repeatable.",
        ),
    ] = None,
    unmute: Annotated[
        list[str] | None,
        typer.Option("--unmute", metavar="CODE", help="Stop ignoring this code. Repeatable."),
    ] = None,
    no_ledgers: Annotated[
        bool,
        typer.Option(
            "--no-ledgers", help="Skip the ledger metadata scan, for large clusters and frequent checks."
        ),
    ] = False,
    codes: Annotated[bool, typer.Option("--codes", help="List all codes, and exit.")] = False,
    explain: Annotated[
        str | None, typer.Option("--explain", metavar="CODE", help="Explain a code, and exit.")
    ] = None,
) -> None:
    """Report the problems of a cluster: `bkctl health`.

    `bkctl health --detail -o json`
    `bkctl health --explain DISK_NEARLY_FULL`
    `bkctl health --mute GC_PAUSED=2h`
    `bkctl health --format nagios --timeout 8`
    `bkctl health --format prom > bkctl.prom`

    Exit code 0: healthy; 10: errors; 11: warnings only; 6: the metadata store is unreachable.

    The command takes one snapshot, which lasts a few seconds, and changes nothing. A bookie is unreachable
    after two probes of 3 s; with --timeout, each probe gets a sixth of that time instead. For a bookie
    without an admin service or HTTP, only responsiveness and disk space are checked.
    """
    if form is not None and global_options().output is not None:
        raise BadInputError("--format and -o exclude each other")
    if codes or explain is not None:
        _emit_explanations(explain)
        return
    if form is not None:
        warn_unused("with --format")
    if form is Format.NAGIOS:
        raise typer.Exit(_nagios(mute or [], unmute or [], no_ledgers=no_ledgers))
    report = _report(mute or [], unmute or [], no_ledgers=no_ledgers)
    if form is Format.PROM:
        from bkctl.cli.shared.health_formats import prometheus_text

        text = prometheus_text(report)
        sys.stdout.write(escape_lines(text) if sys.stdout.isatty() else text)
    elif is_for_people() and not (detail or has_row_options()):
        if _is_only_stopped(report):
            sys.stdout.write(f"{one_line(str(report.stopped))}\n")
        else:
            incidents.print_incidents(report)
    else:
        rows = list(_rows(report, detail=detail))
        for_people = global_options().output is None and not global_options().columns
        if rows or not for_people or has_row_options():
            emit("HealthProblemList", rows, _COLUMNS)
        incidents.summarize(report)
        if for_people:
            incidents.note_next_steps(report, detail=detail)
    raise typer.Exit(report.exit_code)


def _is_only_stopped(report: HealthReport) -> bool:
    """Return whether all bookies are stopped on this machine, and that is the cause of all problems."""
    snapshot, stopped = report.snapshot, report.stopped
    if snapshot is None or stopped is None or not stopped.are_all(snapshot):
        return False
    return all(stopped.explain(problem, snapshot) for problem in report.problems)


def _emit_explanations(code: str | None) -> None:
    from bkctl.monitoring.health_codes import EXPLANATIONS, explain_code

    rows: Iterator[Row] = (
        {
            "code": each.code,
            "severity": each.severity.value,
            "meaning": each.meaning if code is None else readdress(each.meaning),
            "next": each.general_command
            if code is None
            else str(each.next_for("") or each.explaining_command),
        }
        for each in (EXPLANATIONS.values() if code is None else [explain_code(code)])
    )
    emit("HealthCodeList", rows, _CODE_COLUMNS)


def _nagios(mute: list[str], unmute: list[str], *, no_ledgers: bool) -> int:
    """Print one status line for any outcome, and return one of the four plugin exit codes."""
    from bkctl.cli.shared.health_formats import NAGIOS_UNKNOWN, nagios_line

    try:
        line, code = nagios_line(_report(mute, unmute, no_ledgers=no_ledgers))
    except (BkctlError, OSError) as error:  # a TimeoutError is an OSError
        why = " ".join(str(error).split()) or "no answer in time (--timeout)"
        line, code = f"BOOKKEEPER UNKNOWN - {why.replace('|', '/')}", NAGIOS_UNKNOWN
    sys.stdout.write(f"{one_line(line)}\n")
    return code


def _report(mute: list[str], unmute: list[str], *, no_ledgers: bool) -> HealthReport:
    from bkctl.cli.cluster_check import reached_instance_id
    from bkctl.cli.shared.health_mutes import change_mutes, parse_mutes, read_mutes
    from bkctl.cli.shared.snapshots import take_snapshot

    uri, time_ms = metadata_uri(), now_ms()
    changes = parse_mutes(mute, unmute, time_ms)
    snapshot: Snapshot | None = None
    try:
        snapshot = run(take_snapshot(ledgers=not no_ledgers))
    except (MetadataUnreachableError, MetadataLostError, MetadataMigrationError) as error:
        unreachable = unreachable_problem(error)
    finally:  # the session has shown which cluster the mutes are for
        if changes:
            change_mutes(uri, reached_instance_id(), changes, time_ms)
    mutes = read_mutes(uri, reached_instance_id(), time_ms)
    if snapshot is None:
        return build_report(None, (unreachable,), mutes)
    return replace(build_report(snapshot, snapshot.problems, mutes), stopped=stopped_bookies(snapshot))


def _rows(report: HealthReport, *, detail: bool) -> Iterator[Row]:
    """Yield a row for each code, or for each problem with `detail`. Muted codes come last."""
    for problems in (report.problems, report.muted):
        groups: dict[str, list[Problem]] = {}
        for problem in problems:
            groups.setdefault(problem.code, []).append(problem)
        for group in groups.values():
            for some in [[problem] for problem in group] if detail else [group]:
                yield _row(some, report)


def _row(problems: "list[Problem]", report: HealthReport) -> dict[str, Any]:
    from bkctl.monitoring.advice import suggest_last_resort
    from bkctl.monitoring.health_codes import EXPLANATIONS

    first = problems[0]  # the most severe
    step, text = report.next_step(first), first.text
    if any(problem.text != text for problem in problems):
        text = f"{first.subject or 'the first'}: {text}; the others differ, see --detail"
    muted_until = report.mutes.get(first.code if first.code in report.mutes else first.cause)
    return {
        "code": first.code,
        "severity": first.severity.value,
        "count": len(problems),
        "subjects": list(dict.fromkeys(problem.subject for problem in problems if problem.subject)),
        "text": text,
        "next": str(step.command or EXPLANATIONS[first.code].explaining_command),
        "muted": first.is_muted(report.mutes),
        "muted_until": None if muted_until is None else iso_time(muted_until),
        "last_resort": suggest_last_resort(first, report.snapshot, report.stopped),
        "action": step.action or None,
    }
