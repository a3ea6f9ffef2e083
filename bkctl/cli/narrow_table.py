"""Lays out tables that are wider than the terminal.

Times are shortened, the common parts of names are elided, and cells that still do not fit are
printed below their row:

    BOOKIE           STATE  SOURCE
    …bookkeeper-10…  ro     bookie
      reason: /data/ledgers is full: …
"""

import re
from collections.abc import Iterator, Sequence

from bkctl.formats.long_names import Shortener
from bkctl.runtime.text import wrap_text

_GAP = 2
_INDENT = "  "
_NAME_WIDTHS = (64, 56, 48, 40, 32, 24, 16)  # tried in this order
_NAMES = {"bookie_id", "bookie", "name", "bookies", "subject", "subjects", "address", "path", "directory"}
_WORD = re.compile(r"[^\s,]+")
_TIME = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)\.\d{3}Z")


class NarrowTable:
    """Chooses a layout from the column keys and the cells of the first rows, and formats rows with it."""

    def __init__(
        self,
        keys: Sequence[str],
        titles: Sequence[str],
        rows: Sequence[Sequence[str]],
        room: int,
        encoding: str,
    ) -> None:
        self._titles = titles
        self._room = room
        # one character wide in either encoding
        self._cut = "…" if encoding.lower().startswith("utf") else "~"
        columns = [[row[index] for row in rows] for index in range(len(keys))]
        self._shorteners = {
            index: Shortener(word for cell in columns[index] for word in _WORD.findall(cell))
            for index, key in enumerate(keys)
            if key in _NAMES
        }
        self._beside, self._name_width = self._arranged(columns)
        self._widths = self._measured(columns, self._name_width)

    def head(self) -> str:
        return self._line(self._titles)

    def lines(self, cells: Sequence[str]) -> Iterator[str]:
        """Yield the line of the row, followed by the lines for the cells that did not fit."""
        yield self._line([self._cell(index, cell, self._name_width) for index, cell in enumerate(cells)])
        for index, cell in enumerate(cells):
            if index not in self._beside and cell != "-":
                title = "" if self._titles[index] == "TEXT" else f"{self._titles[index].lower()}: "
                yield from wrap_text(
                    title + self._cell(index, cell, self._room - len(_INDENT * 2)),
                    self._room,
                    _INDENT,
                    _INDENT * 2,
                )

    def _arranged(self, columns: Sequence[Sequence[str]]) -> tuple[list[int], int]:
        """Return the columns that stay on the row's line, and the maximum width of names in them."""
        beside = list(range(len(columns)))
        while True:
            for name_width in _NAME_WIDTHS:
                widths = self._measured(columns, name_width)
                if sum(widths[index] + _GAP for index in beside) - _GAP <= self._room:
                    return beside, name_width
            if len(beside) == 1:
                return beside, _NAME_WIDTHS[-1]
            empty = [index for index in beside[1:] if all(cell == "-" for cell in columns[index])]
            beside.remove(max(empty or beside[1:], key=lambda index: widths[index]))

    def _measured(self, columns: Sequence[Sequence[str]], name_width: int) -> list[int]:
        return [
            max([len(title), *(len(self._cell(index, cell, name_width)) for cell in column)])
            for index, (title, column) in enumerate(zip(self._titles, columns, strict=True))
        ]

    def _cell(self, index: int, cell: str, name_width: int) -> str:
        shortener = self._shorteners.get(index)
        if shortener is not None:
            return _WORD.sub(lambda word: shortener.fit(word[0], name_width).replace("…", self._cut), cell)
        return _TIME.sub(r"\1Z", cell)

    def _line(self, cells: Sequence[str]) -> str:
        return (" " * _GAP).join(cells[index].ljust(self._widths[index]) for index in self._beside).rstrip()
