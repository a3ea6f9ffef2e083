"""Runs a plan of the operator's world, and checks how it ends."""

import asyncio
import os
import random
import tempfile
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import lru_cache, partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

from bkctl.autorecovery.auditor.bookie_check import ledger_bookies
from bkctl.autorecovery.components import replication_components
from bkctl.autorecovery.metrics import AutorecoveryMetrics
from bkctl.autorecovery.service import run_autorecovery
from bkctl.autorecovery.worker.throttle import ReplicationThrottle
from bkctl.cli.context import client_to_change, metadata_store
from bkctl.client import bookkeeper
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.factory import client_settings
from bkctl.client.reader import LedgerReader
from bkctl.client.writer import LedgerWriter
from bkctl.config.bookie import BookieSettings
from bkctl.errors import BkctlError, PartialResultError, RefusedError
from bkctl.formats import cookie
from bkctl.metadata import copying, generations
from bkctl.metadata.drivers import memory
from bkctl.metadata.store import MetadataStore
from bkctl.operations import BookKeeperAdmin
from bkctl.operations.bookies import decommission
from bkctl.operations.bookies.accept_loss import LossAcceptance
from bkctl.operations.bookies.rebalance import RebalancePlan
from bkctl.operations.bookies.recover import AffectedLedgers
from bkctl.operations.bookies.relocation import replicas_by_bookie
from bkctl.operations.metadata import restore, undo
from bkctl.operations.metadata.backup_file import open_backup
from bkctl.operations.metadata.changes import RecordedChange
from bkctl.placement.balance import BalancePlan, ReplicaMove
from bkctl.server.rollback import store_check
from bkctl.storage import mounts
from bkctl.storage.gc import pieces
from bkctl.types import BookieId, EntryId
from tests.sim.operator.bookie import SimBookie
from tests.sim.operator.oracle import NAME_KEY, Ledger, Oracle
from tests.sim.operator.plans import Plan, Step
from tests.sim.operator.processes import URI, Machines, Process, Session, Snapshot, Store
from tests.sim.world import MS, S, World

_EPOCH_S = 1_800_000_000
_STEP_US_MAX = 3 * S  # after that the next step begins, and the command continues beside it
_END_US_MAX = 120 * S
_POLL_US = 10 * MS
_SESSION_S = 0.2  # by then the sessions of all killed processes have ended
_IDS_SKIPPED_MIN = (
    20  # by a restore; a simulation creates fewer ledgers, and each id costs two store operations
)


# These two are pure, and would take a tenth of a simulation's time.
_check_path, _decode_cookie = lru_cache(1000)(memory.check_path), lru_cache(100)(cookie.decode)


class Command(Process):
    """One run of a command. `changes` is its undo record."""

    def __init__(self, machines: Machines, name: str) -> None:
        super().__init__(machines, name)
        self.changes: list[RecordedChange] = []


