"""`bkctl bookie layout`: upgrades the directories of a very old bookie, which have no `current` yet."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.app import CommandGroup
from bkctl.cli.confirm import (
    confirm_change,
    confirm_destruction,
    confirm_option,
    preview,
    require_changes_allowed,
)
from bkctl.cli.context import metadata_store
from bkctl.cli.event_loop import run
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.run_admin import run_on_store
from bkctl.cli.shared.bookie_options import LocalBookie
from bkctl.cli.traits import Traits
from bkctl.errors import ConflictError
from bkctl.types import BookieId

if TYPE_CHECKING:
    from bkctl.config.bookie import BookieSettings
    from bkctl.formats.cookie import Cookie

app = CommandGroup("Upgrade the directories of a very old bookie, which have no `current` yet.")

Conf = Annotated[Path, typer.Option("-c", "--conf", metavar="FILE", help="The bookie's bk_server.conf.")]

_COLUMNS = [Column("directory"), Column("state"), Column("files")]


@app.command("upgrade")
@Traits(changes=True, prompts=True)
def upgrade(conf: Conf) -> None:
    """Move the files of a stopped bookie to `current`: `bkctl bookie layout upgrade -c bk_server.conf`.

    The old names stay until `finalize` deletes them or `rollback` returns to them. If the command is
    interrupted, run it again. The next step is `bkctl index convert --to db`, because such bookies had `.idx`
    files.
    """
    from bkctl.formats import cookie as cookie_format
    from bkctl.offline.repair import old_layout
    from bkctl.storage.fs import OsFs

    with _stopped(conf) as (loaded, identity):
        cookie = run(_cookie(loaded, identity))
        left = [directory for directory in _directories(loaded) if not old_layout.is_current(directory)]
        if left:
            confirm_change(f"creates the directory `current` in {', '.join(map(str, left))}")
        preview(f"stores the cookie of bookie {identity} if it is missing; its directories are up to date")
        stamp = _stamp()

        def work(directory: Path) -> tuple[str, int]:
            if directory not in left:
                return "not changed", 0
            return "upgraded", old_layout.upgrade(directory, cookie_format.encode(cookie), stamp, OsFs())

        rows = _rows(loaded, work)
        run(_store(loaded.metadata_uri, identity, cookie))
        emit("BookieLayout", rows, _COLUMNS)


@app.command("finalize")
@Traits(changes=True, prompts=True)
def finalize(conf: Conf) -> None:
    """Delete the old names of upgraded files: `bkctl bookie layout finalize -c bk_server.conf`.

    After that, a rollback is no longer possible.
    """
    from bkctl.offline.repair import old_layout
    from bkctl.storage.fs import OsFs

    with _stopped(conf) as (loaded, _):
        for directory in _directories(loaded):
            if not old_layout.is_current(directory):
                raise ConflictError(f"{directory} was not upgraded; run 'bkctl bookie layout upgrade' first")
        confirm_change("deletes the files of the old layout, so that a rollback is no longer possible")
        rows = _rows(loaded, lambda path: ("finalized", old_layout.finalize(path, OsFs())))
        emit("BookieLayout", rows, _COLUMNS)


@app.command("rollback")
@Traits(changes=True, prompts=True)
def rollback(
    conf: Conf,
    confirmed: Annotated[str | None, confirm_option("ID", "the bookie id")] = None,
) -> None:
    """Return to the files as they were before the upgrade.

    `bkctl bookie layout rollback -c bk_server.conf --confirm b1:3181`

    What the bookie has stored since then is deleted, and its cookie, too.
    """
    from bkctl.cli.shared.impact import describe_ledgers
    from bkctl.offline.repair import old_layout
    from bkctl.operations.bookies.cookies import forget_cookie
    from bkctl.storage.fs import OsFs

    with _stopped(conf) as (loaded, identity):
        newer = sum(map(old_layout.newer_files, _directories(loaded)))
        stake = run(describe_ledgers(loaded.metadata_uri, identity)) if confirmed is None else ""
        confirm_destruction(
            f"deletes its cookie and all entries that bookie {identity} has stored since the upgrade:"
            f" {newer} files{stake}",
            what="the bookie id",
            expected=identity,
            given=confirmed,
        )
        stamp = _stamp()

        def work(directory: Path) -> tuple[str, int]:
            old_layout.roll_back(directory, stamp, OsFs())
            return "rolled back", len(old_layout.old_files(directory))

        run_on_store(loaded.metadata_uri, lambda store: forget_cookie(store, identity))
        emit("BookieLayout", _rows(loaded, work), _COLUMNS)


@contextmanager
def _stopped(conf: Path) -> "Iterator[tuple[BookieSettings, BookieId]]":
    """Yield the settings and the id of a stopped bookie, which cannot start in the meantime."""
    from bkctl.cli.commands.bookie.app import check_stopped
    from bkctl.offline.directories import CURRENT
    from bkctl.offline.repair.preconditions import locked
    from bkctl.operations.bookies.control import resolve_own_bookie_id

    loaded = LocalBookie(conf).load()
    identity = resolve_own_bookie_id(loaded)
    require_changes_allowed()
    run(check_stopped(loaded.metadata_uri, identity))
    currents = [path / CURRENT for path in _directories(loaded) if (path / CURRENT).is_dir()]
    with locked(currents, databases=currents):
        yield loaded, identity


def _directories(settings: "BookieSettings") -> list[Path]:
    names = [*settings.journal_directories, *settings.ledger_directories, *settings.index_directories]
    return [Path(name) for name in dict.fromkeys(names)]


def _rows(settings: "BookieSettings", work: Callable[[Path], tuple[str, int]]) -> list[Row]:
    rows: list[Row] = []
    for directory in _directories(settings):
        state, files = work(directory)
        rows.append({"directory": str(directory), "state": state, "files": files})
    return rows


def _stamp() -> str:
    from bkctl.offline.repair.index_swap import timestamp

    return timestamp(datetime.now().astimezone())


async def _cookie(settings: "BookieSettings", identity: BookieId) -> "Cookie":
    """Return the configuration's cookie. Raises ConflictError if the metadata store has another one."""
    from bkctl.cli.shared.cookie_lookup import configured_cookie
    from bkctl.metadata.cluster import read_instance_id

    async with metadata_store(settings.metadata_uri) as store:
        cookie = configured_cookie(settings, identity, await read_instance_id(store.tree, store.root))
        stored = await store.cookies.read(identity)
        if stored is not None and stored.value != cookie:
            raise ConflictError(f"bookie {identity} has another cookie; see 'bkctl cookie diff -c FILE'")
        return cookie


async def _store(uri: str, identity: BookieId, cookie: "Cookie") -> None:
    async with metadata_store(uri) as store:
        if await store.cookies.read(identity) is None:
            await store.cookies.create(identity, cookie)
