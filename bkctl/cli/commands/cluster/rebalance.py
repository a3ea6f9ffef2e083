"""`bkctl cluster rebalance`: moves replicas of closed ledgers, so that the bookies' disks fill evenly."""

import math
import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bkctl.cli import quantities
from bkctl.cli.confirm import confirm_change, note
from bkctl.cli.dry_run import metadata_uri_to_plan
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import GlobalOptions, Output, global_options, is_dry_run
from bkctl.cli.partial_results import accept_partial, exit_if_partial
from bkctl.cli.render import Column, RowWriter
from bkctl.cli.run_admin import run_admin
from bkctl.cli.shared.replica_moves import COLLECTS_GARBAGE, MOVE_RESULT_COLUMNS, MoveRows, NoGc, Rate
from bkctl.cli.traits import Traits
from bkctl.placement.balance import ReplicaMove
from bkctl.runtime.advice import Command
from bkctl.runtime.text import count_of, first_of, format_bytes, format_percent
from bkctl.types import BookieId

if TYPE_CHECKING:
    from bkctl.operations.bookies.rebalance import RebalancePlan


_PLAN_COLUMNS = [
    Column("bookie_id"),
    Column("state", words=("rw", "ro")),
    Column("total_bytes", text=format_bytes),
    Column("used_ratio", text=format_percent),
    Column("expected_ratio", text=format_percent),
    Column("gives_bytes", text=format_bytes),
    Column("gets_bytes", text=format_bytes),
    Column("garbage_bytes", text=format_bytes),
    Column("moves", wide=True, text=lambda moves: str(len(moves))),
]
_MOVE_COLUMNS = [
    Column("ledger_id"),
    Column("bookie_id"),
    Column("new_bookie_id"),
    Column("size_bytes", text=format_bytes),
]


@Traits(
    changes=True,
    prompts=True,
    busy=True,
    dry_run="Show what would move, and how full the disks get; change nothing.",
    columns=lambda: MOVE_RESULT_COLUMNS,
    plan_columns=lambda: _PLAN_COLUMNS,
)
def rebalance(
    max_skew: Annotated[
        float,
        typer.Option(
            "--max-skew",
            click_type=quantities.PERCENT,
            metavar="PERCENT",
            help="How much fuller the fullest disk may be than the emptiest, in percent of a disk.",
        ),
    ] = 10,
    rate: Rate = None,
    bytes_max: Annotated[
        int | None,
        typer.Option(
            "--max-bytes",
            click_type=quantities.size(),
            metavar="SIZE",
            help="Move at most this many bytes in total, such as 500G.",
        ),
    ] = None,
    no_gc: NoGc = False,
) -> None:
    """Move replicas of closed ledgers from full bookies to emptier ones.

    `bkctl cluster rebalance --dry-run`
    `bkctl cluster rebalance --rate 50M --max-bytes 500G --yes`

    Use it to give a new bookie its share of the data. The largest ledgers of the fullest bookies move first,
    until the disks are within --max-skew. Each replica is synced on its new bookie before the old one leaves
    the ledger. Replicas stay in as many racks and regions as they are in now. Open and under-replicated
    ledgers are skipped.

    An old bookie that is short of space then verifies and deletes the moved replicas at once. The others can
    take a day, unless you run 'bkctl gc run', and Apache bookies always keep their schedule. Until then,
    'bkctl undo' can revert the moves, and this command counts the replicas as deleted. If it is interrupted,
    run it again to resume.

    Exit code 9: some ledgers did not move, a bookie did not respond, or another run is needed; 124:
    --timeout expired.
    """
    from bkctl.operations.bookies.rebalance import find_omissions, uncollected_bytes
    from bkctl.operations.bookies.recover import MoveResult

    bytes_per_s = math.ceil(rate or 0)
    uri = metadata_uri_to_plan()
    found = run_admin(
        uri,
        lambda admin, progress: admin.plan_rebalance(
            max_skew=max_skew / 100, max_bytes=bytes_max, progress=progress
        ),
    )
    if is_dry_run():
        _show_plan(found)
        _report_imbalance(found, uncollected_bytes(found, MoveResult()), max_skew / 100)
        exit_if_partial(find_omissions(found, MoveResult()))
        return
    if sizes := found.sizes:
        confirm_change(
            f"moves replicas of {count_of(len(sizes), 'ledger')},"
            f" about {format_bytes(found.balance.size_bytes)};"
            f" the disks are {format_percent(found.skew)} apart, then {format_percent(found.expected_skew)}"
            + ("" if no_gc else COLLECTS_GARBAGE)
        )
    rows = MoveRows("ClusterRebalanceList", sizes)
    try:
        if sizes:
            run_admin(
                uri,
                lambda admin, progress: accept_partial(
                    admin.rebalance(
                        found,
                        bytes_per_second=bytes_per_s,
                        collect_if_short=not no_gc,
                        on_ledger=rows.write,
                        result=rows.result,
                        progress=progress,
                    )
                ),
                busy=True,
            )
    finally:
        rows.end()
    _report_imbalance(found, uncollected_bytes(found, rows.result), max_skew / 100)
    exit_if_partial(find_omissions(found, rows.result))  # also for a plan without moves
    if rows.result.failed:
        raise typer.Exit(ExitCode.PARTIAL)


