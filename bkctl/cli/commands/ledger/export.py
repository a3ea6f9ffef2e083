"""`bkctl ledger export`: writes ledgers with their entries to an archive."""

import sys
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.arguments import LedgerArguments, parse_ledger_ids
from bkctl.cli.context import metadata_uri
from bkctl.cli.description import emit_sentences
from bkctl.cli.partial_results import accept_partial
from bkctl.cli.render import Column, Row
from bkctl.cli.run_admin import run_admin
from bkctl.cli.shared.id_lists import exit_if_failed
from bkctl.errors import BadInputError
from bkctl.runtime.text import count_of, format_bytes

if TYPE_CHECKING:
    from bkctl.operations import ExportedLedger


_COLUMNS = [
    Column("ledger_id"),
    Column("state"),
    Column("entries"),
    Column("payload_bytes", text=format_bytes),
    Column("error"),
]


def export(
    ledgers: LedgerArguments,
    to: Annotated[
        str, typer.Option("--to", metavar="FILE", help="The file to create. Default: standard output.")
    ] = "-",
) -> None:
    """Export ledgers with all their entries, for a later 'ledger import'.

    `bkctl ledger export 42 43 --to ledgers.tar`
    `bkctl ledger export 42 | bkctl -C other ledger import -`

    The digest of each entry is verified. If the command is interrupted, run it again to resume.

    An open ledger is exported as a snapshot, with every entry that was acknowledged before. It fails if its
    writer does not confirm the last entries, for example because it has died; use 'ledger recover' then.

    The file is a tar archive. It contains the ledgers' passwords, so only its owner can read it. Its members
    `42/entries/…` hold payloads in the format of 'bkctl ledger write --entry-per len'.

    A ledger with entries that were given up cannot be exported; copy its ranges with 'bkctl ledger read'.
    An empty list on stdin gives an archive without ledgers, which 'ledger import' accepts.

    Exit code 9: some ledgers could not be exported.
    """
    if to == "-" and sys.stdout.isatty():
        raise BadInputError("cannot write a binary archive to a terminal; use --to FILE or a pipe")
    ledger_ids = parse_ledger_ids(ledgers)
    destination = sys.stdout.buffer if to == "-" else to
    result, _ = run_admin(  # the ledgers' own errors determine the exit code
        metadata_uri(),
        lambda admin, progress: accept_partial(
            admin.export_ledgers(ledger_ids, destination, progress=progress)
        ),
        busy=True,
    )
    rows, errors = list(map(_row, result.ledgers)), result.errors
    emit_sentences("LedgerExport", rows, _COLUMNS, _sentence, stream=sys.stderr if to == "-" else None)
    exit_if_failed(errors, len(rows))


def _row(ledger: "ExportedLedger") -> Row:
    state = "snapshot" if ledger.snapshot else "exported"
    return {
        "ledger_id": ledger.ledger_id,
        "state": state if ledger.error is None else "failed",
        "entries": ledger.entries,
        "payload_bytes": ledger.payload_bytes,
        "error": None if ledger.error is None else str(ledger.error),
    }


def _sentence(row: Row) -> str:
    size = f"{count_of(row['entries'], 'entry')}, {format_bytes(row['payload_bytes'])}"
    snapshot = "; a snapshot from before the ledger was closed" if row["state"] == "snapshot" else ""
    return f"ledger {row['ledger_id']}: exported {size}{snapshot}"
