"""Opens the following ledgers of a pass over many, and reads the small ones before their turn."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Iterable
from contextlib import aclosing
from typing import Protocol, Self

from bkctl.client.read.window import ReadWindow
from bkctl.quorum.spans import OVERHEAD_BYTES
from bkctl.runtime.tasks import ConcurrentMap
from bkctl.types import LedgerMetadata

_LEDGERS_AT_ONCE = 64


class Preloadable(Protocol):
    """A ledger whose `open` sets `preload_bytes`, which is the memory that `preload` needs."""

    preload_bytes: int

    async def open(self) -> Self: ...

    async def preload(self) -> Self: ...


def size_in_memory(metadata: LedgerMetadata) -> int:
    """Return the memory that all entries of a closed ledger need."""
    return metadata.length + (metadata.last_entry_id + 1) * OVERHEAD_BYTES


async def preload_ledgers[T: Preloadable](ledgers: Iterable[T], bytes_max: int) -> AsyncGenerator[T]:
    """Yield the ledgers in order, opened and preloaded. The caller must finish each before the next."""
    window, released, held_bytes = ReadWindow(), asyncio.Event(), 0

    async def admit(opened: AsyncIterable[T]) -> AsyncGenerator[T]:
        nonlocal held_bytes
        async for ledger in opened:
            while held_bytes + ledger.preload_bytes > bytes_max:
                released.clear()
                await released.wait()
            held_bytes += ledger.preload_bytes
            await window.wait_for_capacity()
            yield ledger

    def preload(ledger: T) -> Awaitable[T]:
        return window.track(asyncio.create_task(ledger.preload()), ledger.preload_bytes)

    async with (
        ConcurrentMap(lambda ledger: ledger.open(), ledgers, _LEDGERS_AT_ONCE) as opened,
        aclosing(admit(opened)) as admitted,
        ConcurrentMap(preload, admitted, _LEDGERS_AT_ONCE) as preloaded,
    ):
        async for ledger in preloaded:
            size_bytes = ledger.preload_bytes
            yield ledger
            held_bytes -= size_bytes
            released.set()
