"""Formats Markdown tables, and puts generated text between the markers of a page."""

import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs"


def table(headings: Sequence[str], rows: Iterable[Sequence[str]], *, numeric: bool = False) -> str:
    """Format a table. If it is `numeric`, all columns except the first are aligned to the right."""
    rule = "|---|" + ("---:|" if numeric else "---|") * (len(headings) - 1) + "\n"
    return "".join([_row(headings), rule, *map(_row, rows)])


def _row(cells: Sequence[str]) -> str:
    return "|" + "".join(f" {cell} |" if cell else " |" for cell in cells) + "\n"


def part_names(text: str) -> list[str]:
    """Return the names of the generated parts of a page."""
    return re.findall(r"<!-- (.+?): begin -->", text)


def replace_parts(text: str, parts: Mapping[str, str]) -> str:
    """Return `text` with each part between `<!-- NAME: begin -->` and `<!-- NAME: end -->`.

    Raises:
        ValueError: A part does not have exactly one pair of markers.
    """
    for name, part in parts.items():
        begin, end = f"<!-- {name}: begin -->", f"<!-- {name}: end -->"
        if text.count(begin) != 1 or text.count(end) != 1 or text.index(end) < text.index(begin):
            raise ValueError(f"the page must contain {begin} and then {end}, each once")
        text = f"{text[: text.index(begin)]}{begin}\n\n{part}\n{text[text.index(end) :]}"
    return text


def update_page(page: Path, parts: Mapping[str, str]) -> None:
    """Replace these parts of a page, and keep the rest."""
    page.write_text(replace_parts(page.read_text(), parts))
