"""`bkctl bookie ok-to-stop`: checks whether stopping bookies would block writers or lose entries."""

import sys
from collections.abc import Mapping
from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bkctl.cli.context import metadata_uri
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import Output, global_options
from bkctl.cli.render import Column, RowWriter, emit, print_line, screen_limit
from bkctl.cli.run_admin import run_admin
from bkctl.cli.shared.symbols import status_symbol
from bkctl.cli.traits import Traits
from bkctl.operations.bookies.common import parse_bookie_ids
from bkctl.runtime.advice import Advice, Command
from bkctl.runtime.connection_errors import describe_unresponsive
from bkctl.runtime.text import count_of

if TYPE_CHECKING:
    from bkctl.operations.bookies.stop_check import StopCheck

_SHOWN = 20  # blocking ledgers, on a terminal

# What each reason means, and what to do about it.
_ADVICE = {
    "last_copy": (
        "every replica of some entries is on these bookies, or on others that are down or lack the entry: "
        "bring those back or re-replicate first; ledgers with write quorum 1 have only one replica"
    ),
    "ack_quorum": (
        "their writers could neither replace the bookies nor continue without them: stop fewer at a time, or"
        " add writable bookies first"
    ),
    "shared_quorum": Advice(
        "wait until the other maintenance has ended: {}", Command("bookie maintenance list")
    ),
    "no_replacement": (
        "the writers keep their ack quorum, but those that do not delay ensemble changes fail: add writable"
        " bookies first, or use --for-restart if the bookies come back soon"
    ),
    "under_replicated": Advice(
        "wait until they are re-replicated: {}",
        Command("cluster wait-healthy --code LEDGERS_UNDERREPLICATED"),
    ),
    "recovery": ("too few bookies of their last ensemble would respond to find their last entry"),
    "few_copies": ("they stay readable, but one more failure may remove the last replica"),
    "unreadable": Advice(
        "without the metadata the effect of the stop is unknown: {}", Command("ledger show LEDGER")
    ),
    "new_ledgers": (
        "fewer writable bookies would be left than a new ledger needs; -E sets another ensemble size"
    ),
    "changed": ("ledgers that were checked before had counted on them: run it again"),
    "incomplete": ("a node among the ledgers of the metadata store is not a ledger"),
}

_COLUMNS = [
    Column("verdict"),
    Column("bookies"),
    Column("for_restart"),
    Column("ledgers"),
    Column("affected"),
    Column("blocking"),
    Column("warned"),
    Column("writable_left"),
    Column("ensemble_size"),
    Column("reasons", wide=True, text=lambda reasons: ",".join(r["reason"] for r in reasons) or "-"),
    Column("blocking_ledgers", wide=True, text=lambda rows: ",".join(str(r["ledger_id"]) for r in rows)),
]
_LEDGER_COLUMNS = [
    Column("ledger_id"),
    Column("state"),
    Column("reason"),
    Column("first_entry_id"),
    Column("left"),
    Column("needed"),
]


@Traits(mistaken_as=("bookie stop", "bookie shutdown"))
def ok_to_stop(
    bookies: Annotated[
        list[str], typer.Argument(metavar="BOOKIE...", help="The bookies that would stop at the same time.")
    ],
    for_restart: Annotated[
        bool,
        typer.Option(
            "--for-restart",
            help="The bookies restart soon: refuse only if an entry has no other replica, a writer loses its "
            "ack quorum, or no bookie is writable.",
        ),
    ] = False,
    explain: Annotated[
        bool, typer.Option("--explain", help="Explain each reason, and what to do about it.")
    ] = False,
    ensemble: Annotated[
        int | None,
        typer.Option(
            "-E",
            "--ensemble",
            min=1,
            help="Bookies that a new ledger needs. Default: as many as the largest open ledger has.",
        ),
    ] = None,
    trust_registration: Annotated[
        bool,
        typer.Option(
            "--trust-registration",
            help="Do not check that the other bookies are running and have their entries. Use this if they "
            "cannot be reached.",
        ),
    ] = False,
) -> None:
    """Check whether bookies may stop: `bkctl bookie ok-to-stop b1:3181 && systemctl stop bookie`.

    `bkctl bookie ok-to-stop b1:3181 b2:3181 --for-restart --explain`

    It reads the metadata of every ledger. It also checks that the other bookies respond, because a killed
    bookie stays registered for some seconds, and whether they are still restoring the entries of a lost disk.
    Where the stop leaves no bookie that must have acknowledged an entry, it asks them for their entries.
    The verdict is no (exit code 10) if no new ledger could be created, a writer could not continue, entries
    would have no replica left, or an under-replicated ledger would lose another replica. The verdict is yes
    (0) only after everything was checked. Exit code 6: the metadata store cannot be reached.

    With --for-restart, the verdict is no only if an entry has no other replica, a writer loses its ack
    quorum, or no bookie is writable. A terminal shows 20 of the blocking ledgers, unless --limit is given.

    Other bookies in maintenance count as stopping too, and --for-restart then has no effect. The verdict
    reserves nothing; `bookie maintenance start` checks and reserves in one step.
    """
    uri, stopping = metadata_uri(), parse_bookie_ids(bookies)
    options = global_options()
    max_listed = options.limit or (screen_limit(_SHOWN) if _is_report() else sys.maxsize)
    if _is_report() and (options.filters or options.sort):
        max_listed = sys.maxsize  # the selection must see all blocking ledgers before it is limited
    check = run_admin(
        uri,
        lambda admin, progress: admin.check_stop(
            stopping,
            for_restart=for_restart,
            ensemble_size=ensemble,
            trust_registration=trust_registration,
            max_listed=max_listed,
            progress=progress,
        ),
    )
    _show(_row(check), explain)
    if not check.ok:
        raise typer.Exit(ExitCode.UNHEALTHY)


