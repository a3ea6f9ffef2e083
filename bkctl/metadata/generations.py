"""Nodes that let a bookie detect a rollback of its metadata store or of its disks.

They are stored below `ROOT/underreplication/bkctl`, because Apache BookKeeper ignores unknown children of
`underreplication`, but refuses to delete a cluster whose root has an unknown child.

    incarnations/BOOKIE             changes when the bookie starts with an empty directory
    labels/BOOKIE                   the generation of its directories (`formats.directory_label`)
    timeline/generations/BOOKIE/N   only the bookie raises N, and it keeps the number on its disk, too
    timeline/witnesses/BOOKIE/NAME  in a sharded store, N on every shard (`formats.shard_witnesses`)
    timeline/restored               changes when an operator restores the store or accepts an older one
    timeline/accepted/BOOKIE        its newest witness when an operator accepted that some shards are older
    timeline/lost-ids/FIRST-END     ids that were skipped after a rollback, so this store never generated them
    timeline/refused/BOOKIE         the bookie found the store older; holds the id counter that it last saw

`timeline` describes one particular store, so backups omit it. `server.store_guard` explains its use.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from bkctl.errors import CorruptDataError, NoNodeError
from bkctl.formats.directory_label import PublishedLabels, decode_published, encode_published
from bkctl.formats.ledger_id import HOB_PREFIX, SEQUENCE_END, high_order_bits, hob_name
from bkctl.formats.ledger_path import ManagerType
from bkctl.metadata.api import ANY_VERSION, CreateOp, DeleteOp, MetadataTree, Sharding
from bkctl.types import BookieId

if TYPE_CHECKING:  # only a sharded store needs the hash function
    from bkctl.formats.shard_witnesses import Witness
    from bkctl.metadata.shard_witnesses import ShardWitnesses, Testimony

_SKIPPED_SINGLY_MAX = 100_000  # skipping this many ids takes about ten seconds
_DIGITS_MAX = 20
_CONFIRMATIONS = 3  # reads of a generation that its bookie may be raising at that moment


def timeline_path(root: str) -> str:
    """Return the path of the subtree that describes this particular store."""
    return f"{root}/underreplication/bkctl/timeline"


async def mark_restored(tree: MetadataTree, root: str) -> None:
    """Record that the store is older on purpose, so that bookies start on it. Raises MetadataStoreError."""
    path = f"{timeline_path(root)}/restored"
    await _put(tree, path, max(time.time_ns(), (await _number(tree, path) or 0) + 1))


@dataclass(frozen=True, slots=True)
class StoredGeneration:
    """A bookie's generation in the store. The last two attributes are None unless the store is sharded.

    Attributes:
        number: That of its node, or 0 if it has none.
        sharding: The shards before the witnesses were read.
    """

    number: int
    sharding: Sharding | None = None
    testimony: "Testimony | None" = None

    @property
    def oldest(self) -> int:
        """The generation of the oldest shard."""
        return self.number if self.testimony is None else self.testimony.oldest

    @property
    def newest(self) -> int:
        """The highest number that was ever written, as far as the store shows."""
        return self.number if self.testimony is None else max(self.number, self.testimony.newest)

    @property
    def unproven(self) -> tuple[range, ...]:
        """The hashes of the shards whose age is unknown, because splits have left them without a witness."""
        return () if self.testimony is None else self.testimony.unproven

    def is_behind(self, expected: int) -> bool:
        """Return whether any part of the store is older than generation `expected`, or than another part."""
        return self.oldest < max(expected, self.number)


class Generations:
    """Reads and writes the generation nodes. Coroutines may raise MetadataStoreError or CorruptDataError."""

    def __init__(self, tree: MetadataTree, root: str, manager: ManagerType) -> None:
        self._tree = tree
        self._root = root
        self._timeline = timeline_path(root)
        self._short_ids = root if manager is ManagerType.FLAT else f"{root}/idgen"
        self._long_ids = f"{root}/idgen-long"
        self._has_long_ids = manager.has_long_ids

    async def generation(self, bookie_id: BookieId) -> int:
        """Return the bookie's generation in the store, or 0 if it has none."""
        path = f"{self._timeline}/generations/{bookie_id}"
        return max((_parse(name.encode(), path) for name in await self._tree.child_names(path)), default=0)

    async def read(self, bookie_id: BookieId) -> StoredGeneration:
        """Return the bookie's generation, and in a sharded store also what each shard shows of it."""
        number = await self.generation(bookie_id)
        if (sharding := self._tree.sharding) is None:
            return StoredGeneration(number)
        from bkctl.formats.shard_witnesses import decode_layout

        path = f"{self._timeline}/generations/{bookie_id}/{number}"
        (node,) = await self._tree.get_many([path])
        try:
            layout = decode_layout(b"" if node is None else node.data)
        except CorruptDataError as error:
            raise CorruptDataError(f"{path} is corrupt ({error}); delete that node") from error
        number = 0 if node is None else number
        testimony = await self._witnesses(bookie_id).read(number, layout, sharding.ranges)
        return StoredGeneration(number, sharding, testimony)

    async def replace(self, bookie_id: BookieId, old: StoredGeneration, new: int, incarnation: int) -> int:
        """Replace generation `old`, and return the time of the change on the store's clock, in ms.

        Raises NoNodeError, NodeExistsError or BadVersionError if the generation is no longer `old`.
        """
        path = f"{self._timeline}/generations/{bookie_id}"
        if old.sharding is not None and old.testimony is not None:
            from bkctl.formats.shard_witnesses import Witness, encode_layout

            witnesses = self._witnesses(bookie_id)
            witness = Witness(new, old.number, incarnation)
            layout = await witnesses.write(old.testimony, witness, old.sharding.ranges)
            await self._replace_in_steps(path, old.number, new, encode_layout(layout))
            if layout != old.testimony.layout:
                await witnesses.delete_others(layout)
        elif old.number:
            await self._tree.multi([DeleteOp(f"{path}/{old.number}"), CreateOp(f"{path}/{new}")])
        else:
            await self._tree.create(f"{path}/{new}", parents=True)
        return (await self._tree.get(f"{path}/{new}")).stat.ctime_ms

    async def _replace_in_steps(self, path: str, old: int, new: int, data: bytes) -> None:
        """Create the new node first, so that an interruption never makes the store look older."""
        names = await self._tree.child_names(path)
        if old and str(old) not in names:
            raise NoNodeError(f"no metadata node {path}/{old}")
        await self._tree.create(f"{path}/{new}", data, parents=True)
        try:
            if old:
                await self._tree.delete(f"{path}/{old}", ANY_VERSION)
        except NoNodeError:  # the store has gone back meanwhile, which the new node would hide
            await self._tree.delete(f"{path}/{new}", ANY_VERSION)
            raise
        for name in set(names) - {str(old)}:  # left by earlier interruptions
            await self._tree.delete(f"{path}/{name}", ANY_VERSION)

    def _witnesses(self, bookie_id: BookieId) -> "ShardWitnesses":
        from bkctl.metadata.shard_witnesses import ShardWitnesses

        return ShardWitnesses(self._tree, self._witnesses_path(bookie_id))

    async def witnesses_by_shard(self, bookie_id: BookieId) -> "dict[range, Witness]":
        """Return the bookie's newest witness on each shard that has one, by the shard's hashes."""
        if (sharding := self._tree.sharding) is None:
            return {}
        return await self._witnesses(bookie_id).newest_by_shard(sharding.ranges)

    async def current_shards(self, bookie_id: BookieId, generation: int) -> list[range]:
        """Return the hashes of the shards that provably have not gone back before this generation."""
        stored = await self.read(bookie_id)
        if stored.sharding is None or stored.testimony is None:
            return []
        from bkctl.formats.oxia import key_hash
        from bkctl.formats.shard_witnesses import shards_without_edge

        parent, layout = self._witnesses_path(bookie_id), stored.testimony.layout
        is_latest = stored.number >= generation
        younger = shards_without_edge(parent, layout, stored.sharding.ranges) if is_latest else []
        witnesses = await self.witnesses_by_shard(bookie_id)
        found = [
            shard for shard, each in witnesses.items() if each.generation >= generation or shard in younger
        ]
        if is_latest:
            return found
        # One shard has lost the node of this generation, or that of an interrupted increment.
        newest = max([generation, *(each.generation for each in witnesses.values())])
        lost = key_hash(f"{self._timeline}/generations/{bookie_id}/{newest}")
        return [shard for shard in found if lost not in shard]

    async def bookies_with_older_shards(self) -> list[BookieId]:
        """Return the bookies whose generation shows that some shards are older, unless that was accepted.

        This needs no running bookie. It misses a rollback of all shards, which only their disks reveal.
        """
        if self._tree.sharding is None:
            return []
        await self._tree.sync(self._root)
        paths = [
            *await self._tree.descendants(f"{self._timeline}/generations", 2),
            *await self._tree.descendants(f"{self._timeline}/witnesses", 2),
        ]
        bookie_ids = sorted({BookieId(path.split("/")[-2]) for path in paths})
        return [bookie_id for bookie_id in bookie_ids if await self._has_older_shards(bookie_id)]

    async def _has_older_shards(self, bookie_id: BookieId) -> bool:
        for _ in range(_CONFIRMATIONS):
            witnesses = (await self.witnesses_by_shard(bookie_id)).values()
            stored = await self.read(bookie_id)
            if not stored.is_behind(max((witness.replaces for witness in witnesses), default=0)):
                return False
        return await _number(self._tree, self._accepted_path(bookie_id)) != stored.newest

    async def incarnation(self, bookie_id: BookieId) -> int | None:
        """Return the number that changes when the bookie starts with an empty directory, or None."""
        return await _number(self._tree, self._incarnation_path(bookie_id))

    async def set_incarnation(self, bookie_id: BookieId, incarnation: int) -> None:
        await _put(self._tree, self._incarnation_path(bookie_id), incarnation)

    async def published_labels(self, bookie_id: BookieId) -> PublishedLabels:
        """Return what the bookie has last published about its directories."""
        path = self._labels_path(bookie_id)
        await self._tree.sync(self._root)
        try:
            return decode_published((await self._tree.get(path)).data)
        except NoNodeError:
            return PublishedLabels()
        except CorruptDataError as error:
            raise CorruptDataError(
                f"{path} is corrupt ({error}); delete that node if you are sure that no disk of the bookie"
                " was restored from a snapshot"
            ) from error

    async def publish_labels(self, bookie_id: BookieId, labels: PublishedLabels, *, create: bool) -> None:
        """Store the generation of the bookie's directories. Without `create`, it may raise NoNodeError."""
        path, data = self._labels_path(bookie_id), encode_published(labels)
        try:
            await self._tree.set(path, data, ANY_VERSION)
        except NoNodeError:
            if not create:
                raise
            await self._tree.create(path, data, parents=True)

    async def restore_id(self) -> int | None:
        """Return the number that identifies the latest restore, or None if there was none."""
        return await _number(self._tree, f"{self._timeline}/restored")

    async def restored_ms(self) -> int:
        """Return when the latest restore began on the store's clock, or 0 if there was none.

        A store that keeps no modification times gives that of its first restore.
        """
        stat = await self._tree.exists(f"{self._timeline}/restored")
        return 0 if stat is None else stat.mtime_ms or stat.ctime_ms

    async def cookie_created_ms(self, bookie_id: BookieId) -> int:
        """Return when the store created the bookie's cookie, which a restore does after the ledgers."""
        return (await self._tree.get(f"{self._root}/cookies/{bookie_id}")).stat.ctime_ms

    async def refusing_bookies(self) -> list[BookieId]:
        """Return the bookies that do not start because the store is older than their data."""
        return sorted(map(BookieId, await self._tree.child_names(f"{self._timeline}/refused")))

    async def refuse(self, bookie_id: BookieId, next_ledger_id: int) -> None:
        """Record that the bookie found the store older, and that ids below `next_ledger_id` may be in use."""
        await _put(self._tree, f"{self._timeline}/refused/{bookie_id}", next_ledger_id)

    async def clear_refusal(self, bookie_id: BookieId) -> None:
        await self._tree.delete_if_exists(f"{self._timeline}/refused/{bookie_id}")

    async def accept_older_store(self) -> None:
        """Move the id counter past the ids that the refusing bookies know, and let these bookies start."""
        refusing = await self.refusing_bookies()
        for bookie_id in refusing:
            await self.skip_lost_ids(await _number(self._tree, f"{self._timeline}/refused/{bookie_id}") or 0)
        await mark_restored(self._tree, self._root)
        for bookie_id in await self.bookies_with_older_shards():  # one of them may never start again
            await _put(self._tree, self._accepted_path(bookie_id), (await self.read(bookie_id)).newest)
        for bookie_id in refusing:
            await self.clear_refusal(bookie_id)

    async def next_ledger_id(self) -> int:
        """Return the id that the store would generate next."""
        names = await self._tree.child_names(self._long_ids)
        high = max((high_order_bits(name) for name in names if name.startswith(HOB_PREFIX)), default=0)
        stat = await self._tree.exists(self._counter_path(high))
        low = 0 if stat is None else stat.next_sequence
        return high << 32 | low

    async def skip_lost_ids(self, end: int) -> None:
        """Skip the ids below `end` after a rollback, and record them for the bookies that check later."""
        if (first := await self.next_ledger_id()) < end:
            await self._tree.create_if_missing(f"{self._timeline}/lost-ids/{first}-{end}")
            await self.skip_ledger_ids(end)

    async def lost_ids(self) -> list[range]:
        """Return the ranges that `skip_lost_ids` has skipped."""
        path = f"{self._timeline}/lost-ids"
        bounds = (name.encode().partition(b"-") for name in await self._tree.child_names(path))
        return [range(_parse(first, path), _parse(end, path)) for first, _, end in bounds]

    async def skip_ledger_ids(self, end: int, progress: Callable[[float, str], None] | None = None) -> None:
        """Make sure that the store generates no id below `end`.

        A large gap is skipped by starting the next range of long ids, if the layout has them. For `progress`,
        see `advance_id_counter`.
        """
        from bkctl.metadata.copying import advance_id_counter, block_id_counter

        if (current := await self.next_ledger_id()) >= end:
            return
        high, low = divmod(end, 1 << 32)
        if self._has_long_ids and low > SEQUENCE_END:  # an estimate that reaches into the next range
            high, low = high + 1, low - SEQUENCE_END
        if self._has_long_ids and not self._tree.is_flat:
            if min(low, (high << 32 | low) - current) > _SKIPPED_SINGLY_MAX:
                high, low = high + 1, 0
            if high > current >> 32:  # first, so that repeating an interrupted call completes both steps
                await block_id_counter(self._tree, self._counter_path(current >> 32))
        await advance_id_counter(self._tree, self._counter_path(high), min(low, SEQUENCE_END), progress)

    def _counter_path(self, high: int) -> str:
        return f"{self._long_ids}/{hob_name(high)}" if high else self._short_ids

    def _witnesses_path(self, bookie_id: BookieId) -> str:
        return f"{self._timeline}/witnesses/{bookie_id}"

    def _accepted_path(self, bookie_id: BookieId) -> str:
        return f"{self._timeline}/accepted/{bookie_id}"

    def _labels_path(self, bookie_id: BookieId) -> str:
        return f"{self._root}/underreplication/bkctl/labels/{bookie_id}"

    def _incarnation_path(self, bookie_id: BookieId) -> str:
        return f"{self._root}/underreplication/bkctl/incarnations/{bookie_id}"


async def _number(tree: MetadataTree, path: str) -> int | None:
    try:
        return _parse((await tree.get(path)).data, path)
    except NoNodeError:
        return None


def _parse(digits: bytes, path: str) -> int:
    if not digits.isdigit() or len(digits) > _DIGITS_MAX:
        raise CorruptDataError(
            f"{path} has {digits[:_DIGITS_MAX]!r} where a number belongs; delete that node"
        )
    return int(digits)


async def _put(tree: MetadataTree, path: str, number: int) -> None:
    if not await tree.create_if_missing(path, b"%d" % number):
        await tree.set(path, b"%d" % number, ANY_VERSION)
