"""Lets the concurrent surveys of many ledgers share their connections and their metadata reads.

No result is cached. A shared read is sent after all its callers have asked for it, so each of them sees at
least what a read of its own would have seen.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from contextvars import ContextVar
from typing import Any

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.factory import temporary_pool
from bkctl.client.transport.pool import BookiePool
from bkctl.replicas.checker import list_timeout_ms
from bkctl.runtime.tasks import cancel, shielded

LEDGERS_AT_ONCE = 64
_SHORT_LEDGER_ENTRIES = 10_000  # the list of a longer ledger would delay the others on its connection
_LONG_LEDGERS_AT_ONCE = 16
_GATHERING = 1 / 8  # in round-trip times; how long a read waits for further callers


class _Batch:
    def __init__(self, client: BookKeeper, lists: BookiePool) -> None:
        self.client, self.lists = client, lists
        self.long_lists = asyncio.Semaphore(_LONG_LEDGERS_AT_ONCE)
        self.reads: set[asyncio.Task[Any]] = set()
        self._unsent: dict[Hashable, asyncio.Task[Any]] = {}

    def read[T](self, key: Hashable, read: Callable[[], Awaitable[T]]) -> Awaitable[T]:
        if key not in self._unsent:
            self._unsent[key] = task = asyncio.create_task(self._send(key, read))
            self.reads.add(task)
            task.add_done_callback(self._forget)
        return shielded(self._unsent[key])

    async def _send[T](self, key: Hashable, read: Callable[[], Awaitable[T]]) -> T:
        await asyncio.sleep(self.client.metadata.tree.pace.round_trip_s * _GATHERING)
        del self._unsent[key]
        return await read()

    def _forget(self, task: "asyncio.Task[Any]") -> None:
        self.reads.discard(task)
        if not task.cancelled():
            task.exception()  # all its callers may have been cancelled


_batch: ContextVar[_Batch | None] = ContextVar("survey batch", default=None)


@asynccontextmanager
async def survey_batch(client: BookKeeper) -> AsyncIterator[None]:
    """Let the tasks of this block survey about `LEDGERS_AT_ONCE` ledgers at a time with `client`."""
    async with _new_pool(client, _SHORT_LEDGER_ENTRIES * LEDGERS_AT_ONCE) as lists:
        token = _batch.set(batch := _Batch(client, lists))
        try:
            yield
        finally:
            _batch.reset(token)
            await cancel(batch.reads)


async def shared_read[T](client: BookKeeper, key: Hashable, read: Callable[[], Awaitable[T]]) -> T:
    """Return the result of `read`. In a batch, the simultaneous calls with one `key` share it."""
    batch = _batch_of(client)
    return await (read() if batch is None else batch.read(key, read))


@asynccontextmanager
async def list_pool(client: BookKeeper, entries: int) -> AsyncIterator[BookiePool]:
    """Yield connections for the entry lists of a ledger, so that these delay no request of the client."""
    batch = _batch_of(client)
    if batch is not None and entries <= _SHORT_LEDGER_ENTRIES:
        yield batch.lists
        return
    async with nullcontext() if batch is None else batch.long_lists, _new_pool(client, entries) as pool:
        yield pool


def _batch_of(client: BookKeeper) -> _Batch | None:
    batch = _batch.get()
    return batch if batch is not None and batch.client is client else None


def _new_pool(client: BookKeeper, entries: int) -> AbstractAsyncContextManager[BookiePool]:
    return temporary_pool(
        client.metadata.addresses.locate,
        client.settings.connect_timeout_ms,
        client.pool.credentials,
        read_timeout_ms=list_timeout_ms(client.settings.read_timeout_ms, entries),
    )
