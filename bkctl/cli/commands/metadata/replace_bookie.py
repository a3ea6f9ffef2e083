"""`bkctl metadata replace-bookie`: replaces a bookie in all ledgers with one that has its entries."""

from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli import quantities
from bkctl.cli.confirm import confirm_change
from bkctl.cli.dry_run import metadata_uri_to_plan
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import is_dry_run
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.run_admin import run_admin
from bkctl.cli.traits import Traits
from bkctl.operations.bookies.common import parse_bookie_id
from bkctl.runtime.text import count_of
from bkctl.types import BookieId

if TYPE_CHECKING:
    from bkctl.operations.bookies.rename import ReplacementPlan, ReplacementResult

_COLUMNS = [Column("ledger_id"), Column("state"), Column("reason")]


@Traits(
    changes=True,
    prompts=True,
    dry_run="Only show which ledgers would name the new one.",
    columns=lambda: _COLUMNS,
)
def replace_bookie(
    old: Annotated[str, typer.Argument(metavar="OLD", help="A bookie that is no longer running.")],
    new: Annotated[str, typer.Argument(metavar="NEW", help="The bookie that has its disks now.")],
    rate: Annotated[
        float,
        typer.Option(
            "--rate",
            click_type=quantities.count_rate(),
            metavar="N/s",
            help="Change at most this many ledgers per second; 0: no limit.",
        ),
    ] = 0,
    limit: Annotated[
        int | None,
        typer.Option("--max-ledgers", min=1, metavar="N", help="Change at most this many ledgers."),
    ] = None,
) -> None:
    """Replace a bookie id in all ledgers, after its disks were given a new id.

    `bkctl metadata replace-bookie 10.0.0.7:3181 b7:3181 --dry-run`
    `bkctl metadata replace-bookie 10.0.0.7:3181 b7:3181 --rate 50`

    Nothing is copied: the new bookie must already have the entries, which the command checks. 'bkctl bookie
    recover' copies them instead. If the command is interrupted, run it again to resume.

    Exit code 9: some ledgers were not changed; the output says why.
    """
    from bkctl.operations.bookies.rename import require_successor

    gone, successor = parse_bookie_id(old), parse_bookie_id(new)
    require_successor(gone, successor)
    uri = metadata_uri_to_plan()
    planned = plan_replacement(uri, gone, successor, limit)
    if planned.ledgers and not is_dry_run():
        confirm_change(f"names {successor} in place of {gone} in {count_of(len(planned.ledgers), 'ledger')}")
    result = run_replacement(uri, planned, rate, dry_run=is_dry_run())
    changed = "would change" if is_dry_run() else "ok"
    rows: list[Row] = [
        {
            "ledger_id": ledger_id,
            "state": "stays" if ledger_id in result.unchanged else changed,
            "reason": result.unchanged.get(ledger_id),
        }
        for ledger_id in planned.ledgers
    ]
    emit("BookieReplacementList", rows, _COLUMNS)
    if result.unchanged:
        raise typer.Exit(ExitCode.PARTIAL)


def plan_replacement(uri: str, old: BookieId, new: BookieId, limit: int | None) -> "ReplacementPlan":
    return run_admin(
        uri, lambda admin, progress: admin.plan_replacement(old, new, limit=limit, progress=progress)
    )


def run_replacement(uri: str, plan: "ReplacementPlan", rate: float, *, dry_run: bool) -> "ReplacementResult":
    return run_admin(
        uri,
        lambda admin, progress: admin.replace_bookie(
            plan, ledgers_per_second=rate, dry_run=dry_run, progress=progress
        ),
    )
