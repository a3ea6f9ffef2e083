"""Runs a plan as the story that it belongs to, in simulated surroundings."""

import asyncio
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import click

from bkctl.cli.options import GlobalOptions
from bkctl.metadata.recording_tree import NodeChange
from bkctl.operations.bookies import decommission
from bkctl.operations.metadata import undo_log
from bkctl.operations.metadata.changes import RecordedChange
from tests.sim.operator.bookie import simulated_bookies
from tests.sim.operator.maintenance import MaintenanceStory
from tests.sim.operator.plans import Plan
from tests.sim.operator.story import Command, Story, simulated_surroundings
from tests.sim.story import StoryError, ViolationError, _breaks_invariant
from tests.sim.world import World

_MEMORY_DIRECTORY = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None


class _UndoRecord:
    """Replaces the file in which a command records what it changes."""

    name = None

    def __init__(self, *_where: object) -> None:
        command = asyncio.get_running_loop()
        assert isinstance(command, Command)
        self._changes = command.changes

    async def keep(self, change: NodeChange) -> None:
        self._changes.append(RecordedChange.of(change))

    def close(self) -> None: ...


@contextmanager
def _simulated(world: World, story: Story) -> Iterator[None]:
    """Also replace what commands and bookies take from their surroundings."""
    with (
        simulated_surroundings(world),
        patch.object(undo_log, "UndoLogWriter", _UndoRecord),
        patch.object(decommission, "_make_read_only", story.make_read_only),
        click.Context(click.Command("operator"), obj=GlobalOptions(quiet=True)),
        simulated_bookies(),
    ):
        yield


def run(plan: Plan, *, trace: bool = False) -> Story:
    """Run `plan`. Raises ViolationError if an invariant is broken, StoryError for any other failure."""
    world = World(plan.seed, trace=trace)
    directory = Path(tempfile.mkdtemp(prefix="bkctl-sim-", dir=_MEMORY_DIRECTORY))
    story = (MaintenanceStory if plan.maintenance else Story)(plan, world, directory)
    failures: list[BaseException] = []
    with _simulated(world, story):
        try:
            story.tell()
        except Exception as error:
            failures.append(error)
        finally:
            for bookie in story.bookies:
                bookie.power_off()
            for loop in reversed(world.loops):
                loop.end()
            shutil.rmtree(directory)
    failures += [loop.failure for loop in world.loops if loop.failure is not None]
    if not failures:
        return story
    defects = [error for error in failures if not _breaks_invariant(error)]
    error = (defects or failures)[0]
    told = f"\n{world.story()}\n{plan}" if trace else f", profile {plan.profile}, seed {plan.seed}"
    raise (StoryError if defects else ViolationError)(f"{error!r}{told}") from error
