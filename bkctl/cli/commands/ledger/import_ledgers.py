"""`bkctl ledger import`: imports the ledgers of an archive that `bkctl ledger export` wrote."""

import sys
from typing import TYPE_CHECKING, Annotated, BinaryIO

import typer

from bkctl.cli.arguments import AckQuorumSize, EnsembleSize, WriteQuorumSize
from bkctl.cli.confirm import note
from bkctl.cli.context import metadata_uri_to_change, resolve_context
from bkctl.cli.description import emit_sentences
from bkctl.cli.dry_run import metadata_uri_to_plan
from bkctl.cli.event_loop import run
from bkctl.cli.operation_events import show_notice
from bkctl.cli.options import global_options, is_dry_run
from bkctl.cli.render import Column, Row
from bkctl.cli.run_admin import run_admin
from bkctl.cli.shared.id_lists import exit_if_failed
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError
from bkctl.runtime.text import count_of, format_bytes

if TYPE_CHECKING:
    from bkctl.operations import ImportedLedger
    from bkctl.operations.ledgers.import_ import LedgerImportResult, QuorumSizes


_COLUMNS = [
    Column("ledger_id"),
    Column("source_ledger_id"),
    Column("state"),
    Column("entries"),
    Column("payload_bytes", text=format_bytes),
    Column("error"),
    Column("snapshot"),
]


@Traits(
    changes=True,
    dry_run="Only check the file, and whether the cluster has or can take its ledgers.",
    columns=lambda: _COLUMNS,
)
def import_(
    file: Annotated[
        str, typer.Argument(metavar="FILE", help="An archive from 'ledger export', or - for standard input.")
    ],
    new_ids: Annotated[
        bool, typer.Option("--new-ids", help="Assign new ledger ids instead of the archived ones.")
    ] = False,
    ensemble: EnsembleSize = None,
    write_quorum: WriteQuorumSize = None,
    ack_quorum: AckQuorumSize = None,
) -> None:
    """Import ledgers from an archive, with their ids, entries and custom metadata.

    `bkctl ledger import ledgers.tar`
    `bkctl -C prod ledger export 42 | bkctl -C test ledger import - --new-ids`

    If a ledger exists, its replicas are compared with the archive. It is "there already" if they are equal,
    and "repaired" if its bookies lacked entries and have received them. It fails if an entry differs.

    If the command fails or is interrupted, run it again to resume. A ledger that was recovered before its
    deletion needs --new-ids, because its bookies keep its id fenced.

    A new ledger keeps each size that -E, -Q or -A does not set, but gets at least two replicas. The kept
    sizes are reduced if too few bookies are writable. The sizes of an existing ledger cannot be changed.

    Exit code 9: some ledgers could not be imported.
    """
    from bkctl.client.replication import RequestedReplication

    RequestedReplication(ensemble, write_quorum, ack_quorum)  # validates the sizes
    source = sys.stdin.buffer if file == "-" else file
    if is_dry_run():
        _report(run(_check(source, (ensemble, write_quorum, ack_quorum), new_ids=new_ids)))
        return
    result = run_admin(
        metadata_uri_to_change(),
        lambda admin, progress: admin.import_ledgers(
            source,
            new_ids=new_ids,
            ensemble_size=ensemble,
            write_quorum_size=write_quorum,
            ack_quorum_size=ack_quorum,
            progress=progress,
        ),
        busy=True,
    )
    _report(result)


async def _check(source: str | BinaryIO, sizes: "QuorumSizes", *, new_ids: bool) -> "LedgerImportResult":
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.client.reachability import require_bookies
    from bkctl.operations.ledgers.import_ import check_archive, check_import

    try:
        resolve_context(global_options())
    except BadInputError as error:  # an archive can be verified on any machine
        checked = check_archive(source)
        note(f"only the file was checked: {error}")
        return checked
    async with await BookKeeper.connect(metadata_uri_to_plan()) as client:
        await require_bookies(client)
        return await check_import(client, source, sizes, show_notice, new_ids=new_ids)


def _report(result: "LedgerImportResult") -> None:
    rows, errors = list(map(_row, result.ledgers)), result.errors
    emit_sentences("LedgerImport", rows, _COLUMNS, _sentence)
    exit_if_failed(errors, len(rows))


def _row(ledger: "ImportedLedger") -> Row:
    return {
        "ledger_id": ledger.ledger_id,
        "source_ledger_id": ledger.source_ledger_id,
        "state": ledger.state,
        "entries": ledger.entries,
        "payload_bytes": ledger.payload_bytes,
        "error": None if ledger.error is None else str(ledger.error),
        "snapshot": ledger.snapshot,
    }


def _sentence(row: Row) -> str:
    source = row["source_ledger_id"]
    new_id = "" if row["ledger_id"] in (None, source) else f" as ledger {row['ledger_id']}"
    size = f"{count_of(row['entries'], 'entry')}, {format_bytes(row['payload_bytes'])}"
    snapshot = "; a snapshot from before the ledger was closed" if row["snapshot"] else ""
    return f"ledger {source}: {row['state']}{new_id}; {size}{snapshot}"
