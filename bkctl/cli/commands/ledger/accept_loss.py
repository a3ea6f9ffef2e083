"""`bkctl ledger accept-loss`: gives up the lost entries or the unknown end of a ledger."""

from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.arguments import LedgerArgument, parse_ledger_id
from bkctl.cli.confirm import check_confirmation, confirm_destruction, confirm_option, note
from bkctl.cli.description import emit_descriptions
from bkctl.cli.dry_run import metadata_uri_to_plan, precondition
from bkctl.cli.event_loop import run
from bkctl.cli.options import is_dry_run
from bkctl.cli.render import Column, Row
from bkctl.cli.run_admin import run_admin
from bkctl.cli.shared.impact import assess_impact
from bkctl.cli.traits import Traits
from bkctl.operations.bookies.common import parse_bookie_ids
from bkctl.types import LedgerId

if TYPE_CHECKING:
    from bkctl.operations.bookies.accept_loss import LedgerLoss

_RANGES_MAX = 1_000

_COLUMNS = [
    Column("ledger_id"),
    Column("state", words=("intact", "lost", "given_up")),
    Column("lost_entries"),
    Column("lost", text=lambda ranges: " ".join(ranges[:5]) + (" …" if len(ranges) > 5 else "") or "-"),
    Column("end_unknown"),
    Column("last_entry_id"),
    Column("discarded_entries", wide=True),
]


@Traits(
    changes=True,
    prompts=True,
    dry_run="Show what is lost; change nothing and fence no writer.",
    one_row=True,
    columns=lambda: _COLUMNS,
)
def accept_loss(
    ledger: LedgerArgument,
    lost_bookie: Annotated[
        list[str] | None,
        typer.Option(
            "--lost-bookie",
            metavar="BOOKIE",
            help="Treat this bookie, which is down or has an offline directory, as lost. Repeatable.",
        ),
    ] = None,
    confirm: Annotated[str | None, confirm_option("LEDGER", "the ledger id")] = None,
) -> None:
    """Give up the lost entries or the unknown end of a ledger.

    `bkctl ledger accept-loss 42 --dry-run`
    `bkctl ledger accept-loss 42 --lost-bookie b1:3181 --confirm 42`

    It reads the whole ledger. An entry is lost if all its replicas are corrupt or gone. The end is unknown if
    a recovery cannot finish, because bookies of the last ensemble have lost their data. In that case the
    command fences the ledger and closes it at the last entry that the remaining bookies have without a gap,
    and never before a known last add confirmed.

    The decision is recorded in the ledger's metadata. Autorecovery stops retrying these entries, bookies take
    the ledger out of limbo, and bkctl reports the date of the decision when a read of such an entry fails.
    The remaining entries are re-replicated. The loss is permanent, so you must type the ledger id; --yes is
    not enough.

    Exit code 4: a bookie that is down or an offline directory may still have the entries; 6: a registered
    bookie does not respond.
    """
    ledger_id, lost_bookies = parse_ledger_id(ledger), parse_bookie_ids(lost_bookie or ())
    uri = metadata_uri_to_plan()
    planned = run_admin(
        uri,
        lambda admin, progress: admin.plan_loss_acceptance(
            ledger_id, lost_bookies=lost_bookies, progress=progress
        ),
        busy=True,
    )
    loss = planned.loss
    users = run(assess_impact(uri, [ledger_id])).users if loss else ""
    if not loss:
        note(f"ledger {ledger_id} has lost nothing that is not given up already")
    elif is_dry_run():
        with precondition():
            check_confirmation(what="the ledger id", expected=str(ledger_id), given=confirm)
        note(f"without --dry-run, this {_described(ledger_id, loss)}{users}")
    else:
        plan = _described(ledger_id, loss) + users
        confirm_destruction(plan, what="the ledger id", expected=str(ledger_id), given=confirm)
        loss = run_admin(
            uri, lambda admin, progress: admin.accept_loss(planned, progress=progress), busy=True
        )
    emit_descriptions("LedgerLoss", [_row(ledger_id, loss, dry_run=is_dry_run())], _COLUMNS)


def _described(ledger_id: LedgerId, loss: "LedgerLoss") -> str:
    parts = [f"gives up {loss.entries} of ledger {ledger_id} permanently"] if loss.entries else []
    if loss.end is not None:
        last, discarded = loss.end.last_entry_id, loss.end.discarded
        where = f"at entry {last}" if last >= 0 else "with no entries"
        stored = f", including {discarded:,} that are stored after a gap" if discarded else ""
        parts.append(
            f"fences ledger {ledger_id}, closes it {where} and gives up all later entries permanently,"
            f" although some may have been acknowledged{stored}"
        )
    return "; ".join(parts)


def _row(ledger_id: LedgerId, loss: "LedgerLoss", *, dry_run: bool) -> Row:
    lost = [f"{ledger_id}:{first}-{last}" for first, last in loss.entries.spans(_RANGES_MAX)]
    last_entry_id = loss.metadata.last_entry_id
    return {
        "ledger_id": ledger_id,
        "state": "intact" if not loss else "lost" if dry_run else "given_up",
        "lost_entries": loss.entries.count,
        "lost": lost + ([] if loss.end is None else [f"{ledger_id}:{last_entry_id + 1}-"]),
        "end_unknown": loss.end is not None,
        "last_entry_id": last_entry_id,
        "discarded_entries": 0 if loss.end is None else loss.end.discarded,
    }