class Simulation:
    """A plan being run. Each verb is a method `do_…`, which does nothing if its subject does not exist."""

    grace_s = 0.2  # after which an idle writer may be fenced
    check_interval_s = BookieSettings().check_interval_s  # of the all-ledgers check, which first runs at once
    ledger_directories = 1
    session: type[Session] = Session

    def __init__(self, plan: Plan, world: World, directory: Path) -> None:
        self.plan = plan
        self.world = world
        self._directory = directory
        self.machines = Machines(world, self._new_store())
        self.bookies = [
            SimBookie(self.machines, f"b{number}", directory, self.ledger_directories)
            for number in range(plan.bookies)
        ]
        self.oracle = Oracle(self.machines, self.bookies)
        self._writers: dict[str, tuple[Process, LedgerWriter]] = {}
        self._clients: dict[str, BookKeeper] = {}  # of the writers
        self._commands: list[Command] = []
        self._backup: tuple[Path, dict[str, int]] | None = None
        self._snapshot: tuple[Snapshot, dict[str, int]] | None = None
        self._has_gone_back = False
        self._decommissioned: list[SimBookie] = []
        self._started: list[Process] = []  # by the current step
        self._hold_at: int | None = None

    def _new_store(self) -> Store:
        return Store()

    def run(self) -> None:
        """Run from the first step to the last check. Raises AssertionError when an invariant is broken."""
        self.machines.instant = True
        self._finish("init", self._init())
        self._run(Step("start"))
        self.machines.instant = False
        self.machines.lost_replies = self.plan.lost_replies
        for step in self.plan.steps:
            self._run(step)
        self._end()

    async def _init(self) -> None:
        await (await MetadataStore.open(URI, create=True)).close()

    def _run(self, step: Step) -> None:
        self.world.log("operator", str(step))
        self.world.covered[f"step {step.verb}"] += 1
        self._started, self._hold_at = [], step.hold_at
        getattr(self, f"do_{step.verb}")(*step.words)
        self._hold_at = None
        if step.overlap_ms is None:
            self._wait(self._started)
        else:
            self.world.run(self.world.now + step.overlap_ms * MS)

    def _wait(self, processes: list[Process], limit_us: int = _STEP_US_MAX) -> None:
        deadline = self.world.now + limit_us
        while self.world.now < deadline and any(p.busy and not p.held and not p.over for p in processes):
            self.world.run(self.world.now + _POLL_US)

    def _call(self, process: Process, work: Coroutine[Any, Any, Any]) -> None:
        if self._hold_at is not None and not process.held:
            process.hold_at = self._hold_at
        self._started.append(process)
        process.call(work)

    def _command(self, name: str, work: Coroutine[Any, Any, Any]) -> Command:
        self._commands.append(command := Command(self.machines, name))
        self._call(command, work)
        return command

    def _finish(self, name: str, work: Coroutine[Any, Any, Any]) -> None:
        """Run a command that must return."""
        self._hold_at = None
        command = self._command(name, work)
        self._wait([command], _END_US_MAX)
        assert not command.busy, f"I14: {name} hangs"

    def _ledger(self, name: str) -> Ledger | None:
        ledger = self.oracle.ledgers.get(name)
        return ledger if ledger is not None and ledger.path else None

    def _bookies(self, word: str) -> list[SimBookie]:
        """Resolve `all`, a name such as `b2`, `A.1` (position 1 in A's last ensemble) or `A.other`."""
        name, _, position = word.partition(".")
        if position:
            ledger = self._ledger(name)
            if ledger is None or ledger.metadata is None:
                return []
            ensemble = ledger.metadata.last_segment.ensemble
            if position == "other":
                return [bookie for bookie in self.bookies if bookie.bookie_id not in ensemble]
            name = ensemble[int(position) % len(ensemble)].partition(":")[0]
        return [bookie for bookie in self.bookies if name in ("all", bookie.name)]

    # -- applications --------------------------------------------------------------------------------

    def do_write(self, name: str, quorums: str, count: str) -> None:
        """Create a ledger, add entries, and leave it open."""
        if name not in self.oracle.ledgers:
            ledger = self.oracle.ledgers[name] = Ledger(name)
            process = Process(self.machines, f"writer {name}")
            self._call(process, self._write(process, ledger, quorums, int(count)))

    async def _write(self, process: Process, ledger: Ledger, quorums: str, count: int) -> None:
        ensemble_size, write_quorum_size, ack_quorum_size = map(int, quorums.split("/"))
        client = self._clients[ledger.name] = await BookKeeper.connect(URI)
        writer = await client.create_ledger(
            ensemble_size=ensemble_size,
            write_quorum_size=write_quorum_size,
            ack_quorum_size=ack_quorum_size,
            custom_metadata={NAME_KEY: ledger.name.encode()},
        )
        self._writers[ledger.name] = process, writer
        await self._add(ledger, writer, count)

    async def _add(self, ledger: Ledger, writer: LedgerWriter, count: int) -> None:
        outcomes = []
        for _ in range(count):
            outcomes.append(writer.append(ledger.payload(ledger.sent)))
            ledger.sent += 1
        for outcome in outcomes:
            self.oracle.acknowledged(ledger, await outcome)

    def do_add(self, name: str, count: str) -> None:
        if name in self._writers and not (process := self._writers[name][0]).over:
            self._call(process, self._add(self.oracle.ledgers[name], self._writers[name][1], int(count)))

    def do_close(self, name: str) -> None:
        if name in self._writers and not (process := self._writers[name][0]).over:
            self._call(process, self._writers[name][1].close())

    def do_abandon(self, name: str) -> None:
        if name in self._writers:
            self._writers[name][0].kill()

    def do_autorecovery(self) -> None:
        settings = BookieSettings(
            metadata_uri=URI,
            lost_bookie_delay_s=0,
            open_ledger_grace_ms=int(self.grace_s * 1000),
            check_interval_s=self.check_interval_s,
        )
        process = Process(self.machines, "autorecovery")
        process.hold_at = self._hold_at
        process.call(run_autorecovery(settings, BookieId("autorecovery:3181"), AutorecoveryMetrics(60)))

    def do_sleep(self, milliseconds: str) -> None:
        self.world.run(self.world.now + int(milliseconds) * MS)

    # -- commands on ledgers -------------------------------------------------------------------------

    def _with_client(self, name: str, work: Callable[[BookKeeper], Coroutine[Any, Any, Any]]) -> None:
        async def run() -> None:
            async with client_to_change(URI) as client:
                await work(client)

        self._command(name, run())

    def do_recover(self, name: str) -> None:
        if ledger := self._ledger(name):
            self._with_client("recover", lambda client: client.recover_ledger(ledger.ledger_id))

    def do_delete(self, name: str) -> None:
        if ledger := self._ledger(name):
            self._with_client("delete", partial(self._delete, ledger))

    async def _delete(self, ledger: Ledger, client: BookKeeper) -> None:
        admin = BookKeeperAdmin.from_client(client)
        await admin.delete_ledgers(await admin.plan_ledger_deletion([ledger.ledger_id]))

    def do_accept_loss(self, name: str) -> None:
        if ledger := self._ledger(name):
            self._with_client("accept-loss", partial(self._accept_loss, ledger))

    async def _accept_loss(self, ledger: Ledger, client: BookKeeper) -> None:
        """Run `ledger accept-loss`, with `--lost-bookie` for the permanently lost bookies."""
        members = ledger_bookies((await client.metadata.ledgers.read(ledger.ledger_id)).value)
        gone = members.intersection(bookie.bookie_id for bookie in self.bookies if bookie.retired)
        async with replication_components(client, ReplicationThrottle(0)) as parts:
            acceptance = LossAcceptance(parts, ledger.ledger_id, holder="operator", lost_bookies=gone)
            if loss := await acceptance.plan():
                await acceptance.apply(loss)

    def do_undo(self, name: str) -> None:
        """Undo the last command with this name that changed anything."""
        for command in reversed(self._commands):
            if command.name == name and (changes := list(command.changes)):
                self._with_client("undo", partial(self._put_back, partial(undo.undo, changes=changes)))
                return

    async def _put_back(self, operation: Callable[[BookKeeper], Any], client: BookKeeper) -> None:
        deleted = [ledger for ledger in self.oracle.ledgers.values() if not ledger.exists]
        deletions = self.oracle.deletions
        for step in await operation(client):
            self.world.log("operator", f"{step.path}: {step.obstacle or step.now}")
            self.world.covered[f"node {'refused' if step.obstacle else 'put back'}"] += (
                step.now != "as before"
            )
            for ledger in deleted:
                if step.wanted and ledger.exists and ledger.path == step.path:
                    self.oracle.returned(ledger, deletions)

    # -- commands on bookies -------------------------------------------------------------------------

    def do_move(self, word: str) -> None:
        """Move a bookie's replicas, as `bookie recover` does."""
        if leaving := frozenset(bookie.bookie_id for bookie in self._bookies(word)):
            self._with_client("move", partial(self._move, leaving))

    async def _move(self, leaving: frozenset[BookieId], client: BookKeeper) -> None:
        admin = BookKeeperAdmin.from_client(client)
        await admin.recover_bookies(
            await admin.plan_recovery(leaving), grace_s=self.grace_s, on_ledger=self._settled
        )

    def _settled(self, ledger_id: int, outcome: str, error: BkctlError | None) -> None:
        self.world.log("operator", f"ledger {ledger_id}: {outcome} {error or ''}")
        self.world.covered[f"move {outcome}"] += 1

    def do_rebalance(self, name: str, target: str) -> None:
        """Move one replica of this ledger, as `cluster rebalance` does."""
        ledger = self._ledger(name)
        if ledger is None or ledger.metadata is None or not ledger.metadata.closed:
            return
        planned = ReplicaMove(
            replicas_by_bookie(ledger.ledger_id, ledger.metadata)[0], self._bookies(target)[0].bookie_id
        )
        locations = {bookie.bookie_id: "/default-rack" for bookie in self.bookies}
        plan = RebalancePlan({}, BalancePlan({}, [planned]), locations)
        self._with_client(
            "move",
            lambda client: BookKeeperAdmin.from_client(client).rebalance(plan, on_ledger=self._settled),
        )

    def do_decommission(self, word: str) -> None:
        for bookie in self._bookies(word):
            self._with_client("decommission", partial(self._decommission, bookie))

    async def _decommission(self, bookie: SimBookie, client: BookKeeper) -> None:
        """Run `bookie decommission` with a plan that predates all ledgers, on which it must not rely."""
        plan = decommission.DecommissionPlan(bookie.bookie_id, AffectedLedgers())
        if (await BookKeeperAdmin.from_client(client).decommission(plan, grace_s=self.grace_s)).removed:
            self.world.covered["bookie decommissioned"] += 1
            self._decommissioned.append(bookie)

    def do_discard(self) -> None:
        """Throw the decommissioned bookies away. That is no fault, because no ledger may need them."""
        for bookie in self._decommissioned:
            if self.machines.store.find(f"/ledgers/cookies/{bookie.bookie_id}") is None:
                self.oracle.discarded(bookie)
                bookie.wipe()
                bookie.retired = True
        self._decommissioned.clear()

    async def make_read_only(self, _client: BookKeeper, bookie_id: BookieId) -> None:
        """Replace the admin call of `bookie decommission`."""
        (bookie,) = self._bookies(bookie_id.partition(":")[0])
        if bookie.server is None or bookie.process is None:
            raise RefusedError(f"{bookie_id} does not respond")
        bookie.process.call(bookie.server.mode.set_read_only(True))
        await asyncio.sleep(0.02)

    def do_gc(self, word: str = "all") -> None:
        for bookie in self._bookies(word):
            if bookie.server is not None and bookie.process is not None and bookie.has_ledgers:
                self._call(bookie.process, bookie.server.collector.run_now(force=self.world.seed % 4 == 0))

    def do_start(self, word: str = "all") -> None:
        for bookie in self._bookies(word):
            bookie.start()
            self._started += filter(None, [bookie.process])

    # -- commands on the store -----------------------------------------------------------------------

    def do_backup(self) -> None:
        self._command("backup", self._save(self.oracle.acknowledged_now()))

    async def _save(self, acknowledged: dict[str, int]) -> None:
        file = Path(tempfile.mkdtemp(dir=self._directory), "backup.gz")
        async with metadata_store(URI) as store:
            with suppress(PartialResultError):  # an operator may have no other backup than this one
                await BookKeeperAdmin.from_store(store).backup_metadata(file)
        self._backup = file, acknowledged

    def do_restore(self) -> None:
        """Lose the store, stop all but the writers, and restore the backup. The bookies stay down."""
        if self._backup is not None:
            saved, acknowledged = self._backup
            self._stop_clients(but=[process for process, _ in self._writers.values()])
            self.do_crash("all")
            self.machines.replace_store(Store().snapshot())
            self.oracle.went_back(acknowledged, versions_too=False)
            self.machines.lost_replies = 0
            self._finish("restore", self._restore(saved))
            self.machines.lost_replies = self.plan.lost_replies

    async def _restore(self, file: Path) -> None:
        await BookKeeperAdmin.restore(await BookKeeperAdmin.plan_restore(URI, file))
        self.world.covered["store restored"] += 1

    def do_restore_ledger(self, name: str) -> None:
        if self._backup is not None and (ledger := self._ledger(name)):
            wanted = restore.RestoreSelection(ledgers=[ledger.ledger_id])
            operation = partial(restore.restore_part, backup=open_backup(self._backup[0]), wanted=wanted)
            self._with_client("restore", partial(self._put_back, operation))

    def do_snapshot(self) -> None:
        self._snapshot = self.machines.store.snapshot(), self.oracle.acknowledged_now()

    def do_rollback(self) -> None:
        """Restore the store from the snapshot. Bookies keep running, and all other clients are stopped."""
        if self._snapshot is not None:
            self._stop_clients()
            self._has_gone_back = True
            self.machines.replace_store(self._snapshot[0])
            counter = self.machines.store.find("/ledgers/idgen")
            for bookie in self.bookies:
                if bookie.generation_is_behind:
                    self.oracle.undetectable(bookie, counter.created_children if counter else 0)
            self.oracle.went_back(self._snapshot[1], versions_too=True)
            self.world.covered["store rolled back"] += 1
            self.do_sleep("30")

    def do_accept_store(self) -> None:
        """Run `gc accept-store`, so that the bookies that have detected an older store can start."""
        self._command("accept-store", self._accept_store())

    async def _accept_store(self) -> None:
        async with metadata_store(URI) as store:
            nodes = generations.Generations(store.tree, store.root, store.layout.manager)
            if await store.shards.newer_bookies():
                await nodes.accept_older_store()
                self.world.covered["older store accepted"] += 1

    def do_release_retained(self) -> None:
        """Run `gc release`, which gives up the ledgers that an older store does not know."""
        for bookie in self.bookies:
            if bookie.server is not None and bookie.process is not None:
                retained = bookie.server.guard.history.retained.tolist()
                if retained:
                    self.oracle.released(retained)
                    self._call(bookie.process, bookie.server.deletions.release(len(retained)))

    def do_expect_stored(self, name: str) -> None:
        """Require that every acknowledged entry is stored, which the oracle does not after a deletion."""
        ledger = self.oracle.ledgers[name]
        assert ledger.acknowledged, f"{name} has no entries to check"
        for entry_id in range(ledger.acknowledged):
            is_stored = any(self.oracle.has(each, ledger, entry_id) for each in ledger.write_set(entry_id))
            assert is_stored, f"I21: entry {entry_id} of {name} was deleted, although the ledger has returned"

    def _stop_clients(self, but: list[Process] | None = None) -> None:
        kept = [*(but or ()), *(bookie.process for bookie in self.bookies)]
        for process in self.machines.processes:
            if process not in kept:
                process.kill()

    # -- faults --------------------------------------------------------------------------------------

    def do_crash(self, word: str) -> None:
        for bookie in self._bookies(word):
            bookie.crash()

    def do_restart(self, word: str) -> None:
        self.do_crash(word)
        self.do_start(word)

    def do_corrupt(self, word: str, name: str, entry: str) -> None:
        ledger = self._ledger(name)
        for bookie in self._bookies(word):
            if ledger is not None and ledger.sent and bookie.server is not None:
                entry_id = int(entry) % ledger.sent
                if self.oracle.has(bookie.bookie_id, ledger, entry_id):
                    self.oracle.fault(bookie, ledger, [entry_id])
                    bookie.corrupt(ledger.payload(entry_id))
                    assert not self.oracle.has(bookie.bookie_id, ledger, entry_id)
                    self.world.covered["entry corrupted"] += 1

    def do_lose(self, word: str) -> None:
        """Destroy the bookie and its disks permanently."""
        for bookie in self._bookies(word):
            self._wipe(bookie)
            bookie.retired = True

    def do_replace_disks(self, word: str) -> None:
        for bookie in self._bookies(word):
            self._wipe(bookie)
            self.do_sleep("100")
            bookie.start(integrity_checking=True, accept_empty=True)
            self._started += filter(None, [bookie.process])

    def _wipe(self, bookie: SimBookie) -> None:
        self.oracle.disks_lost(bookie)
        bookie.wipe()

    def do_release(self) -> None:
        self._started = [process for process in self.machines.processes if process.held]
        for process in self.machines.processes:
            process.release()

    def do_expire(self) -> None:
        """Expire the sessions of the held processes, or else the session of the last command."""
        for process in [p for p in self.machines.processes if p.held] or self._commands[-1:]:
            process.expire()

    def do_interrupt(self) -> None:
        """Kill the last command that is still running."""
        for command in [command for command in self._commands if command.busy][-1:]:
            command.kill()

    # -- the end -------------------------------------------------------------------------------------

    def _end(self) -> None:
        """Let everything finish, collect garbage, and read every ledger."""
        self.machines.lost_replies = 0
        for step in Step("release"), Step("discard"), Step("start"):
            self._run(step)
        self._stop_clients()
        self.machines.instant = True
        self._run(Step("gc"))
        if self._needs_acceptance():
            for step in Step("start"), Step("accept_store"), Step("start"):
                self._run(step)
        self._add_bookies()
        self._finish("reader", self._read_all())
        if any(ledger.required is not None for ledger in self.oracle.ledgers.values()):
            self._run(Step("gc"))  # the recoveries have closed ledgers, so more replicas look superfluous
        self.oracle.check_stored()

    def _needs_acceptance(self) -> bool:
        """Return whether the store may be older than a stopped bookie, or than one that is now lost."""
        return any(self._has_gone_back if each.retired else each.server is None for each in self.bookies)

    def _add_bookies(self) -> None:
        """Replace lost bookies with new ones, as far as the recoveries of unclosed ledgers need them."""
        running = [bookie.server for bookie in self.bookies if bookie.server and not bookie.retired]
        needed = max(
            (
                # A bookie that retains an earlier ledger with the same id cannot store this one.
                ledger.metadata.ensemble_size
                + sum(ledger.ledger_id in server.guard.history.retained for server in running)
                for ledger in self.oracle.ledgers.values()
                if ledger.exists and ledger.metadata and not ledger.metadata.closed
            ),
            default=0,
        )
        for number in range(sum(not bookie.retired for bookie in self.bookies), needed):
            self.bookies.append(bookie := SimBookie(self.machines, f"new{number}", self._directory))
            self.oracle.add_bookie(bookie)
            self._run(Step("start", (bookie.name,)))

    async def _read_all(self) -> None:
        async with await BookKeeper.connect(URI) as client:
            for ledger in list(self.oracle.ledgers.values()):
                if ledger.exists and not ledger.mixed:
                    await self._read(client, ledger)

    def _can_accept_loss(self) -> bool:
        """Return whether every bookie that still exists is running, and there is one."""
        left = [bookie.server is not None for bookie in self.bookies if not bookie.retired]
        return bool(left) and all(left)

    async def _open_with_loss(self, client: BookKeeper, ledger: Ledger) -> LedgerReader:
        """Check that `ledger accept-loss` is a way forward for a ledger that cannot be recovered."""
        await asyncio.sleep(_SESSION_S)
        running = {bookie.bookie_id for bookie in self.bookies if not bookie.retired}
        while True:  # a bookie whose session has expired registers again; if not, this call hangs (I14)
            registered = await client.metadata.registration.sets()
            if running <= registered.writable | registered.readonly:
                break
            await asyncio.sleep(_SESSION_S)
        try:
            await self._accept_loss(ledger, client)
            return await client.open_ledger(ledger.ledger_id)
        except BkctlError as error:
            raise AssertionError(f"I23: {ledger.name} cannot be closed by any command: {error}") from error

    async def _read(self, client: BookKeeper, ledger: Ledger) -> None:
        try:
            reader = await client.open_ledger(ledger.ledger_id)
        except BkctlError as error:
            self.world.log("reader", f"cannot open {ledger.name}: {error}")
            self.world.covered["recovery fails"] += 1
            self.oracle.check_unrecoverable(ledger, error)
            if not self._can_accept_loss():
                return
            reader = await self._open_with_loss(client, ledger)
        entry_ids = [EntryId(entry_id) for entry_id in range(reader.last_add_confirmed + 1)]
        reads = (reader.read(entry_id, entry_id) for entry_id in entry_ids)
        for entry_id, read in enumerate(await asyncio.gather(*reads, return_exceptions=True)):
            assert isinstance(read, list | BkctlError), read
            self.oracle.check_read(
                ledger, entry_id, read if isinstance(read, BkctlError) else read[0].payload
            )


