"""Reads an archive ahead, so that its small ledgers can be imported concurrently."""

import asyncio
from collections.abc import AsyncIterator, Iterator

from bkctl.operations.ledgers.archive import ArchivedLedger
from bkctl.runtime.threads import in_thread

_BATCHES_AHEAD = 2
_ENTRY_OVERHEAD_BYTES = 100  # in memory

Step = tuple[ArchivedLedger, list[bytes]]


class LedgerFeed:
    """The batches of one ledger. Run `read` in a task, and iterate over `steps`.

    Attributes:
        number: The ledger's position in the archive.
        source: The ledger, before its first entry.
        read_bytes: The size of the entries that were read so far.
        is_read: Set once the archive is positioned at the next ledger.
    """

    def __init__(self, number: int, source: ArchivedLedger, archive: Iterator[Step]) -> None:
        self.number, self.source = number, source
        self.read_bytes = 0
        self.is_read = asyncio.Event()
        self._archive = archive
        self._steps: asyncio.Queue[Step | Exception] = asyncio.Queue(_BATCHES_AHEAD)

    async def read(self) -> None:
        found = self.source
        try:
            while not found.complete:
                found, payloads = await in_thread(self._archive.__next__)
                self.read_bytes += sum(map(len, payloads)) + _ENTRY_OVERHEAD_BYTES * len(payloads)
                await self._steps.put((found, payloads))
        except Exception as error:
            await self._steps.put(error)
        else:
            self.is_read.set()

    async def steps(self) -> AsyncIterator[Step]:
        """Yield and raise what `read_archive` does for this ledger."""
        found = self.source
        yield found, []
        while not found.complete:
            if isinstance(step := await self._steps.get(), Exception):
                raise step
            found = step[0]
            yield step


async def read_feeds(archive: Iterator[Step]) -> AsyncIterator[LedgerFeed]:
    """Yield the feed of each ledger of `read_archive`, once the previous one is read."""
    number = 0
    # A pipe may block, and the event loop must keep handling the bookies' responses.
    while (step := await in_thread(next, archive, None)) is not None:
        yield (feed := LedgerFeed(number, step[0], archive))
        await feed.is_read.wait()
        number += 1
