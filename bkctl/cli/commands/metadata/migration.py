"""`bkctl metadata check-migration|repair-migration`: accompany Pulsar's migration of its metadata to Oxia."""

from dataclasses import asdict
from typing import Annotated

import typer

from bkctl.cli.confirm import note
from bkctl.cli.context import metadata_uri
from bkctl.cli.description import emit_descriptions
from bkctl.cli.dry_run import metadata_uri_to_plan
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.operation_events import show_events
from bkctl.cli.options import is_dry_run
from bkctl.cli.render import Column, emit
from bkctl.cli.traits import Traits

_Target = Annotated[
    str,
    typer.Argument(
        metavar="[TARGET]",
        help="Before a migration, its target: oxia://HOST:PORT/NAMESPACE.",
        show_default=False,
    ),
]
_FINDING_COLUMNS = [
    Column("code"),
    Column("severity", words=("error", "warning", "info")),
    Column("subject"),
    Column("text"),
]
_REPAIR_COLUMNS = [Column("target"), Column("next_id_before"), Column("next_id"), Column("confirmed")]


def check_migration(target: _Target = "") -> None:
    """Check the cluster before or after Pulsar's migration to Oxia.

    `bkctl metadata check-migration oxia://oxia:6648/pulsar`
    `bkctl metadata check-migration`

    Before a migration, it finds processes that would not take part, and a target that is not empty.
    Afterwards it compares both stores, and finds a lost ledger id counter, bookies that were left behind,
    and clients that still use ZooKeeper. Use the ZooKeeper URI for as long as that store exists.

    Exit code 10: a finding is an error.
    """
    from bkctl.operations import BookKeeperAdmin

    with show_events() as progress:
        checked = run(BookKeeperAdmin.check_migration(metadata_uri(), target, progress=progress))
    known = {"phase": checked.phase or None, "target": checked.target or None}
    emit(
        "MigrationFindingList",
        [asdict(each) | known for each in checked.findings],
        _FINDING_COLUMNS,
        empty="",
    )
    if not checked.ok:
        raise typer.Exit(ExitCode.UNHEALTHY)
    is_before = checked.phase in ("NOT_STARTED", "FAILED")
    note("the migration can start" if is_before else f"the cluster has moved to {checked.target}: no errors")


@Traits(changes=True, dry_run="Only show what would change.", one_row=True, columns=lambda: _REPAIR_COLUMNS)
def repair_migration(
    target: _Target = "",
    assume_completed: Annotated[
        bool,
        typer.Option(
            "--assume-completed", help="With an Oxia URI: the migration to this namespace has completed."
        ),
    ] = False,
) -> None:
    """Repair the ledger id counter that Pulsar's migration loses.

    `bkctl metadata repair-migration --dry-run`
    `bkctl metadata repair-migration oxia://oxia:6648/pulsar`

    It makes Oxia generate ids from the next multiple of 2^32, which cannot be undone. After a migration it
    also confirms that the copy is complete, so that bkctl accepts the Oxia URI. bkctl's bookies do both if
    they take part. If none does, run this command with the target before the migration.
    """
    from bkctl.operations import BookKeeperAdmin

    uri = metadata_uri_to_plan()
    with show_events() as progress:
        repair = run(
            BookKeeperAdmin.repair_migration(
                uri, target, progress=progress, assume_completed=assume_completed, dry_run=is_dry_run()
            )
        )
    emit_descriptions("MigrationRepair", [asdict(repair)], _REPAIR_COLUMNS)
    if repair.next_id == repair.next_id_before and not repair.confirmed:
        note("nothing needs repair")
    elif is_dry_run():
        note("nothing was changed, because this is a dry run")
