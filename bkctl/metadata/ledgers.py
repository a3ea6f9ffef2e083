"""Creates, reads, updates, deletes, lists and watches the metadata of ledgers.

Source: upstream AbstractZkLedgerManager.
"""

import asyncio
from collections.abc import (
    AsyncGenerator,
    AsyncIterable,
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Iterator,
    Sequence,
)
from contextlib import AsyncExitStack, aclosing, contextmanager, suppress
from dataclasses import replace
from functools import cached_property, partial
from heapq import merge
from itertools import batched, compress
from typing import TYPE_CHECKING, cast

from bkctl.errors import (
    BadVersionError,
    CorruptDataError,
    IncorrectParameterError,
    LedgerExistsError,
    MetadataLostError,
    MetadataSerializationError,
    MetadataStoreError,
    MetadataVersionError,
    NodeExistsError,
    NoNodeError,
    NoSuchLedgerOnMetadataServerError,
    WrongClusterError,
)
from bkctl.formats import ledger_metadata
from bkctl.formats.layout import Layout
from bkctl.formats.ledger_path import (
    HYBRID_BOUNDARY,
    ManagerType,
    Shape,
    check_creatable,
    ledger_path,
    ledger_paths,
)
from bkctl.metadata.api import ANY_VERSION, ITEMS_AT_ONCE, MetadataTree, Node, Watcher
from bkctl.metadata.flat_store import Outline
from bkctl.metadata.retry import STORE_UNAVAILABLE, RetryPolicy
from bkctl.metadata.scan import Listing, read_nodes, scan_children, scan_keys
from bkctl.metadata.watcher import WatchTasks
from bkctl.runtime.advice import Command
from bkctl.runtime.tasks import map_concurrently, together
from bkctl.types import LedgerId, LedgerMetadata, Versioned

if TYPE_CHECKING:
    from bkctl.metadata.ledger_ids import LedgerIdGenerator

_NAMES_AT_ONCE = 1_000  # node names per batch, which occupy the event loop for 1 to 2 ms
_SORTED_AT_ONCE = 10_000
_UNCOUNTED_PARENTS = 4  # of a level; they are assumed to be full, which saves small clusters a round trip
_SAMPLED_PARENTS = 256  # of a level, for an estimate
_DECODES_PER_ITERATION = 64  # ledgers to decode before yielding to the event loop
_UNDO_MS = 2_000  # how long a cancellation may be delayed
_RETRIES = 2  # for a create or delete whose response was lost, in addition to the caller's timeout
_PRUNED_MAX = 3  # how often a create tolerates the concurrent deletion of its parents
_TOKEN_FORMAT_VERSION = 3  # the format that stores a creator token
_PRUNING_MANAGERS = (ManagerType.HIERARCHICAL, ManagerType.LONG_HIERARCHICAL)

LedgerResult = tuple[
    LedgerId, LedgerMetadata | NoSuchLedgerOnMetadataServerError | MetadataSerializationError
]

LedgerListener = Callable[[Versioned[LedgerMetadata] | None], None]
"""Receives each newer version of the metadata on the event loop, and None once if the ledger is deleted."""


