"""Prints rows as a table.

Without `-o`, a table on a terminal is laid out for people: it has plain titles, and omits empty columns.
"""

import os
import re
import shutil
import sys
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, TextIO

from bkctl.cli.column_names import full_title
from bkctl.cli.options import GlobalOptions
from bkctl.cli.rows.columns import Column, Row, in_script_order
from bkctl.cli.rows.formats import RowFormat
from bkctl.filters.conditions import normal_name
from bkctl.runtime.text import one_line

if TYPE_CHECKING:
    from bkctl.cli.narrow_table import NarrowTable

_MEASURED_ROWS = 200  # a table's column widths come from its first rows; longer cells may follow
_MEASURED_CHARS = 8 << 20  # fewer rows are measured if their text is this long
# Most palettes have a yellow that is illegible on a light background, so words are amber instead.
_COLORS = {"red": "31", "green": "32", "yellow": "33", "amber": "38;5;130", "bold": "1"}
_STATE_COLORS = {
    "rw": "green",
    "ro": "yellow",
    "maint": "yellow",
    "lost": "red",
    "ok": "green",
    "failed": "red",
    "error": "red",
    "running": "green",
    "stopped": "red",
}


class TableFormat(RowFormat):
    """Prints aligned columns. Without rows, a terminal shows the note `empty` instead of a header."""

    def __init__(
        self,
        kind: str,
        columns: Sequence[Column],
        options: GlobalOptions,
        stream: TextIO,
        *,
        wide: bool,
        empty: str,
    ) -> None:
        super().__init__(kind, columns, options, stream)
        self._for_people = options.output is None and self._is_terminal
        hidden = "scripts" if self._for_people else "people"
        main = [each for each in columns if each.only != hidden and not each.wide]
        self._shown = self._chosen or (in_script_order(columns) if wide else main)
        self._empty = "no row matches the filter" if options.filters else empty
        self._color = use_color(stream, options.color)
        self._room = shutil.get_terminal_size().columns if self._is_terminal and not wide else None
        self._measured: list[Row] = []  # the first rows, which are printed once the widths are known
        self._measured_chars = 0
        self._widths: list[int] = []
        self._narrow: NarrowTable | None = None

    @property
    def keys(self) -> Sequence[str] | None:
        # A chosen column may derive its text or its colour from one that is not shown.
        return None if self._chosen else [column.key for column in self._shown]

    def write(self, rows: Iterable[Row]) -> None:
        if not self._started:
            rows = iter(rows)
            for row in rows:
                self._measured.append(row)
                self._measured_chars += sum(len(value) for value in row.values() if isinstance(value, str))
                if len(self._measured) >= _MEASURED_ROWS or self._measured_chars >= _MEASURED_CHARS:
                    break
            else:
                return
            self._write_head()
        self._write_lines(self._stream.write, (self._line(self._cells(row), row) for row in rows), rows)

    def flush(self) -> None:
        if self._measured:
            self._write_head()
        super().flush()

    def end(self) -> None:
        if not self._started:
            self._write_whole_table()
        super().end()

    def _write_whole_table(self) -> None:
        """Write a table whose rows are all known, so that a terminal can omit what is empty."""
        if self._for_people and not self._measured:
            if self._empty and not self._options.quiet:
                print(one_line(self._empty), file=sys.stderr)
            return
        if self._for_people and not self._chosen:
            first, *others = self._shown
            self._shown = [first, *(each for each in others if not all(map(each.is_empty, self._measured)))]
        self._write_head()

    def _write_head(self) -> None:
        titles = _plain_titles(self._shown) if self._for_people else [full_title(c.key) for c in self._shown]
        lines = [self._cells(row) for row in self._measured]
        self._widths = [max(map(len, column)) for column in zip(titles, *lines, strict=True)]
        head = _padded(titles, self._widths)
        width = sum(self._widths) + 2 * (len(titles) - 1)
        if self._room is not None and width > self._room:
            from bkctl.cli.narrow_table import NarrowTable

            keys, encoding = [column.key for column in self._shown], self._stream.encoding or "utf-8"
            self._narrow = NarrowTable(keys, _plain_titles(self._shown), lines, self._room, encoding)
            head = self._narrow.head()
        if not self._options.no_headers:
            self._stream.write((f"\x1b[1m{head}\x1b[0m" if self._color else head) + "\n")
        self._write_lines(
            self._stream.write, map(self._line, lines, self._measured, strict=False), self._measured
        )
        self._measured = []
        self._started = True

    def _cells(self, row: Row) -> list[str]:
        if self._for_people:
            cells = [column.plain_cell(row) for column in self._shown]
        else:
            cells = [column.cell(row) for column in self._shown]
        return cells if "".join(cells).isprintable() else list(map(one_line, cells))

    def _line(self, cells: list[str], row: Row) -> str:
        if self._narrow is None and not self._color:
            return _padded(cells, self._widths) + "\n"
        line, *below = self._narrow.lines(cells) if self._narrow else [_padded(cells, self._widths)]
        state = next((each.cell(row) for each in self._shown if each.key == "state"), row.get("state", ""))
        color = _STATE_COLORS.get(str(state)) if self._color else None
        if color and self._for_people:  # a whole line in colour is hard to read on a light background
            word = colored(state, "amber" if color == "yellow" else color)
            line = re.sub(f"(?:^|(?<=  )){state}(?=  |$)", word, line, count=1)
        elif color:
            line = colored(line, color)
        return "\n".join([line, *below, ""])


def use_color(stream: TextIO, wish: str) -> bool:
    """Return whether to use colour for `wish`, the value of --color. NO_COLOR disables `auto`."""
    if wish != "auto":
        return wish == "always"
    return stream.isatty() and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"


def colored(text: str, color: str) -> str:
    return f"\x1b[{_COLORS[color]}m{text}\x1b[0m"


def _padded(cells: Sequence[str], widths: Sequence[int]) -> str:
    return "  ".join(map(str.ljust, cells, widths, strict=False)).rstrip()


def _plain_titles(columns: Sequence[Column]) -> list[str]:
    """Return the titles for a terminal. A column keeps its full title if the plain one would be ambiguous."""
    names = [normal_name(name) for column in columns for name in {column.key, normal_name(column.title)}]
    return [
        column.title if names.count(normal_name(column.title)) == 1 else full_title(column.key)
        for column in columns
    ]
