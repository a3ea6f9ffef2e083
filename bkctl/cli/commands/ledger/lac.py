"""`bkctl ledger lac`: shows the last add confirmed on each bookie of a ledger."""

from functools import partial
from typing import TYPE_CHECKING

import typer

from bkctl.cli.arguments import LedgerArgument, PasswordFile, parse_ledger_id, read_password
from bkctl.cli.context import metadata_uri
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.traits import Traits
from bkctl.types import LedgerId

if TYPE_CHECKING:
    from bkctl.inspection.facts import BookieStatus


@Traits(calls_bookies=True)
def lac(ledger: LedgerArgument, password_file: PasswordFile = None) -> None:
    """Show the last add confirmed (LAC) on each bookie of a ledger.

    `bkctl ledger lac 42`

    Exit code 9: some bookies did not respond; 6: none did.
    """
    rows = run(_lac(metadata_uri(), parse_ledger_id(ledger), read_password(password_file)))
    columns = [Column(key) for key in ("bookie_id", "state", "lac", "explicit_lac", "last_entry_id", "error")]
    emit("LastAddConfirmedList", rows, columns)
    failed = sum(row["state"] == "error" for row in rows)
    if failed:
        raise typer.Exit(ExitCode.UNREACHABLE if failed == len(rows) else ExitCode.PARTIAL)


async def _lac(uri: str, ledger_id: LedgerId, password: bytes | None) -> list[Row]:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.formats.entry import Digester
    from bkctl.inspection.bookie_status import query_lac
    from bkctl.runtime.tasks import map_concurrently

    async with await BookKeeper.connect(uri) as client:
        metadata = (await client.metadata.ledgers.read(ledger_id)).value
        ask = partial(query_lac, client, ledger_id, digester=Digester.of(metadata, password))
        ensemble = metadata.last_segment.ensemble
        return [_row(status) for status in await map_concurrently(ask, ensemble, len(ensemble))]


def _row(status: "BookieStatus") -> Row:
    has_entries = status.response == "entries"
    return {
        "bookie_id": status.bookie_id,
        "state": "ok" if has_entries else "no entries" if status.decides else "error",
        "lac": status.lac if has_entries else None,
        "explicit_lac": status.explicit_lac,
        "last_entry_id": status.last_entry_id if has_entries else None,
        "error": status.error,
    }
