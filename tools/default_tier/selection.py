"""Fills a budget of CPU time with the tests that add the most value for each second."""

import heapq
from collections.abc import Hashable, Iterable, Mapping
from typing import NamedTuple

from tests.support.deferred import is_required, split

CHEAP_S = 0.03  # a test below this always stays, because equal branches do not make two tests equivalent
TEST_S_MAX = 0.7  # a test above this stays only if it is required

_CORE = ("quorum/", "client/", "server/", "storage/")
_CORE_BRANCH_VALUE = 3  # any other branch is worth 1
_FUNCTION_VALUE = 3  # for the first case of a test function
_MODULE_VALUE = 30  # for the first test of a module


class Cost(NamedTuple):
    """The standard seconds of a test, and of each fixture that it shares with others."""

    own_s: float
    shared_s: Mapping[str, float]


Branches = Mapping[str, Iterable[int]]
"""The branches that a test takes, by the path below `bkctl`."""


def _values(test: str, branches: Branches) -> dict[Hashable, int]:
    """Return what a test covers, each with the value that it has unless another test covers it."""
    module, function, _ = split(test)
    values: dict[Hashable, int] = {module: _MODULE_VALUE, (module, function): _FUNCTION_VALUE}
    for path, arcs in branches.items():
        value = _CORE_BRANCH_VALUE if path.startswith(_CORE) else 1
        values.update({(path, arc): value for arc in arcs})
    return values


class Selection:
    """The required and the cheap tests, to which `fill` adds the most valuable others."""

    def __init__(self, costs: Mapping[str, Cost], branches: Mapping[str, Branches]) -> None:
        self.tests: set[str] = set()
        self.used_s = 0.0
        self._costs = costs
        self._branches = branches
        self._covered: set[Hashable] = set()
        self._fixtures: set[str] = set()
        for test in sorted(costs, key=lambda test: (not is_required(test), test)):
            if is_required(test) or self._added_s(test) <= CHEAP_S:
                self._add(test)

    def fill(self, budget_s: float) -> None:
        """Add the best remaining test until none fits."""
        # A test's value only falls as others are added, so it suffices to update the head of the queue.
        queue = sorted(self._rank(test) for test in self._branches if test not in self.tests)
        while queue:
            *_, test = heapq.heappop(queue)
            if self.used_s + self._added_s(test) > budget_s:
                continue
            rank = self._rank(test)
            if queue and rank > queue[0]:
                heapq.heappush(queue, rank)
            else:
                self._add(test)

    def _added_s(self, test: str) -> float:
        own_s, shared_s = self._costs[test]
        return own_s + sum(seconds for name, seconds in shared_s.items() if name not in self._fixtures)

    def _rank(self, test: str) -> tuple[float, float, str]:
        values = _values(test, self._branches[test])
        added_value = sum(value for covered, value in values.items() if covered not in self._covered)
        added_s = max(self._added_s(test), CHEAP_S)
        return -added_value / added_s, added_s, test

    def _add(self, test: str) -> None:
        self.tests.add(test)
        self.used_s += self._added_s(test)
        self._fixtures.update(self._costs[test].shared_s)
        self._covered.update(_values(test, self._branches.get(test, {})))
