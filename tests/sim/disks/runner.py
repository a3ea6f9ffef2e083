"""Runs a plan in its simulated surroundings."""

from unittest.mock import patch

from bkctl.operations.metadata import undo_log
from tests.sim.disks.bookie import bookies_on
from tests.sim.disks.mount_story import MountStory
from tests.sim.disks.plans import Plan
from tests.sim.disks.store_story import StoreStory
from tests.sim.operator.runner import _UndoRecord
from tests.sim.operator.story import simulated_surroundings
from tests.sim.story import StoryError, ViolationError, _breaks_invariant
from tests.sim.world import World


class _Story(MountStory, StoreStory):
    """A story with all verbs."""


def run(plan: Plan, world: World | None = None) -> World:
    """Run `plan`. Raises ViolationError if an invariant is broken, StoryError for any other failure."""
    world = world or World(0)
    story = _Story(plan, world)
    failures: list[BaseException] = []
    with (
        simulated_surroundings(world),
        bookies_on(story.mounts),
        story.oracle.watching(),
        patch.object(undo_log, "UndoLogWriter", _UndoRecord),
    ):
        try:
            story.tell()
        except Exception as error:
            failures.append(error)
        finally:
            for machine in story.machines:
                machine.crash(None)
            for loop in reversed(world.loops):
                loop.end()
    failures += [loop.failure for loop in world.loops if loop.failure is not None]
    if not failures:
        return world
    defects = [error for error in failures if not _breaks_invariant(error)]
    error = (defects or failures)[0]
    raise (StoryError if defects else ViolationError)(repr(error)) from error
