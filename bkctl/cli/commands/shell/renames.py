"""Implements the shell commands updateledgers and updateBookieInLedger, which replace a bookie id.

Source: upstream FlipBookieIdCommand, UpdateBookieInLedgerCommand, UpdateLedgerOp (4.17). Differs: the new
bookie must have the entries.
"""

from pathlib import Path
from typing import Annotated

import typer

from bkctl.cli.commands.metadata import replace_bookie as new
from bkctl.cli.commands.shell.file_lookup import configured_conf
from bkctl.cli.commands.shell.settings import cluster_uri_to_change, uses_bkctl_output
from bkctl.cli.confirm import note
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import global_options
from bkctl.cli.shared.bookie_options import LocalBookie
from bkctl.cli.traits import Ignored, Traits
from bkctl.errors import BadInputError
from bkctl.formats.bookie_id import parse as parse_bookie_id
from bkctl.operations.bookies.control import resolve_own_bookie_id
from bkctl.runtime.text import count_of
from bkctl.types import BookieId

Rate = Annotated[
    int, typer.Option("-s", "--updatespersec", min=1, metavar="N", help="Ledger updates per second.")
]
Reads = Annotated[int | None, typer.Option("-r", "--maxOutstandingReads", metavar="N", help="No effect.")]
Limit = Annotated[
    int | None, typer.Option("-l", "--limit", min=1, metavar="N", help="Update at most this many ledgers.")
]
Printed = Annotated[int | None, typer.Option("-p", "--printprogress", metavar="SECONDS", help="No effect.")]


@Traits(changes=True, prompts=True, ignores=[Ignored("--maxOutstandingReads", "--printprogress")])
def updateledgers(
    to: Annotated[
        str, typer.Option("-b", "--bookieId", metavar="hostname|ip", help="The new form of its id.")
    ],
    rate: Rate = 5,
    _reads: Reads = None,
    limit: Limit = None,
    _printed: Printed = None,
) -> None:
    """Switch a bookie's id between host name and address in all ledgers.

    `bkctl shell -conf bk_server.conf updateledgers -b hostname`
    """
    old, successor = flip_bookie_id(to)
    _replace(old, successor, rate, limit)


def flip_bookie_id(to: str) -> tuple[BookieId, BookieId]:
    """Return the old and the new id of the configured bookie after `useHostNameAsBookieID` has changed."""
    if to not in ("hostname", "ip"):
        raise BadInputError(f"Invalid option value {to} for bookieId, expected hostname/ip")
    conf, by_name = configured_conf(), to == "hostname"
    ids = [_configured_id(conf, f"useHostNameAsBookieID={value}") for value in ("false", "true")]
    if _configured_id(conf) != ids[by_name]:
        raise BadInputError(
            f"Expects configuration useHostNameAsBookieID={str(by_name).lower()} as the option value"
        )
    return ids[not by_name], ids[by_name]


@Traits(changes=True, prompts=True, ignores=[Ignored("--maxOutstandingReads", "--printprogress")])
def updateBookieInLedger(  # noqa: N802 # the old name
    old: Annotated[str, typer.Option("-sb", "--srcBookie", metavar="BOOKIE", help="The old bookie id.")],
    successor: Annotated[
        str, typer.Option("-db", "--destBookie", metavar="BOOKIE", help="The bookie that now has its disks.")
    ],
    rate: Rate = 5,
    _reads: Reads = None,
    limit: Limit = None,
    _printed: Printed = None,
) -> None:
    """Replace a bookie id in the metadata of all ledgers.

    `bkctl shell updateBookieInLedger -sb 10.0.0.7:3181 -db b7:3181`
    """
    if old == successor:
        raise BadInputError("srcBookie and destBookie can't be the same.")
    _replace(parse_bookie_id(old), parse_bookie_id(successor), rate, limit)


def _replace(old: BookieId, successor: BookieId, rate: int, limit: int | None) -> None:
    uri = cluster_uri_to_change()
    global_options().yes = True
    if uses_bkctl_output():
        new.replace_bookie(old, successor, rate=rate, limit=limit)
        return
    result = new.run_replacement(uri, new.plan_replacement(uri, old, successor, limit), rate, dry_run=False)
    for ledger_id, reason in result.unchanged.items():
        note(f"ledger {ledger_id} stays as it is: {reason}")
    note(f"{count_of(len(result.replaced), 'ledger names', 'ledgers name')} {successor} now")
    if result.unchanged:
        raise typer.Exit(ExitCode.PARTIAL)


def _configured_id(conf: Path, *settings: str) -> BookieId:
    """Return the id that a new bookie would have with this configuration and with `settings` (KEY=VALUE)."""
    from bkctl.operations.bookies.rename import NO_JOURNAL

    return resolve_own_bookie_id(LocalBookie(conf, journals=[NO_JOURNAL], settings=list(settings)).load())


COMMANDS = {command.__name__: command for command in (updateledgers, updateBookieInLedger)}
