"""Prepares, verifies and adopts the store to which Pulsar migrates a cluster's metadata.

Pulsar's copy has two defects that a participant corrects in the new store:

- It loses the ledger id counter, so the new store would generate used ids from the moment of the switch. The
  copy overwrites the counter, but deletes nothing. A participant therefore creates the next range of long ids
  in advance, and all clients generate ids from the highest range.
- Nothing shows whether the copy is complete, and that of a failed migration stays. A participant therefore
  marks the store as unfinished until it has seen COMPLETED.

Both records are below `ROOT/underreplication/bkctl/timeline/migration`:

    unfinished        exists from the preparation until the completion
    old-counter       the old store's next ledger id at the completion, which reveals later use of that store

Source: Pulsar's MigrationCoordinator, DualMetadataStore, PulsarLedgerIdGenerator.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import NamedTuple

from bkctl.errors import (
    BadInputError,
    CorruptDataError,
    MetadataMigrationError,
    NodeExistsError,
    UnsupportedByStoreError,
)
from bkctl.formats import service_uri
from bkctl.formats.ledger_id import hob_name
from bkctl.formats.ledger_path import ManagerType
from bkctl.formats.pulsar_migration import Migration
from bkctl.formats.service_uri import DEFAULT_ROOT, ServiceUri
from bkctl.metadata.api import MetadataTree, SessionState, SetOp
from bkctl.metadata.cluster import read_instance_id
from bkctl.metadata.generations import Generations, timeline_path

UNFINISHED_PATH = f"{timeline_path(DEFAULT_ROOT)}/migration/unfinished"
OLD_COUNTER_PATH = f"{timeline_path(DEFAULT_ROOT)}/migration/old-counter"

_PROBED_VERSION = 1 << 30

log = logging.getLogger(__name__)


class _OldStore(NamedTuple):
    """What is needed of the old store after its session has ended."""

    instance_id: str | None
    next_ledger_id: int


def target_uri(url: str) -> ServiceUri:
    """Parse the target of a migration, as the flag and `pulsar-admin` spell it. Raises BadInputError."""
    if not url.startswith("oxia://"):
        raise BadInputError("the target of a migration must have the form oxia://HOST:PORT/NAMESPACE")
    return service_uri.parse(f"metadata-store:{url}")


async def next_ledger_id(tree: MetadataTree, root: str = DEFAULT_ROOT) -> int:
    """Return the ledger id that the store of a Pulsar cluster would generate next."""
    return await Generations(tree, root, ManagerType.HIERARCHICAL).next_ledger_id()


async def start_id_range(tree: MetadataTree, used_id: int) -> int:
    """Make the store generate ids from the range after that of `used_id`, and return the range's first id."""
    high = (used_id >> 32) + 1
    await tree.create_if_missing(f"{DEFAULT_ROOT}/idgen-long/{hob_name(high)}")
    return high << 32


async def repair_counter(tree: MetadataTree, used_id: int) -> int:
    """Call `start_id_range` on a store that is in use, and return its result."""
    from bkctl.metadata.copying import advance_id_counter

    first, (high, low) = await start_id_range(tree, used_id), divmod(used_id, 1 << 32)
    # A running client keeps using the counter that it has found. Oxia can advance one from 0.16 on.
    counter = f"{DEFAULT_ROOT}/idgen-long/{hob_name(high)}" if high else f"{DEFAULT_ROOT}/idgen"
    with suppress(UnsupportedByStoreError):
        await advance_id_counter(tree, counter, low + 1)
    return first


async def finish_copy(tree: MetadataTree, old_next_id: int) -> None:
    """Make the copy of a completed migration safe to use. Idempotent.

    `old_next_id` is the id that the old store would generate next.
    """
    if await next_ledger_id(tree) < old_next_id:
        first = await repair_counter(tree, old_next_id)
        log.warning("Pulsar's migration has lost the ledger id counter; ids now continue above %d", first)
    await tree.create_if_missing(OLD_COUNTER_PATH, b"%d" % old_next_id)
    await tree.delete_if_exists(UNFINISHED_PATH)