def _show_plan(found: "RebalancePlan") -> None:
    options = global_options()
    writer = RowWriter("ClusterRebalancePlan", _PLAN_COLUMNS, options, stream=sys.stdout)
    writer.write(
        _row(found, bookie_id) for bookie_id in sorted(found.disks, key=lambda b: (-found.disks[b].fill, b))
    )
    writer.end()
    if found.balance.moves and options.output in (None, Output.TABLE):
        print()
        plain = GlobalOptions(color=options.color)
        moves = RowWriter("MoveList", _MOVE_COLUMNS, plain, stream=sys.stdout)
        moves.write(map(_move_row, found.balance.moves))
        moves.end()


def _row(found: "RebalancePlan", bookie_id: BookieId) -> dict[str, Any]:
    disk, moves = found.disks[bookie_id], found.balance.moves
    given = [one for one in moves if one.replicas.bookie_id == bookie_id]
    return {
        "bookie_id": bookie_id,
        "state": "rw" if disk.writable else "ro",
        "total_bytes": disk.total_bytes,
        "used_ratio": disk.fill,
        "expected_ratio": found.balance.disks[bookie_id].projected_fill,
        "gives_bytes": sum(one.replicas.size_bytes for one in given),
        "gets_bytes": sum(one.replicas.size_bytes for one in moves if one.target == bookie_id),
        "garbage_bytes": disk.leaving_bytes,
        "moves": [_move_row(one) for one in given],
    }


def _move_row(one: ReplicaMove) -> dict[str, Any]:
    return {
        "ledger_id": one.replicas.ledger_id,
        "bookie_id": one.replicas.bookie_id,
        "new_bookie_id": one.target,
        "size_bytes": one.replicas.size_bytes,
    }


def _report_imbalance(found: "RebalancePlan", uncollected: Mapping[BookieId, int], max_skew: float) -> None:
    """Explain why the disks are not balanced, or will not be after the moves."""
    garbage = [f"{format_bytes(size)} on {bookie_id}" for bookie_id, size in sorted(uncollected.items())]
    if garbage:
        note(f"garbage collection has yet to free about {', '.join(garbage)}; these disks shrink only then")
    without_rack = sorted(found.disks.keys() - found.locations.keys()) if found.locations else []
    if without_rack:
        note(
            f"no rack is set for {', '.join(without_rack)}, so replicas in other racks are not moved there; "
            f"see '{Command('rack set')}'"
        )
    apart = found.expected_skew
    if found.balance.is_cut:
        note("--max-bytes is reached, and there is more to move")
    elif apart <= max_skew:
        if not found.balance.moves:
            note(f"nothing has to move: the disks are {format_percent(apart)} apart")
    elif not found.passed_over:
        note(
            f"the disks stay {format_percent(apart)} apart: no other closed ledger can move to an emptier one"
        )
        held = [b for b, disk in found.disks.items() if disk.capacity and disk.capacity.pool_repair_bytes]
        if held:
            note(f"deleted ledgers keep space on {first_of(sorted(held), 5)} until their grace period ends")
