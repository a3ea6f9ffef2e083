"""Keeps the list of writable bookies by a watch, for stores in which a listing is expensive.

A listing on Oxia is a request to every shard, and fails while any of them has no leader.
"""

import asyncio
from contextlib import suppress

from bkctl.errors import NoNodeError
from bkctl.metadata.api import MetadataTree, SessionState
from bkctl.metadata.bookie_nodes import list_bookies
from bkctl.metadata.watcher import event_watcher
from bkctl.types import BookieId


class WatchedBookies:
    """The bookies below `root`/`parent`. The list lacks a change until its notification has arrived."""

    def __init__(self, tree: MetadataTree, root: str, parent: str) -> None:
        self._tree = tree
        self._root = root
        self._parent = parent
        self._listed: list[BookieId] = []
        self._changed: asyncio.Event | None = None  # set by the watch of the last listing
        self._listing = asyncio.Lock()

    async def read(self) -> list[BookieId] | None:
        """Return the sorted ids, or None if the caller must list them itself. Raises MetadataStoreError."""
        if not self._tree.is_flat or self._tree.session_state is not SessionState.CONNECTED:
            return None
        async with self._listing:  # concurrent ledger creations share the listing
            while self._changed is None or self._changed.is_set():
                changed = asyncio.Event()
                with suppress(NoNodeError):  # the parent was created during the listing
                    watcher = event_watcher(changed)
                    self._listed = await list_bookies(self._tree, self._root, self._parent, watcher)
                    self._changed = changed
                    break
            return list(self._listed)
