"""Delays the reads of a ledger that the bookie is about to create, because its first adds are held.

Such a read would get "no such ledger", and a ledger check would report a missing replica. That response is
still correct, because the bookie has acknowledged nothing. The delay is therefore short, and never pauses the
connection.
"""

import asyncio
from collections.abc import Callable
from weakref import WeakKeyDictionary

from bkctl.runtime.tasks import wait_for
from bkctl.server.bookie import Bookie
from bkctl.server.requests.read_peer import ReadPeer
from bkctl.server.requests.reads import ReadProcessor
from bkctl.types import LedgerId

_DELAY_S_MAX = 0.25  # the client may find the entry on another bookie


class EarlyReads:
    """The delayed reads of all connections. They use the memory budget of long polls."""

    def __init__(self, bookie: Bookie, reads: ReadProcessor) -> None:
        self._bookie = bookie
        self._reads = reads
        self._turns = WeakKeyDictionary[ReadPeer, asyncio.Lock]()

    def hold(self, peer: ReadPeer, ledger_id: int, serve: Callable[[], object]) -> bool:
        """Call `serve` after the ledger's held adds, or return False if the read must be served now."""
        check = self._bookie.fence_check
        if check is None or self._bookie.storage.ledger(ledger_id) is not None:
            return False
        processed = check.watch_held(LedgerId(ledger_id))
        if processed is None or not peer.account.wait():
            return False
        task = self._reads.spawn(peer, self._serve_after(processed, peer, ledger_id, serve))
        task.add_done_callback(lambda _: peer.account.waited())
        return True

    async def _serve_after(
        self, processed: asyncio.Event, peer: ReadPeer, ledger_id: int, serve: Callable[[], object]
    ) -> None:
        await wait_for(processed, _DELAY_S_MAX)
        # One at a time, because each response may use up the capacity.
        async with self._turns.setdefault(peer, asyncio.Lock()):
            await self._reads.wait_for_capacity(peer, self._bookie.storage.directory_for(ledger_id))
            if not peer.closed:
                serve()
