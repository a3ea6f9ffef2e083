"""`bkctl bookie layout`: upgrades the directories of a very old bookie, which have no `current` yet."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.app import CommandGroup
from bkctl.cli.confirm import (
    confirm_change,
    confirm_option,
    preview,
    require_changes_allowed,
)
from bkctl.cli.event_loop import run
from bkctl.cli.render import Column, emit
from bkctl.cli.run_admin import run_on_store
from bkctl.cli.shared.bookie_options import LocalBookie
from bkctl.cli.shared.erasure import AcceptLoss, confirm_erasure
from bkctl.cli.traits import Traits
from bkctl.runtime.paths import is_directory
from bkctl.types import BookieId

if TYPE_CHECKING:
    from bkctl.config.bookie import BookieSettings

app = CommandGroup("Upgrade the directories of a very old bookie, which have no `current` yet.")

Conf = Annotated[Path, typer.Option("-c", "--conf", metavar="FILE", help="The bookie's bk_server.conf.")]

_COLUMNS = [Column("directory"), Column("state"), Column("files")]


@app.command("upgrade")
@Traits(changes=True, prompts=True, columns=lambda: _COLUMNS)
def upgrade(conf: Conf) -> None:
    """Move the files of a stopped bookie to `current`: `bkctl bookie layout upgrade -c bk_server.conf`.

    The old names stay until `finalize` deletes them or `rollback` returns to them. If the command is
    interrupted, run it again. The next step is `bkctl index convert --to db`, because such bookies had `.idx`
    files.
    """
    from bkctl.operations.bookies import layout

    with _stopped(conf) as (loaded, identity, paths):
        cookie = run_on_store(loaded.metadata_uri, lambda store: layout.plan_cookie(store, identity, loaded))
        files = layout.upgrade(paths, cookie, confirm_change)
        preview(f"stores the cookie of bookie {identity} if it is missing; its directories are up to date")
        run_on_store(loaded.metadata_uri, lambda store: layout.store_cookie(store, identity, cookie))
        _emit(paths, "upgraded", files)


@app.command("finalize")
@Traits(changes=True, prompts=True, columns=lambda: _COLUMNS)
def finalize(conf: Conf) -> None:
    """Delete the old names of upgraded files: `bkctl bookie layout finalize -c bk_server.conf`.

    After that, a rollback is no longer possible.
    """
    from bkctl.operations.bookies import layout

    with _stopped(conf) as (_, _, paths):
        _emit(paths, "finalized", layout.finalize(paths, confirm_change))


@app.command("rollback")
@Traits(changes=True, prompts=True, columns=lambda: _COLUMNS)
def rollback(
    conf: Conf,
    confirmed: Annotated[str | None, confirm_option("ID", "the bookie id")] = None,
    accept_loss: AcceptLoss = False,
) -> None:
    """Return to the files as they were before the upgrade.

    `bkctl bookie layout rollback -c bk_server.conf --confirm b1:3181`

    What the bookie has stored since then is deleted, and its cookie, too. If an entry has no other intact
    replica, the prompt says so, and --confirm also needs --accept-loss.
    """
    from bkctl.cli.shared.impact import assess_replicas
    from bkctl.offline.repair import old_layout
    from bkctl.operations.bookies import layout
    from bkctl.operations.bookies.cookies import forget_cookie

    with _stopped(conf) as (loaded, identity, paths):
        newer = sum(map(old_layout.newer_files, paths))
        replicas = run(assess_replicas(loaded.metadata_uri, identity, paths, reads=True))
        plan = (
            f"deletes its cookie and all entries that bookie {identity} has stored since the upgrade:"
            f" {newer} files; {replicas}"
        )
        confirm_erasure(plan, identity, not replicas.ok, confirmed=confirmed, accept_loss=accept_loss)
        run_on_store(loaded.metadata_uri, lambda store: forget_cookie(store, identity))
        _emit(paths, "rolled back", layout.roll_back(paths))


@contextmanager
def _stopped(conf: Path) -> "Iterator[tuple[BookieSettings, BookieId, list[Path]]]":
    """Yield the settings, id and directories of a stopped bookie, which cannot start in the meantime."""
    from bkctl.cli.commands.bookie.app import check_stopped, require_data_here
    from bkctl.config.bookie import all_directories
    from bkctl.offline.directories import CURRENT
    from bkctl.offline.repair.preconditions import locked
    from bkctl.operations.bookies.control import resolve_own_bookie_id

    loaded = LocalBookie(conf).load()
    identity = resolve_own_bookie_id(loaded)
    require_changes_allowed()
    require_data_here(loaded, identity)
    run(check_stopped(loaded.metadata_uri, identity))
    paths = [*map(Path, all_directories(loaded))]
    currents = [path / CURRENT for path in paths if is_directory(path / CURRENT)]
    with locked(currents, databases=currents):
        yield loaded, identity, paths


def _emit(paths: list[Path], state: str, files: dict[Path, int]) -> None:
    rows = (
        {"directory": str(p), "state": state if p in files else "not changed", "files": files.get(p, 0)}
        for p in paths
    )
    emit("BookieLayout", rows, _COLUMNS)
