"""Simulations in which the operator formats bookies whenever the check of `bookie format` permits it.

A permitted format must leave an intact replica of every acknowledged entry (I21). Only a fault during the
check excuses it.
"""

from functools import partial
from typing import Any

from bkctl.client.bookkeeper import BookKeeper
from bkctl.operations.bookies.erasure import check_erasure
from tests.sim.operator.bookie import SimBookie
from tests.sim.operator.oracle import Ledger
from tests.sim.operator.simulation import Simulation


class ErasureSimulation(Simulation):
    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._faults = 0

    def do_lose(self, word: str) -> None:
        self._faults += 1
        super().do_lose(word)

    def do_replace_disks(self, word: str) -> None:
        self._faults += 1
        super().do_replace_disks(word)

    def do_corrupt(self, word: str, name: str, entry: str) -> None:
        self._faults += 1
        super().do_corrupt(word, name, entry)

    def do_format(self, word: str) -> None:
        """Stop the bookie, and run `bookie format` without `--accept-loss`."""
        self.do_crash(word)
        self.do_sleep("100")  # its registration expires
        for bookie in self._bookies(word):
            if bookie.process is None and not bookie.retired:
                self._with_client("format", partial(self._format, bookie, bookie.starts))

    async def _format(self, bookie: SimBookie, starts: int, client: BookKeeper) -> None:
        faults = self._faults
        found = await check_erasure(client.metadata, client.pool.credentials, bookie.bookie_id)
        self.world.log("operator", f"format of {bookie.name}: {found}")
        self.world.covered[f"format {'permitted' if found.ok else 'refused'}"] += 1
        if found.ok:
            self.world.after(0, partial(self._erase, bookie, starts, faults))

    def _erase(self, bookie: SimBookie, starts: int, faults: int) -> None:
        if bookie.starts != starts:  # the real command prevents a start, because it locks the directories
            return
        for ledger in self.oracle.ledgers.values() if faults == self._faults else ():
            self._check_other_replicas(bookie, ledger)
        self._wipe(bookie)
        bookie.start(integrity_checking=True, accept_empty=True)
        self._started += filter(None, [bookie.process])

    def _check_other_replicas(self, bookie: SimBookie, ledger: Ledger) -> None:
        for entry_id in filter(ledger.is_readable, range(ledger.acknowledged)):
            holders = [each for each in self.bookies if self.oracle.has(each.bookie_id, ledger, entry_id)]
            assert holders != [bookie], (
                f"I21: the format of {bookie.name} erases the last entry {entry_id} of {ledger.name}"
            )
