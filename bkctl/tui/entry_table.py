"""The table of the entry browser, which shows a window of a much longer sequence."""

from collections.abc import Sequence

from rich.text import Text
from textual.message import Message

from bkctl.filters.values import ValueType
from bkctl.formats.dlsn import Dlsn
from bkctl.monitoring.entries.api import Item
from bkctl.tui import numbers
from bkctl.tui.palette import Palette
from bkctl.tui.table import Column, RowTable


class EntryTable(RowTable[Item]):
    """Lists items in their order. Its owner loads others when the cursor moves."""

    class Moved(Message):
        """Posted when the user has moved the cursor."""

    class Jumped(Message):
        """Posted when the user asks for the very first (-1) or last (+1) item."""

        def __init__(self, direction: int) -> None:
            super().__init__()
            self.direction = direction

    def __init__(self, noun: str) -> None:
        columns: list[Column[Item]] = [
            Column("position", noun.upper(), 14, lambda item: item.label, right=True),
            Column(
                "size", "SIZE", 8, lambda item: item.size, lambda item, p, w: numbers.size(item.size),
                right=True, rank=1, type=ValueType.SIZE,
            ),
            Column("note", "KEY/TXID", 13, lambda i: i.note, lambda i, p, w: Text(i.note, p.muted)),
            Column("payload", "PAYLOAD", 20, lambda i: i.preview, _payload, flexible=True, width_max=240),
        ]  # fmt: skip
        super().__init__(columns, lambda item: item.position, sorts=(), empty="loading …", id="entries")
        self.add_class("box")

    @property
    def cursor(self) -> int:
        return self._cursor

    def show_items(self, items: Sequence[Item], cursor: Dlsn | None = None) -> None:
        """Show the items without moving the cursor on the screen, or else put it on the position `cursor`."""
        line = self._cursor - self._top
        self.omitted = frozenset() if any(item.note for item in items) else frozenset({"note"})
        self.show(items)
        if cursor is not None:
            self._cursor = next((i for i, item in enumerate(items) if item.position == cursor), self._cursor)
            line = self._height - 1 if self._cursor == len(items) - 1 else self._height // 2
        self._top = max(self._cursor - line, 0)
        self._scroll_to_cursor()

    def action_edge(self, direction: int) -> None:
        self.post_message(self.Jumped(direction))

    def _move_to(self, index: int) -> None:
        super()._move_to(index)
        self.post_message(self.Moved())


def item_document(item: Item) -> dict[str, object]:
    """Return an item as it is saved to a file, with only the beginning of its payload."""
    return {"position": item.label, "size": item.size, "preview": item.preview, "error": item.error or None}


def _payload(item: Item, palette: Palette, _width: int) -> Text | str:
    return Text(f"✗ {item.error}", palette.error) if item.error else item.preview
