"""Runs a plan on finite disks. It then checks that what fits is repaired, and that the space returns."""

import asyncio
import errno
from collections import deque
from collections.abc import Callable
from functools import partial
from pathlib import Path

from bkctl.autorecovery.metrics import AutorecoveryMetrics
from bkctl.autorecovery.service import run_autorecovery
from bkctl.client.bookkeeper import BookKeeper
from bkctl.config.bookie import BookieSettings
from bkctl.operations import BookKeeperAdmin
from bkctl.storage.fs import suppress_errno
from bkctl.types import BookieId
from tests.sim.operator.oracle import Ledger
from tests.sim.operator.plans import Plan, Step
from tests.sim.operator.processes import URI, Process
from tests.sim.operator.simulation import Simulation
from tests.sim.space.bookie import FiniteBookie
from tests.sim.space.oracle import APPLICATION, LargeLedger, SpaceOracle
from tests.sim.space.plans import Layout
from tests.sim.world import MS, S, World
from tests.support.small_disks import SmallDisks

_BURST_ENTRIES = 4
_REPAIR_S_MAX = 600  # twice a worker's longest back-off
_COLLECTION_S_MAX = 1800 + _REPAIR_S_MAX  # two searches for deleted ledgers, and a grace period
_WITHIN_GRACE_S = 300  # half of the grace period
_AMPLE_KIB = 256 << 10
_RESTART_US = 2 * S  # of a killed worker


