"""Bookie registration and discovery through ephemeral nodes in the metadata store.

Source: upstream ZKRegistrationManager, ZKRegistrationClient.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial

from bkctl.errors import (
    BookieExitCode,
    BookieHandleNotAvailableError,
    BookieStartError,
    CorruptDataError,
    MetadataLostError,
    MetadataStoreError,
    MetadataUnreachableError,
    NoClusterError,
    NodeExistsError,
    NoNodeError,
)
from bkctl.formats import service_info
from bkctl.formats.bookie_identity import BookieIdentity, BookieTarget
from bkctl.formats.service_info import IDENTITY_PROPERTY, BookieServiceInfo
from bkctl.metadata.api import ANY_VERSION, MetadataTree, Node, SessionState, Watcher, WatchEvent, urgently
from bkctl.metadata.bookie_nodes import READONLY, WatchedBookies, list_bookies, no_cluster
from bkctl.metadata.cluster import read_instance_id
from bkctl.metadata.hosts import HostDirectory
from bkctl.metadata.outage import Outage
from bkctl.metadata.retry import RetryPolicy
from bkctl.metadata.scan import read_nodes
from bkctl.metadata.watcher import WatchTasks, watching
from bkctl.runtime.tasks import cancel, wait_for
from bkctl.types import Address, BookieId

WRITABLE_PARENT = "available"
READONLY_PARENT = f"{WRITABLE_PARENT}/{READONLY}"

# A store may expire a session later than its timeout. ZooKeeper checks for expired sessions once per tick,
# which is 2 s by default. The embedded store waits a quarter longer if a session's lock file is missing, as
# it is in a restored copy.
_EXPIRY_SLACK_MS, _EXPIRY_MARGIN = 2_000, 1.25
_RETRY_MS = 1_000
_LOG_AGAIN_S = 60.0

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class BookieSets:
    """The registered bookies. A bookie that is changing its mode may briefly be in both sets."""

    writable: frozenset[BookieId]
    readonly: frozenset[BookieId]

    @property
    def registered(self) -> frozenset[BookieId]:
        """The writable and the read-only bookies."""
        return self.writable | self.readonly

    def state_of(self, bookie_id: BookieId) -> str:
        """Return "rw", "ro", or "lost" if the bookie is not registered. One that is in both sets is "rw"."""
        if bookie_id in self.writable:
            return "rw"
        return "ro" if bookie_id in self.readonly else "lost"


class RegistrationClient:
    """Discovers bookies. Every coroutine may raise MetadataStoreError, or CorruptDataError for a bad node."""

    def __init__(self, tree: MetadataTree, root: str) -> None:
        self._tree = tree
        self._root = root
        self._watches = WatchTasks(tree)
        self.hosts = HostDirectory(self)
        self.watched_writable = WatchedBookies(tree, root, WRITABLE_PARENT)

    @property
    def outage(self) -> Outage:
        """The outages of the store that this client has observed."""
        return self._tree.outage

    async def writable(self) -> list[BookieId]:
        """Return the sorted ids of the bookies that are registered as writable."""
        return await list_bookies(self._tree, self._root, WRITABLE_PARENT)

    async def readonly(self) -> list[BookieId]:
        """Return the sorted ids of the bookies that are registered as read-only.

        Use `sets` instead of combining this with `writable`, which can miss a bookie that changes its mode.
        """
        return await list_bookies(self._tree, self._root, READONLY_PARENT)

    async def sets(self) -> BookieSets:
        """Return all registered bookies. One that changes its mode during the call is in at least one set."""
        # A bookie joins its new list before it leaves the old one, so reading the first list again cannot
        # miss it.
        before, readonly, after = await self._tree.in_order(self.writable, self.readonly, self.writable)
        return BookieSets(frozenset([*before, *after]), frozenset(readonly))

    async def all(self) -> list[BookieId]:
        """Return the sorted ids of all bookies that have a cookie, whether or not they are running."""
        return await list_bookies(self._tree, self._root, "cookies")

    async def service_info(self, bookie_id: BookieId, watcher: Watcher | None = None) -> BookieServiceInfo:
        """Return a bookie's registered service info. Raises BookieHandleNotAvailableError if it has none."""
        # The bookie may move to the other list between two reads, so the first list is read again.
        for parent in (WRITABLE_PARENT, READONLY_PARENT, WRITABLE_PARENT):
            path = f"{self._root}/{parent}/{bookie_id}"
            try:
                node = await self._tree.get(path, watcher)
            except NoNodeError:
                continue
            return _decode(path, node, bookie_id)
        raise _not_registered(bookie_id)

    async def service_infos(
        self, bookie_ids: Iterable[BookieId]
    ) -> dict[BookieId, BookieServiceInfo | BookieHandleNotAvailableError | CorruptDataError]:
        """Return the `service_info` of each bookie, or the error that it would raise for that bookie."""
        found: dict[BookieId, BookieServiceInfo | BookieHandleNotAvailableError | CorruptDataError] = {}
        wanted = dict.fromkeys(bookie_ids)
        for parent in (WRITABLE_PARENT, READONLY_PARENT, WRITABLE_PARENT):
            paths = {f"{self._root}/{parent}/{each}": each for each in wanted if each not in found}
            for (path, each), node in zip(paths.items(), await read_nodes(self._tree, paths), strict=True):
                if node is not None:
                    try:
                        found[each] = _decode(path, node, each)
                    except CorruptDataError as error:
                        found[each] = CorruptDataError(str(error))  # its traceback would form a cycle
        return {each: found[each] if each in found else _not_registered(each) for each in wanted}

    async def watch_registration(self, bookie_id: BookieId, watcher: Watcher) -> bool:
        """Return whether the bookie is registered, and notify `watcher` when that changes."""
        for parent in (WRITABLE_PARENT, READONLY_PARENT):
            if await self._tree.exists(f"{self._root}/{parent}/{bookie_id}", watcher) is not None:
                return True
        return False

    async def resolve(self, bookie_id: BookieId, watcher: Watcher | None = None) -> Address:
        """Return the address at which the bookie serves clients. Raises BookieHandleNotAvailableError."""
        return _rpc_address(bookie_id, await self.service_info(bookie_id, watcher))

    async def locate(self, bookie_id: BookieId, watcher: Watcher | None = None) -> BookieTarget:
        """Return what a client needs in order to connect to the bookie. Raises as `resolve`."""
        info, identity = await asyncio.gather(
            self.service_info(bookie_id, watcher), self.identity(bookie_id), return_exceptions=True
        )
        if isinstance(info, BaseException):
            raise info
        if isinstance(identity, BaseException):
            raise identity
        address = _rpc_address(bookie_id, info)
        if not info.published:  # before 4.5, a bookie would not understand the identity request
            return BookieTarget(address)
        return BookieTarget(address, identity, info.properties.get(IDENTITY_PROPERTY) == "true")

    async def identity(self, bookie_id: BookieId) -> BookieIdentity:
        """Return the identity that the bookie has if it belongs to this cluster."""
        try:
            return BookieIdentity(bookie_id, await read_instance_id(self._tree, self._root) or "")
        except CorruptDataError:  # no bookie starts then, but the running ones must stay reachable
            return BookieIdentity(bookie_id)

    async def watch_bookies(self, listener: Callable[[BookieSets], None]) -> Callable[[], None]:
        """Call `listener` with both sets now and after every change.

        Return a function that cancels the watch.
        """
        found: dict[str, frozenset[BookieId]] = {}
        notified: BookieSets | None = None

        def follow(parent: str) -> Callable[[], None]:
            async def read(watcher: Watcher) -> bool:
                nonlocal notified
                found[parent] = frozenset(await list_bookies(self._tree, self._root, parent, watcher))
                if len(found) == 2:
                    now = BookieSets(found[WRITABLE_PARENT], found[READONLY_PARENT])
                    if now != notified:
                        notified = now
                        listener(now)
                return True

            return self._watches.start(f"{self._root}/{parent}", read)

        cancels = [follow(WRITABLE_PARENT), follow(READONLY_PARENT)]

        def cancel() -> None:
            for each in cancels:
                each()

        return cancel

    async def close(self) -> None:
        """Cancel all watches."""
        await self._watches.close()


