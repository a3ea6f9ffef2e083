"""Describes the results of cases."""

import re
from collections import defaultdict
from collections.abc import Iterable

from tests.sim.endings.cases import Case
from tests.sim.endings.run import Result


def summarize(results: Iterable[Result]) -> tuple[int, list[str]]:
    """Return the number of cases, and a line for each kind of problem with its simplest case."""
    count = 0
    kinds: dict[str, list[Case]] = defaultdict(list)
    for result in results:
        count += 1
        for kind in {re.sub(r"\b(0x\w+|\d+)", "N", problem) for problem in result.problems}:
            kinds[kind].append(result.case)
    return count, [
        f"{min(cases, key=lambda case: case.loss or '')}: {kind}"
        f" ({len(cases)} cases: {', '.join(sorted({case.ending for case in cases}))})"
        for kind, cases in kinds.items()
    ]


def describe(result: Result) -> list[str]:
    """Return the requests, the place of the ending and the problems of one case."""
    lines = [
        f"{number:3} {request.operation} {request.path}"
        + (f" (the {result.case.loss} is lost)" if request is result.lost else "")
        for number, request in enumerate(result.requests)
    ]
    if result.interrupted:
        lines.insert(
            result.points[-1].sent_requests, f"--> {result.case.ending} in {result.points[-1].place}"
        )
    return lines + (result.problems or ["ok"])
