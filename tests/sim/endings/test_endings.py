"""However an object ends, its acknowledged records are visible, its lock is free, and nothing has leaked."""

from collections.abc import Iterable, Iterator

import pytest

from tests.sim.endings.cases import Case, Ending, Loss
from tests.sim.endings.generator import endings_of, every_case, sample
from tests.sim.endings.real import RealWorld
from tests.sim.endings.report import describe, summarize
from tests.sim.endings.run import Result, run_case
from tests.sim.endings.subjects import SUBJECTS
from tests.sim.endings.virtual import VirtualWorld
from tests.sim.endings.world import World
from tests.support.cluster import Cluster
from tests.support.zookeeper_server import ZooKeeperServer

pytestmark = pytest.mark.slow


def _require_no_problems(results: Iterable[Result]) -> None:
    count, problems = summarize(results)
    assert not problems, "\n".join(["run `python -m tests.sim.endings --replay CASE`:", *problems])
    assert count > 1


def _some_endings(world: World, subject: str) -> list[Ending]:
    """Return a quarter of the endings, and different ones for similar subjects."""
    return endings_of(world, subject)[list(SUBJECTS).index(subject) % 4 :: 4]


@pytest.mark.parametrize("subject", SUBJECTS)
def test_a_sample_of_endings_leaves_nothing_behind(subject: str) -> None:
    world = VirtualWorld()
    _require_no_problems(sample(world, subject, 0, _some_endings(world, subject)))


@pytest.mark.long
@pytest.mark.parametrize("subject", SUBJECTS)
def test_no_ending_leaves_anything_behind(subject: str) -> None:
    _require_no_problems(every_case(VirtualWorld(), subject))


def test_a_case_is_replayed_exactly_from_its_name() -> None:
    case = Case("stream_writer", Ending.CANCEL, 40, Loss.RESPONSE, 5)
    first, second = (run_case(VirtualWorld(), each) for each in (case, Case.parse(str(case))))
    assert first.interrupted
    assert first.lost is first.requests[5]
    assert first == second


@pytest.fixture(scope="module")
def real_world(
    zookeeper_server: ZooKeeperServer, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[World]:
    world = RealWorld(zookeeper_server)
    with Cluster(tmp_path_factory.mktemp("endings"), 3, uri=world.uri), world.proxied():
        yield world


@pytest.mark.zookeeper
def test_a_sample_on_zookeeper_leaves_nothing_behind(real_world: World) -> None:
    losses = 0
    for subject in (name for name, kind in SUBJECTS.items() if not kind.fails_bookies):
        for result in sample(real_world, subject, 0, _some_endings(real_world, subject)):
            assert not result.problems, "\n".join([str(result.case), *describe(result)])
            losses += result.interrupted and result.lost is not None
    assert losses
