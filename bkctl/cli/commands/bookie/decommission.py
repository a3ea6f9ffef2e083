"""`bkctl bookie decommission`: moves all replicas off a bookie, and removes it from the cluster."""

import math
import sys
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bkctl.cli.arguments import parse_ledger_range, read_words
from bkctl.cli.commands.bookie.recover import PLAN_COLUMNS, end_plan, plan_writer, write_move
from bkctl.cli.confirm import confirm_change, confirm_loss, note
from bkctl.cli.dry_run import metadata_uri_to_plan
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import GlobalOptions, Output, global_options, is_dry_run
from bkctl.cli.render import Column, RowWriter, emit, screen_limit
from bkctl.cli.run_admin import run_admin
from bkctl.cli.shared.impact import assess_impact
from bkctl.cli.shared.replica_moves import Grace, Rate, describe_fencing
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError
from bkctl.filters.quantities import parse_duration_s
from bkctl.operations.bookies.common import parse_bookie_id
from bkctl.runtime.text import count_of, format_bytes
from bkctl.types import BookieId, LedgerId

if TYPE_CHECKING:
    from bkctl.operations import BookKeeperAdmin, ProgressCallback
    from bkctl.operations.bookies.decommission import DecommissionPlan, DecommissionResult
    from bkctl.operations.bookies.evacuation import PlannedLoss
    from bkctl.operations.bookies.recover import FragmentMove

    _EntryRanges = dict[int, list[tuple[int, int | None]]]

_SHOWN = 20  # ledgers that still need the bookie, on a terminal

_COLUMNS = [
    Column("bookie_id"),
    Column("state", words=("removed", "emptied", "needed")),
    Column("moved"),
    Column("lost"),
    Column("lost_ends"),
    Column("left"),
    Column("left_bytes", text=format_bytes),
    Column("given_up", wide=True),
    Column("ledgers", wide=True, text=lambda rows: ",".join(str(row["ledger_id"]) for row in rows) or "-"),
]
_LEDGER_COLUMNS = [Column("ledger_id"), Column("reason"), Column("lost"), Column("lost_with")]