@contextmanager
def simulated_surroundings(world: World, session: type[Session] = Session) -> Iterator[None]:
    """Replace the clocks, the random sources and the store's driver."""
    rng = random.getstate()
    random.seed(world.seed)
    with ExitStack() as patches:
        patches.callback(random.setstate, rng)
        for replaced in (
            patch.multiple(
                time,
                time=lambda: _EPOCH_S + world.now / S,
                time_ns=lambda: (_EPOCH_S * S + world.now) * 1000,
                monotonic=lambda: world.now / S,
                monotonic_ns=lambda: world.now * 1000,
            ),
            patch.object(os, "urandom", world.stream("urandom").randbytes),
            patch.multiple(pieces, BLOCK_BYTES=16, HOLE_BYTES_MIN=16),  # so that small entries get holes
            patch.object(copying, "_IDS_MIN", _IDS_SKIPPED_MIN),
            patch.object(store_check, "_ID_MARGIN", _IDS_SKIPPED_MIN),
            patch.multiple(memory, MemoryTree=session, check_path=_check_path),
            patch.object(cookie, "decode", _decode_cookie),
            patch.object(mounts, "read_mounts", list),  # searching the real ones takes a tenth of the time
            # Each bookie is a host, and lookups would shift every recorded seed.
            patch.object(bookkeeper, "client_settings", partial(client_settings, allow_shared_hosts=True)),
        ):
            patches.enter_context(replaced)
        yield
