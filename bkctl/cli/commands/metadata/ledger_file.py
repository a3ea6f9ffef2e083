"""`bkctl metadata export|import`: saves and restores the stored metadata of one ledger.

Source: upstream LedgerMetaDataCommand, which uses the same file format.
"""

from pathlib import Path
from typing import Annotated

import typer

from bkctl.cli.arguments import LedgerArgument, parse_ledger_id
from bkctl.cli.confirm import confirm_change
from bkctl.cli.context import metadata_uri
from bkctl.cli.description import emit_sentences
from bkctl.cli.dry_run import metadata_uri_to_plan
from bkctl.cli.options import is_dry_run
from bkctl.cli.render import Column, Row
from bkctl.cli.run_admin import run_admin
from bkctl.cli.shared.restore_backup import STEP_COLUMNS, describe_consequences, report_steps
from bkctl.cli.standard_input import InputFile
from bkctl.cli.traits import Traits
from bkctl.runtime.text import format_bytes


@Traits(one_row=True)
def export(
    ledger: LedgerArgument,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The file to write.")],
) -> None:
    """Save the metadata of one ledger to a file.

    `bkctl metadata export 42 42.metadata`

    The file has the format of Apache BookKeeper's shell. It contains the ledger's password, so only its owner
    can read it. An existing file is replaced once the new one is complete.
    """
    ledger_id = parse_ledger_id(ledger)
    result = run_admin(metadata_uri(), lambda admin, _: admin.export_ledger_metadata(ledger_id, file))
    row = {"ledger_id": ledger_id, "file": str(file), "bytes": result.size_bytes}
    emit_sentences(
        "MetadataExport",
        [row],
        [Column("ledger_id"), Column("file"), Column("bytes", text=format_bytes)],
        _export_sentence,
    )


@Traits(
    changes=True,
    prompts=True,
    dry_run="Only check whether the import is possible.",
    columns=lambda: STEP_COLUMNS,
)
def import_(
    ledger: LedgerArgument,
    file: Annotated[
        Path,
        typer.Argument(
            click_type=InputFile(),
            metavar="FILE",
            help="A file from 'metadata export' or Apache BookKeeper's shell.",
        ),
    ],
    update: Annotated[
        bool, typer.Option("--update", help="Replace the metadata of a ledger that exists.")
    ] = False,
) -> None:
    """Restore the metadata of one ledger from a file.

    `bkctl metadata import 42 42.metadata`

    The ledger is restored only if bookies still have its entries. With --update, the ensembles may name other
    bookies, provided that these have the entries. The last entry id of a closed ledger cannot be changed. A
    missing ledger that was open is restored as IN_RECOVERY, so that its old writer cannot continue.

    Exit code 7: entries no longer exist; 8: the ledger exists, or has a different last entry.
    """
    from bkctl.operations.metadata.ledger_file import read_metadata

    ledger_id = parse_ledger_id(ledger)
    read_metadata(file)  # a bad file is reported before a cluster is needed
    uri = metadata_uri_to_plan()
    planned = run_admin(uri, lambda admin, _: admin.plan_metadata_import(ledger_id, file, update=update))
    step = planned.step
    if step.wanted and not is_dry_run():
        action = "restores" if step.now == "deleted" else "replaces"
        confirm_change(
            f"{action} the metadata of ledger {ledger_id} from {file}{describe_consequences([step])}"
        )
        (step,) = run_admin(uri, lambda admin, _: admin.import_ledger_metadata(planned)).steps
    report_steps([step], done=not is_dry_run())


def _export_sentence(row: Row) -> str:
    return f"ledger {row['ledger_id']}: saved its metadata to {row['file']}, {format_bytes(row['bytes'])}"