class MigrationTarget:
    """One process's session with the new store. Coroutines may raise MetadataStoreError.

    `make` returns the unopened tree of a URI, without a guard. `on_session` is called at each change of the
    session's state.
    """

    def __init__(self, make: Callable[[ServiceUri], MetadataTree]) -> None:
        self.uri: ServiceUri | None = None
        self.on_session: Callable[[MetadataTree, SessionState], None] = lambda _tree, _state: None
        self._make = make
        self._tree: MetadataTree | None = None
        self._old: _OldStore | None = None  # set once the migration has completed
        self._is_finished = False
        self._lock = asyncio.Lock()

    async def prepare(self, migration: Migration, source: MetadataTree, registrations: Iterable[str]) -> None:
        """Mark the new store as unfinished, protect the id counter, and copy this session's registrations."""
        async with self._lock:
            if self._old is not None:
                return
            old, tree = await _read_old(source), await self._connect(migration)
            if (found := await _instance_id(tree)) not in (None, old.instance_id):
                raise MetadataMigrationError(f"{migration.target} holds another cluster, {found}")
            await tree.create_if_missing(UNFINISHED_PATH)
            # Oxia before 0.16 ignores the versions that Pulsar copies, so a stale writer could match one.
            await tree.multi([SetOp(UNFINISHED_PATH, b"", new_version=_PROBED_VERSION)])
            await start_id_range(tree, old.next_ledger_id)
            paths = list(registrations)
            for path, node in zip(paths, await source.get_many(paths), strict=True):
                if node is not None and node.stat.owner == source.session_id:
                    await _register(tree, path, node.data)

    async def abandon(self) -> None:
        """End the session after a failed migration, which deletes the copied registrations."""
        async with self._lock:
            if self._old is None:
                await self._disconnect()

    async def adopt(self, migration: Migration, source: MetadataTree) -> MetadataTree:
        """Return the tree of a completed migration, after verifying that it holds the cluster of `source`."""
        async with self._lock:
            if self._old is None:
                if source.session_state is SessionState.LOST:
                    await source.reopen()
                self._old = await _read_old(source)
            tree = await self._connect(migration)
            await tree.sync(DEFAULT_ROOT)
            found = await _instance_id(tree)
            if found is None or found != self._old.instance_id:
                held = "no cluster" if found is None else f"the cluster {found}"
                raise MetadataMigrationError(f"{migration.target} holds {held}, not {self._old.instance_id}")
            return tree

    async def finish(self) -> None:
        """Call `finish_copy` once. The store must have been adopted."""
        if self._is_finished:
            return
        async with self._lock:
            assert self._tree is not None
            assert self._old is not None
            if not self._is_finished:
                await finish_copy(self._tree, self._old.next_ledger_id)
                self._is_finished = True

    async def close(self) -> None:
        """End the session. Idempotent."""
        self.on_session = lambda _tree, _state: None
        if self._tree is not None:
            await self._tree.close()

    async def _connect(self, migration: Migration) -> MetadataTree:
        try:
            uri = target_uri(migration.url)
            if uri != self.uri:
                await self._disconnect()
            tree = self._tree or self._make(uri)
        except BadInputError as error:
            reason = str(error).replace(migration.url, migration.target)
            raise MetadataMigrationError(f"the target cannot be used: {reason}") from None
        if self._tree is None:
            self._tree, self.uri = tree, uri
            tree.on_session(lambda state: self.on_session(tree, state))
            try:
                await tree.open()
            except BaseException:
                await self._disconnect()
                raise
        elif tree.session_state is SessionState.LOST:
            await tree.reopen()
        return tree

    async def _disconnect(self) -> None:
        tree, self._tree, self.uri = self._tree, None, None
        if tree is not None:
            await tree.close()


async def _read_old(source: MetadataTree) -> _OldStore:
    return _OldStore(await _instance_id(source), await next_ledger_id(source))


async def _instance_id(tree: MetadataTree) -> str | None:
    try:
        return await read_instance_id(tree, DEFAULT_ROOT)
    except CorruptDataError as error:
        raise MetadataMigrationError(f"the cluster cannot be identified: {error}") from None


async def _register(tree: MetadataTree, path: str, data: bytes) -> None:
    try:
        await tree.create(path, data, ephemeral=True, parents=True)
    except NodeExistsError:
        if (await tree.get(path)).stat.owner != tree.session_id:
            raise MetadataMigrationError(f"another session owns {path} in the new store") from None
