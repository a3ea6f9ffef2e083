"""Derives the cases from runs, so that a new `await` or request of the library is covered automatically."""

import random
from collections.abc import Iterator

from tests.sim.endings.cases import Case, Ending, Loss
from tests.sim.endings.run import Result, run_case
from tests.sim.endings.subjects import SUBJECTS
from tests.sim.endings.world import World


def every_case(world: World, subject: str, *, exhaustive: bool = False) -> Iterator[Result]:
    """Run each ending at each suspension point, alone and with the losses that can overlap it.

    A loss hits a request that is in flight at the ending or follows it, or the ending comes while the
    connection is broken. An ending meets each loss only at the first point that leads to it. `exhaustive`
    instead tries every loss at every iteration of the event loop, which takes hours.
    """
    yield (plain := run_case(world, Case(subject)))
    tried: set[object] = set()

    def is_new(key: object) -> bool:
        was_tried = key in tried
        tried.add(key)
        return exhaustive or not was_tried

    for ending in endings_of(world, subject):
        for case in _at_each_point(plain, ending):
            if exhaustive or _is_suspension(plain, case.point):
                yield (ended := run_case(world, case))
                for lossy in _with_each_loss(world, ended):
                    if is_new(_kind_of_loss(lossy, ended)):
                        yield run_case(world, lossy)
    for case in _with_each_loss(world, plain):
        yield (broken := run_case(world, case))
        if exhaustive or (case.loss is Loss.RESPONSE and is_new(_kind_of_loss(case, plain))):
            yield from (run_case(world, each) for each in _while_disconnected(world, broken))


def _is_suspension(result: Result, number: int) -> bool:
    """Return whether all tasks wait at a point, or the program is about to continue from an `await`."""
    point, *following = result.points[number : number + 2]
    return point.is_idle or not following or following[0].place != point.place


def _kind_of_loss(case: Case, result: Result) -> object:
    """Distinguish every write, and whether it precedes the ending. Reads differ only by their parent node."""
    request = result.requests[case.request]
    if not request.writes:
        return case.ending, case.loss, case.loss is Loss.RESPONSE and request.path.rpartition("/")[0]
    occurrence = result.requests[: case.request].count(request)
    precedes = case.loss is not Loss.SESSION and case.request < result.points[-1].sent_requests
    return case.ending, case.loss, request.operation, request.path, occurrence, precedes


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
