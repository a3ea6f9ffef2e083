"""Derives the cases from runs, so that a new `await` or request of the library is covered automatically."""

import random
from collections.abc import Iterator

from tests.sim.endings.cases import Case, Ending, Loss
from tests.sim.endings.run import Result, run_case
from tests.sim.endings.subjects import SUBJECTS
from tests.sim.endings.world import World


def every_case(world: World, subject: str) -> Iterator[Result]:
    """Run each ending at each point, alone and with each loss that can overlap it.

    A loss hits a request that is in flight at the ending or follows it, or the ending comes while the
    connection is broken. Points share their losses if they lead to the same requests.
    """
    yield (plain := run_case(world, Case(subject)))
    for ending in endings_of(world, subject):
        tried = set()
        for case in _at_each_point(plain, ending):
            yield (ended := run_case(world, case))
            requests = tuple((request.operation, request.path) for request in ended.requests)
            for lossy in _with_each_loss(world, ended):
                key = requests, lossy.loss, lossy.request, lossy.request < ended.points[-1].sent_requests
                if key not in tried:
                    tried.add(key)
                    yield run_case(world, lossy)
    for case in _with_each_loss(world, plain):
        yield (lossy := run_case(world, case))
        yield from (run_case(world, each) for each in _while_disconnected(world, lossy))


def sample(world: World, subject: str, seed: int, endings: list[Ending]) -> Iterator[Result]:
    """Run each of `endings` at a random point, alone and with a random loss."""
    choose = random.Random(f"{subject} {seed}").choice
    yield (plain := run_case(world, Case(subject)))
    for ending in endings:
        if cases := _at_each_point(plain, ending):
            yield (ended := run_case(world, choose(cases)))
            if cases := _with_each_loss(world, ended):
                yield run_case(world, choose(cases))


def endings_of(world: World, subject: str) -> list[Ending]:
    excluded = {Ending.NONE} if world.is_virtual else {Ending.NONE, Ending.FAILED_WRITE}
    return sorted(SUBJECTS[subject].endings - excluded)


def _at_each_point(result: Result, ending: Ending) -> list[Case]:
    numbers = [number for number, point in enumerate(result.points) if ending in point.endings]
    return [result.case._replace(ending=ending, point=number) for number in numbers]


def _with_each_loss(world: World, result: Result) -> list[Case]:
    first = result.points[-1].first_open_request if result.interrupted else 0
    cases = []
    for number, request in enumerate(result.requests[first:], first):
        losses = [Loss.RESPONSE]
        if request.writes:  # for a read, both have the same effect
            losses.append(Loss.REQUEST)
        if world.is_virtual and (number == first or not result.interrupted):
            losses.append(Loss.SESSION)
        cases += [result.case._replace(loss=loss, request=number) for loss in losses]
    return cases


def _while_disconnected(world: World, result: Result) -> list[Case]:
    """Return each ending at the first point after the lost request has failed."""
    for number, point in enumerate(result.points):
        if point.first_open_request > result.case.request:
            endings = [each for each in endings_of(world, result.case.subject) if each in point.endings]
            return [result.case._replace(ending=ending, point=number) for ending in endings]
    return []
