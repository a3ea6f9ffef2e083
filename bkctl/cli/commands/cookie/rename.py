"""`bkctl cookie rename`: gives a stopped bookie another id, on its disks and in the metadata store."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.confirm import confirm_change
from bkctl.cli.context import metadata_store
from bkctl.cli.event_loop import run
from bkctl.cli.operation_events import show_events
from bkctl.cli.options import global_options, is_dry_run
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.run_admin import run_admin
from bkctl.cli.shared.bookie_options import LocalBookie
from bkctl.cli.traits import Traits
from bkctl.errors import RefusedError
from bkctl.operations.bookies.control import resolve_own_bookie_id

if TYPE_CHECKING:
    from bkctl.config.bookie import BookieSettings
    from bkctl.operations.bookies.rename import RenamePlan
    from bkctl.types import BookieId

_COLUMNS = [
    Column("bookie_id"),
    Column("old_id"),
    Column("state"),
    Column("ledgers"),
    Column("backups", wide=True),
]


@Traits(changes=True, prompts=True, dry_run="Only check whether that is possible.")
def rename(
    old: Annotated[str, typer.Argument(metavar="OLD", help="The bookie's current id.")],
    new: Annotated[str, typer.Argument(metavar="NEW", help="The bookie's new id.")],
    conf: Annotated[
        Path, typer.Option("-c", "--conf", metavar="FILE", help="Its bk_server.conf, with the new id.")
    ],
) -> None:
    """Give a stopped bookie another id, and keep its data.

    `bkctl cookie rename 10.0.0.7:3181 b7:3181 -c bk_server.conf`

    First change `bookieId` or `advertisedAddress` in the configuration file. Nothing is copied: the ledgers
    are changed to name the new id. If the command is interrupted, the bookie does not start until you run the
    command again.

    Exit code 4: the bookie is running, or it has the only replica of a ledger that is not closed.
    """
    from bkctl.formats.bookie_id import parse

    emit("CookieRename", [rename_bookie(parse(old), parse(new), conf, dry_run=is_dry_run())], _COLUMNS)


def rename_bookie(old: "BookieId", new: "BookieId", conf: Path, *, dry_run: bool = False) -> Row:
    """Rename the bookie. Raises RefusedError if it runs, ConflictError if the cookies are not as expected."""
    from bkctl.operations.bookies.rename import (
        require_configured_id,
        require_new_id,
        require_unused_directories,
    )

    require_new_id(old, new)
    loaded = LocalBookie(conf).load()
    require_configured_id(conf, configured_id(conf), new)
    global_options().changes_metadata = not dry_run
    plan = run(_plan(loaded, old, new))
    row: Row = {"bookie_id": new, "old_id": old, "state": "would be renamed", "backups": []}
    if dry_run:
        return {**row, "ledgers": len(plan.ledgers)}
    if global_options().read_only:
        raise RefusedError("--read-only: nothing was changed")
    require_unused_directories(plan)
    confirm_change(f"gives bookie {old} the id {new}, in {len(plan.ledgers):,} ledgers, too")
    result = run_admin(
        loaded.metadata_uri, lambda admin, progress: admin.rename_bookie(plan, progress=progress)
    )
    backups = [str(path) for path in result.backups]
    return {**row, "state": "renamed", "backups": backups, "ledgers": result.ledgers}


def configured_id(conf: Path, *settings: str) -> "BookieId":
    """Return the id that a new bookie would have with this configuration and with `settings` (KEY=VALUE)."""
    from bkctl.operations.bookies.rename import NO_JOURNAL

    return resolve_own_bookie_id(LocalBookie(conf, journals=[NO_JOURNAL], settings=list(settings)).load())


async def _plan(settings: "BookieSettings", old: "BookieId", new: "BookieId") -> "RenamePlan":
    from bkctl.operations.bookies.rename import plan_rename

    async with metadata_store(settings.metadata_uri) as store:
        with show_events() as progress:
            return await plan_rename(store, settings, old, new, progress)
