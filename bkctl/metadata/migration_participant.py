"""Takes part in Pulsar's metadata migration on behalf of one session.

Pulsar copies nothing until every participant has deleted its node, and Pulsar 5.0 gives up after a minute. A
process deletes its node when its writes have ended and it has prepared the new store. A process that cannot
follow keeps its node, and so makes the migration fail.

Source: Pulsar's DualMetadataStore.
"""

import logging
from typing import TYPE_CHECKING

from bkctl.errors import MetadataAccessError, MetadataStoreError
from bkctl.formats.pulsar_migration import Holder, Migration, encode_holder
from bkctl.metadata.api import MetadataTree, Node, SessionState, WatchEvent
from bkctl.metadata.migration_guard import MigrationGuard
from bkctl.metadata.scan import scan_nodes
from bkctl.runtime.tasks import wait_for

if TYPE_CHECKING:
    from bkctl.metadata.migration_target import MigrationTarget

_RETRY_S = 1.0

log = logging.getLogger(__name__)


async def participant_nodes(tree: MetadataTree, parent: str) -> dict[str, Node]:
    """Return the participant nodes of all processes by path. Raises MetadataStoreError."""
    groups = scan_nodes(tree, [f"{parent}/{name}" for name in await tree.child_names(parent)])
    return {path: node async for group in groups for path, node in group if node is not None}


class Participant:
    """Keeps a session's participant node below `parent`, and its preparation, in line with the phase."""

    def __init__(self, guard: MigrationGuard, parent: str, name: str) -> None:
        self._guard = guard
        self._source = guard.source
        self._parent = parent
        self._name = name
        self._watched: set[str] = set()
        self._is_denied = False
        self._is_prepared = False
        self._failure = ""  # the last one that was logged

    async def run(self) -> None:
        """Take part until the migration has completed."""
        guard = self._guard
        while True:
            changed, retry_s = guard.next_change, None
            try:
                if await self._step():
                    return
            except MetadataStoreError as error:
                log.debug("%s takes part in Pulsar's migration again shortly: %s", self._name, error)
                retry_s = _RETRY_S
            await wait_for(changed, retry_s)

    async def _step(self) -> bool:
        """Do what the current phase requires, and return whether nothing remains to be done."""
        guard = self._guard
        if guard.session_state is not SessionState.CONNECTED:
            return False
        migration = await guard.migration()
        target = None if guard.obstacle else guard.target
        if target is not None and guard.followed is not None:
            await target.finish()
            return True
        if migration.completed:
            return target is None
        if target is not None and not migration.writable:
            await self._prepare(target, migration)
            return False
        self._is_prepared, self._failure = False, ""
        if target is not None:
            await target.abandon()
        await self._hold_node()
        return False

    async def _prepare(self, target: "MigrationTarget", migration: Migration) -> None:
        await self._guard.writes_ended()
        try:
            await target.prepare(migration, self._source, self._guard.registrations)
        except MetadataStoreError as error:
            if str(error) != self._failure:
                log.error(
                    "%s cannot prepare for Pulsar's migration and keeps its participant node, so that "
                    "Pulsar 5.0 aborts the migration: %s", self._name, error,
                )  # fmt: skip
            self._is_prepared, self._failure = False, str(error)
            await self._hold_node()
            raise
        if await self._guard.migration() != migration:
            return  # the change has woken `run`
        if not self._is_denied and (own := await self._own_node()) is not None:
            await self._source.delete_if_exists(own)
        if not self._is_prepared:
            log.warning("%s is ready to follow Pulsar's migration to %s", self._name, migration.target)
        self._is_prepared, self._failure = True, ""

    async def _hold_node(self) -> None:
        """Create this session's node if it is missing, and watch for the next reason to do so."""
        try:
            while not self._is_denied and await self._watch(self._parent):
                if await self._watch(await self._own_node() or await self._create_node()):
                    return
        except MetadataAccessError as error:
            self._is_denied = True
            log.warning("Pulsar's metadata migration will not wait for %s: %s", self._name, error)

    async def _own_node(self) -> str | None:
        """Find the node by its owner, because the response to its creation may have been lost."""
        nodes = await participant_nodes(self._source, self._parent)
        session_id = self._source.session_id
        return next((path for path, node in nodes.items() if node.stat.owner == session_id), None)

    async def _create_node(self) -> str:
        obstacle = self._guard.obstacle
        data = encode_holder(Holder(self._name, follows=not obstacle))
        path = await self._source.create(f"{self._parent}/id-", data, ephemeral=True, sequential=True)
        if obstacle:
            log.info(
                "%s holds the participant node %s and cannot follow a metadata migration, because %s: "
                "Pulsar 5.0 will abort a migration, but Pulsar 4.2 will complete it without this process",
                self._name, path, obstacle,
            )  # fmt: skip
        return path

    async def _watch(self, path: str) -> bool:
        """Return whether `path` exists, and keep one watch on it."""
        watcher = None if path in self._watched else self._node_changed
        self._watched.add(path)
        try:
            return await self._source.exists(path, watcher) is not None
        except BaseException:
            self._watched.discard(path)
            raise

    def _node_changed(self, event: WatchEvent) -> None:
        self._watched.discard(event.path)
        self._guard.announce_change()