@Traits(
    changes=True,
    prompts=True,
    busy=True,
    dry_run="Show what would move, and check it; change nothing.",
    columns=lambda: _COLUMNS,
    plan_columns=lambda: PLAN_COLUMNS,
)
def decommission(
    bookies: Annotated[
        list[str], typer.Argument(metavar="BOOKIE...", help="Bookies that are running or lost.")
    ],
    rate: Rate = None,
    grace: Grace = "30s",
    accept_loss: Annotated[
        Path | None,
        typer.Option(
            "--accept-loss",
            metavar="FILE",
            help="File with entries to give up if they are lost, separated by blanks: 42:0-99 43.",
        ),
    ] = None,
    if_down: Annotated[
        bool, typer.Option("--if-down", help="Refuse a running bookie, and stop if the bookie returns.")
    ] = False,
    keep_cookie: Annotated[
        bool,
        typer.Option(
            "--keep-cookie", help="Keep the cookie, so that the bookie can start again on its disks."
        ),
    ] = False,
) -> None:
    """Remove bookies: move their replicas to others, then delete their cookies.

    `bkctl bookie decommission b1:3181 --dry-run`
    `bkctl bookie decommission b1:3181 b2:3181 --rate 50M --yes`
    `bkctl bookie decommission b1:3181 --if-down --yes`

    A running bookie is made read-only first, and serves as a source. For a lost bookie, the other replicas
    are read. Autorecovery may run at the same time. If the command is interrupted, run it again to resume.

    To scale down, name all bookies that leave. They are removed in that order, and none of them receives the
    replicas of another.

    To replace a dead bookie, use --if-down. The command then keeps the bookie if it returns (exit code 4).

    It refuses to start (exit code 4) if the other bookies are too few or too full, or if the bookie is in
    maintenance. An open ledger is closed once its writer has been idle for --grace; an active writer replaces
    the bookie by itself.

    An entry whose replicas are all corrupt or gone is lost. It keeps its bookie, the other entries move, and
    the output names it as 42:0-99, or as 42:50- if the end of an open ledger is unknown. To give such entries
    up permanently, write their names to a file and add --accept-loss FILE. On a terminal you must then type
    the bookie id. The loss is recorded in the ledgers, and counted in LOST and LOST_ENDS.

    Exit code 9: ledgers still need the bookie, and the output says why; 7: some of their entries are lost;
    124: --timeout expired before the work was done.
    """
    from bkctl.operations.bookies.decommission import DecommissionResult

    bookie_ids = list(dict.fromkeys(map(parse_bookie_id, bookies)))
    if accept_loss is not None and len(bookie_ids) > 1:
        raise BadInputError("--accept-loss needs a single bookie; run the command for each one")
    given_up = {} if accept_loss is None else _read_entry_ranges(accept_loss)
    bytes_per_s, grace_s = math.ceil(rate or 0), parse_duration_s(grace)
    uri = metadata_uri_to_plan()
    if is_dry_run():
        writer, is_blocked = plan_writer(), False

        def on_move(move: "FragmentMove") -> None:
            nonlocal is_blocked
            is_blocked |= move.error is not None
            write_move(writer, move)

        plans = _plan(uri, bookie_ids, given_up, if_down, keep_cookie, on_move)
        end_plan(writer, *(plan.ledgers for plan in plans))
        if loss := _plan_loss(uri, plans[0], given_up)[1]:
            note(f"without --dry-run, this {loss}")
        for plan in plans:
            plan.require_possible()
        if any(plan.ledgers.corrupt for plan in plans):
            note("no bookie would be removed, because ledgers with corrupt metadata may need it")
            raise typer.Exit(ExitCode.PARTIAL)
        if is_blocked:
            raise typer.Exit(ExitCode.PARTIAL)
        return
    plans = confirm_decommission(uri, bookie_ids, given_up, if_down=if_down, keep_cookie=keep_cookie)
    results = {bookie_ids[0]: DecommissionResult()}

    async def remove(admin: "BookKeeperAdmin", progress: "ProgressCallback") -> None:
        for plan in plans:
            result = results.setdefault(plan.bookie_id, DecommissionResult())
            await admin.decommission(
                plan, bytes_per_second=bytes_per_s, grace_s=grace_s, result=result, progress=progress
            )

    try:
        run_admin(uri, remove, busy=True)
    finally:
        _show([result_row(bookie_id, result) for bookie_id, result in results.items()])
    require_removed(*results.values())


def confirm_decommission(
    uri: str,
    bookie_ids: list[BookieId],
    given_up: "_EntryRanges",
    *,
    if_down: bool = False,
    keep_cookie: bool = False,
) -> "list[DecommissionPlan]":
    """Plan the decommissions, and ask once. `given_up` applies to the first bookie. Raises RefusedError."""
    from bkctl.operations.bookies.decommission import parse_entry_ranges

    plans = _plan(uri, bookie_ids, given_up, if_down, keep_cookie)
    for plan in plans:
        plan.require_possible()
    first, loss = _plan_loss(uri, plans[0], given_up)
    ending = "keeps the cookie of" if keep_cookie else "permanently removes"
    change = "; then it ".join(
        f"moves {plan.ledgers}, from {plan.bookie_id} to other bookies,"
        f" and {ending} {plan.bookie_id}{describe_fencing(uri, plan.ledgers)}"
        for plan in plans
    )
    if loss:
        confirm_loss(f"{loss}; it also {change}", what="the bookie id", expected=first.bookie_id)
    else:
        confirm_change(change)
    # At a prompt the operator agrees to the loss that was shown; with --yes, to all that the file names.
    if global_options().yes:
        first = replace(first, accepted_loss=parse_entry_ranges(given_up))
    return [first, *plans[1:]]


def require_removed(*results: "DecommissionResult") -> None:
    """Exit with an error code if ledgers still need one of the bookies."""
    if any(result.remaining for result in results):
        lost = any(ledger_id in result.lost for result in results for ledger_id in result.remaining)
        raise typer.Exit(ExitCode.INTEGRITY if lost else ExitCode.PARTIAL)


