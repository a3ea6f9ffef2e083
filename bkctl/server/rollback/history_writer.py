"""Serializes the writes to a bookie's store history."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor

from bkctl.storage.pools import Cancel, run_in


class HistoryWriter:
    """Runs the blocking methods of one `StoreHistory` on a thread, one at a time."""

    def __init__(self, pool: Executor) -> None:
        self._pool = pool
        self._lock = asyncio.Lock()

    async def run[*Arguments](self, write: Callable[[*Arguments], None], *arguments: *Arguments) -> None:
        """Run one write. A cancelled call waits for it, so that no two overlap. Raises OSError."""
        async with self._lock:
            await run_in(self._pool, write, *arguments, on_cancel=Cancel.WAIT)
