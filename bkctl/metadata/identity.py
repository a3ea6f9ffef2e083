"""Identifies a cluster by its instance id, because an address can lead to another cluster at any time.

Invariants:

1. A guarded session reads the instance id when it opens, and again before the first request after each
   interruption of its connection. It never continues with another cluster.
2. A context or a shell accepts a new id only if the user has replaced its cluster through bkctl.
3. A store without a readable id passes the checks, so that it can be initialized, restored or repaired.
4. No caller waits for a session that has failed permanently.
"""

import asyncio
import contextlib
import copy
import logging
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextvars import ContextVar
from functools import partial

from bkctl.config.contexts import Context, contexts_of_cluster, read_contexts
from bkctl.config.instances import (
    KnownCluster,
    Replacement,
    edit_known_clusters,
    known_cluster,
    lineage_of,
    read_replacements,
    record_replacement,
)
from bkctl.errors import (
    BkctlError,
    CorruptDataError,
    MetadataAccessError,
    MetadataStoreError,
    NoClusterError,
    NoNodeError,
    WrongClusterError,
)
from bkctl.formats.service_uri import ServiceUri, is_same_address
from bkctl.metadata.api import CreateOp, DeleteOp, MetadataTree, Node, Op, SessionState, Stat, Watcher
from bkctl.metadata.cluster import read_instance_id
from bkctl.metadata.migration_guard import reading_ahead
from bkctl.metadata.retry import RETRY_DELAY_S, RetryPolicy, is_temporary
from bkctl.metadata.watcher import watching
from bkctl.metadata.wrapped_tree import WrappedTree
from bkctl.runtime.advice import Command
from bkctl.runtime.tasks import cancel, supervised, wait_for

# A new session can be rejected once or twice, for example until its expired ticket has been renewed.
_REJECTIONS_MAX = 5
_CHECK_S = 10.0  # no watch reports a revoked permission

log = logging.getLogger(__name__)


async def identify(tree: MetadataTree, root: str) -> str | None:
    """Return the instance id, or None if it is missing or unreadable, so that repairs remain possible."""
    try:
        return await read_instance_id(tree, root)
    except CorruptDataError, MetadataAccessError:
        return None


def require_same_cluster(expected: str | None, found: str | None, subject: str, remedy: str) -> None:
    """Raise WrongClusterError if two instance ids differ. `subject` is what belongs to the first cluster."""
    if found != expected:
        raise WrongClusterError(
            f"{subject} belongs to the cluster {expected}, but this cluster is {found}; {remedy}"
        )


