"""A table widget that renders only the visible rows, so that drawing 100,000 rows costs as much as 30.

Textual's DataTable keeps an object for each cell, and needs a tenth of a second for 200 new cells.
"""

import itertools
import re
from collections.abc import Callable, Container, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar, NamedTuple

from rich.style import Style
from rich.text import Text
from textual import events
from textual.binding import Binding, BindingType
from textual.geometry import Size
from textual.message import Message
from textual.strip import Strip
from textual.widget import Widget

from bkctl.filters.conditions import Field
from bkctl.filters.order import sort_rows
from bkctl.filters.search import parse_filter
from bkctl.filters.values import ValueType
from bkctl.formats.long_names import Shortener
from bkctl.runtime.timestamps import now_ms
from bkctl.tui.host import TopHost
from bkctl.tui.movement import MOVEMENT_BINDINGS
from bkctl.tui.palette import PALETTES, Palette
from bkctl.tui.preferences import TableLayout
from bkctl.tui.strips import strip_of

_GAP = 1  # columns between cells
_CURSOR = 2  # columns for the cursor symbol
_COMPARED_ROWS = 1_000  # rows whose names are compared to find their common parts
_NAMES_WIDTH_MIN = 20  # a column of names shrinks to this width before an essential one is hidden
_SIDEWAYS = 10  # characters by which Left and Right scroll a wide table


@dataclass(frozen=True, slots=True)
class Column[R]:
    """The definition of a table column.

    Attributes:
        title: the title, or a function that renders it for a given width.
        value: returns the value for sorting and filtering.
        cell: renders a cell for a given width; by default, the value is shown as text.
        right: whether the column is right-aligned.
        rank: if the columns do not fit, those with the highest rank are hidden first.
        flexible: whether the column grows into spare space, from `width` up to `width_max`.
        drawn: whether the cell is a graphic, which is neither sorted nor saved.
        names: whether the value is a space-separated list of bookie or directory names. Long names are
            shortened in a way that keeps them distinguishable, and those of failed bookies are red.
        current: whether the cell keeps its colours in a stale row, because it does not depend on that data.
        type: the type of the value in filters.
        filtered: returns the value for filters, if `value` serves only for sorting.
        in_full: whether columns with a rank are hidden before the names of this one are shortened.
    """

    key: str
    title: str | Callable[[int], str]
    width: int
    value: Callable[[R], Any]
    cell: Callable[[R, Palette, int], Text | str] | None = None
    right: bool = False
    rank: int = 0
    flexible: bool = False
    width_max: int = 60
    drawn: bool = False
    names: bool = False
    current: bool = False
    type: ValueType = ValueType.TEXT
    filtered: Callable[[R], Any] | None = None
    in_full: bool = False

    def field(self) -> Field[R]:
        """Return the column as the filter language sees it."""

        def displays(row: R) -> list[str]:
            return [] if self.cell is None else [str(self.cell(row, PALETTES[0], self.width_max))]

        names = (self.key, self.title) if isinstance(self.title, str) and self.title else (self.key,)
        return Field(names, self.filtered or self.value, self.type, displays, ignore_case=True)


class _Placed(NamedTuple):
    """A visible column with its width and the space after it."""

    column: Column[Any]
    width: int
    gap: int


