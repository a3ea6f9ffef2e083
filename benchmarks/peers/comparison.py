"""Runs and tabulates the parts of a campaign that compare one figure of each implementation directly."""

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from benchmarks.peers import results
from benchmarks.peers.clients import Row
from benchmarks.peers.conditions import rounded, valid_results
from benchmarks.peers.plan import AFTER, APACHE
from benchmarks.peers.tables import Column, paired, table

SIDES = (AFTER, APACHE)


class Turn(NamedTuple):
    """One run of one side."""

    run: int
    side: str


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
        good = valid_results(rows)
        pairs = {
            title: paired(self.columns, *(good.get((self._cell(case), side), []) for side in SIDES))
            for case, title in self.cases.items()
        }
        return table(self.heading, self.columns, pairs)

    def _cell(self, case: str) -> str:
        return f"{self.name}-{case}"