class ClusterCheck:
    """Compares the clusters that sessions reach with the selected one, and stores what a context learns.

    A context without an id belongs to the first cluster that it reaches. Nothing is stored unless `stores`.
    """

    def __init__(self, selected: Context, *, stores: bool = True) -> None:
        self.selected, self._stores = selected, stores

    def verify(self, found: str) -> None:
        """Raise WrongClusterError unless the selection may work on the cluster `found`."""
        pin = self.selected.pin
        if pin.instance_id:
            self._compare(pin.instance_id, found)
        if pin.context:
            self._update_context(found)
        pin.instance_id = found

    def follow(self, instance_id: str) -> None:
        """Store the id that a session has just given to the selected cluster."""
        self.selected.pin.instance_id = instance_id
        if self.selected.pin.context:
            self._update_context(instance_id)

    def warn(self, text: str) -> None:
        log.warning("%s", text)

    def _compare(self, expected: str, found: str) -> None:
        if found in lineage_of(expected):
            return
        if name := self.selected.pin.context:
            subject, remedy = f"context '{name}'", f"accept it with: {Command('context accept', name, found)}"
        else:
            subject, remedy = "this session", "start bkctl again to accept it"
        require_same_cluster(
            expected, found, subject, f"check where {self.selected.metadata_uri} leads, or {remedy}"
        )

    def _update_context(self, found: str) -> None:
        name, uri = self.selected.pin.context, self.selected.metadata_uri
        known = known_cluster(name, uri)
        try:
            if known.enforced and known.instance_id:
                self._compare(known.instance_id, found)
            elif found not in lineage_of(known.instance_id):
                self._require_unprotected(found)
        except WrongClusterError:
            if not self.selected.pin.instance_id:  # a shell keeps its cluster if the context changes
                raise
            return
        if not self._stores:
            return
        with _unless_unwritable():
            if known != KnownCluster(uri, found, enforced=True) and not self._store(known, found):
                self._update_context(found)  # compare with the id that another command has just stored
                return
            replacement = read_replacements().get(found)
            if replacement is not None and not is_same_address(replacement.metadata_uri, uri):
                record_replacement(found, None)  # only a restored copy of this cluster was replaced

    def _store(self, known: KnownCluster, found: str) -> bool:
        """Tie the context to a cluster. Return False if its entry has changed since `known` was read."""
        name, uri = self.selected.pin.context, self.selected.metadata_uri
        current = read_contexts().by_name.get(name)
        if current is None or current.metadata_uri != uri:  # a shell has outlived its context
            return True
        with edit_known_clusters() as clusters:
            if known_cluster(name, uri) != known:
                return False
            clusters[name] = KnownCluster(uri, found, enforced=True)
        if known.instance_id and found not in lineage_of(known.instance_id):
            self.warn(f"context '{name}' has a new URI, and now belongs to the cluster {found}")
        return True

    def _require_unprotected(self, found: str) -> None:
        """Keep a context that has never reached its cluster from adopting a protected one."""
        name = self.selected.pin.context
        protected = [each.name for each in contexts_of_cluster(found) if each.read_only]
        own = read_contexts().by_name.get(name)  # the selection may be read-only for just one command
        if protected and not (own is not None and own.read_only):
            raise WrongClusterError(
                f"context '{name}' leads to the cluster of the protected context '{protected[0]}'; if that "
                f"is intended, accept it with: {Command('context accept', name, found)}"
            )


@contextlib.contextmanager
def _unless_unwritable() -> Iterator[None]:
    try:
        yield
    except (CorruptDataError, OSError) as error:
        log.warning("the instance id of the cluster was not saved: %s", error)


Listener = Callable[[BkctlError], None]
CheckLookup = Callable[[str], ClusterCheck | None]

_lookup: ContextVar[CheckLookup | None] = ContextVar("cluster check", default=None)


@contextlib.contextmanager
def cluster_checks(lookup: CheckLookup) -> Iterator[None]:
    """Apply `lookup(uri)` to every session that this block, or a task that it starts, opens."""
    token = _lookup.set(lookup)
    try:
        yield
    finally:
        _lookup.reset(token)


def check_for(uri: str) -> ClusterCheck | None:
    """Return the check that `cluster_checks` has declared for a URI."""
    lookup = _lookup.get()
    return None if lookup is None else lookup(uri)


_failures: ContextVar[asyncio.Queue[BkctlError] | None] = ContextVar("session failures", default=None)


@contextlib.asynccontextmanager
async def ending_on_permanent_errors() -> AsyncIterator[None]:
    """Cancel the block and raise the error as soon as a guarded session that it has opened fails permanently.

    This is for work that runs indefinitely, and that may be idle or may tolerate failed requests. Its
    sessions also watch the instance id, because a format does not interrupt their connections.
    """
    failures = asyncio.Queue[BkctlError]()

    async def raise_first() -> None:
        raise await failures.get()

    token = _failures.set(failures)
    try:
        async with supervised(raise_first):
            yield
    finally:
        _failures.reset(token)


