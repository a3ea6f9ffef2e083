"""`bkctl ledger replicas`: shows which bookie has which entries of a ledger."""

import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bkctl.cli.arguments import LedgerRange, PasswordFile, parse_ledger_range, read_password
from bkctl.cli.commands.ledger.read import RangeArgument
from bkctl.cli.confirm import note
from bkctl.cli.context import metadata_uri
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import Output, global_options
from bkctl.cli.render import Column, Row, emit, screen_limit
from bkctl.cli.rows.options import has_row_options
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError, NoSuchEntryError, ReadError
from bkctl.formats.loss_record import LossRecord
from bkctl.runtime.connection_errors import describe_unresponsive
from bkctl.runtime.text import format_range, strip_bookie_prefix

if TYPE_CHECKING:
    from bkctl.inspection.facts import Replica, ReplicaSurvey

_RANGES_SHOWN = 4


def _ranges_text(ranges: list[list[int]]) -> str:
    limit = screen_limit(_RANGES_SHOWN)
    texts = [format_range(first, last) for first, last in ranges[:limit]]
    return ",".join(texts) + (f",… ({len(ranges)})" if len(ranges) > limit else "") or "-"


_COLUMNS = [
    Column("bookie_id"),
    Column("segment"),
    Column("state"),
    Column("expected"),
    Column("present"),
    Column("missing"),
    Column("missing_ranges", text=_ranges_text),
    Column("lac"),
    Column("fenced"),
    Column("beyond"),
    Column("given_up", wide=True),
    Column("registered", wide=True),
    Column("error", wide=True),
]
_GAP_COLUMNS = [
    Column("ledger_id"),
    Column("segment"),
    Column("bookie_id"),
    Column("first_entry_id"),
    Column("last_entry_id"),
    Column("entries"),
]


@Traits(calls_bookies=True)
def replicas(
    ledger: RangeArgument,
    missing: Annotated[
        bool, typer.Option("--missing", help="Show only missing replicas, with one row for each range.")
    ] = False,
    heatmap: Annotated[
        bool,
        typer.Option("--heatmap", help="Draw a map with one line per bookie and entries from left to right."),
    ] = False,
    read: Annotated[
        bool,
        typer.Option("--read", help="If a bookie cannot list its entries, read them one by one."),
    ] = False,
    password_file: PasswordFile = None,
) -> None:
    """Show which bookie has which entries: `bkctl ledger replicas 42`.

    `bkctl ledger replicas 42:0-999 --missing`
    `bkctl ledger replicas 42 --heatmap`
    `bkctl ledger replicas 42 --read -o json`

    Each row covers one segment on one bookie, with the expected entries, the present entries and the missing
    ranges. A range includes only the entries that belong on the bookie: if it should have two of every three
    entries, 0-8 means six entries. All entries of a closed ledger count. In an open ledger, only those up to
    the last add confirmed count, and `beyond` is the number of later ones. The state "not_told" means that
    the bookie responds but cannot list its entries, like Apache BookKeeper with DbLedgerStorage; --read then
    reads them one by one. `fenced` is known only for bkctl bookies, from their admin service.

    Exit code 7: replicas are missing; 9: some bookies did not report; 6: none did.
    """
    if missing and heatmap:
        raise BadInputError("--missing and --heatmap are mutually exclusive")
    wanted = parse_ledger_range(ledger)
    survey = run(_survey(metadata_uri(), wanted, read_password(password_file), one_by_one=read), busy=read)
    if heatmap:
        _emit_heat_map(survey)
    elif missing:
        emit("LedgerGapList", _gap_rows(survey), _GAP_COLUMNS, empty="no replica is missing")
    else:
        emit("LedgerReplicaList", (_row(survey, replica) for replica in survey.replicas), _COLUMNS)
    code = _exit_code(survey)
    if code:
        raise typer.Exit(code)


async def _survey(
    uri: str, wanted: LedgerRange, password: bytes | None, *, one_by_one: bool
) -> "ReplicaSurvey":
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.inspection import replicas as inspection

    async with await BookKeeper.connect(uri) as client:
        survey = await inspection.survey_replicas(
            client,
            wanted.ledger_id,
            wanted.first,
            wanted.last,
            password=password,
            one_by_one=one_by_one,
        )
    end = survey.last_entry_id
    beyond = wanted.first if wanted.last is None else wanted.last
    if beyond > max(end, 0) or (wanted.last is not None and end < 0):
        if not _end_known(survey):
            raise ReadError(f"ledger {wanted.ledger_id}: no bookie reports which entries are confirmed")
        raise NoSuchEntryError(
            f"ledger {wanted.ledger_id} has no confirmed entry {beyond}; the last one is {end}"
        )
    return survey


