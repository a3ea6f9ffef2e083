"""The failures that end an ordinary writer of a stream, and that a continuing writer outlasts."""

from bkctl.errors import AddEntryQuorumTimeoutError, NotEnoughBookiesError
from tests.sim.streams.ledgers import LedgerWorld
from tests.sim.world import MS


class Outages:
    """Stops all bookies, and fences ledgers as autorecovery or an operator does, until `until_us`."""

    def __init__(self, ledgers: LedgerWorld, until_us: int) -> None:
        self._ledgers = ledgers
        self._world = ledgers.world
        self._random = ledgers.world.stream("outages")
        self._until_us = until_us

    def schedule(self) -> None:
        delay = 1 + self._random.randrange(self._random.choice((30, 200)) * MS)
        if self._world.now + delay < self._until_us:
            self._world.after(delay, self._random.choice((self._stop_bookies, self._fence)))

    def _stop_bookies(self) -> None:
        kind = self._random.choice((AddEntryQuorumTimeoutError, NotEnoughBookiesError))
        self._ledgers.outage = kind("the bookies are down")
        self._ledgers.registered = self._random.random() < 0.5
        self._world.covered["bookies stopped"] += 1
        self._world.after(1 + self._random.randrange(80 * MS), self._start_bookies)

    def _start_bookies(self) -> None:
        self._ledgers.outage, self._ledgers.registered = None, True
        self.schedule()

    def _fence(self) -> None:
        for ledger in self._ledgers.ledgers.values():
            if ledger.creator is not None and not ledger.closed:
                ledger.fenced = True
                self._world.covered["fenced without a takeover"] += 1
                if self._random.random() < 0.5:
                    self._ledgers.close_fenced(ledger)
        self.schedule()