class IdentityGuard(WrappedTree):
    """A tree that keeps its session on one cluster, and records if that session replaces the cluster.

    Opening raises WrongClusterError unless the cluster passes `check`, and has the id `required` if that is
    given. Requests raise it too while a later connection leads to another cluster. If the store keeps
    rejecting new sessions, requests and `connected` raise the reason.
    """

    def __init__(
        self, tree: MetadataTree, uri: ServiceUri, check: ClusterCheck | None = None, required: str = ""
    ) -> None:
        super().__init__(tree)
        self._uri, self._check, self._required = uri, check, required
        self._path = f"{uri.root}/INSTANCEID"
        self._instance_id: str | None = None
        self._state_changes = 0
        self._verified_at: int | None = None  # the number of state changes before the latest check
        self._rejections = 0  # the consecutive attempts to reopen that have failed permanently
        self._rejection = MetadataStoreError()  # the latest reason, which counts while `_rejected` is set
        self._rejected = asyncio.Event()
        self._listeners: dict[Listener, None] = {}  # an ordered set
        self._watching: asyncio.Task[None] | None = None
        tree.on_session(self._count_state_change)

    def _count_state_change(self, _state: SessionState) -> None:
        self._state_changes += 1

    async def open(self) -> None:
        with reading_ahead(self._tree, self._path):
            await self._tree.open()
            await self._verify()

    async def reopen(self) -> None:
        try:
            await self._tree.reopen()
        except MetadataStoreError as error:
            self._rejections = 0 if is_temporary(error) else self._rejections + 1
            if self._rejections >= _REJECTIONS_MAX:
                self._rejection = error
                self._rejected.set()
            raise
        self._rejections = 0
        self._rejected.clear()

    async def connected(self) -> None:
        if self.session_state is SessionState.CONNECTED:
            return
        # Not `supervised`, because asyncio warns of a generator that starts while the event loop shuts down.
        connecting = asyncio.create_task(self._tree.connected())
        rejection = asyncio.create_task(self._rejected.wait())
        try:
            await asyncio.wait([connecting, rejection], return_when=asyncio.FIRST_COMPLETED)
            self._require_accepted()
            await connecting
        finally:
            await cancel([connecting, rejection])

    def _require_accepted(self) -> None:
        if self._rejected.is_set() and self.session_state is SessionState.LOST:
            raise copy.copy(self._rejection)  # so that the callers do not share one traceback

    async def close(self) -> None:
        self._listeners.clear()
        try:
            await cancel([self._watching])
        finally:
            await self._tree.close()

    async def _verify(self) -> None:
        self._require_accepted()
        while self._verified_at != self._state_changes:
            state_changes = self._state_changes
            found = await identify(self._tree, self._uri.root)
            if self._instance_id is None:
                self.admit(found)
            elif found is None:
                return  # the next request checks again, because another cluster may be created here
            else:
                self._require_same(found)
            self._verified_at = state_changes

    def _require_same(self, found: str) -> None:
        remedy = f"check where {self._uri.text} leads, or connect again to accept it"
        require_same_cluster(self._instance_id, found, "this session", remedy)

    def on_permanent_error(self, listener: Listener) -> None:
        """Call `listener` once if the session fails permanently, even while it sends no other requests."""
        if not self._listeners:
            self._watching = asyncio.create_task(self._watch(), name="watch the instance id")
        self._listeners[listener] = None

    def remove_listener(self, listener: Listener) -> None:
        """Undo `on_permanent_error`. The watch ends with its last listener."""
        self._listeners.pop(listener, None)
        if not self._listeners and self._watching is not None:
            self._watching.cancel()

    async def _watch(self) -> None:
        """Read the instance id after each change and each interruption, until that fails permanently."""
        while True:
            changed = asyncio.Event()
            try:
                with watching(self._tree, changed) as watcher:
                    await RetryPolicy(self, None).call(partial(self._check_instance_id, watcher))
                    await wait_for(changed, _CHECK_S)
            except MetadataStoreError as error:
                if not is_temporary(error):
                    listeners, self._listeners = self._listeners, {}
                    for listener in listeners:
                        listener(error)
                    return
                await asyncio.sleep(RETRY_DELAY_S)

    async def _check_instance_id(self, watcher: Watcher) -> None:
        self._require_accepted()
        if self._instance_id is None:  # a cluster may have been created since
            self.admit(await identify(self._tree, self._uri.root))
            return
        try:
            node = await self._tree.get(self._path, watcher)
        except NoNodeError:
            raise NoClusterError(
                f"the cluster {self._instance_id} is no longer at {self._uri.text}; if the store has lost "
                f"its data, restore a backup with: {Command('metadata restore')}"
            ) from None
        self._require_same(node.data.decode(errors="replace").strip())

    def admit(self, found: str | None) -> None:
        """Check the first cluster that the session reaches. Raises WrongClusterError."""
        if (failures := _failures.get()) is not None:
            self.on_permanent_error(failures.put_nowait)
        if found is None:
            return
        if self._required:
            remedy = f"check where {self._uri.text} leads, or pass that id as instance_id"
            require_same_cluster(self._required, found, "this client", remedy)
        if self._check is not None:
            self._check.verify(found)
        self._instance_id = found

    @contextlib.contextmanager
    def _writing(self, path: str, data: bytes) -> Iterator[None]:
        """Record a change of the instance id before it is made, so that a crash cannot strand a context."""
        if path != self._path:
            yield
            return
        new = data.decode(errors="replace").strip()
        with _unless_unwritable():
            if (old := self._instance_id or self._deleted_cluster()) and old != new:
                record_replacement(old, Replacement(self._uri.text, new))
        yield
        self._instance_id = new or None
        if new in read_replacements():  # a backup has brought it back
            with _unless_unwritable():
                record_replacement(new, None)
        if new and self._check is not None:
            self._check.follow(new)

    def _deleted_cluster(self) -> str:
        """Return the id of the cluster that this empty store is known to have had, or ""."""
        if self._check is not None and (expected := self._check.selected.known_instance_id):
            return lineage_of(expected)[-1]
        for instance_id, replacement in reversed(read_replacements().items()):
            if not replacement.instance_id and is_same_address(replacement.metadata_uri, self._uri.text):
                return instance_id
        return ""

    async def get(self, path: str, watcher: Watcher | None = None) -> Node:
        await self._verify()
        return await self._tree.get(path, watcher)

    async def get_many(self, paths: Sequence[str]) -> list[Node | None]:
        await self._verify()
        return await self._tree.get_many(paths)

    async def exists(self, path: str, watcher: Watcher | None = None) -> Stat | None:
        await self._verify()
        return await self._tree.exists(path, watcher)

    async def children(self, path: str, watcher: Watcher | None = None) -> tuple[list[str], Stat]:
        await self._verify()
        return await self._tree.children(path, watcher)

    async def descendants(self, path: str, depth: int, start: str = "") -> list[str]:
        await self._verify()
        return await self._tree.descendants(path, depth, start)

    async def create(
        self,
        path: str,
        data: bytes = b"",
        *,
        ephemeral: bool = False,
        sequential: bool = False,
        parents: bool = False,
    ) -> str:
        await self._verify()
        # Creating an id that exists fails, and replaces nothing.
        with contextlib.nullcontext() if self._instance_id else self._writing(path, data):
            return await self._tree.create(
                path, data, ephemeral=ephemeral, sequential=sequential, parents=parents
            )

    async def set(self, path: str, data: bytes, version: int) -> Stat:
        await self._verify()
        with self._writing(path, data):
            return await self._tree.set(path, data, version)

    async def delete(self, path: str, version: int) -> None:
        await self._verify()
        with self._writing(path, b""):
            await self._tree.delete(path, version)

    async def multi(self, ops: Sequence[Op]) -> None:
        await self._verify()
        with contextlib.ExitStack() as stack:
            for op in ops:
                if op.path == self._path and not (isinstance(op, CreateOp) and self._instance_id):
                    stack.enter_context(self._writing(op.path, b"" if isinstance(op, DeleteOp) else op.data))
            await self._tree.multi(ops)
