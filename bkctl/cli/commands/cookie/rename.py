"""`bkctl cookie rename`: gives a stopped bookie another id, on its disks and in the metadata store."""

from pathlib import Path
from typing import Annotated

import typer

from bkctl.cli.confirm import confirm_change, require_changes_allowed
from bkctl.cli.description import emit_sentences
from bkctl.cli.dry_run import precondition
from bkctl.cli.options import global_options, is_dry_run
from bkctl.cli.render import Column, Row
from bkctl.cli.run_admin import run_admin
from bkctl.cli.shared.bookie_options import LocalBookie
from bkctl.cli.traits import Traits
from bkctl.runtime.text import count_of
from bkctl.types import BookieId

_COLUMNS = [
    Column("bookie_id"),
    Column("old_id"),
    Column("state"),
    Column("ledgers"),
    Column("backups", wide=True),
]


@Traits(
    changes=True,
    prompts=True,
    dry_run="Only check whether that is possible.",
    one_row=True,
    columns=lambda: _COLUMNS,
)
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

    emit_sentences("CookieRename", [rename_bookie(parse(old), parse(new), conf)], _COLUMNS, _sentence)


def rename_bookie(old: BookieId, new: BookieId, conf: Path) -> Row:
    """Rename the bookie. Raises RefusedError if it runs, ConflictError if the cookies are not as expected."""
    from bkctl.operations.bookies.rename import require_new_id, require_unused_directories

    require_new_id(old, new)
    loaded = LocalBookie(conf).load()
    global_options().changes_metadata = not is_dry_run()
    plan = run_admin(
        loaded.metadata_uri, lambda admin, progress: admin.plan_rename(old, new, conf, progress=progress)
    )
    row: Row = {"bookie_id": new, "old_id": old, "state": "would be renamed", "backups": []}
    with precondition():
        require_changes_allowed()
        require_unused_directories(plan)
    if is_dry_run():
        return {**row, "ledgers": len(plan.ledgers)}
    confirm_change(f"gives bookie {old} the id {new}, in {count_of(len(plan.ledgers), 'ledger')}, too")
    result = run_admin(
        loaded.metadata_uri, lambda admin, progress: admin.rename_bookie(plan, progress=progress)
    )
    backups = [str(path) for path in result.backups]
    return {**row, "state": "renamed", "backups": backups, "ledgers": result.ledgers}


def _sentence(row: Row) -> str:
    ledgers = count_of(row["ledgers"], "ledger")
    return f"bookie {row['old_id']}: {row['state']} to {row['bookie_id']}, also in {ledgers}"
