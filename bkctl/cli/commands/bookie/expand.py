"""`bkctl bookie expand`: adds ledger and index directories to a stopped bookie."""

from datetime import datetime
from typing import TYPE_CHECKING

from bkctl.cli.confirm import confirm_change, note, require_changes_allowed
from bkctl.cli.context import metadata_store
from bkctl.cli.event_loop import run
from bkctl.cli.options import global_options, is_dry_run
from bkctl.cli.render import Column, emit
from bkctl.cli.shared.bookie_options import BookieOptions
from bkctl.cli.traits import Traits
from bkctl.errors import NotFoundError, RefusedError
from bkctl.operations.bookies.control import resolve_own_bookie_id
from bkctl.types import BookieId, Versioned

if TYPE_CHECKING:
    from bkctl.formats.cookie import Cookie

_COLUMNS = [
    Column("bookie_id"),
    Column("state"),
    Column("added"),
    Column("ledger_directories"),
    Column("index_directories", wide=True),
    Column("backups", wide=True),
]


@Traits(changes=True, prompts=True, dry_run="Only show what would be done.")
def expand(local: BookieOptions) -> None:
    """Add empty directories to a stopped bookie: `bkctl bookie expand -c FILE --dry-run`.

    First append the new directories to the lists in the configuration file. Then this command changes the
    bookie's cookie in all directories and in the metadata store; the old one stays as `VERSION.BACKUP-TIME`.
    After an interruption, run it again. It refuses (exit code 4) while the bookie runs, and when the bookie
    has ledgers that it would then look for in another directory: a ledger's id and the number of directories
    determine its directory.
    """
    from bkctl.formats.directory_record import ServiceState
    from bkctl.offline.directories import BookieDirectories
    from bkctl.offline.repair import expansion
    from bkctl.offline.repair.preconditions import exclusive_access, require_no_state

    loaded = local.load()
    identity = resolve_own_bookie_id(loaded)
    global_options().changes_metadata = not is_dry_run()
    stored, instance_id = run(_stored(loaded.metadata_uri, identity))
    wanted = expansion.plan(loaded, stored.value, instance_id)
    columns = {
        "bookie_id": identity,
        "added": list(wanted.added),
        "ledger_directories": list(loaded.ledger_directories),
        "index_directories": list(loaded.index_directories) or None,
    }
    if wanted.done:
        note("the bookie already has these directories")
        emit("BookieExpansion", [columns | {"state": "unchanged", "backups": []}], _COLUMNS)
        return
    before = expansion.ledger_directories(stored.value)
    old = BookieDirectories.of(loaded.journal_directories, before, expansion.index_directories(stored.value))
    with exclusive_access(old, databases=True):
        require_no_state(old, ServiceState.RESTORING)
        expansion.check_no_ledger_moves(old, len(before), len(loaded.ledger_directories))
        if is_dry_run():
            emit("BookieExpansion", [columns | {"state": "planned", "backups": []}], _COLUMNS)
            return
        require_changes_allowed()
        confirm_change(f"changes the cookie of bookie {identity}, for {', '.join(wanted.added)}")
        backups = expansion.apply(wanted, loaded, f"{datetime.now():%Y-%m-%dT%H:%M:%S}")
        run(_update(loaded.metadata_uri, identity, wanted.new, stored.version))
    row = columns | {"state": "expanded", "backups": [str(path) for path in backups]}
    emit("BookieExpansion", [row], _COLUMNS)


async def _stored(uri: str, bookie_id: BookieId) -> "tuple[Versioned[Cookie], str | None]":
    """Return the stored cookie and the cluster's instance id. Raises RefusedError if the bookie runs."""
    from bkctl.metadata.cluster import read_instance_id

    async with metadata_store(uri) as store:
        registered = (await store.registration.sets()).registered
        if bookie_id in registered:
            raise RefusedError(f"bookie {bookie_id} is registered and running; stop it first")
        cookie = await store.cookies.read(bookie_id)
        if cookie is None:
            raise NotFoundError(
                f"bookie {bookie_id} has no cookie: it never started; its first start takes all directories"
            )
        return cookie, await read_instance_id(store.tree, store.root)


async def _update(uri: str, bookie_id: BookieId, cookie: "Cookie", version: int) -> None:
    rollback_hint = "this cannot be reverted: the bookie keeps its new directories"
    async with metadata_store(uri, rollback_hint=rollback_hint) as store:
        await store.cookies.update(bookie_id, cookie, version)
