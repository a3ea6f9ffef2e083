"""Opens a cluster's metadata store from its service URI, and provides the managers for its contents.

Source: upstream MetadataDrivers, ZKMetadataDriverBase.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import AsyncExitStack
from contextvars import ContextVar
from functools import cached_property, partial
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING

from bkctl.errors import BkctlError, NoClusterError
from bkctl.formats import service_uri
from bkctl.formats.layout import DEFAULT_LAYOUT, Layout, layout_of
from bkctl.formats.service_uri import Driver, ServiceUri
from bkctl.metadata.api import MetadataTree, SessionState
from bkctl.metadata.bookie_nodes import INIT_OR_RESTORE, no_cluster
from bkctl.metadata.cluster import init_cluster, read_layout, require_no_remains, require_same_manager
from bkctl.metadata.identity import identify
from bkctl.metadata.ledgers import LedgerManager
from bkctl.metadata.migration import PulsarMigration
from bkctl.metadata.migration_guard import MigrationGuard, guard_of, reading_ahead
from bkctl.metadata.shard_check import ShardCheck
from bkctl.runtime.paths import path_exists
from bkctl.security.credentials import process_access

if TYPE_CHECKING:
    from bkctl.config.security import AccessSettings
    from bkctl.metadata.addresses import BookieAddresses
    from bkctl.metadata.cookies import CookieManager
    from bkctl.metadata.maintenance import MaintenanceManager
    from bkctl.metadata.registration import RegistrationClient
    from bkctl.metadata.session_cache import SessionCache
    from bkctl.metadata.underreplication import Underreplication

SESSION_TIMEOUT_MS = 10_000  # upstream's zkTimeout

_REOPEN_DELAY_MS = 1_000
_CLOSED_PARTS = "migration", "addresses", "ledgers", "registration", "underreplication", "maintenance", "tree"

log = logging.getLogger(__name__)


class MetadataStore:
    """A session with the metadata store, which is reopened whenever it is lost, until `close`.

    The managers (`ledgers`, `registration`, `cookies`, `underreplication` and others) share the session.
    Their watches continue in a new session, and `RegistrationManager` registers the bookie again. Most
    are imported and created at their first use, because a command needs only one or two.
    """

    def __init__(self, uri: ServiceUri, tree: MetadataTree, layout: Layout) -> None:
        self._configured_uri = uri
        self.tree = tree
        self.root = uri.root
        self.layout = layout
        self.ledgers = LedgerManager(tree, uri.root, layout)
        self.migration = PulsarMigration(tree, uri.root)
        self.shards = ShardCheck(tree, uri.root)
        self.claim_owners = count()  # numbers the `SpaceClaims` that share this session
        self._reopening: asyncio.Task[None] | None = None
        tree.on_session(self._session_changed)

    @cached_property
    def registration(self) -> "RegistrationClient":
        from bkctl.metadata.registration import RegistrationClient

        return RegistrationClient(self.tree, self.root)

    @cached_property
    def addresses(self) -> "BookieAddresses":
        from bkctl.metadata.addresses import BookieAddresses

        return BookieAddresses(self.tree, self.registration)

    @cached_property
    def cookies(self) -> "CookieManager":
        from bkctl.metadata.cookies import CookieManager

        return CookieManager(self.tree, self.root)

    @cached_property
    def underreplication(self) -> "Underreplication":
        from bkctl.metadata.underreplication import Underreplication

        return Underreplication(self.tree, self.root)

    @cached_property
    def maintenance(self) -> "MaintenanceManager":
        from bkctl.metadata.maintenance import MaintenanceManager

        return MaintenanceManager(self.tree, self.root)

    @property
    def uri(self) -> ServiceUri:
        """The URI of the store in use, which changes when the session follows Pulsar's migration."""
        return self.migration.followed or self._configured_uri

    @classmethod
    async def open(
        cls,
        uri: str,
        *,
        create: bool = False,
        session_timeout_ms: int = SESSION_TIMEOUT_MS,
        access: "AccessSettings | None" = None,
        tree: MetadataTree | None = None,
    ) -> "MetadataStore":
        """Open the cluster at a metadata service URI.

        Args:
            uri: the metadata service URI.
            create: initialize the cluster if it is missing. Otherwise, opening writes nothing.
            session_timeout_ms: the requested session timeout.
            access: the credentials to use; by default, those of this process.
            tree: an unopened tree to use instead of the one that `uri` specifies.

        Raises:
            BadInputError: the URI or the credentials are invalid.
            NoClusterError: there is no cluster at the URI.
            MetadataAccessError: the store rejects the credentials.
            MetadataUnreachableError: the store does not respond.
            MetadataMigrationError: Pulsar has migrated the metadata and `uri` cannot follow, or `uri` names
                an unfinished copy.
            CorruptDataError: the store or the cluster's layout is corrupt.
        """
        parsed = service_uri.parse(uri)
        if tree is None:
            tree = make_tree(parsed, create=create, session_timeout_ms=session_timeout_ms, access=access)
        elif (guard := guard_of(tree)) is not None:
            guard.protect(parsed.root)  # a stream namespace learns the root only from its binding
        try:
            with reading_ahead(tree, f"{parsed.root}/LAYOUT"):
                await tree.open()
                return cls(parsed, tree, await _resolve_layout(tree, parsed, create=create))
        except BaseException:
            await tree.close()
            raise

    async def instance_id(self) -> str | None:
        """Return the id that identifies the cluster, or None if it is missing or unreadable."""
        return await identify(self.tree, self.root)

    async def close(self) -> None:
        """Cancel all watches and end the session. Idempotent."""
        if self._reopening is not None:
            self._reopening.cancel()
        async with AsyncExitStack() as closes:  # a cancellation skips none of them
            for name in reversed(_CLOSED_PARTS):
                if name in vars(self):  # it has been created
                    closes.push_async_callback(getattr(self, name).close)

    def _session_changed(self, state: SessionState) -> None:
        if state is SessionState.LOST and (self._reopening is None or self._reopening.done()):
            self._reopening = asyncio.create_task(self._reopen(), name="reopen metadata session")

    async def _reopen(self) -> None:
        while self.tree.session_state is SessionState.LOST:
            try:
                await self.tree.reopen()
            except BkctlError as exc:  # it includes credentials that cannot be read at the moment
                log.debug("no new session with the metadata store yet: %s", exc)
                await asyncio.sleep(_REOPEN_DELAY_MS / 1000)


