"""`bkctl metadata restore`: restores a metadata backup in full or in part."""

from pathlib import Path
from typing import Annotated

import typer

from bkctl.cli.arguments import parse_ledger_ids
from bkctl.cli.shared.id_lists import selected_ledgers
from bkctl.cli.shared.restore_backup import RESTORE_COLUMNS, restore_backup
from bkctl.cli.standard_input import InputFile
from bkctl.cli.traits import Traits
from bkctl.operations.metadata.nodes import RESTORABLE_KINDS


@Traits(
    changes=True,
    prompts=True,
    dry_run="Only check the file, and show what would be done.",
    columns=lambda: RESTORE_COLUMNS,
)
def restore(
    file: Annotated[Path, typer.Argument(click_type=InputFile(), metavar="BACKUP", help="A backup file.")],
    only: Annotated[
        list[str] | None,
        typer.Option(
            "--only",
            metavar="|".join(RESTORABLE_KINDS),
            help="Restore only the missing nodes of this kind. Repeatable.",
        ),
    ] = None,
    ledgers: Annotated[
        list[str] | None,
        typer.Option(
            "--ledger",
            metavar="LEDGER",
            help="Restore only these ledgers, if they are missing; - reads them from stdin. Repeatable.",
        ),
    ] = None,
    streams: Annotated[
        list[str] | None,
        typer.Option(
            "--stream",
            metavar="STREAM",
            help="Restore only this stream and its ledgers, if it is missing: a name, or a path such as "
            "/logs/orders. Repeatable.",
        ),
    ] = None,
    streams_under: Annotated[
        str | None,
        typer.Option(
            "--streams-under",
            metavar="PATH",
            help="Restore the stream namespaces below this path: with /copy, /logs becomes /copy/logs.",
        ),
    ] = None,
) -> None:
    """Restore a metadata backup, in full or in part.

    `bkctl metadata restore monday.gz --dry-run`
    `bkctl metadata restore monday.gz -u 'zk://h1:2181/ledgers'`
    `bkctl metadata restore monday.gz --ledger 42`
    `bkctl metadata restore monday.gz --only cookie`
    `bkctl metadata restore monday.gz --stream orders`

    A full restore needs an empty cluster with no running bookies, and verifies the whole file first. It
    writes the ledgers first and the instance id last, so that no bookie starts before it is complete. If the
    command is interrupted, run it again to resume. Ledgers that were open are restored as IN_RECOVERY, so
    that their old writers cannot continue.

    With --ledger, --stream or --only, the cluster may be running. Only missing nodes are restored, and
    ledgers only if they were closed and their entries still exist. The exit codes are then those of 'undo
    apply'.
    """
    # With other selections, an empty list of ledgers leaves something to restore.
    ledger_ids = parse_ledger_ids(ledgers or ()) if only or streams else selected_ledgers(ledgers)
    restore_backup(file, only or [], ledger_ids, streams or [], streams_under)
