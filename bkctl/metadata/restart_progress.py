"""Stores the progress of a rolling restart, and admits one rolling restart at a time.

    timeline/rolling-restart        the unfinished restart (`formats.maintenance`)
    timeline/rolling-restart-lock   ephemeral: names the process that is running it

A process that has lost its session takes the lock again before each write. If another one has continued
meanwhile, the lock or the record's version stops it.
"""

import asyncio
from contextlib import suppress

from bkctl.errors import BadVersionError, ConflictError, CorruptDataError, NodeExistsError, NoNodeError
from bkctl.formats.maintenance import RestartRecord, decode_restart, encode_restart
from bkctl.metadata.api import ANY_VERSION, MetadataTree, Node
from bkctl.metadata.generations import timeline_path
from bkctl.metadata.watcher import watching
from bkctl.runtime.advice import Command

_EXPIRY_MARGIN, _EXPIRY_SLACK_S = 1.25, 2.0  # a store may expire a session later than its timeout
_HOLDER_BYTES_MAX = 200


class RestartProgress:
    """The record and the lock, for one run. Every coroutine may raise MetadataStoreError."""

    def __init__(self, tree: MetadataTree, root: str, holder: str) -> None:
        self._tree = tree
        self._path = f"{timeline_path(root)}/rolling-restart"
        self._lock_path = f"{self._path}-lock"
        self._holder = holder
        self._seen: Node | None = None  # the record as this run last read or wrote it
        self._sent: bytes | None = None  # the last write, whose response may have been lost

    async def read(self) -> RestartRecord | None:
        """Return the unfinished restart, or None. Raises CorruptDataError."""
        await self._tree.sync(self._path.rpartition("/")[0])
        self._seen = await self._tree.get_if_exists(self._path)
        try:
            return None if self._seen is None else decode_restart(self._seen.data)
        except CorruptDataError as error:
            raise CorruptDataError(f"{self._path} is corrupt: {error}; --start-over replaces it") from None

    async def holder(self) -> str | None:
        """Return the name of the process that holds the lock, or None."""
        node = await self._tree.get_if_exists(self._lock_path)
        return None if node is None else node.data[:_HOLDER_BYTES_MAX].decode(errors="replace")

    async def lock(self) -> None:
        """Take the lock, unless this session has it. Raises ConflictError if another process keeps it.

        This waits for as long as the session of a killed process can take to expire.
        """
        wait_s = self._tree.session_timeout_ms / 1000 * _EXPIRY_MARGIN + _EXPIRY_SLACK_S
        deadline_s = asyncio.get_running_loop().time() + wait_s
        while True:
            changed = asyncio.Event()
            with watching(self._tree, changed) as watcher:
                stat = await self._tree.exists(self._lock_path, watcher)
                if stat is None:
                    with suppress(NodeExistsError):
                        await self._tree.create(
                            self._lock_path, self._holder.encode(), ephemeral=True, parents=True
                        )
                        return
                elif stat.owner == self._tree.session_id:
                    return
                elif asyncio.get_running_loop().time() >= deadline_s:
                    raise ConflictError(
                        f"another rolling restart is running, started by {await self.holder()}; wait for it"
                    )
                else:
                    with suppress(TimeoutError):
                        async with asyncio.timeout_at(deadline_s):
                            await changed.wait()
                    await self._tree.sync(self._path.rpartition("/")[0])

    async def unlock(self) -> None:
        stat = await self._tree.exists(self._lock_path)
        if stat is not None and stat.owner == self._tree.session_id:
            await self._tree.delete(self._lock_path, ANY_VERSION)

    async def require_current(self) -> None:
        """Take the lock. Raises ConflictError if another process has continued the rolling restart."""
        await self.lock()
        found = await self._tree.get_if_exists(self._path)
        if found != self._seen and (None if found is None else found.data) != self._sent:
            raise _taken_over()

    async def write(self, record: RestartRecord | None) -> None:
        """Replace the record that was last read or written; None deletes it. Raises ConflictError."""
        await self.lock()
        found = await self._tree.get_if_exists(self._path)
        data = None if record is None else encode_restart(record)
        stored = None if found is None else found.data
        if found != self._seen and stored != data and (stored is None or stored != self._sent):
            raise _taken_over()
        self._sent = data
        try:
            if data is None and found is not None:
                await self._tree.delete(self._path, found.stat.version)
            elif data is not None and found is None:
                await self._tree.create(self._path, data)
            elif data is not None and found is not None:
                await self._tree.set(self._path, data, found.stat.version)
        except BadVersionError, NodeExistsError, NoNodeError:
            raise _taken_over() from None
        self._seen = await self._tree.get_if_exists(self._path)


def _taken_over() -> ConflictError:
    return ConflictError(
        f"another process has continued this rolling restart; see '{Command('bookie maintenance list')}'"
    )