find_session_cache: "ContextVar[Callable[[], SessionCache | None]]" = ContextVar(
    "session cache", default=lambda: None
)
"""Returns the cache from which new trees borrow their sessions with remote stores, if there is one."""


def make_tree(
    uri: ServiceUri,
    *,
    create: bool = False,
    session_timeout_ms: int = SESSION_TIMEOUT_MS,
    access: "AccessSettings | None" = None,
) -> MetadataTree:
    """Return an unopened tree for `uri`, which obeys Pulsar's migration, and follows it if `uri` allows.

    `create` lets the SQLite driver create its file. For `access`, see `MetadataStore.open`.
    """
    tree = _driver_tree(uri, create, session_timeout_ms, access)
    if tree.is_flat or not uri.pulsar:
        return MigrationGuard(tree, uri.root)
    from bkctl.metadata.migration_target import MigrationTarget

    target = MigrationTarget(lambda new_uri: _driver_tree(new_uri, False, session_timeout_ms, access))
    return MigrationGuard(tree, uri.root, target)


def _driver_tree(
    uri: ServiceUri, create: bool, session_timeout_ms: int, access: "AccessSettings | None"
) -> MetadataTree:
    """Create the driver's tree. Drivers are imported here, so that a command loads only the one it uses."""
    match uri.driver:
        case Driver.SQLITE:
            from bkctl.metadata.drivers.sqlite import SqliteTree

            if not create and not path_exists(Path(uri.path)):
                raise NoClusterError(f"no metadata store at {uri.path}; {INIT_OR_RESTORE}")
            return SqliteTree(uri.path, session_timeout_ms=session_timeout_ms, create=create)
        case Driver.ZOOKEEPER:
            from bkctl.metadata.drivers.zookeeper import ZooKeeperTree
            from bkctl.security.zookeeper_access import zookeeper_access

            credentials = zookeeper_access(access or process_access())
            make = partial(
                ZooKeeperTree, uri.servers, session_timeout_ms=session_timeout_ms, access=credentials
            )
            if (sessions := find_session_cache.get()()) is None:
                return make()
            return sessions.borrow((uri.servers, credentials, credentials.context is None), make)
        case Driver.OXIA:
            from bkctl.metadata.drivers.oxia import OxiaTree
            from bkctl.security.oxia_access import oxia_access

            oxia = oxia_access(access or process_access(), uri.config_file)
            timeout_ms = uri.session_timeout_ms or session_timeout_ms
            connect = partial(
                OxiaTree, uri.servers, uri.namespace, session_timeout_ms=timeout_ms, access=oxia
            )
            if (sessions := find_session_cache.get()()) is None:
                return connect()
            return sessions.borrow((uri.servers, uri.namespace, oxia.identity), connect, needs_loop=True)
        case Driver.MEMORY:
            from bkctl.metadata.drivers.memory import MemoryTree

            return MemoryTree(session_timeout_ms=session_timeout_ms)


async def _resolve_layout(tree: MetadataTree, uri: ServiceUri, *, create: bool) -> Layout:
    wanted = None if uri.manager is None else layout_of(uri.manager)
    found = await read_layout(tree, uri.root)
    if found is None and create:
        await init_cluster(tree, uri.root, wanted or DEFAULT_LAYOUT)
        found = await read_layout(tree, uri.root)
    if found is None:
        return await _layout_of_pulsar(tree, uri, wanted)
    if wanted is not None and not uri.pulsar:
        require_same_manager(found, wanted, uri.root)
    return found


async def _layout_of_pulsar(tree: MetadataTree, uri: ServiceUri, wanted: Layout | None) -> Layout:
    """Return the layout of a cluster without LAYOUT, as Pulsar's driver creates it: always hierarchical.

    This is assumed only if the URI specifies the hierarchical manager. Otherwise a cluster that has lost its
    LAYOUT could appear to have no ledgers, and the bookies would delete their data. A cluster without an
    instance id is only partly restored, and is rejected.
    """
    if await tree.exists(f"{uri.root}/INSTANCEID") is None:
        await require_no_remains(tree, uri.root, "INSTANCEID", NoClusterError)
        raise no_cluster(uri.root)
    if wanted != DEFAULT_LAYOUT:
        raise NoClusterError(
            f"the cluster at {uri.root} has no LAYOUT; if Pulsar created it, use "
            f"zk+hierarchical://…{uri.root}"
        )
    return DEFAULT_LAYOUT
