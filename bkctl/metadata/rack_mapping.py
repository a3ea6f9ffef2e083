"""Reads and updates Pulsar's mapping of bookies to racks in the metadata store.

Source: Pulsar BookieRackAffinityMapping.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from functools import partial

from bkctl.errors import BadVersionError, CorruptDataError, NodeExistsError, NoNodeError
from bkctl.formats import rack_map
from bkctl.formats.rack_map import Groups
from bkctl.formats.service_uri import DEFAULT_ROOT
from bkctl.metadata.api import MetadataTree, Node, Watcher, WatchEvent

_PULSAR_TOPICS = "/managed-ledgers"

log = logging.getLogger(__name__)


async def read_racks(tree: MetadataTree, root: str = DEFAULT_ROOT) -> Mapping[str, str | None]:
    """Return the rack of each bookie id and host. Raises the same errors as `read_groups`."""
    return rack_map.racks_of(await read_groups(tree, root))


async def read_groups(tree: MetadataTree, root: str, watcher: Watcher | None = None) -> Groups:
    """Return the mapping of the cluster at `root`, which is empty if there is none.

    Raises MetadataStoreError, CorruptDataError.
    """
    for path in rack_map.paths(root):
        steps: list[Callable[[], Awaitable[object]]] = [partial(tree.get_if_exists, path)]
        if watcher is not None:  # only `exists` can watch a missing node
            steps.insert(0, partial(tree.exists, path, watcher))
        if isinstance(node := (await tree.in_order(*steps))[-1], Node):
            return rack_map.decode_groups(node.data)
    return {}


async def change_racks(
    tree: MetadataTree, change: Callable[[Groups], Groups], root: str = DEFAULT_ROOT
) -> None:
    """Replace the mapping with the result of `change`, and retry after a concurrent update.

    Raises MetadataStoreError, or CorruptDataError, in which case nothing is written.
    """
    while True:
        path = await _path_to_write(tree, root)
        try:
            node = await tree.get(path)
            data = rack_map.encode(change(rack_map.decode_groups(node.data)))
            await tree.set(path, data, node.stat.version)
        except NoNodeError:
            try:  # the new node hides a mapping at /bookies, so it starts with that one's content
                await tree.create(path, rack_map.encode(change(await read_groups(tree, root))))
            except NodeExistsError:
                continue
        except BadVersionError:
            continue
        return


async def _path_to_write(tree: MetadataTree, root: str) -> str:
    """Return the first path that has a mapping or where Pulsar's brokers would look for one."""
    paths = rack_map.paths(root)
    for path in paths:
        topics = path.removesuffix(rack_map.RACK_MAP_PATH) + _PULSAR_TOPICS
        if await tree.exists(path) is not None or await tree.exists(topics) is not None:
            return path
    return paths[0]


class RackMapping:
    """Caches the rack mapping until it changes. If the new mapping is corrupt, the last valid one is kept."""

    def __init__(self, tree: MetadataTree, root: str) -> None:
        self.groups: Groups = {}
        """The mapping as of the last call of `racks`."""
        self.fault = ""
        """Why the stored mapping is unusable, if no valid one has been read yet."""
        self._tree = tree
        self._root = root
        self._racks: Mapping[str, str | None] = {}
        self._current = False
        self._reading = asyncio.Lock()

    async def racks(self) -> Mapping[str, str | None]:
        """Return the rack of each bookie id and host. Raises MetadataStoreError."""
        async with self._reading:  # concurrent ledger creations share one read
            if not self._current:
                await self._read()
        return self._racks

    async def _read(self) -> None:
        self._current = True  # set first, so that a change during the read resets it
        self._tree.unwatch(self._changed)  # only one of the watched paths has changed
        try:
            self.groups = await read_groups(self._tree, self._root, self._changed)
            self._racks, self.fault = rack_map.racks_of(self.groups), ""
        except CorruptDataError as error:
            where = " or ".join(rack_map.paths(self._root))
            log.warning("%s: %s; keeping the previous rack mapping", where, error)
            if not self.groups:
                self.fault = f"{where}: {error}"
        except BaseException:
            self._current = False
            raise

    def _changed(self, _event: WatchEvent) -> None:
        self._current = False
