"""Serializes the imports of one archive, and records which new ids its ledgers have received.

The nodes are below `ROOT/underreplication/bkctl/imports`, and exist only until the import has succeeded:

    ARCHIVE-lock        ephemeral, while an import runs
    ARCHIVE             empty, or "finished" while its children are being deleted
    ARCHIVE/MARKER      the id of the ledger with this import marker, or empty while that is being created
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from bkctl.errors import NoNodeError
from bkctl.metadata.api import ANY_VERSION, ITEMS_AT_ONCE, MetadataTree
from bkctl.metadata.retry import RetryPolicy
from bkctl.metadata.underreplication import IMPORT_LOCK_SUFFIX, IMPORTS
from bkctl.runtime.tasks import for_each
from bkctl.types import LedgerId

_FINISHED = b"finished"
_LOCK_POLL_S = 0.2
_ID_DIGITS_MAX = 19


class ImportRecord(NamedTuple):
    """An import has begun to create a ledger. `ledger_id` is None if the outcome of that is unknown."""

    ledger_id: LedgerId | None


class ImportProgress:
    """The progress of one archive. Every coroutine raises MetadataStoreError after `timeout_ms` of outage."""

    def __init__(self, tree: MetadataTree, root: str, archive: str, timeout_ms: float | None) -> None:
        self.archive = archive
        self._tree = tree
        self._path = f"{root}/{IMPORTS}/{archive}"
        self._lock_path = self._path + IMPORT_LOCK_SUFFIX
        self._timeout_ms = timeout_ms
        self._holder = secrets.token_hex(8).encode()  # several imports may share a session

    async def lock(self, on_wait: Callable[[], None]) -> None:
        """Take the lock, and call `on_wait` once if another import holds it."""
        if not await self._retry(self._try_lock):
            on_wait()
            while not await self._retry(self._try_lock):
                await asyncio.sleep(_LOCK_POLL_S)
        if await self._read(self._path) == _FINISHED:
            await self._delete_records()

    async def _try_lock(self) -> bool:
        if not await self._tree.create_if_missing(self._lock_path, self._holder, ephemeral=True):
            return await self._read(self._lock_path) == self._holder
        return True

    async def unlock(self) -> None:
        """Release the lock if this import holds it."""

        async def attempt() -> None:
            with suppress(NoNodeError):
                if (await self._tree.get(self._lock_path)).data == self._holder:
                    await self._tree.delete(self._lock_path, ANY_VERSION)

        await self._retry(attempt)

    async def find(self, marker: bytes) -> ImportRecord | None:
        """Return the record of the ledger with this marker, or None if no import has begun it."""
        if (data := await self._read(f"{self._path}/{marker.decode()}")) is None:
            return None
        return ImportRecord(LedgerId(int(data)) if data.isdigit() and len(data) <= _ID_DIGITS_MAX else None)

    async def record(self, marker: bytes, ledger_id: LedgerId | None) -> None:
        """Record a ledger, first without an id before its creation, and then with its id."""
        path, data = f"{self._path}/{marker.decode()}", b"" if ledger_id is None else b"%d" % ledger_id
        await self._retry(partial(self._tree.set_or_create, path, data))

    async def forget(self, marker: bytes) -> None:
        await self._delete(f"{self._path}/{marker.decode()}")

    async def finish(self) -> None:
        """Invalidate all records at once, so that the next import creates new ledgers, and delete them."""
        with suppress(NoNodeError):
            await self._retry(partial(self._tree.set, self._path, _FINISHED, ANY_VERSION))
            await self._delete_records()

    async def _delete_records(self) -> None:
        paths = await self._retry(partial(self._tree.descendants, self._path, 1))
        await for_each(self._delete, paths, ITEMS_AT_ONCE)
        await self._delete(self._path)

    async def _delete(self, path: str) -> None:
        with suppress(NoNodeError):
            await self._retry(partial(self._tree.delete, path, ANY_VERSION))

    async def _read(self, path: str) -> bytes | None:
        (node,) = await self._retry(partial(self._tree.get_many, [path]))
        return None if node is None else node.data

    async def _retry[T](self, operation: Callable[[], Awaitable[T]]) -> T:
        return await RetryPolicy(self._tree, self._timeout_ms).call(operation)