def _row(survey: "ReplicaSurvey", replica: "Replica") -> Row:
    status = survey.statuses[replica.bookie_id]
    reported = replica.found is not None
    return {
        "ledger_id": survey.ledger_id,
        "segment": survey.metadata.segments[replica.segment].first_entry_id,
        "bookie_id": replica.bookie_id,
        "state": _state(survey, replica),
        "registered": status.registered,
        "expected": replica.expected,
        "present": replica.expected - (replica.missing or 0) - replica.unknown - replica.given_up
        if reported
        else None,
        "missing": replica.missing,
        "given_up": replica.given_up if reported else None,
        "missing_ranges": [[gap.first, gap.last] for gap in replica.gaps] if reported else None,
        "lac": status.lac,
        "fenced": status.fenced,
        "beyond": replica.beyond if reported else None,
        "error": replica.error or status.error,
    }


def _state(survey: "ReplicaSurvey", replica: "Replica") -> str:
    if replica.missing:
        return "missing"
    if replica.found is not None and not replica.unknown:
        return "ok"
    return "unreachable" if survey.statuses[replica.bookie_id].response == "silent" else "not_told"


def _gap_rows(survey: "ReplicaSurvey") -> Iterator[Row]:
    for replica in survey.replicas:
        for gap in replica.gaps:
            yield {
                "ledger_id": survey.ledger_id,
                "segment": survey.metadata.segments[replica.segment].first_entry_id,
                "bookie_id": replica.bookie_id,
                "first_entry_id": gap.first,
                "last_entry_id": gap.last,
                "entries": gap.entries,
            }


def _exit_code(survey: "ReplicaSurvey") -> int:
    """Return the exit code, and print notes about what the rows do not show."""
    for replica in survey.replicas:
        if replica.found is not None and replica.found.cut:
            note(
                f"{replica.bookie_id} has more than {len(replica.gaps):,} gaps: all replicas are counted, "
                "but the later gaps are not listed; specify a range of entries"
            )
    for text in LossRecord.of(survey.metadata).explain_all(survey.last_entry_id):
        note(f"ledger {survey.ledger_id}: {text}")
    unreported = survey.unreported
    if unreported:
        note(
            describe_unresponsive(
                {
                    replica.bookie_id: strip_bookie_prefix(replica.error, replica.bookie_id)
                    for replica in unreported
                }
            )
        )
    end_known = _end_known(survey)
    if not end_known:
        note(f"no bookie of the last ensemble reports what is confirmed after entry {survey.last_entry_id}")
    if survey.missing:
        return ExitCode.INTEGRITY
    if not unreported and end_known:
        return ExitCode.DONE
    reported = any(replica.expected and replica.found is not None for replica in survey.replicas)
    return ExitCode.PARTIAL if reported else ExitCode.UNREACHABLE


def _end_known(survey: "ReplicaSurvey") -> bool:
    ensemble = survey.metadata.last_segment.ensemble
    return survey.metadata.closed or any(survey.statuses[b].lac is not None for b in ensemble)


def _emit_heat_map(survey: "ReplicaSurvey") -> None:
    from bkctl.cli.commands.ledger import heat_map

    views = heat_map.views(survey)
    if global_options().output in (None, Output.TABLE, Output.WIDE) and not has_row_options():
        sys.stdout.writelines(f"{line}\n" for line in heat_map.lines(survey, views))
        return
    rows: list[dict[str, Any]] = [
        {
            "ledger_id": survey.ledger_id,
            "bookie_id": view.bookie_id,
            "bucket_entries": heat_map.bucket_entries(survey.last_entry_id),
            "expected": list(view.expected),
            "present": None if view.present.value is None else list(view.present.value),
        }
        for view in views
    ]
    columns = ("bookie_id", "ledger_id", "bucket_entries", "expected", "present")
    emit("LedgerHeatMap", rows, [Column(key) for key in columns])