class LedgerManager:
    """The ledger metadata of one cluster. Every coroutine may raise MetadataStoreError."""

    def __init__(self, tree: MetadataTree, root: str, layout: Layout) -> None:
        self._tree = tree
        self._root = root
        self._manager = layout.manager
        self._watches = WatchTasks(tree)
        self._instance_id: bytes | None = None
        self._recreated: set[LedgerId] = set()

    @cached_property
    def _ids(self) -> "LedgerIdGenerator":
        from bkctl.metadata.ledger_ids import LedgerIdGenerator  # most commands create no ledger

        return LedgerIdGenerator(self._tree, self._root, self._manager)

    def retry_policy(self, limit_ms: float | None) -> RetryPolicy:
        """Return a policy that retries during an outage for `limit_ms`, or indefinitely if that is None."""
        return RetryPolicy(self._tree, limit_ms)

    @contextmanager
    def recreating(self, ledger_id: LedgerId) -> Iterator[None]:
        """Make `create` treat this id as one that a deleted ledger may have had (see `recreation`)."""
        self._recreated.add(ledger_id)
        try:
            yield
        finally:
            self._recreated.discard(ledger_id)

    async def prepare_ids(self) -> None:
        """Make the read that precedes a session's first generated id, so that it can overlap with others."""
        await self._ids.prepare()

    async def create(
        self,
        metadata: LedgerMetadata,
        ledger_id: LedgerId | None = None,
        *,
        creator_token: int,
        timeout_ms: float | None = 0,
        before: Callable[[], Awaitable[object]] | None = None,
    ) -> tuple[LedgerId, Versioned[LedgerMetadata]]:
        """Create a ledger with a generated id, or with `ledger_id`.

        Args:
            creator_token: a random number with 0 < token < 2**63 - 1. If the response is lost, it shows
                whether this caller created the ledger.
            timeout_ms: how long to retry while the store is unavailable; None retries indefinitely.
            before: work that must succeed before the ledger exists. It runs while the id is generated.

        Raises:
            LedgerExistsError: a ledger with the given `ledger_id` exists.
            IncorrectParameterError: the ledger manager cannot store that id.
        """
        assert 0 < creator_token < (1 << 63) - 1
        metadata = replace(metadata, creator_token=creator_token)
        retry = RetryPolicy(self._tree, timeout_ms, retries=_RETRIES)
        if ledger_id is not None:
            check_creatable(self._manager, ledger_id)
            if before is not None:
                await before()
            return ledger_id, await self._create_at(ledger_id, metadata, retry)
        while True:
            generating = retry.call(self._ids.next)  # a lost response only skips an id
            new_id = await generating if before is None else (await together(before(), generating))[1]
            before, deletion = None, self._ids.latest_deletion
            try:
                created = await self._create_at(new_id, metadata, retry)
                if deletion is not None:
                    await asyncio.wait([deletion])
                return new_id, created
            except LedgerExistsError:  # the id was assigned explicitly, or the counter was reset
                continue
            except asyncio.CancelledError:
                await self._undo_creation(new_id, creator_token)
                raise

    async def _undo_creation(self, ledger_id: LedgerId, creator_token: int) -> None:
        """Try to delete the empty ledger of a cancelled call, whose caller never learns the id."""
        retry = RetryPolicy(self._tree, _UNDO_MS)
        with suppress(MetadataStoreError):
            if (found := await self._read_if_own(ledger_id, creator_token, retry)) is not None:
                await retry.call(partial(self.delete, ledger_id, version=found.version))

    async def read(self, ledger_id: LedgerId) -> Versioned[LedgerMetadata]:
        """Read a ledger's metadata.

        Raises NoSuchLedgerOnMetadataServerError or MetadataSerializationError.
        """
        return await self._read(ledger_id, None)

    async def read_node(self, ledger_id: LedgerId) -> tuple[str, Node]:
        """Return a ledger's path and its undecoded node. Raises NoSuchLedgerOnMetadataServerError."""
        path = self._path(ledger_id)
        if (node := await self._tree.get_if_exists(path)) is None:
            raise _no_such_ledger(ledger_id)
        return path, node

    async def exists(self, ledger_id: LedgerId) -> bool:
        """Return whether the ledger exists, even if its metadata is corrupt."""
        return await self._tree.exists(self._path(ledger_id)) is not None

    def key_hash(self, ledger_id: LedgerId) -> int:
        """Return the hash that determines the ledger's shard in a sharded store."""
        from bkctl.formats.oxia import key_hash

        return key_hash(self._path(ledger_id))

    def is_in(self, ledger_id: LedgerId, shards: Iterable[range]) -> bool:
        """Return whether one of these shards of a sharded store holds the ledger's key."""
        hashed = self.key_hash(ledger_id)
        return any(hashed in shard for shard in shards)

    def can_exist(self, ledger_id: int) -> bool:
        """Return whether the cluster's layout has a node for this id. A bookie accepts other ids, too."""
        if 0 <= ledger_id < HYBRID_BOUNDARY:  # in every layout
            return True
        try:
            self._path(LedgerId(ledger_id))
        except IncorrectParameterError:
            return False
        return True

    async def may_have_changed(self, ledger_id: LedgerId, since_ms: float) -> bool:
        """Return whether the ledger exists and may have been written since a time on the store's clock."""
        stat = await self._tree.exists(self._path(ledger_id))
        return stat is not None and (stat.mtime_ms is None or stat.mtime_ms >= since_ms)

    async def read_many(
        self, ledger_ids: Sequence[LedgerId] | AsyncIterable[Sequence[LedgerId]]
    ) -> AsyncGenerator[list[LedgerResult]]:
        """Yield (ledger id, metadata) in batches, in the order of `ledger_ids`, which may arrive in groups.

        For a missing or corrupt ledger, a NoSuchLedgerOnMetadataServerError or MetadataSerializationError
        takes the place of the metadata.
        """
        from bkctl.formats.bulk_metadata import TYPES, decode_ledger

        paths_of = partial(ledger_paths, self._root, self._manager)
        async with aclosing(scan_keys(self._tree, ledger_ids, paths_of)) as groups:
            async for group in groups:
                for pairs in batched(group, _DECODES_PER_ITERATION):
                    yield [
                        (ledger_id, found)
                        if node is not None and (found := decode_ledger(node.data, node.stat.ctime_ms, TYPES))
                        else self._found(ledger_id, node)
                        for ledger_id, node in pairs
                    ]
                    await asyncio.sleep(0)

    async def read_versioned(
        self, ledger_ids: Sequence[LedgerId]
    ) -> AsyncGenerator[tuple[LedgerId, Versioned[LedgerMetadata] | MetadataSerializationError]]:
        """Yield those of a few hundred ledgers that exist, as `read` returns them or with its error."""
        nodes = await read_nodes(self._tree, ledger_paths(self._root, self._manager, ledger_ids))
        for pairs in batched(zip(ledger_ids, nodes, strict=True), _DECODES_PER_ITERATION):
            await asyncio.sleep(0)
            for ledger_id, node in pairs:
                if node is not None:
                    try:
                        yield ledger_id, Versioned(self._decoded(ledger_id, node), node.stat.version)
                    except MetadataSerializationError as error:
                        yield ledger_id, error

    def _found(self, ledger_id: LedgerId, node: Node | None) -> LedgerResult:
        if node is None:
            return ledger_id, _no_such_ledger(ledger_id)
        try:
            return ledger_id, self._decoded(ledger_id, node)
        except MetadataSerializationError as error:
            return ledger_id, error

    async def write(
        self, ledger_id: LedgerId, metadata: LedgerMetadata, version: int
    ) -> Versioned[LedgerMetadata]:
        """Replace the metadata that was read at `version`, by compare-and-set.

        Raises:
            MetadataVersionError: another client changed the metadata first, so it must be read again.
            NoSuchLedgerOnMetadataServerError: the ledger has been deleted.
            MetadataSerializationError: the metadata cannot be encoded.
            MetadataUnreachableError: the write may have succeeded. Read the metadata again to see whether the
                change is still needed.
        """
        assert version >= 0, version
        data = ledger_metadata.encode(metadata)
        try:
            stat = await self._tree.set(self._path(ledger_id), data, version)
        except BadVersionError as exc:
            raise MetadataVersionError(f"metadata of ledger {ledger_id} was changed: {exc}") from exc
        except NoNodeError:
            raise _no_such_ledger(ledger_id) from None
        return Versioned(metadata, stat.version)

    async def delete(
        self,
        ledger_id: LedgerId,
        *,
        timeout_ms: float | None = 0,
        version: int = ANY_VERSION,
        prune: bool = True,
    ) -> None:
        """Delete a ledger's metadata. A missing ledger is not an error.

        A caller that deletes many ledgers turns `prune` off, and calls that method once at its end. Raises
        BadVersionError if a `version` is given, and the metadata has another one.
        """
        path = self._path(ledger_id)
        retry = RetryPolicy(self._tree, timeout_ms, retries=_RETRIES)
        try:  # deletion is idempotent, so it can be retried after a lost response
            await retry.call(partial(self._tree.delete, path, version))
        except NoNodeError:
            pass
        if prune:
            await self.prune([ledger_id])

    async def prune(self, deleted: Iterable[LedgerId]) -> None:
        """Delete the empty ancestors of deleted ledgers. Failures are ignored, because those do no harm."""
        # In a flat store a parent could be deleted while it gets a child, which Java bookies would then miss.
        if self._manager not in _PRUNING_MANAGERS or self._tree.is_flat:
            return
        gone: Iterable[str] = map(self._path, deleted)
        while parents := sorted({path.rpartition("/")[0] for path in gone} - {self._root}):
            if len(parents) == 1:  # the deletion of one ledger needs no tasks
                gone = parents if await self._try_delete(parents[0]) else ()
            else:
                gone = compress(parents, await map_concurrently(self._try_delete, parents, ITEMS_AT_ONCE))

    async def list_strays(self) -> list[str]:
        """Return the paths that `ranges` reports as stray."""
        strays: list[str] = []
        async for _ in self.ranges(strays.append):
            pass
        return strays

    async def delete_stray(self, path: str, strays: Sequence[str] | None = None) -> None:
        """Delete a stray node or one of its descendants. `strays` is a result of `list_strays` to reuse.

        Raises:
            NoNodeError: the node does not exist.
            IncorrectParameterError: the node is not stray.
            MetadataStoreError: the node has children, which must be deleted first.
        """
        if strays is None:
            strays = await self.list_strays()
        if not any(path == stray or path.startswith(stray + "/") for stray in strays):
            await self._tree.get(path)
            raise IncorrectParameterError(f"{path} is not a stray node among the ledgers")
        await self._tree.delete(path, ANY_VERSION)

    async def ranges(
        self, stray: Callable[[str], None] | None = None, *, first: int = 0, newest_first: bool = False
    ) -> AsyncGenerator[list[LedgerId]]:
        """Yield all ledger ids from `first` on, in non-empty batches, ascending unless `newest_first`.

        The listing contains every ledger that existed for its whole duration, but it is valid only if it runs
        to completion. A caller that deletes data of unlisted ledgers must wait for the end.

        `stray` receives the path of each node in the ledger hierarchy that is not a ledger and that no client
        would look up. Without `stray`, such a node aborts the listing, so that nothing is deleted on
        uncertain data.

        Raises:
            MetadataLostError: the cluster has been deleted.
            WrongClusterError: the cluster has been replaced.
            CorruptDataError: there is a stray node, and `stray` is not set.
        """
        self._tree.expect_scan()
        # One sync suffices, because a session's reads never go back in time.
        _, top = await self._tree.after_sync(
            self._root, lambda: together(self._require_same_cluster(), self._list_root())
        )
        walk = _Walk(self._tree, self._root, self._manager, stray or _reject_stray, first, newest_first)
        step, last_id = -1 if newest_first else 1, None
        shapes = list(self._manager.shapes[::step])
        while shapes:
            shape = shapes.pop(0)
            async with aclosing(walk.ledger_ids(shape, list(top) if shapes else top)) as batches:
                async for ledger_ids in batches:
                    if last_id is not None and (ledger_ids[0] - last_id) * step <= 0:
                        raise CorruptDataError(f"ledger {ledger_ids[0]} is listed after ledger {last_id}")
                    last_id = ledger_ids[-1]
                    yield ledger_ids
        await self._require_same_cluster()

    async def scan(
        self,
        stray: Callable[[str], None] | None = None,
        *,
        first: int = 0,
        newest_first: bool = False,
        select: Callable[[list[LedgerId]], Sequence[LedgerId]] = list,
    ) -> AsyncGenerator[list[LedgerResult]]:
        """Yield the metadata of all ledgers in groups, in the order of `ranges`.

        A ledger that is corrupt, or that was deleted after it was listed, has its error in place of its
        metadata, as in `read_many`. `select` receives each listed batch, ahead of the results, and returns
        the ids to read. The other arguments, the guarantees and the errors are those of `ranges`: the scan is
        complete only if it ends without an exception.
        """
        async with (
            aclosing(self.ranges(stray, first=first, newest_first=newest_first)) as listed,
            aclosing(select(ledger_ids) async for ledger_ids in listed) as selected,
            aclosing(self.read_many(selected)) as groups,
        ):
            async for group in groups:
                yield group
        await self._require_same_cluster()  # the listing has ended before the last read

    async def estimate_count(self) -> int:
        """Return the approximate number of ledgers, from the child counts of a sample of their parents.

        A flat store keeps no counts, so a few parents are listed there.
        """
        if self._manager is ManagerType.FLAT and not self._tree.is_flat:
            stat = await self._tree.exists(self._root)
            return 0 if stat is None else stat.child_count
        top = Listing(self._root, await self._tree.child_names(self._root), None)
        counts: Sequence[float] = await together(
            *(self._estimate(each, top) for each in self._manager.shapes)
        )
        return round(sum(counts))

    async def _estimate(self, shape: Shape, top: Listing) -> float:
        listings, scale, last = [top], 1.0, len(shape.digits) - 1
        for depth in range(last):
            paths = sorted(
                f"{at}/{piece}" for at, names, _ in listings for piece in shape.pieces(depth, names)
            )
            if not paths:
                return 0
            has_counts = depth == last - 1 and not self._tree.is_flat
            size = min(len(paths), _SAMPLED_PARENTS if has_counts else _UNCOUNTED_PARENTS)
            sample = [paths[(2 * number + 1) * len(paths) // (2 * size)] for number in range(size)]
            scale *= len(paths) / size
            if has_counts:
                return scale * sum(
                    node.stat.child_count for node in await read_nodes(self._tree, sample) if node
                )
            listings = [listing async for listing in scan_children(self._tree, sample)]
        return scale * sum(len(shape.pieces(last, listing.names)) for listing in listings)

    async def watch(self, ledger_id: LedgerId, listener: LedgerListener) -> Callable[[], None]:
        """Call `listener` with the metadata now and after every change, even across lost sessions.

        Returns a function that cancels the watch. The watch also ends when the ledger is deleted.
        """
        last_version = -1

        async def read(watcher: Watcher) -> bool:
            nonlocal last_version
            try:
                found = await self._read(ledger_id, watcher)
            except NoSuchLedgerOnMetadataServerError:
                listener(None)
                return False
            if found.version > last_version:
                last_version = found.version
                listener(found)
            return True

        return self._watches.start(f"metadata of ledger {ledger_id}", read)

    async def close(self) -> None:
        """Cancel all watches and background work."""
        await self._watches.close()
        if "_ids" in vars(self):  # it has been created
            await self._ids.close()

    def _path(self, ledger_id: LedgerId) -> str:
        return ledger_path(self._root, self._manager, ledger_id)

    async def _create_at(
        self, ledger_id: LedgerId, metadata: LedgerMetadata, retry: RetryPolicy
    ) -> Versioned[LedgerMetadata]:
        path, data = self._path(ledger_id), ledger_metadata.encode(metadata)
        has_token = metadata.format_version == _TOKEN_FORMAT_VERSION
        pruned = 0
        while True:
            try:
                if ledger_id in self._recreated:
                    return Versioned(metadata, await self._recreate(ledger_id, data))
                await self._tree.create(path, data, parents=True)
                return Versioned(metadata, 0)
            except NodeExistsError:
                found = (
                    await self._read_if_own(ledger_id, metadata.creator_token, retry) if has_token else None
                )
                if found is None:
                    raise LedgerExistsError(f"ledger {ledger_id} exists") from None
                return found
            except NoNodeError:  # a concurrent deletion has pruned a parent
                pruned += 1
                if pruned == _PRUNED_MAX:
                    raise
            except STORE_UNAVAILABLE as error:  # only the token can show whether the node was created
                if not has_token:
                    raise
                await retry.wait(error)

    async def _recreate(self, ledger_id: LedgerId, data: bytes) -> int:
        from bkctl.metadata.recreation import create_at_version, ledger_history

        history = await ledger_history(self._tree, self._root, ledger_id)
        return await create_at_version(
            self._tree, self._path(ledger_id), data, history.next_version(0), history
        )

    async def _read_if_own(
        self, ledger_id: LedgerId, creator_token: int, retry: RetryPolicy
    ) -> Versioned[LedgerMetadata] | None:
        """Return the stored metadata if it has this creator's token, and otherwise None."""
        try:
            found = await retry.call(partial(self.read, ledger_id))
        except NoSuchLedgerOnMetadataServerError, MetadataSerializationError:
            return None
        return found if found.value.creator_token == creator_token else None

    async def _read(self, ledger_id: LedgerId, watcher: Watcher | None) -> Versioned[LedgerMetadata]:
        try:
            node: Node = await self._tree.get(self._path(ledger_id), watcher)
        except NoNodeError:
            raise _no_such_ledger(ledger_id) from None
        return Versioned(self._decoded(ledger_id, node), node.stat.version)

    def _decoded(self, ledger_id: LedgerId, node: Node) -> LedgerMetadata:
        try:
            metadata = ledger_metadata.decode(node.data)
        except CorruptDataError as exc:
            raise MetadataSerializationError(f"{self._path(ledger_id)}: {exc}") from exc
        return replace(metadata, created_ms=node.stat.ctime_ms)

    async def _try_delete(self, parent: str) -> bool:
        try:
            await self._tree.delete_if_exists(parent)
        except MetadataStoreError:  # usually because it is not empty
            return False
        return True

    async def _list_root(self) -> list[str]:
        """Return the names below the root. A walk in a flat store does not need them."""
        try:
            return [] if self._tree.is_flat else (await self._tree.children(self._root))[0]
        except NoNodeError:
            raise MetadataLostError(f"{self._root} is gone from the metadata store") from None

    async def _require_same_cluster(self) -> None:
        # A flat store lists no keys, and reports no error, if the cluster is gone or a range is misread.
        if self._tree.is_flat and f"{self._root}/INSTANCEID" not in await self._tree.descendants(
            self._root, 1
        ):
            raise MetadataLostError(f"the listing of {self._root} lacks INSTANCEID, so it is not trusted")
        try:
            instance_id = (await self._tree.get(f"{self._root}/INSTANCEID")).data
        except NoNodeError:
            instance_id = b""  # very old clusters have none
        if self._instance_id is None:
            self._instance_id = instance_id
        elif self._instance_id != instance_id:
            raise WrongClusterError(f"{self._root} now holds a different cluster (INSTANCEID changed)")


class _Walk:
    """One listing of the ledger hierarchy. Each level is a scan that feeds the scan of the next level."""

    def __init__(
        self,
        tree: MetadataTree,
        root: str,
        manager: ManagerType,
        stray: Callable[[str], None],
        first: int,
        newest_first: bool,
    ) -> None:
        self._tree, self._root, self._manager = tree, root, manager
        self._stray, self._first, self._newest_first = stray, first, newest_first
        self._path = partial(ledger_path, root, manager)

    async def ledger_ids(self, shape: Shape, top: list[str]) -> AsyncGenerator[list[LedgerId]]:
        """Yield the ids that have paths of `shape`. `top` has the names below the root, and is emptied."""
        outline = await self._outline(shape) if self._tree.is_flat else None

        async def root() -> AsyncGenerator[Listing]:
            yield Listing(self._root, outline.children(self._root) if outline else top, None)

        async with AsyncExitStack() as levels:
            listings = root()
            for depth in range(len(shape.digits) - 1):
                below = self._next_level(shape, depth, listings, outline)
                listings = await levels.enter_async_context(aclosing(below))
            async for path, pieces in self._pieces(shape, len(shape.digits) - 1, listings):
                if ledger_ids := [each for each in self._canonical(path, pieces) if each >= self._first]:
                    yield ledger_ids

    async def _outline(self, shape: Shape) -> Outline:
        """List the level of a flat store that holds the ledgers of `shape`, whose parents may be missing."""
        outline = Outline(self._root)
        if self._first < 10**shape.total_digits:
            start = f"{self._root}/{shape.relative_path(self._first)}" if self._first > 0 else ""
            await outline.add(await self._tree.descendants(self._root, len(shape.digits), start))
        return outline

    async def _pieces(
        self, shape: Shape, depth: int, listings: AsyncIterable[Listing]
    ) -> AsyncIterator[tuple[str, list[str]]]:
        """Yield each parent with sorted batches of its valid names, and report the other names as stray."""
        async for path, names, _ in listings:
            async for batch in _in_order(names, reverse=self._newest_first):
                pieces = shape.pieces(depth, batch)
                for name in self._strays(depth, batch, pieces):
                    self._stray(f"{path}/{name}")
                if pieces:
                    yield path, pieces

    async def _next_level(
        self, shape: Shape, depth: int, listings: AsyncIterable[Listing], outline: Outline | None
    ) -> AsyncGenerator[Listing]:
        """Yield the listings of the children in `listings`. One that a deletion has pruned is empty."""
        groups = (
            [f"{path}/{piece}" for piece in pieces if self._last_id(shape, f"{path}/{piece}") >= self._first]
            async for path, pieces in self._pieces(shape, depth, listings)
        )
        if outline is not None:
            async for paths in groups:
                for path in paths:
                    yield Listing(path, outline.children(path), None)
            return
        counts: dict[str, int] = {}
        async with (
            aclosing(self._counted(groups, 10 ** shape.digits[depth + 1], counts)) as parents,
            aclosing(scan_children(self._tree, parents, counts.pop)) as found,
        ):
            async for listing in found:
                yield listing

    async def _counted(
        self, groups: AsyncIterator[list[str]], full: int, counts: dict[str, int]
    ) -> AsyncGenerator[str]:
        """Yield each parent after storing its child count in `counts`.

        Earlier listings cannot predict it, because nearly empty old parents precede full new ones.
        """
        paths: list[str] | None = []
        for _ in range(_UNCOUNTED_PARENTS):
            while not paths:
                if (paths := await anext(groups, None)) is None:
                    return
            counts[paths[0]] = full
            yield paths.pop(0)

        async def remaining() -> AsyncIterator[list[str]]:
            yield paths or []
            async for group in groups:
                yield group

        async with aclosing(scan_keys(self._tree, remaining(), list)) as found:
            async for pairs in found:
                for path, node in pairs:
                    counts[path] = 0 if node is None else node.stat.child_count
                    yield path

    def _digits(self, path: str) -> str:
        """Return the prefix of the ids that a parent's path encodes."""
        return path[len(self._root) :].replace("/", "")

    def _last_id(self, shape: Shape, path: str) -> int:
        return int(self._digits(path).ljust(shape.total_digits, "9"))

    def _canonical(self, path: str, pieces: list[str]) -> list[LedgerId]:
        """Return the ledgers whose nodes are at their canonical paths, and report the others as stray."""
        digits = self._digits(path)
        ledger_ids = cast("list[LedgerId]", [int(digits + piece[1:]) for piece in pieces])
        ends = (ledger_ids[0], pieces[0]), (ledger_ids[-1], pieces[-1])
        if all(self._path(ledger_id) == f"{path}/{piece}" for ledger_id, piece in ends):
            return ledger_ids
        kept = []
        for ledger_id, piece in zip(ledger_ids, pieces, strict=True):
            if self._path(ledger_id) == f"{path}/{piece}":
                kept.append(ledger_id)
            else:
                self._stray(f"{path}/{piece}")
        return kept

    def _strays(self, depth: int, names: list[str], pieces: list[str]) -> list[str]:
        """Return the names that are not ledgers.

        At the root, only names that resemble ledgers are checked.
        """
        if len(names) == len(pieces):
            return []
        return [
            name
            for name in sorted(set(names).difference(pieces))
            if depth > 0 or (self._manager is ManagerType.FLAT and name[:1] == "L" and name[1:].isdigit())
        ]


async def _in_order(names: list[str], *, reverse: bool) -> AsyncIterator[list[str]]:
    """Yield the names in sorted batches, and empty the input list.

    The sort is incremental because a flat layout returns all ledgers in one list.
    """
    runs: list[tuple[str, ...]] = []  # Python's cyclic GC skips tuples of strings, but not lists
    while names:
        runs.append(tuple(sorted(names[-_SORTED_AT_ONCE:], reverse=reverse)))
        del names[-_SORTED_AT_ONCE:]
        await asyncio.sleep(0)
    for batch in batched(merge(*runs, reverse=reverse), _NAMES_AT_ONCE):
        yield list(batch)
        await asyncio.sleep(0)


def _reject_stray(path: str) -> None:
    raise CorruptDataError(
        f"{path} is a stray node among the ledgers; {Command('ledger delete', path)} removes it"
    )


def _no_such_ledger(ledger_id: LedgerId) -> NoSuchLedgerOnMetadataServerError:
    return NoSuchLedgerOnMetadataServerError(f"no such ledger: {ledger_id}")
