"""Routes requests to the store that holds the cluster while Pulsar migrates its metadata to Oxia.

Pulsar does not lock ZooKeeper. The old store keeps accepting writes and hands out ledger ids that the new
store has given to other ledgers. Only a flag beside the cluster's root tells the two situations apart, so
`make_tree` wraps every tree in a `MigrationGuard`:

| Phase                | Reads     | Writes                                  |
|----------------------|-----------|-----------------------------------------|
| NOT_STARTED, FAILED  | old store | old store                               |
| PREPARATION, COPYING | old store | bookie registrations only; others retry |
| COMPLETED            | new store | new store                               |

The switch appears as a lost session, so that every caller renews its watches, locks and registration, and
`reopen` connects to the new store. A guard with an `obstacle` does not follow, and rejects all requests.

The guard checks the flag again after each write, and never reports success for a write that the copy may
have missed.
"""

import asyncio
import contextlib
import enum
import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING

from bkctl.errors import (
    MetadataAccessError,
    MetadataLostError,
    MetadataMigratingError,
    MetadataMigrationError,
    MetadataStoreError,
)
from bkctl.formats.pulsar_migration import Migration, Phase, flag_path
from bkctl.metadata.api import EventKind, MetadataTree, Node, Op, SessionState, Stat, Watcher, WatchEvent
from bkctl.metadata.drivers.session import call_back
from bkctl.metadata.migration_flag import MigrationFlag
from bkctl.metadata.scan import read_nodes
from bkctl.metadata.wrapped_tree import RelayedWatches, WrappedTree, find_wrapper
from bkctl.runtime.advice import Command
from bkctl.runtime.tasks import together

if TYPE_CHECKING:
    from bkctl.formats.service_uri import ServiceUri
    from bkctl.metadata.migration_target import MigrationTarget


# With any other URI, the brokers may keep BookKeeper's metadata in ZooKeeper, and the copy would go stale.
_OTHER_SYNTAX = "its metadata URI does not begin with metadata-store:zk:"
_READS_OLD_STORE = "it was asked to read the old store"
_UNMIGRATED = Migration()

log = logging.getLogger(__name__)


class StoreUse(enum.Enum):
    """The caller's intended use of the stores that it opens."""

    ANY = "any"
    CHANGE = "change"  # opening fails during a migration, before any part of the work is done
    READ_MIGRATED = "read migrated"  # an abandoned store can be read


_use: ContextVar[StoreUse | Callable[[], StoreUse]] = ContextVar("store_use", default=StoreUse.ANY)


@contextlib.contextmanager
def store_use(use: StoreUse | Callable[[], StoreUse]) -> Iterator[None]:
    """Apply `use` to every store that this block, or a task that it starts, opens.

    A function is called for each store, which suits a caller that learns its intention inside the block.
    """
    token = _use.set(use)
    try:
        yield
    finally:
        _use.reset(token)


