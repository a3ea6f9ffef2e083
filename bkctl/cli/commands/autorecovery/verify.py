"""`bkctl autorecovery verify`: checks marked ledgers again, and reports their missing replicas."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.arguments import parse_ledger_ids
from bkctl.cli.confirm import note
from bkctl.cli.context import metadata_uri, open_admin
from bkctl.cli.dry_run import metadata_uri_to_plan
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import is_dry_run
from bkctl.cli.progress import open_ended_progress
from bkctl.cli.render import Column, Row
from bkctl.cli.shared.id_lists import report_empty_list
from bkctl.cli.shared.replica_moves import live_row_writer
from bkctl.cli.traits import Traits
from bkctl.runtime.text import count_of
from bkctl.types import LedgerId

if TYPE_CHECKING:
    from bkctl.operations import ReplicationCheck

_STATES = ("whole", "incomplete", "gone", "unknown")


def missing_text(missing: Sequence[Row]) -> str:
    """Format missing replicas for a table: `b1:3181 is lost (120 entries), b2:3181 lacks 3 entries`."""
    return ", ".join(map(_of_bookie, missing)) or "-"


def _of_bookie(lacks: Row) -> str:
    entries = count_of(lacks["entries"], "entry")
    return (
        f"{lacks['bookie_id']} is lost ({entries})"
        if lacks["lost"]
        else f"{lacks['bookie_id']} lacks {entries}"
    )


_COLUMNS = [
    Column("ledger_id"),
    Column("state", words=_STATES),
    Column("missing", text=missing_text),
    Column("cleared"),
    Column("error"),
]


@Traits(changes=True, columns=lambda: _COLUMNS, changes_if=lambda arguments: arguments["clear_healthy"])
def verify(
    ledgers: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[LEDGER...]", help="Ledger ids; - reads them from stdin. Default: all marked ledgers."
        ),
    ] = None,
    bookie: Annotated[
        str | None,
        typer.Option("--bookie", metavar="BOOKIE", help="Check all ledgers of this bookie, marked or not."),
    ] = None,
    clear_healthy: Annotated[
        bool, typer.Option("--clear-healthy", help="Remove the markers of fully replicated ledgers.")
    ] = False,
) -> None:
    """Check ledgers that are marked as under-replicated, and show what each lacks.

    `bkctl autorecovery verify`
    `bkctl autorecovery verify --clear-healthy`
    `bkctl autorecovery verify 42 -o json`

    It asks the bookies of each ledger which entries they have, and changes nothing. An obsolete marker is
    harmless; --clear-healthy removes it after the same check that the auditor runs. Markers for placement
    violations stay. `bkctl ledger verify` also reads the entries and compares them.

    Exit code 7: ledgers are incomplete; else 9: some could not be checked; 3: the bookie, or the only ledger
    named, does not exist.
    """
    wanted = parse_ledger_ids(ledgers) if ledgers else None
    if wanted == [] and bookie is None:
        report_empty_list("MarkedLedgerVerificationList")
        return
    clear = clear_healthy and not is_dry_run()
    uri = metadata_uri_to_plan() if clear_healthy else metadata_uri()
    states = run(_verify(uri, wanted, bookie, clear), busy=True)
    if clear_healthy and not clear:
        note("dry run: --clear-healthy removes the markers of the ledgers that lack no replica")
    summary = ", ".join(f"{states[state]:,} {state}" for state in _STATES if states[state])
    count = states.total()
    nothing = "no ledger is marked" if bookie is None else f"{bookie} has no ledgers"
    note(f"{count_of(count, 'ledger')}: {summary}" if summary else nothing)
    if states["incomplete"]:
        raise typer.Exit(ExitCode.INTEGRITY)
    if states["unknown"]:
        raise typer.Exit(ExitCode.PARTIAL)
    if wanted is not None and len(wanted) == 1 and states["gone"]:
        raise typer.Exit(ExitCode.NOT_FOUND)


async def _verify(uri: str, wanted: list[LedgerId] | None, bookie: str | None, clear: bool) -> Counter[str]:
    states = Counter[str]()
    async with open_admin(uri) as admin:
        with open_ended_progress("checking ledgers") as update:
            writer = live_row_writer("MarkedLedgerVerificationList", _COLUMNS)

            def write(checks: "list[ReplicationCheck]") -> None:
                states.update(check.state for check in checks)
                writer.write([asdict(check) for check in checks])
                writer.flush()
                update(states.total(), f"checked, {states['incomplete']:,} incomplete")

            await admin.check_replication(wanted, bookie=bookie, clear_markers=clear, on_batch=write)
            writer.end()
    return states
