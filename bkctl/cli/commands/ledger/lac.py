"""`bkctl ledger lac`: shows the last add confirmed on each bookie of a ledger."""

from typing import TYPE_CHECKING, Any

import typer

from bkctl.cli.arguments import LedgerArgument, PasswordFile, parse_ledger_id, read_password
from bkctl.cli.context import metadata_uri
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.traits import Traits
from bkctl.errors import BkctlError, NoSuchLedgerError
from bkctl.types import BookieId, LedgerId

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.formats.entry import Digester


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

    async with await BookKeeper.connect(uri) as client:
        metadata = (await client.metadata.ledgers.read(ledger_id)).value
        digester = Digester.of(metadata, password)
        return [await _lac_row(client, ledger_id, b, digester) for b in metadata.last_segment.ensemble]


async def _lac_row(
    client: "BookKeeper", ledger_id: LedgerId, bookie_id: BookieId, digester: "Digester"
) -> Row:
    """Query one bookie. `lac` is the higher of the explicit LAC and the LAC in the last entry."""
    row: dict[str, Any] = {"bookie_id": bookie_id, "state": "ok", "lac": None}
    row |= {"explicit_lac": None, "last_entry_id": None, "error": None}
    try:
        packet, last_entry = await client.pool.channel(bookie_id).read_lac(ledger_id)
        if packet:
            row["explicit_lac"] = row["lac"] = digester.open_lac(packet, ledger_id)
        if last_entry:
            header = digester.open_last_entry(last_entry, ledger_id)
            row |= {"last_entry_id": header.entry_id, "lac": max(header.lac, row["explicit_lac"] or -1)}
    except NoSuchLedgerError:
        row["state"] = "no entries"
    except BkctlError as error:
        row |= {"state": "error", "error": str(error)}
    return row
