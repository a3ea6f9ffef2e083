"""A writer and a follower that run without interruption, each with a client of its own."""

import asyncio
from contextlib import suppress

from bkctl.client import BookKeeper, LedgerWriter
from bkctl.errors import BkctlError, NoSuchLedgerError
from bkctl.types import BookieId, LedgerId

_UNUSED_LEDGER = (1 << 62) + 1
_PAUSE_S = 0.02


def payload(ledger_id: int, entry_id: int) -> bytes:
    return b"%d:%d" % (ledger_id, entry_id)


class Workload:
    """Writes one ledger after another. A writer may fail while too many of its bookies are unavailable.

    Attributes:
        acknowledged: The number of acknowledged entries of each ledger.
        followed: The number of entries that the follower has received from each ledger.
    """

    def __init__(self, writing: BookKeeper, following: BookKeeper) -> None:
        self.acknowledged: dict[LedgerId, int] = {}
        self.followed: dict[LedgerId, int] = {}
        self._writing = writing
        self._following = following
        self._stopping = False
        self._followers: list[asyncio.Task[None]] = []
        self._writer = asyncio.create_task(self._write())

    async def stop_writing(self) -> None:
        self._stopping = True
        await self._writer

    async def wait_for_followers(self) -> None:
        """Wait until the follower has reached the end of every ledger, all of which must be closed."""
        await asyncio.gather(*self._followers)

    async def _write(self) -> None:
        while not self._stopping:
            with suppress(BkctlError):
                await self._fill(await self._writing.create_ledger())
            await asyncio.sleep(1)

    async def _fill(self, ledger: LedgerWriter) -> None:
        ledger_id = ledger.ledger_id
        self.acknowledged[ledger_id] = self.followed[ledger_id] = 0
        self._followers.append(asyncio.create_task(self._follow(ledger_id)))
        async with ledger:
            while not self._stopping:
                await ledger.append(payload(ledger_id, self.acknowledged[ledger_id]))
                self.acknowledged[ledger_id] += 1
                await asyncio.sleep(_PAUSE_S)

    async def _follow(self, ledger_id: LedgerId) -> None:
        async with await self._following.open_ledger_no_recovery(ledger_id) as reader:
            async for entry in reader.tail():
                assert entry.payload == payload(ledger_id, self.followed[ledger_id])
                self.followed[ledger_id] += 1


async def reach(client: BookKeeper, bookie_id: BookieId) -> None:
    """Return once the bookie has responded on the client's connections for reads and for LACs."""
    channel = client.pool.channel(bookie_id)
    while True:
        with suppress(BkctlError):
            with suppress(NoSuchLedgerError):
                await channel.read_entry(_UNUSED_LEDGER, 0)
            await channel.bookie_info()
            return
        await asyncio.sleep(0.2)