def _row(check: "StopCheck") -> dict[str, Any]:
    return {
        "verdict": "yes" if check.ok else "no",
        "bookies": check.bookies,
        "not_registered": check.not_registered,
        "silent": list(check.unresponsive),
        "silent_because": check.unresponsive,
        "incomplete": check.incomplete,
        "in_maintenance": check.in_maintenance,
        "for_restart": check.for_restart,
        "complete": check.complete,
        "problem": check.problem,
        "ledgers": check.ledgers,
        "affected": check.affected,
        "blocking": check.blocking,
        "warned": check.warned,
        "writable_left": check.writable_left,
        "ensemble_size": check.ensemble_size,
        "reasons": [asdict(reason) for reason in check.reasons],
        "blocking_ledgers": [asdict(ledger) for ledger in check.blocking_ledgers],
    }


def _is_report() -> bool:
    options = global_options()
    return options.output in (None, Output.TABLE) and not options.columns


def _show(row: Mapping[str, Any], explain: bool) -> None:
    """Print a text report by default, and the usual output formats on request."""
    options = global_options()
    if not _is_report():
        emit("BookieStopCheck", [row], _COLUMNS)
        return
    act = "restart" if row["for_restart"] else "stop"
    looked = f"{count_of(row['ledgers'], 'ledger')} checked"
    print_line(
        f"{row['verdict']}: {act} {', '.join(row['bookies'])}: {looked},"
        f" {row['affected']:,} affected, {row['blocking']:,} blocking"
    )
    for bookie_id in row["not_registered"]:
        print_line(f"  {bookie_id} is not registered: judged as if it ran")
    if row["in_maintenance"]:
        print_line(f"  in maintenance, so counted as stopping too: {', '.join(row['in_maintenance'])}")
    if row["silent"]:
        print_line(f"  judged as if they were down: {describe_unresponsive(row['silent_because'])}")
    if row["silent"] and explain:
        print_line("    if only this machine cannot reach it: --trust-registration")
    for bookie_id in row["incomplete"]:
        print_line(f"  {bookie_id} may lack entries that it lost or missed: it does not count where it does")
    for reason in row["reasons"]:
        print_line(f"{status_symbol('problem' if reason['blocks'] else 'warning')} {_words(row, reason)}")
        if explain:
            print_line(f"    {_ADVICE[reason['reason']]}")
    shown = row["blocking_ledgers"]
    if shown:
        print_line()
        writer = RowWriter("LedgerList", _LEDGER_COLUMNS, options, stream=sys.stdout)
        writer.write(shown)
        writer.end()
    if len(shown) < row["blocking"]:
        print_line(f"… and {row['blocking'] - len(shown):,} more; --limit shows them")


def _words(row: Mapping[str, Any], reason: Mapping[str, Any]) -> str:
    if reason["reason"] == "new_ledgers":
        return f"{reason['text']}: {row['writable_left']} left, {row['ensemble_size']} needed"
    if reason["reason"] in ("changed", "incomplete"):
        return f"{reason['text']}: {row['problem']}"
    return f"{reason['text']}: {count_of(reason['ledgers'], 'ledger')}"