class SpaceSimulation(Simulation):
    """The operator's world with the verbs that concern space. Rates are in bytes per second, or 0."""

    grace_s = 3.0
    bookies: list[FiniteBookie]

    def __init__(self, plan: Plan, world: World, directory: Path, disks: SmallDisks) -> None:
        super().__init__(plan, world, directory)
        self.space = SpaceOracle(self.machines, self.oracle)
        self.space.on_copied = self._count_down
        self._disks = disks
        self._application = Process(self.machines, APPLICATION)
        self._workers: dict[Process, str] = {}  # with their rates
        self._faults = deque[str | None]()  # for each of the next entries that are copied
        self._grace_began_at = 0
        self._undoable: set[tuple[str, int, int]] = set()

    def _await(self, find_problem: Callable[[], str], limit_s: int = _REPAIR_S_MAX) -> None:
        """Let time pass until there is no problem, and fail with it if it stays."""
        world, began_at = self.world, self.world.now
        while problem := find_problem():
            assert world.now - began_at < limit_s * S, problem
            world.run(world.now + S + (world.now - began_at) // 4)

    def _step(self, line: str) -> None:
        self._run(Step.parse(line))

    def do_finish(self) -> None:
        """Wait for all writers and commands."""
        processes = self._application, *self._commands
        self._await(lambda: next((f"I14: {p.name} hangs" for p in processes if p.busy and not p.over), ""))

    # -- processes -----------------------------------------------------------------------------------

    def do_bookie(self, name: str, layout: str, usage_max: str, *sizes_kib: str) -> None:
        sizes = [int(size) << 10 for size in sizes_kib]
        bookie = FiniteBookie(
            self.machines, name, self._directory, self._disks, Layout(layout), float(usage_max), sizes
        )
        self.bookies.append(bookie)
        self.oracle.add_bookie(bookie)
        self.space.add_bookie(bookie)
        self.do_start(name)
        self._wait(self._started)
        self._await(lambda: "" if bookie.server else f"expect that {name} starts")

    def do_limit_cpu(self, name: str, share: str, duration_ms: str) -> None:
        for bookie in self._bookies(name):
            if bookie.server is not None:
                bookie.process.limit_cpu(float(share), int(duration_ms) * MS)
                self.world.covered["CPU limited" if float(share) else "process paused"] += 1

    def do_worker(self, rate: str) -> None:
        settings = BookieSettings(
            metadata_uri=URI,
            lost_bookie_delay_s=0,
            open_ledger_grace_ms=int(self.grace_s * 1000),
            replication_bytes_per_s=int(rate),
        )
        self._workers[process := Process(self.machines, f"worker{len(self._workers)}")] = rate
        process.call(run_autorecovery(settings, BookieId(f"{process.name}:3181"), AutorecoveryMetrics(60)))

    def do_produce(self, name: str, quorums: str, count: str, pause_ms: str, end: str) -> None:
        """Write a ledger in bursts with these pauses, and leave it `open` or `closed`."""
        ledger = self.oracle.ledgers[name] = LargeLedger(name)
        self._call(self._application, self._produce(ledger, quorums, int(count), int(pause_ms) / 1000, end))

    async def _produce(self, ledger: Ledger, quorums: str, count: int, pause_s: float, end: str) -> None:
        await self._write(self._application, ledger, quorums, 0)
        _, writer = self._writers[ledger.name]
        while ledger.sent < count:
            await self._add(ledger, writer, min(_BURST_ENTRIES, count - ledger.sent))
            await asyncio.sleep(pause_s)
        if end == "closed":
            await writer.close()
            await self._clients[ledger.name].close()

    # -- commands ------------------------------------------------------------------------------------

    def do_evacuate(self, name: str, rate: str) -> None:
        """Run `bookie recover`."""

        async def run(client: BookKeeper) -> None:
            admin = BookKeeperAdmin.from_client(client)
            plan = await admin.plan_recovery([bookie.bookie_id for bookie in self._bookies(name)])
            await admin.recover_bookies(
                plan, bytes_per_second=int(rate), grace_s=self.grace_s, on_ledger=self._settled
            )

        self._with_client("evacuate", run)

    def do_balance(self, rate: str) -> None:
        """Run `cluster rebalance`."""

        async def run(client: BookKeeper) -> None:
            admin = BookKeeperAdmin.from_client(client)
            plan = await admin.plan_rebalance(max_skew=0.05)
            self.world.covered["rebalance with moves"] += bool(plan.balance.moves)
            await admin.rebalance(plan, bytes_per_second=int(rate), on_ledger=self._settled)

        self._with_client("balance", run)

    def do_decommission(self, name: str, rate: str) -> None:
        (bookie,) = self._bookies(name)

        async def run(client: BookKeeper) -> None:
            admin, could_hold = BookKeeperAdmin.from_client(client), self.space.could_hold(bookie)
            plan = await admin.plan_decommission(bookie.bookie_id)
            if not could_hold and not self.space.could_hold(bookie):
                self.world.covered["decommission lacks space"] += 1
                assert plan.refusal, f"I31: the decommission of {name} begins, although it cannot fit"
            self.world.covered["decommission refused"] += bool(plan.refusal)
            result = await admin.decommission(plan, bytes_per_second=int(rate), grace_s=self.grace_s)
            self.world.covered[f"decommission {'finished' if result.removed else 'unfinished'}"] += 1
            if result.removed:
                self._decommissioned.append(bookie)

        self._with_client("decommission", run)

    async def make_read_only(self, client: BookKeeper, bookie_id: BookieId) -> None:
        (bookie,) = self._bookies(bookie_id.partition(":")[0])
        bookie.is_leaving = True
        self.space.note_fault()
        await super().make_read_only(client, bookie_id)

    def do_compact(self) -> None:
        """Run `gc run --force` on each bookie, in place of a day's wait for the scheduled collections."""

        async def collect(bookie: FiniteBookie) -> None:
            with suppress_errno({errno.ENOSPC}):  # clients can fill so small a disk between two checks
                await bookie.server.flush()
            collector = bookie.server.collector
            await _repeat_after_lost_replies(collector, partial(collector.run_next, force=True))

        for bookie in self.bookies:
            if bookie.server is not None:
                self._call(process := bookie.process, collect(bookie))
                self._wait([process], 600 * S)
                assert not process.busy, f"I14: the garbage collection of {bookie.name} hangs"

    def do_start_grace(self) -> None:
        """Let the idle bookies notice the deleted ledgers, which starts their grace periods."""

        async def collect(collector) -> None:
            await collector.collect()
            await asyncio.sleep(5)  # for the deletions that the earlier adds need

        self.do_sleep("30000")
        for bookie in self.bookies:
            collector = bookie.server.collector
            self._call(bookie.process, _repeat_after_lost_replies(collector, partial(collect, collector)))
        self._grace_began_at = self.world.now
        self._wait([bookie.process for bookie in self.bookies], 600 * S)
        self._undoable = self.space.deleted_entries()

    def do_expect_grace(self) -> None:
        """Check that the moves since `start_grace` have ended no grace period."""
        if self.world.now < self._grace_began_at + _WITHIN_GRACE_S * S:
            self.world.covered["move beside deleted ledgers"] += bool(self._undoable)
            lost = self._undoable - self.space.deleted_entries()
            assert not lost, f"I32: a move has ended the grace period of {min(lost)}"

    def do_expect_repairs(self) -> None:
        """Check that no repair waits for the end of the grace periods."""
        before = self.space.deleted_entries()
        self._await(partial(self.space.fitting_repair, self.space.undeleted_bytes), _WITHIN_GRACE_S)
        self.world.covered["grace period ended for a repair"] += self.space.deleted_entries() < before

    def do_abandon_copies(self) -> None:
        """Check that the parts of interrupted copies go, although their ledgers still name a lost bookie."""
        self.do_sleep("1000")
        self.world.covered["parts abandoned"] += bool(self.space.surplus())
        self._check_reclaimed()

    # -- faults --------------------------------------------------------------------------------------

    def do_lose(self, word: str) -> None:
        self.space.note_fault()
        super().do_lose(word)

    def do_restart(self, word: str) -> None:
        self.space.note_fault()
        super().do_restart(word)

    def do_during_copy(self, entries: str, fault: str) -> None:
        """Inject a fault after so many more copied entries.

        `kill` and `expire` hit the sender, and `restart` and `lose` hit the target.
        """
        self._faults += [*[None] * int(entries), fault]

    def _count_down(self, sender: Process, target: FiniteBookie) -> None:
        if self._faults and (fault := self._faults.popleft()):
            self.world.after(0, partial(self._strike, fault, sender, target))

    def _strike(self, fault: str, sender: Process, target: FiniteBookie) -> None:
        self.world.log("fault", f"{fault} during a copy by {sender.name} to {target.name}")
        self.world.covered[f"{fault} during a copy"] += 1
        self.space.note_fault()
        if fault in ("restart", "lose"):
            getattr(self, f"do_{fault}")(target.name)
        elif fault == "expire":
            sender.expire()
        elif not sender.over:
            sender.kill()
            if sender in self._workers:
                self.world.after(_RESTART_US, partial(self.do_worker, self._workers[sender]))

    # -- the end -------------------------------------------------------------------------------------

    def _end(self) -> None:
        if self.machines.lost_replies:
            self.space.note_fault()
        self.machines.lost_replies = 0
        for line in "start", "finish", "discard":
            self._step(line)
        if not any(worker.busy for worker in self._workers):
            self._step("worker 0")
        self._repair_what_fits()
        self._repair_the_rest()
        self._stop_clients()
        self.do_sleep("1000")
        self._check_reclaimed()
        self._finish("reader", self._read_all())

    def _repair_what_fits(self) -> None:
        self.do_sleep("12000")  # so that the workers also attempt what does not fit, and the bookies flush it
        self._faults.clear()
        space = self.space
        self._await(
            lambda: space.fitting_repair(lambda _, volume: volume.log_bytes) or space.unfinished_copy()
        )
        if space.fitting_repair(space.undeleted_bytes):
            self.world.covered["repair waits for deleted ledgers"] += 1
            self._await(partial(space.fitting_repair, space.undeleted_bytes), _COLLECTION_S_MAX)
        while space.fitting_repair(space.needed_bytes):
            self.world.covered["repair waits for superfluous replicas"] += 1
            # A finished repair can make another replica superfluous, which only the next collection removes.
            remaining_bytes = partial(space.needed_bytes, kept=space.needed_replicas())
            self._step("compact")
            self._await(partial(space.fitting_repair, remaining_bytes))

    def _repair_the_rest(self) -> None:
        """Add large bookies until every ledger can be fully replicated."""
        if not self.space.missing_replica():
            self.world.covered["repaired on the existing disks"] += any(each.retired for each in self.bookies)
            return
        self.world.covered["repair waits for new disks"] += 1
        self._add_bookies()
        self._await(self.space.missing_replica)

    def _add_bookies(self) -> None:
        unusable = sum(each.retired or each.is_full or each.is_leaving for each in self.bookies)
        for number in range(min(3, unusable)):
            self._step(f"bookie new{number} {Layout.SEPARATE} 0.95 {_AMPLE_KIB}")

    def _check_reclaimed(self) -> None:
        self._step("compact")
        if self.space.surplus() and sum(bookie.enlarge_if_cramped() for bookie in self.bookies):
            self.world.covered["volume enlarged for a compaction"] += 1
            self.do_sleep("1000")
            self._step("compact")
        self.oracle.check_stored()
        self._await(self.space.surplus, limit_s=60)

    async def _read(self, client: BookKeeper, ledger: Ledger) -> None:
        if ledger.metadata.closed:  # a recovery would need writable bookies
            await super()._read(client, ledger)


async def _repeat_after_lost_replies(collector, collect) -> None:
    """Run a collection until no injected fault interrupts it, as the bookie's later runs would."""
    await collect()
    while "was lost" in (collector.status().error or ""):
        await collect()
