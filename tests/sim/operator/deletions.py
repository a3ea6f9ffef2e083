"""Simulations in which deleted ledgers wait for the garbage collection, on bookies with default intervals.

A deleted ledger stays on a bookie for ten minutes of its running time, unless the operator requests a
collection there. It also stays while deletions are held. Afterwards it must go, however often the bookie
restarts (I28). No disk here needs the space, because the writers add almost nothing.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Any

from bkctl.cli.context import metadata_store
from bkctl.config.bookie import BookieSettings
from bkctl.operations import BookKeeperAdmin
from tests.sim.operator.bookie import SimBookie
from tests.sim.operator.oracle import Ledger
from tests.sim.operator.plans import Step
from tests.sim.operator.processes import URI
from tests.sim.operator.simulation import Simulation
from tests.sim.world import S

_PROMISED_US = 600 * S
_COLLECTED_US = 3 * _PROMISED_US  # an interval to notice the deletion, the promised time, and an interval
_CHECK_US = 1 * S
_DISK_CHECK_MS = 60_000


@dataclass(slots=True)
class _DeletedReplica:
    """The entries that a bookie had when their ledger was deleted, and its running time until then."""

    bookie: SimBookie
    ledger: Ledger
    entry_ids: list[int]
    running_us: int
    is_requested: bool  # whether the operator has requested a collection on the bookie

    @property
    def age_us(self) -> int:
        return self.bookie.running_us - self.running_us


class DeletionSimulation(Simulation):
    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._replicas: list[_DeletedReplica] = []
        self._is_held = False
        self.oracle.on_deleted = self._note_deletion
        defaults = BookieSettings()
        for bookie in self.bookies:
            bookie.settings = replace(
                bookie.settings,
                gc_wait_ms=defaults.gc_wait_ms,
                gc_over_replicated_wait_ms=defaults.gc_over_replicated_wait_ms,
            )

    def _run(self, step: Step) -> None:
        super()._run(step)
        self._check_replicas()

    def do_pass(self, seconds: str) -> None:
        """Let time pass, and check the deleted ledgers every second."""
        self.do_release()
        self._wait(self._commands)
        self.machines.instant = True
        for _ in range(int(seconds)):
            self.world.run(self.world.now + _CHECK_US)
            self._check_replicas()
        self.machines.instant = False

    def do_stop(self, word: str) -> None:
        """Shut bookies down cleanly."""
        self.do_release()
        for bookie in self._bookies(word):
            if (process := bookie.process) is not None:
                self._wait([process])
                bookie.stop()
                self._wait([process])
                bookie.crash()

    def do_fill(self, percent: str) -> None:
        """Let other files occupy this much of every disk. A bookie notices that when it starts."""
        for bookie in self.bookies:
            bookie.disk_usage = int(percent) / 100
            bookie.settings = replace(bookie.settings, disk_check_interval_ms=_DISK_CHECK_MS)

    def do_gc(self, word: str = "all") -> None:
        for replica in self._replicas:
            replica.is_requested |= replica.bookie in self._bookies(word) and bool(replica.bookie.server)
        super().do_gc(word)

    def do_hold_deletions(self) -> None:
        """Run `gc pause --deletions`. The hold covers what the bookies still have afterwards."""
        self._change_hold(BookKeeperAdmin.pause_deletions)
        self._check_replicas()
        self._is_held = True

    def do_resume_deletions(self) -> None:
        self._is_held = False
        self._change_hold(BookKeeperAdmin.resume_deletions)

    def _change_hold(self, change: Callable[[BookKeeperAdmin], Awaitable[object]]) -> None:
        async def run() -> None:
            async with metadata_store(URI) as store:
                await change(BookKeeperAdmin.from_store(store))

        self.do_release()
        self._wait(self.machines.processes)  # a collection may already have read the hold
        self.machines.lost_replies = 0
        self._finish("hold", run())
        self.machines.lost_replies = self.plan.lost_replies

    def do_await_collection(self, verb: str, seconds: str) -> None:
        """End the bookies with `stop` or `crash` at this interval, until the deleted ledgers are gone."""
        deadline = self.world.now + _COLLECTED_US + 2 * int(seconds) * S
        while not self._is_held and (left := [each for each in self._replicas if not each.ledger.exists]):
            assert self.world.now < deadline, f"I28: {left[0].bookie.name} still has {left[0].ledger.name}"
            for step in Step(verb, ("all",)), Step("start"), Step("pass", (seconds,)):
                self._run(step)

    def _note_deletion(self, ledger: Ledger) -> None:
        self._check_replicas()
        self._replicas = [each for each in self._replicas if each.ledger is not ledger]
        for bookie in self.bookies:
            entry_ids = [
                e for e in range(ledger.acknowledged) if self.oracle.has(bookie.bookie_id, ledger, e)
            ]
            is_requested = bookie.server is not None and bool(bookie.process.busy)
            if entry_ids:
                self._replicas.append(
                    _DeletedReplica(bookie, ledger, entry_ids, bookie.running_us, is_requested)
                )

    def _check_replicas(self) -> None:
        for replica in list(self._replicas):
            bookie, ledger = replica.bookie, replica.ledger
            if bookie.server is None or self.oracle.has(bookie.bookie_id, ledger, replica.entry_ids[-1]):
                continue
            self._replicas.remove(replica)
            event = f"{bookie.name} has deleted {ledger.name} after {replica.age_us // S} s of running time"
            self.world.log("oracle", event)
            self.world.covered[f"deletion {'requested' if replica.is_requested else 'became due'}"] += 1
            assert not self._is_held, f"I28: {event}, despite a hold"
            assert replica.is_requested or replica.age_us >= _PROMISED_US, f"I28: {event}"
