"""Delays, loses, duplicates, reorders and truncates messages between programs and bookies.

A link is one program's connection to one bookie. It delivers nothing between `cut` and `heal`. Both ends
notice a reset, but only a request timeout reveals a partition.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from tests.sim.world import MS, World

Event = Callable[[], None]


@dataclass(slots=True)
class Conditions:
    """Probabilities per message; delays in microseconds."""

    drop: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0  # not delivered in the order of sending
    delay_us_max: int = 2 * MS
    slow: float = 0.0  # a message takes up to `slow_us_max`
    slow_us_max: int = 400 * MS


@dataclass(slots=True)
class _Link:
    open: bool = True
    epochs: list[int] = field(
        default_factory=lambda: [0, 0]
    )  # for each direction; a message that was sent before a reset never arrives
    arrived: list[int] = field(
        default_factory=lambda: [0, 0]
    )  # the arrival time of the last message in each direction
    delay_us: int = 0  # an additional delay of this link


class Network:
    def __init__(self, world: World, conditions: Conditions) -> None:
        self._world = world
        self._random = world.stream("network")
        self.conditions = conditions
        self._links: dict[tuple[str, str], _Link] = {}

    def link(self, program: str, bookie: str) -> _Link:
        found = self._links.get((program, bookie))
        if found is None:
            found = self._links[program, bookie] = _Link()
        return found

    def send(self, program: str, bookie: str, back: int, deliver: Event) -> None:
        """Send a message to the bookie, or from it if `back` is 1. `deliver` is called up to twice."""
        world, conditions, rng = self._world, self.conditions, self._random.random
        link = self._links.get((program, bookie)) or self.link(program, bookie)
        if not link.open or rng() < conditions.drop:
            world.covered["network drop"] += 1
            return
        copies = 2 if rng() < conditions.duplicate else 1
        epoch = link.epochs[back]
        for _ in range(copies):
            delay = link.delay_us + int(rng() * conditions.delay_us_max)
            if rng() < conditions.slow:
                delay += int(rng() * conditions.slow_us_max)
            at = world.now + delay
            if rng() >= conditions.reorder:
                if at < link.arrived[back]:
                    at = link.arrived[back]
                link.arrived[back] = at

            def arrive() -> None:
                if link.epochs[back] == epoch and link.open:
                    deliver()

            world.after(at - world.now, arrive)

    def cut(self, program: str, bookie: str) -> None:
        link = self.link(program, bookie)
        link.open = False
        link.epochs = [epoch + 1 for epoch in link.epochs]

    def reset(self, bookie: str) -> None:
        """Drop the requests in flight to a crashed bookie. Its last responses may still arrive."""
        responses_lost = self._random.random() < 0.5
        for (_, name), link in self._links.items():
            if name == bookie:
                link.epochs = [link.epochs[0] + 1, link.epochs[1] + responses_lost]

    def heal(self) -> None:
        """End all partitions and delays immediately."""
        self.conditions = Conditions(delay_us_max=200)
        for link in self._links.values():
            link.open = True
            link.delay_us = 0
