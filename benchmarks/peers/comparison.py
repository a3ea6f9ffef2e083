"""Runs and tabulates the parts of a campaign that compare one figure of each implementation directly."""

import statistics
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from benchmarks.peers import results
from benchmarks.peers.clients import Row
from benchmarks.peers.conditions import rounded, valid_results
from benchmarks.peers.plan import AFTER, APACHE

SIDES = (AFTER, APACHE)


class Turn(NamedTuple):
    """One run of one side."""

    run: int
    side: str


class Column(NamedTuple):
    key: str
    heading: str
    has_ratio: bool = False


@dataclass(frozen=True, slots=True)
class Comparison:
    """One table of the campaign.

    Attributes:
        cases: The title of each row, by its name.
        measure: Receives a scratch directory, the turns and whether to use tiny workloads. It yields the
            figures of each case in each turn, and raises AssertionError if a result is invalid.
        turn_s: The approximate duration of a turn on two idle cores.
    """

    name: str
    heading: str
    cases: Mapping[str, str]
    columns: Sequence[Column]
    measure: Callable[[Path, Sequence[Turn], bool], Iterator[tuple[Turn, str, Row]]]
    turn_s: float

    def pending(self, home: Path, runs: int) -> list[Turn]:
        """Return the turns that lack a result. The sides take the first place alternately."""
        done = {(row["run"], row["contender"], row["cell"]) for row in results.load(home)}
        return [
            Turn(run, side)
            for run in range(1, runs + 1)
            for side in (SIDES if run % 2 else reversed(SIDES))
            if any((run, side, self._cell(case)) not in done for case in self.cases)
        ]

    def run(self, home: Path, runs: int, identity: Row, *, quick: bool) -> None:
        """Append the pending results to `home`."""
        if not (turns := self.pending(home, runs)):
            return
        for (run, side), case, row in self.measure(home, turns, quick):
            common = {"run": run, "contender": side, "cell": self._cell(case), "identity": identity}
            results.append(home, row | common)
            shown = (f"{each.key} {rounded(row[each.key])}" for each in self.columns if each.key in row)
            print(f"{run} {side:7} {self._cell(case):30} {', '.join(shown)}", file=sys.stderr, flush=True)

    def table(self, rows: Sequence[Row]) -> str:
        """Return the medians as Markdown, with "bkctl : Apache" in each cell, or "" without results."""
        good, lines = valid_results(rows), []
        for case, title in self.cases.items():
            sides = [good.get((self._cell(case), side), []) for side in SIDES]
            if all(sides):
                values = [value for column in self.columns for value in _values(column, sides)]
                lines.append(f"| {title} | {' | '.join(values)} |")
        headings = [text for each in self.columns for text in (each.heading, "Ratio")[: 1 + each.has_ratio]]
        head = [f"| {self.heading} | {' | '.join(headings)} |", f"| --- |{' ---: |' * len(headings)}"]
        return "\n".join([*head, *lines, ""]) if lines else ""

    def _cell(self, case: str) -> str:
        return f"{self.name}-{case}"


def _values(column: Column, sides: Sequence[Sequence[Row]]) -> list[str]:
    if column.key not in sides[0][0]:
        return [""] * (1 + column.has_ratio)
    ours, apache = (statistics.median(row[column.key] for row in rows) for rows in sides)
    return [f"{rounded(ours)} : {rounded(apache)}", f"{ours / apache:.2f}"][: 1 + column.has_ratio]
