"""Reads an archive ahead, so that its small ledgers can be imported concurrently."""

import asyncio
from collections.abc import AsyncIterator, Iterator

from bkctl.operations.ledgers.archive import ArchivedLedger
from bkctl.runtime.threads import in_thread

_BATCHES_AHEAD = 2
_ENTRY_OVERHEAD_BYTES = 100  # in memory

Step = tuple[ArchivedLedger, list[bytes]]


def size_in_memory(entries: list[bytes]) -> int:
    return sum(map(len, entries)) + _ENTRY_OVERHEAD_BYTES * len(entries)


class LedgerFeed:
    """The batches of one ledger. Run `read` in a task, iterate over `payloads`, and then call `finish`.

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
        self._taken: ArchivedLedger | Exception = source

    async def read(self) -> None:
        found = self.source
        try:
            while not found.complete:
                found, payloads = await in_thread(self._archive.__next__)
                self.read_bytes += size_in_memory(payloads)
                await self._steps.put((found, payloads))
        except Exception as error:
            await self._steps.put(error)
        else:
            self.is_read.set()

    async def payloads(self) -> AsyncIterator[list[bytes]]:
        """Yield the batches that were not taken yet, and raise as `read_archive` does."""
        while not isinstance(self._taken, Exception):
            if self._taken.complete:
                return
            if isinstance(step := await self._steps.get(), Exception):
                self._taken = step
            else:
                self._taken = step[0]
                yield step[1]
        raise self._taken

    async def finish(self) -> None:
        """Skip the remaining batches. An error of the archive is raised, even if `payloads` has raised it."""
        async for _ in self.payloads():
            pass
        await self.is_read.wait()


async def read_feeds(archive: Iterator[Step]) -> AsyncIterator[LedgerFeed]:
    """Yield the feed of each ledger of `read_archive`, once the previous one is read."""
    number = 0
    # A pipe may block, and the event loop must keep handling the bookies' responses.
    while (step := await in_thread(next, archive, None)) is not None:
        yield (feed := LedgerFeed(number, step[0], archive))
        await feed.is_read.wait()
        number += 1
