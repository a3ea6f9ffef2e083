"""The wall clocks of the stream simulator, of which at most one is wrong.

Processes run on three machines, and the metadata store on a fourth. The wrong clock is ahead or behind by
seconds to years, and may be set at any time, also to the correct time.
"""

import asyncio

from tests.sim.world import MS, World

RETENTION_US = 200 * MS  # in simulated time
_RATE = 10_000  # of the wall clocks, so that the retention period is far above the tolerated skew
_STORE = "store"
_MACHINES = ("a", "b", "c")
_OFFSETS_S = (0, 5, 1_000, 3_000, 30 * 86_400, 20 * 365 * 86_400)


class Clocks:
    retention_ms = RETENTION_US * _RATE // MS

    def __init__(self, world: World, start_s: int) -> None:
        self._world = world
        self._start_ms = start_s * 1000
        self._random = world.stream("clocks")
        self._wrong = self._random.choice((_STORE, _STORE, *_MACHINES))
        self._offset_ms = 0
        self._machines: dict[object, str] = {}

    def assign(self, loop: object) -> None:
        """Place the process with this event loop on a machine."""
        self._machines[loop] = self._random.choice(_MACHINES)

    def start(self, until_us: int) -> None:
        """Set the wrong clock now, and a few more times before `until_us`."""
        self._set()
        for _ in range(self._random.randrange(4)):
            self._world.after(self._random.randrange(until_us), self._set)

    def _set(self) -> None:
        self._offset_ms = self._random.choice(_OFFSETS_S) * self._random.choice((-1000, 1000))
        self._world.covered["clock set"] += 1

    def true_ms(self) -> int:
        return self._start_ms + self._world.now * _RATE // MS

    def store_ms(self) -> int:
        return self._read(_STORE)

    def process_ns(self) -> int:
        """Return the time on the machine of the running process."""
        return self._read(self._machines[asyncio.get_running_loop()]) * 1_000_000

    def _read(self, machine: str) -> int:
        return self.true_ms() + (self._offset_ms if machine == self._wrong else 0)
