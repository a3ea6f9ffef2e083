"""`bkctl autorecovery replicate`: re-replicates ledgers immediately, and waits for the result."""

from collections import Counter
from typing import Annotated

import typer

from bkctl.cli import quantities
from bkctl.cli.arguments import LedgerArguments
from bkctl.cli.confirm import confirm_change, preview
from bkctl.cli.context import metadata_uri_to_change, open_admin
from bkctl.cli.dry_run import predict_failures
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import is_dry_run
from bkctl.cli.progress import open_ended_progress
from bkctl.cli.render import Column
from bkctl.cli.shared.id_lists import listed_ledgers
from bkctl.cli.shared.impact import assess_impact
from bkctl.cli.shared.replica_moves import IgnoreSpace, live_row_writer
from bkctl.cli.traits import Traits
from bkctl.errors import BkctlError, MetadataUnreachableError
from bkctl.runtime.text import count_of, first_of
from bkctl.types import LedgerId

_SHOWN = 5  # ledgers in a prompt

_STATES = ("restored", "whole", "gone", "busy", "failed")
_COLUMNS = [Column("ledger_id"), Column("state", words=_STATES), Column("error")]


@Traits(changes=True, prompts=True, columns=lambda: _COLUMNS)
def replicate(
    ledgers: LedgerArguments,
    rate: Annotated[
        float | None,
        typer.Option(
            "--rate",
            click_type=quantities.byte_rate(1),
            metavar="SIZE/s",
            help="Limit copying to this many bytes per second. Default: no limit.",
        ),
    ] = None,
    ignore_space: IgnoreSpace = False,
) -> None:
    """Re-replicate ledgers now, and wait for the result: `bkctl autorecovery replicate 42`.

    `bkctl autorecovery list -o name | bkctl autorecovery replicate -`
    `bkctl autorecovery replicate 42 43 --rate 50000000`

    It does the work of a replication worker, under the ledger's lock, even if autorecovery is off or the
    ledger is not marked. If it is interrupted, the markers stay and workers continue.

    An open ledger that has lost a bookie is closed, unless its writer replaces the bookie or adds entries
    within 30 s. The command therefore asks for confirmation.

    Exit code 7: some ledgers could not be re-replicated; else 9: a worker holds some of them, or a writer
    continues without a lost bookie.
    """
    wanted = listed_ledgers(ledgers, "ReplicationResultList")
    states = run(_replicate(metadata_uri_to_change(), wanted, rate or 0, ignore_space), busy=True)
    if states["failed"]:
        raise typer.Exit(ExitCode.INTEGRITY)
    if states["busy"]:
        raise typer.Exit(ExitCode.PARTIAL)
    if len(wanted) == 1 and states["gone"]:
        raise typer.Exit(ExitCode.NOT_FOUND)


async def _replicate(
    uri: str, wanted: list[LedgerId], bytes_per_s: float, ignore_space: bool
) -> Counter[str]:
    states = Counter[str]()
    async with open_admin(uri) as admin:
        if is_dry_run() and len(wanted) == 1:  # among several ledgers, a deleted one is no error
            predict_failures((await assess_impact(uri, wanted)).missing, 1)
        plan = await admin.plan_replication(wanted)
        closing = f", and fences and closes {len(plan.closing):,} open ones" if plan.closing else ""
        fenced = set(plan.closing)
        preview(
            f"copies any missing replicas of {count_of(len(wanted), 'ledger')}{closing}",
            (f"ledger {each}{', which is open and may be fenced' * (each in fenced)}" for each in wanted),
        )
        await _confirm_closing(uri, plan.closing)
        with open_ended_progress("re-replicating") as update:
            writer = live_row_writer("ReplicationResultList", _COLUMNS)

            def write(ledger_id: LedgerId, outcome: str, error: BkctlError | None) -> None:
                states[str(outcome)] += 1
                reason = None if error is None else str(error)
                writer.write([{"ledger_id": ledger_id, "state": str(outcome), "error": reason}])
                writer.flush()
                update(states.total(), f"of {count_of(len(wanted), 'ledger')}")

            result = await admin.replicate(
                plan, bytes_per_second=bytes_per_s, ignore_space=ignore_space, on_ledger=write
            )
            writer.end()
    if result.unfinished:
        raise MetadataUnreachableError(
            "the connection to the metadata store broke, which released the replication locks; try again"
        )
    return states


async def _confirm_closing(uri: str, closing: list[LedgerId]) -> None:
    """Ask for confirmation if writers may be fenced. Raises RefusedError."""
    if closing:
        confirm_change(
            f"fences and closes open ledgers with a lost bookie, unless their writers are active:"
            f" {first_of(closing, _SHOWN)}{(await assess_impact(uri, closing)).users}"
        )
