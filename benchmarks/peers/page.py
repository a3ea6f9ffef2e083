"""Writes the campaign's summary, one row for each workload, into docs/performance.md."""

import re
import statistics
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks.peers.cells import Cell
from benchmarks.peers.clients import Row
from benchmarks.peers.comparison import Comparison
from benchmarks.peers.conditions import conditions, java_settings, rounded, valid_results
from benchmarks.peers.plan import AFTER, APACHE, BEFORE, CELLS
from benchmarks.peers.report import FIGURES, Results, bookie_rows
from tools.pages.markdown import update_page

# The key of each figure, its heading, and whether a column with its ratio follows.
_COLUMNS = (
    ("per_s", "Entries/s", True),
    ("p99_ms", "p99, ms", True),
    ("p50_ms", "Median, ms", False),
    ("bookies_cpu_us_per_entry", "CPU, µs", True),
    ("bookies_rss_bytes", "Memory, MiB", False),
)


def insert(rows: Sequence[Row], comparisons: Sequence[Comparison], page: Path) -> None:
    """Replace the text between the markers of each part that has results. Raises ValueError without them."""
    parts = {each.name: each.table(rows) for each in comparisons}
    current = [
        row for row in bookie_rows(rows) if "error" not in row and not row["contender"].startswith(BEFORE)
    ]
    if current:
        described = re.sub(rf"\S+ \({BEFORE}\), | \({AFTER}\)", "", conditions(current))  # one commit
        parts |= {"bookies": _table(valid_results(current)), "conditions": f"{described}\n{java_settings()}"}
    update_page(page, {name: part for name, part in parts.items() if part})


def _table(good: Results) -> str:
    headings = [text for _, title, has_ratio in _COLUMNS for text in (title, "Ratio")[: 1 + has_ratio]]
    lines = [f"| Workload | {' | '.join(headings)} |", f"| --- |{' ---: |' * len(headings)}"]
    found = {cell.title: list(_values(good, cell)) for cell in CELLS}
    lines += [f"| {title} | {' | '.join(values)} |" for title, values in found.items() if any(values)]
    return "\n".join([*lines, ""])


def _values(good: Results, cell: Cell) -> Iterator[str]:
    figures = {figure.key: figure for figure in FIGURES}
    for key, _, has_ratio in _COLUMNS:
        figure = figures[key]
        ours, apache = (
            figure.values(good, cell, side)[1] if cell in figure.cells else [] for side in (AFTER, APACHE)
        )
        yield (
            " : ".join(rounded(statistics.median(each)) for each in (ours, apache)) if ours and apache else ""
        )
        if has_ratio:
            # Bold marks a missed target, and the page does not state the targets.
            yield figure.ratio_to(APACHE, cell, ours, apache).strip("*")
