"""Reads and writes the witnesses of one bookie's generation; `formats.shard_witnesses` explains them."""

from collections.abc import Awaitable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from bkctl.errors import CorruptDataError, NodeExistsError
from bkctl.formats import shard_witnesses as fmt
from bkctl.formats.oxia import key_hash
from bkctl.formats.shard_witnesses import Witness, WitnessLayout
from bkctl.metadata.api import ANY_VERSION, MetadataTree, Node
from bkctl.metadata.scan import read_nodes
from bkctl.runtime.tasks import for_each

_WRITES_AT_ONCE = 32


@dataclass(frozen=True, slots=True)
class Testimony:
    """What the witnesses of a generation have shown.

    Attributes:
        oldest: The generation that every shard with a witness has reached.
        newest: The highest generation in a witness. An interrupted increment leaves one that no node has.
        unproven: The hashes of the shards that have no witness.
        versions: The node version of each edge that exists.
    """

    layout: WitnessLayout
    oldest: int
    newest: int
    unproven: tuple[range, ...]
    versions: Mapping[int, int]


class ShardWitnesses:
    """The witnesses below the node `parent`. Coroutines may raise MetadataStoreError or CorruptDataError."""

    def __init__(self, tree: MetadataTree, parent: str) -> None:
        self._tree = tree
        self._parent = parent

    async def read(self, number: int, layout: WitnessLayout, shards: Sequence[range]) -> Testimony:
        """Read the witnesses of generation `number` that these shards need, if it has any."""
        inner, unproven = fmt.needed_witnesses(self._parent, layout, shards)
        nodes = await self._get([*layout.edges, *inner])
        found = {name: None if node is None else self._decode(name, node) for name, node in nodes.items()}
        return Testimony(
            layout,
            oldest=fmt.oldest_generation(number, layout, found),
            newest=max((witness.generation for witness in found.values() if witness), default=0),
            unproven=unproven,
            versions={name: node.stat.version for name in layout.edges if (node := nodes[name])},
        )

    async def write(self, before: Testimony, witness: Witness, shards: tuple[range, ...]) -> WitnessLayout:
        """Write a generation to every shard, and return the layout for its node.

        Raises BadVersionError or NoNodeError if a shard has gone back since `before` was read, so that the
        new generation never hides that.
        """
        layout, data = fmt.choose_layout(self._parent, shards), fmt.encode_witness(witness)
        is_intact = layout == before.layout and before.oldest == witness.replaces
        names = layout.edges if is_intact else (*layout.edges, *layout.inner)
        if not is_intact:
            await self._tree.create_if_missing(self._parent)
        # The new witnesses come first, because only the old ones can reveal a rollback in between.
        await _all(self._put(name, data) for name in names if name not in before.versions)
        await _all(self._tree.set(self._path(name), data, v) for name, v in before.versions.items())
        return layout

    async def delete_others(self, layout: WitnessLayout) -> None:
        """Delete the witnesses that are not part of `layout`."""
        kept = {str(name) for name in (*layout.edges, *layout.inner)}
        await _all(self._delete(name) for name in await self._names() if name not in kept)

    async def newest_by_shard(self, shards: Sequence[range]) -> dict[range, Witness]:
        """Return the newest witness of each shard that has any. This needs no layout, which may be lost."""
        nodes = await self._get([int(name) for name in await self._names() if name.isdecimal()])
        witnesses = sorted((self._decode(name, node), name) for name, node in nodes.items() if node)
        hashed = [(key_hash(self._path(name)), witness) for witness, name in witnesses]
        return {shard: witness for position, witness in hashed for shard in shards if position in shard}

    async def _names(self) -> list[str]:
        return [path.rpartition("/")[2] for path in await self._tree.descendants(self._parent, 1)]

    async def _get(self, names: Sequence[int]) -> dict[int, Node | None]:
        nodes = await read_nodes(self._tree, map(self._path, names))
        return dict(zip(names, nodes, strict=True))

    async def _put(self, name: int, data: bytes) -> None:
        try:
            await self._tree.create(self._path(name), data)
        except NodeExistsError:
            await self._tree.set(self._path(name), data, ANY_VERSION)

    async def _delete(self, name: str) -> None:
        await self._tree.delete_if_exists(f"{self._parent}/{name}")

    def _decode(self, name: int, node: Node) -> Witness:
        try:
            return fmt.decode_witness(node.data)
        except CorruptDataError as error:
            raise CorruptDataError(f"{self._path(name)} is corrupt ({error}); delete that node") from error

    def _path(self, name: int) -> str:
        return f"{self._parent}/{name}"


async def _all(writes: Iterable[Awaitable[object]]) -> None:
    """Run the writes. After a failure, the started ones finish, so that none overlaps a later generation."""
    await for_each(lambda write: write, writes, _WRITES_AT_ONCE, finish_started=True)
