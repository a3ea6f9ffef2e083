"""Defines mutants, which are patches that reintroduce known defects."""

import inspect
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from textwrap import dedent
from types import ModuleType
from typing import Any
from unittest.mock import patch

from tests.sim.simulation import ViolationError


@dataclass(frozen=True, slots=True)
class Mutant:
    """A known defect, which the simulator must detect within `seeds_max` seeds.

    `profile` is the profile that detects it soonest, or None for any. `mode` is the simplest mode that runs
    the defective code.
    """

    name: str
    defect: str
    patch: Callable[[], AbstractContextManager[None]]
    profile: str | None
    seeds_max: int
    mode: str = "a"


def seeds_until_violation(mutant: Mutant, run_seed: Callable[[int], object]) -> int | None:
    """Run independent seeds with the defect. Return how many it takes to break an invariant, or None."""
    for seed in range(mutant.seeds_max):
        try:
            with mutant.patch():
                run_seed(seed)
        except ViolationError:
            run_seed(seed)  # to prove that the defect is the cause
            return seed + 1
    return None


@contextmanager
def edited(owner: type | ModuleType, name: str, *edits: tuple[str, str]) -> Iterator[None]:
    """Patch a production function by replacing fragments of its source.

    Raises AssertionError unless each fragment occurs exactly once.
    """
    method = getattr(owner, name)
    source = dedent(inspect.getsource(method))
    for before, after in edits:
        assert source.count(before) == 1, f"a mutant no longer fits {owner.__name__}.{name}: {before!r}"
        source = source.replace(before, after)
    made: dict[str, Any] = {}
    exec(compile(source, f"<mutant of {name}>", "exec"), method.__globals__, made)
    with patch.object(owner, name, made[name]):
        yield


def together(*patches: Callable[[], AbstractContextManager[Any]]) -> Callable[[], Any]:
    """Return one patch that applies all of these."""

    @contextmanager
    def applied() -> Iterator[None]:
        with ExitStack() as stack:
            for each in patches:
                stack.enter_context(each())
            yield

    return applied