class MigrationGuard(WrappedTree):
    """A tree that follows Pulsar's migration, and rejects the requests that the migration does not allow.

    Attributes:
        source: The store that the URI names. If that is Oxia, it has no flag, but may be an unfinished copy.
        target: The session with the new store, or None if the URI does not allow following.
        obstacle: Why this session cannot follow a migration, or "".
        registrations: The paths of the bookie registrations that this session may own.
        next_change: An event that is set at the next change of the flag, a session or a registration.
    """

    def __init__(self, tree: MetadataTree, root: str, target: "MigrationTarget | None" = None) -> None:
        super().__init__(tree)
        use = _use.get()
        self._use = use if isinstance(use, StoreUse) else use()
        self.source = tree
        self.target = None if self._use is StoreUse.READ_MIGRATED else target
        self.obstacle = _OTHER_SYNTAX if target is None else _READS_OLD_STORE if self.target is None else ""
        self.registrations: set[str] = set()
        self.next_change = asyncio.Event()
        self.on_first_write: Callable[[], None] | None = None
        self._flag = MigrationFlag(tree, self._flag_changed)
        self._registration_parents: tuple[str, ...] = ()
        self._listeners: list[Callable[[SessionState], None]] = []
        self._watches = RelayedWatches(tree)  # those that wait on the old store
        self._writes = 0  # in flight on the old store
        self._switch_failure = ""
        self._is_open = self._is_closed = False
        self._read_ahead: dict[str, Node | None] = {}
        self.protect(root)
        tree.on_session(partial(self._session_changed, tree))
        if self.target is not None:
            self.target.on_session = self._session_changed

    def protect(self, root: str) -> None:
        """Obey the migration flag of the cluster at `root` too, because it shares this session."""
        if (path := flag_path(root)) is not None and not self.source.is_flat:
            self._flag.add(path)
            self._registration_parents += (f"{root}/available/",)

    @contextlib.contextmanager
    def reading_ahead(self, *paths: str) -> Iterator[None]:
        """Let `open` read these nodes together with the flag, for one `get` each in this block."""
        self._read_ahead |= dict.fromkeys(paths)
        try:
            yield
        finally:
            for path in paths:
                self._read_ahead.pop(path, None)

    # -- the state -------------------------------------------------------------------------------

    @property
    def followed(self) -> "ServiceUri | None":
        """The new store, once requests go to it."""
        return None if self._tree is self.source or self.target is None else self.target.uri

    @property
    def is_stranded(self) -> bool:
        """Whether the migration has completed, and this session cannot follow it."""
        return self._flag.state.completed and bool(self.obstacle)

    @property
    def _is_switching(self) -> bool:
        return self._tree is self.source and self._flag.state.completed and not self.obstacle

    @property
    def _known_state(self) -> Migration:
        return self._flag.state if self._tree is self.source else _UNMIGRATED

    async def migration(self, *, fresh: bool = False) -> Migration:
        """Return the state of the store in use. For `fresh` and the errors, see `MigrationFlag.read`."""
        return await self._flag.read(fresh=fresh) if self._tree is self.source else _UNMIGRATED

    async def wait_for(self, condition: Callable[[Migration], bool]) -> Migration:
        """Wait until the last known state satisfies `condition`, and return that state."""
        while not condition(self._known_state):
            await self.next_change.wait()
        return self._known_state

    async def writes_ended(self) -> None:
        """Wait until no write that the migration has to copy is in flight."""
        await self.wait_for(lambda state: state.writable or not self._writes)

    def announce_change(self) -> None:
        """Set `next_change`, and replace it."""
        changed, self.next_change = self.next_change, asyncio.Event()
        changed.set()
        self._read_ahead = dict.fromkeys(self._read_ahead)

    def refusal(self, migration: Migration) -> MetadataStoreError:
        """Return the error for a request that `migration` does not allow."""
        text = migration.describe()
        if not migration.completed:
            kind = MetadataMigrationError if migration.fault else MetadataMigratingError
            return kind(f"{text}: metadata cannot be changed until the migration has ended")
        if self.obstacle:
            return MetadataMigrationError(
                f"{text}: this process cannot follow, because {self.obstacle}; use the URI "
                f"metadata-store:{migration.target}, or add --read-migrated to inspect the old store"
            )
        return MetadataLostError(self._switch_failure or f"{text}; this process is switching to the new one")

    def _flag_changed(self, before: Migration) -> None:
        self.announce_change()
        if not self._is_open:  # the caller of `open` reports it
            return
        found = self._flag.state
        if self._is_switching:
            for path, watcher in self._watches.remove_all():
                call_back(watcher, WatchEvent(EventKind.LOST, path))
            self._notify(SessionState.LOST)
        elif not found.writable:
            log.warning("%s; this process no longer changes the store", found.describe())
        elif not before.writable:
            log.warning("Pulsar's metadata migration has ended without completing; the store is in use again")

    # -- the session -----------------------------------------------------------------------------

    @property
    def session_state(self) -> SessionState:
        return SessionState.LOST if self._is_switching else self._tree.session_state

    def on_session(self, listener: Callable[[SessionState], None]) -> None:
        self._listeners.append(listener)

    def _session_changed(self, tree: MetadataTree, state: SessionState) -> None:
        self.announce_change()
        if tree is self._tree and not self._is_switching:
            self._notify(state)

    def _notify(self, state: SessionState) -> None:
        for listener in tuple(self._listeners):
            call_back(listener, state)

    async def connected(self) -> None:
        while self.session_state is not SessionState.CONNECTED:
            if self._is_closed:
                raise MetadataLostError("the metadata session was closed")
            await self.next_change.wait()

    async def open(self) -> None:
        if self._tree is not self.source:
            return
        await self.source.open()
        migration, _ = await together(self._first_state(), self._read_nodes_ahead())
        if self._is_switching:
            await self._switch()
        elif self._use is StoreUse.CHANGE and not migration.writable:
            raise self.refusal(migration)
        await self._require_readable()
        if self.is_stranded and not self._is_open:
            log.warning("%s", migration.describe())
        self._is_open = True
        self._flag.start()

    async def _first_state(self) -> Migration:
        if self.source.is_flat:
            await self._require_finished()
        return await self.migration()

    async def _read_nodes_ahead(self) -> None:
        if found := self._read_ahead:  # any change replaces the dictionary, and thus discards the results
            paths = list(found)
            with contextlib.suppress(MetadataAccessError):  # the caller's own read reports it
                nodes = await self.source.after_sync("/", partial(read_nodes, self.source, paths))
                found.update(zip(paths, nodes, strict=True))

    async def _require_finished(self) -> None:
        from bkctl.metadata.migration_target import UNFINISHED_PATH

        if self._use is not StoreUse.READ_MIGRATED and await self.source.exists(UNFINISHED_PATH) is not None:
            raise MetadataMigrationError(
                "this store is the target of a Pulsar migration that is running or has failed, so its "
                "metadata may be incomplete or out of date: keep using the ZooKeeper URI; if the migration "
                f"has completed, run '{Command('metadata repair-migration -u URI')}' with that URI"
            )

    async def reopen(self) -> None:
        if not self._is_switching:
            return await self._tree.reopen()
        if self._is_closed:
            raise MetadataLostError("the metadata session was closed")
        try:
            await self._switch()
        except MetadataStoreError as error:
            if str(error) != self._switch_failure:
                log.error("%s; trying again", error)
            self._switch_failure = str(error)
            raise

    async def _switch(self) -> None:
        """Verify the new store, end the session with the old one, and route all requests to the new one."""
        assert self.target is not None
        migration = self._flag.state
        try:
            tree = await self.target.adopt(migration, self.source)
        except MetadataStoreError as error:
            raise type(error)(f"{migration.describe()}, and the new one is unusable: {error}") from error
        await self.source.close()
        if self._tree is tree:  # a concurrent call was faster
            return
        self._tree = tree
        log.warning(
            "Pulsar has migrated this cluster's metadata, and this process has followed it; change its "
            "metadata URI to metadata-store:%s before ZooKeeper is removed", migration.target,
        )  # fmt: skip
        self.announce_change()
        self._notify(tree.session_state)

    async def close(self) -> None:
        self._is_open, self._is_closed, self.on_first_write = False, True, None
        self._flag.stop()
        self._listeners.clear()
        self._watches.remove_all()
        self.announce_change()
        try:
            await self.source.close()
        finally:
            if self.target is not None:
                await self.target.close()

    # -- reads -----------------------------------------------------------------------------------

    async def _require_readable(self) -> None:
        migration = await self.migration()
        if migration.completed and self._use is not StoreUse.READ_MIGRATED:
            raise self.refusal(migration)

    async def _read[T](
        self, read: Callable[[str, Watcher | None], Awaitable[T]], path: str, watcher: Watcher | None
    ) -> T:
        """Read from the store in use, and keep a watcher of the old store so that the switch can fire it."""
        await self._require_readable()
        if watcher is None or self.obstacle or self._tree is not self.source:
            return await read(path, watcher)
        return await self._watches.read(read, path, watcher)

    def unwatch(self, watcher: Watcher) -> None:
        self._watches.remove(watcher)
        self._tree.unwatch(watcher)

    async def get(self, path: str, watcher: Watcher | None = None) -> Node:
        if watcher is None and (node := self._read_ahead.pop(path, None)) is not None:
            return node
        return await self._read(self._tree.get, path, watcher)

    async def get_many(self, paths: Sequence[str]) -> list[Node | None]:
        await self._require_readable()
        return await self._tree.get_many(paths)

    async def exists(self, path: str, watcher: Watcher | None = None) -> Stat | None:
        return await self._read(self._tree.exists, path, watcher)

    async def children(self, path: str, watcher: Watcher | None = None) -> tuple[list[str], Stat]:
        return await self._read(self._tree.children, path, watcher)

    async def descendants(self, path: str, depth: int, start: str = "") -> list[str]:
        await self._require_readable()
        return await self._tree.descendants(path, depth, start)

    async def sync(self, path: str) -> None:
        if self._is_switching:
            raise self.refusal(self._flag.state)
        await self._tree.sync(path)

    # -- writes ----------------------------------------------------------------------------------

    async def _write[T](self, paths: Sequence[str], write: Callable[[], Awaitable[T]]) -> T:
        if self._tree is not self.source:
            assert self.target is not None
            await self.target.finish()
            return await write()
        if self.on_first_write is not None:
            self.on_first_write()
            self.on_first_write = None
        migration = await self.migration()
        # Registrations are ephemeral, so Pulsar does not copy them, and adds and reads depend on them.
        if not migration.completed and all(path.startswith(self._registration_parents) for path in paths):
            self.registrations.update(paths)
            try:
                return await write()
            finally:
                self.announce_change()
        if not migration.writable:
            raise self.refusal(migration)
        self._writes += 1
        try:
            result = await write()
            migration = await self._flag.read()
        finally:
            self._writes -= 1
            if not self._flag.state.writable:
                self.announce_change()
        if not migration.writable and migration.phase is not Phase.PREPARATION:  # the copy starts after that
            raise MetadataMigrationError(
                f"{migration.describe()}: the change of {paths[0]} was in flight when the migration "
                "started, and may be missing in the new store"
            )
        return result

    async def create(
        self,
        path: str,
        data: bytes = b"",
        *,
        ephemeral: bool = False,
        sequential: bool = False,
        parents: bool = False,
    ) -> str:
        create = partial(self._tree.create, ephemeral=ephemeral, sequential=sequential, parents=parents)
        return await self._write([path], partial(create, path, data))

    async def set(self, path: str, data: bytes, version: int) -> Stat:
        return await self._write([path], partial(self._tree.set, path, data, version))

    async def delete(self, path: str, version: int) -> None:
        await self._write([path], partial(self._tree.delete, path, version))

    async def multi(self, ops: Sequence[Op]) -> None:
        if ops:
            await self._write([op.path for op in ops], partial(self._tree.multi, ops))


def reading_ahead(tree: MetadataTree, *paths: str) -> contextlib.AbstractContextManager[None]:
    """Apply `MigrationGuard.reading_ahead` if the tree has a guard."""
    guard = guard_of(tree)
    return contextlib.nullcontext() if guard is None else guard.reading_ahead(*paths)


def guard_of(tree: MetadataTree) -> MigrationGuard | None:
    """Return the guard among the wrappers of `tree`, or None if the tree did not come from `make_tree`."""
    return find_wrapper(tree, MigrationGuard)
