"""Runs a program with a namespace and without faults, for tests of single features."""

import time
from collections.abc import Awaitable, Callable
from functools import partial, wraps
from inspect import signature
from unittest.mock import patch

from bkctl.streams.namespace import LogNamespace
from tests.sim.streams import tree
from tests.sim.streams.simulation import Process, Simulation
from tests.sim.world import S, sealed


def play[T](
    program: Callable[[LogNamespace], Awaitable[T]],
    simulation: Simulation | None = None,
    *,
    ticking: bool = False,
) -> T:
    """Run `program`, and return its result or raise its exception."""
    simulation = simulation or Simulation(1)
    results: list[T] = []
    errors: list[Exception] = []

    async def run(process: Process) -> None:
        try:
            results.append(await program(process.logs))
        except Exception as error:
            errors.append(error)

    def time_ns() -> int:
        """Return the wall clock, which is constant unless `ticking` is set."""
        return (1_800_000_000 * S + (simulation.world.now if ticking else 0)) * 1000

    with sealed(1_800_000_000), patch.object(tree, "_LOST", 0), patch.object(time, "time_ns", time_ns):
        process = simulation.start(run)
        simulation.world.run(simulation.world.now + 100 * S)
        process.loop.end()
    for error in errors:
        raise error
    assert results, "the program does not end"
    return results[0]


def played(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Run a test as a program. Its first parameter receives the namespace, and the others are fixtures."""

    @wraps(test)
    def run(**fixtures: object) -> None:
        play(partial(test, **fixtures))

    run.__signature__ = signature(partial(test, None))  # pytest must not look for the namespace's fixture
    return run