def _decode(path: str, node: Node, bookie_id: BookieId) -> BookieServiceInfo:
    try:
        return service_info.decode(node.data, bookie_id)
    except CorruptDataError as exc:
        raise CorruptDataError(f"{path}: {exc}") from exc


def _not_registered(bookie_id: BookieId) -> BookieHandleNotAvailableError:
    return BookieHandleNotAvailableError(f"bookie {bookie_id} is not registered: it is down, or unknown")


def _rpc_address(bookie_id: BookieId, info: BookieServiceInfo) -> Address:
    if info.bookie_rpc_address is None:
        raise BookieHandleNotAvailableError(f"bookie {bookie_id} published no bookie-rpc endpoint")
    return info.bookie_rpc_address


@dataclass(slots=True)
class _Registration:
    """The registration that a bookie should currently have."""

    bookie_id: BookieId
    data: bytes
    readonly: bool

    @property
    def mode(self) -> str:
        return "read-only" if self.readonly else "writable"


class RegistrationManager:
    """Keeps one bookie registered across lost sessions and external changes to its node.

    A registered bookie has an ephemeral node in either the writable or the read-only list. A background task
    checks the node after each session or node event, and recreates it if it is missing or wrong. While that
    fails, `missing` and the log give the reason, and the task retries. `on_failure` is called if another
    process has registered the same bookie id, in which case this bookie must stop.
    """

    def __init__(
        self, tree: MetadataTree, root: str, *, on_failure: Callable[[BaseException], None] | None = None
    ) -> None:
        self._tree = tree
        self._root = root
        self._on_failure = on_failure
        self._registration: _Registration | None = None
        self.missing = ""
        self._missing_since_s = self._logged_s = 0.0
        self._suspended_s = 0.0  # when the connection to the store broke
        self._own_sessions: set[int] = set()  # a store can keep a session that this process has given up
        self._lock = asyncio.Lock()
        self._changed = asyncio.Event()  # set by each session or node event
        self._task: asyncio.Task[None] | None = None
        tree.on_session(self._session_changed)

    async def register(self, bookie_id: BookieId, info: BookieServiceInfo, *, readonly: bool) -> None:
        """Register the bookie, and keep it registered until `unregister`.

        A previous run of the bookie may have left its node, and the store may be unavailable. This waits for
        both, but only as long as a session can take to expire. Raises BookieStartError (exit code 4) or
        NoClusterError.
        """
        async with self._lock:
            registration = _Registration(bookie_id, service_info.encode(info), readonly)
            deadline_s = self._deadline_s()
            while True:
                try:
                    await self._enter_list(registration, deadline_s)
                    break
                except NoClusterError:
                    raise
                except MetadataStoreError as exc:
                    retryable = isinstance(exc, MetadataUnreachableError | MetadataLostError)
                    if not retryable or asyncio.get_running_loop().time() >= deadline_s:
                        raise BookieStartError(
                            f"bookie {bookie_id} cannot be registered: {exc}", BookieExitCode.REGISTRATION
                        ) from exc
                await asyncio.sleep(_RETRY_MS / 1000)
            self._registration = registration
        self._task = asyncio.create_task(self._stay_registered(registration), name="keep registration")
        self._task.add_done_callback(self._task_ended)

    async def to_readonly(self) -> None:
        """Register as read-only, and then remove the writable registration.

        Raises:
            MetadataStoreError: the store is unavailable. The change is applied once it is available again.
            BookieStartError: another process has registered the bookie.
        """
        await self._change_mode(readonly=True)

    async def to_writable(self) -> None:
        """Register as writable again. Raises the same errors as `to_readonly`."""
        await self._change_mode(readonly=False)

    async def unregister(self) -> None:
        """Delete the registration, so that a restart need not wait until the session has expired."""
        await self.close()
        async with self._lock:
            registration, self._registration = self._registration, None
            if registration is not None:
                for readonly in (False, True):
                    path = self._path(registration.bookie_id, readonly=readonly)
                    with urgently():
                        stat = await self._tree.exists(path)
                        # Otherwise another session owns it.
                        if stat is not None and stat.owner == self._tree.session_id:
                            await self._tree.delete_if_exists(path)

    async def close(self) -> None:
        """Stop maintaining the registration. Its node is deleted when the session ends."""
        await cancel([self._task])

    async def _change_mode(self, *, readonly: bool) -> None:
        assert self._registration is not None, "register first"
        self._registration.readonly = readonly  # a new session must register in this mode
        if self.missing:
            raise MetadataLostError(f"the bookie is not registered now: {self.missing}")
        async with self._lock:
            try:
                await self._enter_list(self._registration, self._deadline_s())
            except MetadataStoreError:
                self._changed.set()  # let the task try again
                raise

    # -- staying registered ------------------------------------------------------------------------

    def _session_changed(self, state: SessionState) -> None:
        if state is SessionState.LOST and self._registration is not None:
            self._record_missing(self._registration, "the session with the metadata store is lost")
        if state is SessionState.SUSPENDED:
            self._suspended_s = asyncio.get_running_loop().time()
        self._changed.set()

    async def _stay_registered(self, registration: _Registration) -> None:
        while True:
            is_healthy = not self.missing and self._tree.session_state is SessionState.CONNECTED
            await wait_for(self._changed, None if is_healthy else _RETRY_MS / 1000)
            self._changed.clear()
            if self._tree.session_state is SessionState.SUSPENDED:
                suspended_ms = (asyncio.get_running_loop().time() - self._suspended_s) * 1000
                if suspended_ms > self._tree.session_timeout_ms:
                    self._record_missing(
                        registration,
                        "the metadata store has been unavailable for longer than the session timeout",
                    )
            if self._tree.session_state is not SessionState.CONNECTED:
                continue
            try:
                async with self._lock:
                    created = await self._enter_list(registration, self._deadline_s())
            except MetadataStoreError as exc:
                self._record_missing(registration, str(exc))
            else:
                self._record_registered(registration, created=created)

    def _task_ended(self, task: asyncio.Task[None]) -> None:
        error = None if task.cancelled() else task.exception()
        if error is not None:
            self.missing = str(error)
            if self._on_failure is not None:
                self._on_failure(error)

    def _record_missing(self, registration: _Registration, because: str) -> None:
        now_s = asyncio.get_running_loop().time()
        if not self.missing:
            self._missing_since_s = now_s
        if because != self.missing or now_s >= self._logged_s + _LOG_AGAIN_S:
            self._logged_s = now_s
            log.warning(
                "bookie %s is not registered as %s, so clients do not find it: %s; trying again",
                registration.bookie_id, registration.mode, because,
            )  # fmt: skip
        self.missing = because

    def _record_registered(self, registration: _Registration, *, created: bool) -> None:
        if self.missing:
            after_s = asyncio.get_running_loop().time() - self._missing_since_s
            log.warning(
                "bookie %s is registered again as %s, after %.1f s",
                registration.bookie_id, registration.mode, after_s,
            )  # fmt: skip
        elif created:
            log.warning(
                "the registration of bookie %s was deleted externally and has been recreated",
                registration.bookie_id,
            )
        self.missing = ""

    # -- the nodes ---------------------------------------------------------------------------------

    def _path(self, bookie_id: BookieId, *, readonly: bool) -> str:
        return f"{self._root}/{READONLY_PARENT if readonly else WRITABLE_PARENT}/{bookie_id}"

    def _deadline_s(self) -> float:
        """Return the time by which the session of any process that is already dead will have expired."""
        return asyncio.get_running_loop().time() + self._expiry_ms() / 1000

    def _expiry_ms(self) -> int:
        """Return how long a session may outlive its last heartbeat."""
        return int(self._tree.session_timeout_ms * _EXPIRY_MARGIN) + _EXPIRY_SLACK_MS

    async def _enter_list(self, registration: _Registration, deadline_s: float) -> bool:
        """Join the list for the bookie's mode and then leave the other, so that it is always in at least one.

        Returns whether the node had to be created.

        Raises:
            MetadataStoreError: the store is unavailable.
            BookieStartError: another process has registered the bookie.
        """
        with urgently():
            return await self._join_and_leave(registration, deadline_s)

    async def _join_and_leave(self, registration: _Registration, deadline_s: float) -> bool:
        path = self._path(registration.bookie_id, readonly=registration.readonly)
        other = self._path(registration.bookie_id, readonly=not registration.readonly)
        created = await self._ensure_node(registration, path, deadline_s)
        while True:
            gone = asyncio.Event()
            with watching(self._tree, gone) as watcher:
                stat = await self._tree.exists(other, watcher)
                if stat is None:
                    return created
                if stat.owner in (0, self._tree.session_id):
                    await self._tree.delete_if_exists(other)
                    return created
                await self._wait_for_other(registration, stat.owner, gone, deadline_s)

    async def _ensure_node(self, registration: _Registration, path: str, deadline_s: float) -> bool:
        """Create or correct the bookie's ephemeral node, and return whether it was missing.

        The node is read again after each step, because the response to a step may be lost.
        """
        created = False
        while True:
            changed = asyncio.Event()
            self._own_sessions.add(self._tree.session_id)
            try:
                node = await self._tree.get(path, partial(self._node_changed, changed))
            except NoNodeError:
                created = True
                await self._try_create(path, registration.data, deadline_s)
                continue
            if node.stat.owner == 0:
                raise MetadataStoreError(f"{path} is a persistent node, so no bookie created it: delete it")
            if node.stat.owner != self._tree.session_id:
                await self._wait_for_other(registration, node.stat.owner, changed, deadline_s)
            elif node.data == registration.data:
                return created
            else:
                await self._tree.set(path, registration.data, ANY_VERSION)

    def _node_changed(self, changed: asyncio.Event, _event: WatchEvent) -> None:
        changed.set()
        self._changed.set()

    async def _wait_for_other(
        self, registration: _Registration, owner: int, gone: asyncio.Event, deadline_s: float
    ) -> None:
        """Wait until another session's node is deleted. It most likely belongs to the bookie's previous run.

        Raises:
            BookieStartError: the node persists, so another process is running this bookie.
            MetadataStoreError: the store was unavailable, so it is unknown whether the node persists.
        """
        left_s = deadline_s - asyncio.get_running_loop().time()
        log.info(
            "waiting up to %.1f s for the earlier session of bookie %s to expire",
            left_s, registration.bookie_id,
        )  # fmt: skip
        try:
            async with asyncio.timeout(left_s):
                await gone.wait()
        except TimeoutError:
            # An outage of the store extends the other session, and delays the event for the node's deletion.
            waited_ms = self._expiry_ms()
            await RetryPolicy(self._tree, 0).call(partial(self._tree.sync, self._root))
            if gone.is_set():
                return
            if owner in self._own_sessions:
                raise MetadataUnreachableError(
                    "the metadata store has not yet ended an earlier session of this process"
                ) from None
            if self._tree.outage.ended_within(waited_ms / 1000):
                raise MetadataUnreachableError(
                    "the metadata store was unavailable while an earlier session of "
                    f"{registration.bookie_id} ended"
                ) from None
            raise BookieStartError(
                f"bookie {registration.bookie_id} is registered by another process "
                f"(waited {waited_ms} ms for its session to end): stop that process; if it was killed, its "
                "session timeout may be longer, so start again later",
                BookieExitCode.REGISTRATION,
            ) from None

    async def _try_create(self, path: str, data: bytes, deadline_s: float) -> None:
        """Try to create the node. The caller verifies the result by reading it."""
        try:
            await self._tree.create(path, data, ephemeral=True)
        except NodeExistsError:
            await self._tree.sync(path)  # this session's server had not seen the node yet
        except NoNodeError:
            await self._create_parents(path)
        except MetadataUnreachableError as exc:
            if asyncio.get_running_loop().time() >= deadline_s:
                raise
            log.info("registering again: %s", exc)

    async def _create_parents(self, path: str) -> None:
        """Create `available` and `available/readonly`, below a root that must exist."""
        names = path.removeprefix(self._root + "/").split("/")[:-1]
        for depth in range(1, len(names) + 1):
            try:
                await self._tree.create("/".join([self._root, *names[:depth]]))
            except NodeExistsError:
                pass
            except NoNodeError:
                raise no_cluster(self._root) from None
