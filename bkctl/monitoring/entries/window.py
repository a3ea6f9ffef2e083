"""Keeps a bounded run of consecutive items, which moves through a ledger or a stream of any length."""

from bkctl.formats.dlsn import Dlsn
from bkctl.monitoring.entries.api import END, START, EntryLog, Item

ITEMS_MAX = 1_000


class EntryWindow:
    """The items around the cursor. A cancelled or failed call leaves them as they were."""

    def __init__(self, log: EntryLog) -> None:
        self.log = log
        self.items: list[Item] = []
        self.at_start = False  # whether no item precedes the first one
        self.at_end = False  # whether no item followed the last one when it was read

    async def move_to_end(self, count: int) -> None:
        """Include the newest `count` items. Earlier ones are dropped if others were skipped in between."""
        stop = self.items[-1].position.following() if self.items else None
        page = await self.log.page(END, count, backwards=True, stop=stop)
        if page.is_last and stop is not None:
            self._append(page.items)
        else:
            self.items, self.at_start = page.items, page.is_last
        self.at_end = True

    async def move_to(self, position: Dlsn, count: int) -> Item | None:
        """Begin with the first item at or after `position`, and return it. Without one, nothing changes."""
        page = await self.log.page(position, count)
        if not page.items:
            return None
        self.items, self.at_start, self.at_end = page.items, position == START, page.is_last
        return page.items[0]

    async def extend_back(self, count: int) -> None:
        """Add the items that precede the first one, of which there must be one."""
        page = await self.log.page(self.items[0].position, count, backwards=True)
        self.at_end = self.at_end and len(self.items) + len(page.items) <= ITEMS_MAX
        self.items, self.at_start = [*page.items, *self.items][:ITEMS_MAX], page.is_last

    async def extend_forward(self, count: int) -> None:
        """Add the items that follow the last one, of which there must be one."""
        page = await self.log.page(self.items[-1].position.following(), count)
        self._append(page.items)
        self.at_end = page.is_last

    def _append(self, items: list[Item]) -> None:
        self.at_start = self.at_start and len(self.items) + len(items) <= ITEMS_MAX
        self.items = [*self.items, *items][-ITEMS_MAX:]