def _plan(
    uri: str,
    bookie_ids: list[BookieId],
    given_up: "_EntryRanges",
    if_down: bool,
    keep_cookie: bool,
    on_move: "Callable[[FragmentMove], None] | None" = None,
) -> "list[DecommissionPlan]":
    """Make the plans. With `on_move`, which receives the moves, they list only the ledgers of `given_up`."""

    async def plan_each(admin: "BookKeeperAdmin", progress: "ProgressCallback") -> "list[DecommissionPlan]":
        return [
            await admin.plan_decommission(
                bookie_id,
                only_if_down=if_down,
                also_leaving=bookie_ids,
                keep_cookie=keep_cookie,
                on_move=on_move,
                listed=given_up,
                progress=progress,
            )
            for bookie_id in bookie_ids
        ]

    return run_admin(uri, plan_each)


def _plan_loss(
    uri: str, plan: "DecommissionPlan", given_up: "_EntryRanges"
) -> "tuple[DecommissionPlan, str]":
    """Return the plan with its loss, and the clause of the prompt that describes the loss."""
    if not given_up:
        return plan, ""
    extended = run_admin(
        uri, lambda admin, progress: admin.plan_decommission_loss(plan, given_up, progress=progress)
    )
    if not extended.losses:
        return extended, ""
    return extended, _describe_losses(extended.losses) + run(assess_impact(uri, list(extended.losses))).users


def _describe_losses(losses: "Mapping[LedgerId, PlannedLoss]") -> str:
    counts = [loss.entries.count for loss in losses.values() if loss.entries]
    ends = sum(loss.end is not None for loss in losses.values())
    entries = count_of(sum(counts), "entry")
    parts = [f"{entries} of {count_of(len(counts), 'ledger')}"] if counts else []
    if ends:
        parts.append(f"the unknown end of {count_of(ends, 'ledger')}")
    down = sorted({bookie_id for loss in losses.values() for bookie_id in loss.down})
    doubt = f", although bookies that are down may still have them ({', '.join(down)})" if down else ""
    return f"gives up {' and '.join(parts)} permanently{doubt}"


def _read_entry_ranges(path: Path) -> "_EntryRanges":
    """Read the file of --accept-loss. Raises BadInputError."""
    found: _EntryRanges = {}
    for word in read_words(path):
        wanted = parse_ledger_range(word)
        found.setdefault(wanted.ledger_id, []).append((wanted.first, wanted.last))
    return found


def result_row(bookie_id: BookieId, result: "DecommissionResult") -> dict[str, Any]:
    """Return the output of the command."""
    from bkctl.operations.bookies.recover import format_lost_ranges

    given_up = [each for ranges in result.given_up.values() for each in ranges]
    return {
        "bookie_id": bookie_id,
        "state": "removed" if result.removed else "emptied" if result.emptied else "needed",
        "moved": result.moved,
        "lost": sum(each.entries for each in given_up),
        "lost_ends": sum(not each.entries for each in given_up),
        "left": len(result.remaining),
        "left_bytes": sum(result.remaining.values()),
        "given_up": [
            word
            for ledger_id, ranges in result.given_up.items()
            for word in format_lost_ranges(ledger_id, ranges)
        ],
        "ledgers": [
            {
                "ledger_id": ledger_id,
                "reason": result.reason(ledger_id),
                "lost": format_lost_ranges(ledger_id, result.lost.get(ledger_id, ())),
                "lost_with": sorted({b for each in result.lost.get(ledger_id, ()) for b in each.holders}),
            }
            for ledger_id in result.remaining
        ],
    }


def _show(rows: list[dict[str, Any]]) -> None:
    emit("BookieDecommission", rows, _COLUMNS)
    for row in rows:
        _show_ledgers(row)


def _show_ledgers(row: dict[str, Any]) -> None:
    options = global_options()
    if not row["ledgers"] or options.output not in (None, Output.TABLE):
        return
    print()
    plain = GlobalOptions(color=options.color)
    ledgers = RowWriter("LedgerList", _LEDGER_COLUMNS, plain, stream=sys.stdout)
    shown = row["ledgers"][: screen_limit(_SHOWN)]
    ledgers.write(shown)
    ledgers.end()
    if row["left"] > len(shown):
        print(f"… and {row['left'] - len(shown):,} more; -o json lists them")
