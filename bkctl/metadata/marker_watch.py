"""Keeps the ids of the under-replicated ledgers, at a cost that follows the changes of their markers.

A marker is at `ledgers/A/B/GROUP/PARENT/urL…`, where a group covers 65,536 ids and a parent covers one.

Invariants:

1. The children of every node down to the groups are watched, and so are those of each parent without a
   marker. Every new marker therefore fires a watch, although existing markers need none.
2. A removal is noticed when the parent is pruned. Not every client does that, so a ledger may stay listed
   until the caller adds it to `doubted`.
3. A watch only notes a change, and `refresh` reads it, so that a burst of changes costs one listing.

A flat store prunes no parents, and lists all markers in one request. One watch covers all of them there.
"""

from array import array
from bisect import bisect_left
from collections.abc import Iterator
from contextlib import suppress
from itertools import groupby

from bkctl.errors import NoNodeError
from bkctl.formats.underreplication import ledger_ids_below, ledger_path
from bkctl.metadata.api import ITEMS_AT_ONCE, WatchEvent
from bkctl.metadata.store import MetadataStore
from bkctl.runtime.tasks import for_each
from bkctl.types import LedgerId

_GROUP_DEPTH, _PARENT_DEPTH = 3, 4
_GROUPS_AT_ONCE = 16  # each listing may have half a megabyte


class MarkerWatch:
    """The marked ledgers as of the last `refresh`. Call `close` at the end, and after an error.

    Attributes:
        doubted: The ledgers whose markers the next `refresh` checks again.
    """

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._tree = store.tree
        self._top = f"{store.root}/underreplication/ledgers"
        self._watched: set[str] = set()
        self._stale = {self._top}
        self.doubted: set[LedgerId] = set()
        self._groups: dict[str, array[int]] = {}  # the ids ascend

    def __iter__(self) -> Iterator[LedgerId]:
        """Iterate in ascending order. No `refresh` may run meanwhile."""
        for path in sorted(self._groups):
            yield from map(LedgerId, self._groups[path])

    def __contains__(self, ledger_id: LedgerId) -> bool:
        ledger_ids = self._groups.get(self._group_of(ledger_id), array("Q"))
        at = bisect_left(ledger_ids, ledger_id)
        return at < len(ledger_ids) and ledger_ids[at] == ledger_id

    def __len__(self) -> int:
        return sum(map(len, self._groups.values()))

    @property
    def is_stale(self) -> bool:
        """Whether `refresh` has anything to read."""
        return bool(self._stale or self.doubted)

    def close(self) -> None:
        self._tree.unwatch(self._changed)

    async def refresh(self) -> None:
        """Read what has changed. Raises MetadataStoreError."""
        doubted, self.doubted = self.doubted, set()
        if self._tree.is_flat:
            if self._stale or doubted:
                await self._read_flat()
            return
        for depth in range(_GROUP_DEPTH):
            await for_each(self._read_branch, self._stale_at(depth), ITEMS_AT_ONCE)
        await for_each(self._read_group, self._stale_at(_GROUP_DEPTH), _GROUPS_AT_ONCE)
        self._stale |= {self._parent_of(each) for each in doubted if each in self} - self._watched
        await for_each(self._read_parent, self._stale_at(_PARENT_DEPTH), ITEMS_AT_ONCE)

    def _changed(self, event: WatchEvent) -> None:
        self._watched.discard(event.path)
        self._stale.add(event.path)

    def _stale_at(self, depth: int) -> list[str]:
        return sorted(path for path in self._stale if path.count("/", len(self._top)) == depth)

    async def _list(self, path: str) -> list[str]:
        """List and watch a node. If it is missing, the watch of the node above reports its return."""
        self._stale.discard(path)
        self._watched.add(path)  # first, so that a change during the read resets it
        with suppress(NoNodeError):
            return (await self._tree.children(path, self._changed))[0]
        self._watched.discard(path)
        if path == self._top and await self._tree.exists(path, self._changed) is not None:
            self._stale.add(path)
        return []

    async def _read_branch(self, path: str) -> None:
        names = await self._list(path)
        self._stale |= {f"{path}/{name}" for name in names} - self._watched

    async def _read_group(self, path: str) -> None:
        listed = ledger_ids_below(path, await self._list(path))
        marked = set(self._groups.pop(path, ()))
        new = [i for i in listed if i not in marked and f"{path}/{i & 0xFFFF:04x}" not in self._watched]
        marked.update(await self._store.underreplication.marked_among(new))
        self._stale.update(self._parent_of(each) for each in new if each not in marked)
        if listed:
            self._groups[path] = array("Q", filter(marked.__contains__, listed))

    async def _read_parent(self, path: str) -> None:
        group, _, name = path.rpartition("/")
        (ledger_id,) = ledger_ids_below(group, [name])
        is_marked = ledger_path(self._store.root, ledger_id).rpartition("/")[2] in await self._list(path)
        if is_marked != (ledger_id in self):
            ledger_ids = self._groups.setdefault(group, array("Q"))
            at = bisect_left(ledger_ids, ledger_id)
            if is_marked:
                ledger_ids.insert(at, ledger_id)
            else:
                del ledger_ids[at]

    async def _read_flat(self) -> None:
        if self._stale:
            self._stale.clear()
            if not await self._tree.watch_descendants(self._top, self._changed):
                self._stale.add(self._top)
        self._groups = {}
        async for batch in self._store.underreplication.list_marked():
            for number, ledger_ids in groupby(batch, lambda each: each >> 16):
                self._groups.setdefault(self._group_of(LedgerId(number << 16)), array("Q")).extend(ledger_ids)

    def _parent_of(self, ledger_id: LedgerId) -> str:
        return ledger_path(self._store.root, ledger_id).rpartition("/")[0]

    def _group_of(self, ledger_id: LedgerId) -> str:
        return self._parent_of(ledger_id).rpartition("/")[0]