class RowTable[R](Widget, can_focus=True):
    """A sortable, filterable table. The cursor stays on its row when the rows change."""

    BINDINGS: ClassVar[list[BindingType]] = [
        *MOVEMENT_BINDINGS,
        Binding("enter", "choose", show=False),
        Binding("left", "sideways(-1)", show=False),
        Binding("right", "sideways(1)", show=False),
    ]
    DEFAULT_CSS = """
    RowTable { height: 1fr; }
    RowTable.box { border: round $panel; border-title-color: $accent; padding-right: 1; }
    RowTable.box:focus { border: round $accent; }
    """

    class Chosen(Message):
        """Posted when the user presses Enter or clicks the row under the cursor."""

        def __init__(self, table: "RowTable[Any]", row: Any) -> None:
            super().__init__()
            self.table = table
            self.row = row

    class Sorted(Message):
        """Posted when the user requests another order in a table whose owner does the sorting."""

        def __init__(self, table: "RowTable[Any]", key: str, descending: bool) -> None:
            super().__init__()
            self.table = table
            self.key = key
            self.descending = descending

    class Rearranged(Message):
        """Posted when the user has changed the order or the columns."""

        def __init__(self, table: "RowTable[Any]") -> None:
            super().__init__()
            self.table = table

    class Moved(Message):
        """Posted when the cursor has been moved."""

    class Beyond(Message):
        """Posted when the cursor moves past the last (+1) or the first (-1) row."""

        def __init__(self, table: "RowTable[Any]", direction: int) -> None:
            super().__init__()
            self.table = table
            self.direction = direction

    def __init__(
        self,
        columns: Sequence[Column[R]],
        row_id: Callable[[R], object],
        *,
        sort: str = "",
        descending: bool = False,
        sorts: Sequence[str] | None = None,
        empty: str = "nothing here",
        dim: Callable[[R], bool] | None = None,
        alarm: Callable[[R], bool] | None = None,
        ranked: bool = False,
        on_other_page: Callable[[R], bool] = lambda _row: False,
        id: str | None = None,
    ) -> None:
        """Create an empty table.

        Args:
            row_id: returns the identity of a row, which the cursor follows.
            sorts: the keys by which the table's owner can sort. If None, the table sorts itself by any
                column.
            dim: returns whether a row's data is stale.
            alarm: returns whether a row is about a failure. Its plain cells are red, and all of them if it
                is also stale.
            ranked: the most important rows come first, so a cursor on the first row stays at the top. It is
                shown only while the table has the focus.
            on_other_page: returns whether a marked row that was not passed to `show` is still listed.
        """
        super().__init__(id=id)
        self._columns = list(columns)
        self._row_id = row_id
        self.sort_key = sort
        self.descending = descending
        self._sorts = sorts
        self.empty = empty
        self._dim = dim
        self._alarm = alarm
        self._ranked = ranked
        self._on_other_page = on_other_page
        self.failed: Container[str] = ()  # the names that are drawn in red
        self.unlisted = 0  # rows that exist but were not passed to `show`
        self.banded = False  # give the titles a background, which separates tables that have no border
        self._all: Sequence[R] = ()
        self.rows: list[R] = []
        self._filter: Callable[[R], bool] | None = None
        self._cursor = 0
        self._top = 0
        self.wide = False  # show all columns at full width, with horizontal scrolling
        self._shorteners: dict[str, Shortener] = {}
        self._longest: dict[str, int] = {}
        self._left = 0  # horizontal scroll offset of the columns after the first
        self.palette = PALETTES[0]
        self.hidden: frozenset[str] = frozenset()  # the columns that the user does not want
        self.omitted: frozenset[str] = frozenset()  # those that have no meaning for the current rows
        self._marked: dict[object, R] = {}  # the latest version of each marked row
        self._default_order = sort, descending
        self._placed: tuple[object, list[_Placed]] | None = None  # with the state that it was computed for

    # -- content ---------------------------------------------------------------------------------

    def on_mount(self) -> None:
        if isinstance(self.app, TopHost):  # the titles are drawn before the first rows arrive
            self.palette = self.app.palette

    def show(self, rows: Sequence[R], palette: Palette | None = None) -> None:
        self._all = rows
        if self._marked:
            self._marked.update({self._row_id(row): row for row in rows if self._row_id(row) in self._marked})
        self._shorteners.clear()
        self._longest.clear()
        self._placed = None
        self.palette = palette or self.palette
        self._arrange()

    def filter_by(self, text: str) -> None:
        """Show only the matching rows. Raises BadInputError, and then keeps the previous filter."""
        fields = [column.field() for column in self._columns if not column.drawn]
        test = parse_filter(text, fields, now_ms())
        self._filter = test if text else None
        self._arrange()

    @property
    def is_filtered(self) -> bool:
        return self._filter is not None

    @property
    def chosen(self) -> R | None:
        """The row under the cursor."""
        return self.rows[self._cursor] if self.rows else None

    @property
    def marked_rows(self) -> list[R]:
        """The marked rows that are listed. An action never includes a row that the filter hides."""
        if not self._marked:
            return []
        return [*self.marked_elsewhere, *(row for row in self.rows if self._row_id(row) in self._marked)]

    @property
    def marked_elsewhere(self) -> list[R]:
        """The marked rows that are on other pages."""
        here = set(map(self._row_id, self._all)) if self._marked else ()
        return [row for key, row in self._marked.items() if key not in here and self._on_other_page(row)]

    def toggle_mark(self) -> None:
        """Mark or unmark the row under the cursor, and move down."""
        if self.chosen is not None:
            key = self._row_id(self.chosen)
            if self._marked.pop(key, None) is None:
                self._marked[key] = self.chosen
            self._move_to(self._cursor + 1)

    def clear_marks(self) -> bool:
        """Remove all marks, and return whether any was visible."""
        were_visible = bool(self.marked_rows)
        self._marked.clear()
        self.refresh()
        return were_visible

    @property
    def total(self) -> int:
        """The number of rows before filtering."""
        return len(self._all)

    @property
    def column_names(self) -> list[str]:
        """The names of the columns that have values."""
        return [column.key for column in self._columns if not column.drawn]

    def values(self, row: R) -> list[Any]:
        """Return a row's values for the columns in `column_names`."""
        return [column.value(row) for column in self._columns if not column.drawn]

    @property
    def optional_columns(self) -> dict[str, str]:
        """The title of each column that can be hidden, by key. The first column identifies a row."""
        return {c.key: (c.title if isinstance(c.title, str) else "") or c.key for c in self._columns[1:]}

    @property
    def layout_choice(self) -> TableLayout:
        """The user's choice. A ranked table's order is not kept, because it could hide new failures."""
        is_default = self._ranked or (self.sort_key, self.descending) == self._default_order
        return TableLayout(
            *(("", False) if is_default else (self.sort_key, self.descending)), sorted(self.hidden)
        )

    def arrange_as(self, layout: TableLayout) -> None:
        """Apply an order and hide columns. Keys that the table does not have are ignored."""
        self.hidden = frozenset(layout.hidden) & frozenset(self.optional_columns)
        known = self.column_names if self._sorts is None else self._sorts
        key, descending = (layout.sort, layout.descending) if layout.sort in known else self._default_order
        if (key, descending) != (self.sort_key, self.descending):
            self._sort(key, descending)
        self.refresh()

    def set_wide(self, wide: bool) -> None:
        if wide != self.wide:
            self.wide, self._left = wide, 0
            self.refresh()

    def sort_by(self, key: str, *, descending: bool) -> None:
        self._sort(key, descending)
        self.post_message(self.Rearranged(self))

    def _sort(self, key: str, descending: bool) -> None:
        self.sort_key, self.descending = key, descending
        if self._sorts is None:
            self._arrange()
        else:
            self.post_message(self.Sorted(self, key, descending))
        self.refresh()

    def sort_next(self, step: int = 1) -> None:
        """Sort by the next sortable column."""
        keys = (
            list(self._sorts)
            if self._sorts is not None
            else [c.key for c, _, _ in self._layout() if not c.drawn]
        )
        if keys:
            at = keys.index(self.sort_key) if self.sort_key in keys else -step
            self.sort_by(keys[(at + step) % len(keys)], descending=self.descending)

    def reverse(self) -> None:
        if self._sorts is None or self._sorts:
            self.sort_by(self.sort_key or self._columns[0].key, descending=not self.descending)

    def _arrange(self) -> None:
        at_top = self._ranked and self._cursor == 0
        chosen = None if self.chosen is None or at_top else self._row_id(self.chosen)
        rows: Iterable[R] = self._all
        if self._filter is not None:
            rows = filter(self._filter, rows)
        self.rows, self._placed = list(rows), None
        column = next((c for c in self._columns if c.key == self.sort_key), None)
        if column is not None and self._sorts is None:
            self.rows = sort_rows(self.rows, column.value, descending=self.descending)
        ids = (index for index, row in enumerate(self.rows) if self._row_id(row) == chosen)
        self._cursor = next(ids, min(self._cursor, max(len(self.rows) - 1, 0)))
        self._scroll_to_cursor()
        self.refresh()

    # -- navigation ------------------------------------------------------------------------------

    def action_move(self, step: int) -> None:
        wanted = self._cursor + step
        if not 0 <= wanted < len(self.rows):
            self.post_message(self.Beyond(self, 1 if step > 0 else -1))
        self._move_to(wanted)

    def action_page(self, direction: int) -> None:
        last = len(self.rows) - 1
        if self._cursor == (last if direction > 0 else 0):
            self.post_message(self.Beyond(self, direction))
        self._move_to(self._cursor + direction * max(self._height - 1, 1))

    def action_edge(self, direction: int) -> None:
        self._move_to(len(self.rows) - 1 if direction > 0 else 0)

    def action_choose(self) -> None:
        if self.chosen is not None:
            self.post_message(self.Chosen(self, self.chosen))

    def action_sideways(self, direction: int) -> None:
        self._left = min(max(self._left + direction * _SIDEWAYS, 0), self._beyond)
        self.refresh()

    def on_mouse_scroll_down(self, event: events.MouseScrollDown) -> None:
        self._move_to(self._cursor + 3)
        event.stop()

    def on_mouse_scroll_up(self, event: events.MouseScrollUp) -> None:
        self._move_to(self._cursor - 3)
        event.stop()

    def on_click(self, event: events.Click) -> None:
        offset = event.get_content_offset(self)
        if offset is None:
            return
        if offset.y == 0:
            self._click_title(offset.x)
            return
        index = self._top + offset.y - 1
        if index < len(self.rows):
            again = index == self._cursor and self.has_focus
            self._move_to(index)
            if again or event.chain > 1:
                self.action_choose()

    def on_resize(self, _event: events.Resize) -> None:
        self._scroll_to_cursor()

    def _click_title(self, x: int) -> None:
        left = _CURSOR
        x += self._left if x >= self._fixed else 0
        for column, width, gap in self._layout():
            if left <= x < left + width + gap:
                if not column.drawn and (self._sorts is None or column.key in self._sorts):
                    again = column.key == self.sort_key
                    self.sort_by(column.key, descending=not self.descending if again else False)
                return
            left += width + gap

    def _move_to(self, index: int) -> None:
        self._cursor = min(max(index, 0), max(len(self.rows) - 1, 0))
        self._scroll_to_cursor()
        self.refresh()
        self.post_message(self.Moved())

    @property
    def _height(self) -> int:
        """The number of rows that fit below the titles."""
        return max(self.size.height - 1, 1)

    def _scroll_to_cursor(self) -> None:
        lowest = max(len(self.rows) - self._height, 0)
        self._top = min(max(self._top, self._cursor - self._height + 1), self._cursor, lowest)

    # -- drawing ---------------------------------------------------------------------------------

    def get_content_width(self, container: Size, viewport: Size) -> int:
        return container.width

    def _layout(self) -> list[_Placed]:
        """Return the visible columns with their widths: those that fit, or all of them in wide mode."""
        state = self.size, self.wide and self._top + 1, self.hidden, self.omitted
        if self._placed is None or self._placed[0] != state:
            self._placed = state, self._place_columns()
        return self._placed[1]

    def _place_columns(self) -> list[_Placed]:
        available = self.size.width - _CURSOR
        shown = [column for column in self._columns if column.key not in self.hidden | self.omitted]
        widths = {column.key: self._needed(column) if self.wide else column.width for column in shown}
        while not self.wide and any(c.rank for c in shown) and self._wanted_width(shown) > available:
            shown.remove(max(shown, key=lambda column: column.rank))
        while (
            not self.wide and len(shown) > 1 and sum(c.width for c in shown) + sum(_gaps(shown)) > available
        ):
            if names := [c for c in shown if c.names]:
                excess = sum(c.width for c in shown) + sum(_gaps(shown)) - available
                if names[-1].width - excess >= _NAMES_WIDTH_MIN:  # shorter names are better than none
                    widths[names[-1].key] -= excess
                    break
            del shown[0]
        gaps = _gaps(shown)
        left = available - sum(widths[column.key] for column in shown) - sum(gaps)
        for of_names in (True, False):  # a shortened name is harder to read than a shortened sentence
            growing = [column for column in shown if column.flexible and column.names == of_names]
            while left > 0 and (growing := [c for c in growing if widths[c.key] < self._useful_width(c)]):
                for column in growing[:left]:
                    widths[column.key] += 1
                    left -= 1
        return [_Placed(column, widths[column.key], gap) for column, gap in zip(shown, gaps, strict=True)]

    def _wanted_width(self, columns: Sequence[Column[R]]) -> int:
        widths = (max(c.width, self._useful_width(c)) if c.in_full else c.width for c in columns)
        return sum(widths) + sum(_gaps(columns))

    def _useful_width(self, column: Column[R]) -> int:
        """Return the width up to which a flexible column grows. Names need no more than the longest has."""
        if not column.names:
            return column.width_max
        if column.key not in self._longest:
            texts = (str(column.value(row)) for row in self._all[:_COMPARED_ROWS])
            lengths = (len(text) + text.count(" ") + 1 for text in texts)  # each name may get a sign
            self._longest[column.key] = max(lengths, default=0)
        return min(self._longest[column.key], column.width_max)

    def _needed(self, column: Column[R]) -> int:
        """Return the width that a column needs for the visible rows."""
        if not column.flexible or column.drawn:
            return column.width
        values = (column.value(row) for row in self.rows[self._top : self._top + self._height])
        longest = max((len(str(value)) for value in values if value is not None), default=0)
        return min(max(column.width, longest), column.width_max)

    @property
    def _fixed(self) -> int:
        """The width of the part that does not scroll horizontally: the cursor symbol and the first column."""
        first = self._layout()[0]
        return _CURSOR + first.width + first.gap

    @property
    def _beyond(self) -> int:
        """The number of characters that do not fit."""
        return max(_CURSOR + sum(width + gap for _, width, gap in self._layout()) - self.size.width, 0)

    def _in_sight(self, line: Text, style: Style) -> Strip:
        if not self.wide or self._left == 0:
            return strip_of(line, self.size.width, style)
        whole = strip_of(line, self.size.width + self._beyond, style)
        fixed, left = self._fixed, min(self._left, self._beyond)
        return Strip.join([whole.crop(0, fixed), whole.crop(fixed + left, self.size.width + left)])

    def render_line(self, y: int) -> Strip:
        width, style = self.size.width, self.rich_style
        if y == 0:
            self._scroll_to_cursor()  # Textual does not report every change of the size
            return self._title_line(style)
        index = self._top + y - 1
        if index < len(self.rows):
            return self._row_line(index, style)
        if y == 1 and not self.rows:
            words = "nothing matches the filter" if self._all else self.empty
            return strip_of(Text(f"  {words}", self.palette.muted), width, style)
        return Strip.blank(width, style)

    def _title_line(self, style: Style) -> Strip:
        line = Text(" " * _CURSOR)
        hidden = max(len(self.rows) - self._height, 0) + self.unlisted if self._ranked else 0
        more = f" +{hidden:,} more" if hidden else ""  # follows the first title that leaves space for it
        for column, size, gap in self._layout():
            title = column.title if isinstance(column.title, str) else column.title(size)
            if column.key == self.sort_key:
                title += "▼" if self.descending else "▲"
            cell = Text.assemble((title, f"bold {self.palette.accent}"))
            if more and title and not column.right and len(title + more) <= size:
                cell.append(more, self.palette.muted)
                more = ""
            line.append_text(_fitted_text(cell, size, right=column.right))
            line.append(" " * gap)
        return self._in_sight(line, style + Style(bgcolor=self.palette.band) if self.banded else style)

    def _value_text(self, column: Column[R], row: R, width: int) -> Text | str:
        value = column.value(row)
        text = "-" if value is None else str(value)
        if not column.names:
            return text
        names = text.split()
        failed = [name in self.failed for name in names]
        signs = sum(failed) if len(names) > 1 else 0  # in a list, colour alone must not identify a name
        if len(text) + signs > width:
            text = self._shortener(column).fit_all(text, width - signs)
        if len(names) <= 1 and not any(failed):
            return text
        flags, cell = iter(failed), Text(style=self.palette.text)
        for word in re.split("( +)", text):
            if word.strip() and next(flags, False):
                cell.append(f"✗{word}" if signs else word, self.palette.error)
            else:
                cell.append(word)
        return cell

    def _shortener(self, column: Column[R]) -> Shortener:
        if column.key not in self._shorteners:
            known = (str(column.value(row)).split() for row in self._all[:_COMPARED_ROWS])
            self._shorteners[column.key] = Shortener(itertools.chain.from_iterable(known))
        return self._shorteners[column.key]

    def _row_line(self, index: int, style: Style) -> Strip:
        row, palette = self.rows[index], self.palette
        at_cursor = index == self._cursor and (self.has_focus or not self._ranked)
        is_marked = self._row_id(row) in self._marked
        line = Text(f"{'▸' if at_cursor else ' '}{'*' if is_marked else ' '}", palette.accent)
        dim = self._dim is not None and self._dim(row)
        alarm = self._alarm is not None and self._alarm(row)
        for column, size, gap in self._layout():
            cell = column.cell(row, palette, size) if column.cell else self._value_text(column, row, size)
            text = (
                cell.copy()
                if isinstance(cell, Text)
                else Text(cell, palette.error if alarm else palette.text)
            )
            if dim and not column.current:
                text.stylize(palette.error if alarm else f"dim {palette.muted}")
            line.append_text(_fitted_text(text, size, right=column.right)).append(" " * gap)
        if is_marked:
            line.stylize("bold")
        if not (at_cursor and self.has_focus):
            return self._in_sight(line, style)
        # In reverse video, each colour of the text would become a background.
        return self._in_sight(Text(line.plain) if palette.native else line, Style.parse(palette.cursor))


def _gaps(columns: Sequence[Column[Any]]) -> list[int]:
    """Return the space after each column. It is wider where a number would touch the text after it."""
    return [_GAP + (a.right and not b.right) for a, b in itertools.pairwise(columns)] + [0]


def _fitted_text(text: Text, width: int, *, right: bool) -> Text:
    """Pad or truncate text to exactly `width`. Truncated text ends in an ellipsis."""
    text.no_wrap = True
    if text.cell_len > width:
        text.truncate(width, overflow="ellipsis")
    missing = width - text.cell_len
    if right:
        text.pad_left(missing)
    else:
        text.pad_right(missing)
    return text
