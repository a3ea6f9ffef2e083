"""Runs a plan of the replication protocol, and checks the final state."""

import re
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from bkctl.client.recovery import RecoveryReport
from bkctl.quorum.add_pipeline import WriterState
from bkctl.types import BookieId
from tests.sim.autorecovery_node import AutorecoveryNode
from tests.sim.bookie_node import BookieNode
from tests.sim.cluster import Cluster
from tests.sim.event_loop import SimLoop
from tests.sim.expectations import check
from tests.sim.oracle import describe_missing
from tests.sim.plan import Plan, Trap
from tests.sim.programs import Program, Recoverer, Writer
from tests.sim.reader import Reader
from tests.sim.rereplicator import Rereplicator
from tests.sim.restorer import Restorer
from tests.sim.watching import watched
from tests.sim.world import MS, S, World

_TIMEOUT_US = 60 * S  # longer than all timeouts and retries of a client's call
_POLL_US = 20 * MS
_ATTEMPTS_MAX = 5  # of a reader
_BETWEEN_ATTEMPTS_US = 250 * MS  # after this time, a reader retries a failed metadata read


_VIOLATION = re.compile(r"I\d+: |expect ")  # the start of a violation's message


class ViolationError(AssertionError):
    """An invariant or expectation was violated."""


class SimulationError(Exception):
    """The simulation failed for another reason, such as a defect or an outdated mutant."""


@dataclass(slots=True)
class Simulation:
    """A plan being run. Each verb is a method `do_…`, which does nothing if its subject does not exist."""

    plan: Plan
    world: World
    mode: str = "a"
    cluster: Cluster = field(init=False)
    writer: Writer = field(init=False)
    recoverers: list[Recoverer] = field(default_factory=list)
    readers: list[Reader] = field(default_factory=list)
    rereplicators: list[Rereplicator] = field(default_factory=list)
    autorecovery_nodes: list[AutorecoveryNode] = field(default_factory=list)
    restorers: list[Restorer] = field(default_factory=list)  # of bookies, while autorecovery is there
    read_before_healing: dict[str, int] = field(default_factory=dict)
    reached: Counter[tuple[str, str]] = field(default_factory=Counter)

    def __post_init__(self) -> None:
        plan = self.plan
        damage = any(step.verb == "rot" for step in (*plan.acts, *plan.traps))
        self.cluster = Cluster(
            self.world,
            plan.shape,
            replace(plan.settings),  # healing changes it
            mode=self.mode,
            ensemble=plan.ensemble,
            protect=damage,
        )
        self.cluster.calm = plan.calm
        self.writer = Writer(self.cluster)
        for node in self.cluster.bookies.values():
            node.hook = self._bookie_at
        self.cluster.hook = lambda name: self._at("cluster", name)

    def run(self) -> None:
        """Run from the first action to the last check. Raises AssertionError for a violation."""
        for act in self.plan.acts:
            self.world.after(act.at_us, lambda act=act: self._do(act.verb, act.words))  # type: ignore[misc]
        last_at = max((act.at_us for act in self.plan.acts), default=0)
        self.world.run(last_at + 200 * MS)
        self._end()

    def _do(self, verb: str, words: tuple[str, ...]) -> None:
        getattr(self, f"do_{verb}")(*words)
        self.cluster.metadata.bookies_changed()

    def _bookie_at(self, hook: str, node: BookieNode) -> None:
        if self.plan.traps:
            self._at(node.bookie_id, hook)
        else:
            self.world.covered[f"hook {hook}"] += 1

    def _at(self, who: str, hook: str) -> None:
        self.world.covered[f"hook {hook}"] += 1
        if self.plan.traps:
            self.reached[who, hook] += 1
            self.reached["any", hook] += 1
            for trap in self.plan.traps:
                if (
                    trap.hook == hook
                    and trap.who in (who, "any")
                    and self.reached[trap.who, hook] == trap.count
                ):
                    self._trigger(trap, who)

    def _trigger(self, trap: Trap, who: str) -> None:
        self.world.covered[f"trap {trap.hook} {trap.verb}"] += 1
        words = tuple(who if word == "it" else word for word in trap.words)
        # Run after the step that reached the hook, but before any other event.
        self.world.after(0, lambda: self._do(trap.verb, words))

    # -- verbs -----------------------------------------------------------------------------------

    def do_add(self, count: str = "1") -> None:
        if self.writer.open:
            self.writer.add(int(count))
        elif self.writer.closed:
            self.writer.check_add_rejected()

    def do_add_at(self, entry_id: str) -> None:
        if self.writer.open:
            self.writer.add_at(int(entry_id))

    def do_force(self) -> None:
        if self.writer.open:
            self.writer.force()

    def do_send_lac(self) -> None:
        if self.writer.open:
            self.writer.send_lac()

    def do_close(self) -> None:
        if self.writer.open:
            self.writer.close()

    def do_recover(self) -> None:
        self.recoverers.append(Recoverer(self.cluster, f"recoverer{len(self.recoverers) + 1}"))

    def do_recover_java(self) -> None:
        self.recoverers.append(Recoverer(self.cluster, f"recoverer{len(self.recoverers) + 1}", is_java=True))

    def do_second_writer(self, bookie: str, count: str, confirms: str = "") -> None:
        self.cluster.second_writer.add(BookieId(bookie), int(count), confirms=bool(confirms))

    def do_fence(self) -> None:
        name = f"recoverer{len(self.recoverers) + 1}"
        self.recoverers.append(Recoverer(self.cluster, name, fence_only=True))

    def do_read(self, number: str = "1") -> None:
        if reader := self._reader(number):
            reader.step()

    def do_poll(self, number: str = "1") -> None:
        if reader := self._reader(number):
            reader.poll()

    def _reader(self, number: str) -> Reader | None:
        if len(self.readers) < int(number) and self.cluster.oracle.deleted:
            return None  # it finds nothing to open
        while len(self.readers) < int(number):
            self.readers.append(Reader(self.cluster, f"reader{len(self.readers) + 1}"))
        return self.readers[int(number) - 1]

    def do_delete(self) -> None:
        self.cluster.metadata.delete()

    def do_collect(self, bookie: str) -> None:
        """Collect the ledger if it is deleted, or closed and stored on other bookies."""
        if self.cluster.oracle.deleted or (self._spare(bookie) and not self._replicates()):
            self._node(bookie).collect()

    def do_replicate(self, bookie: str) -> None:
        name = f"rereplicator{len(self.rereplicators) + 1}"
        self.rereplicators.append(Rereplicator(self.cluster, name, BookieId(bookie)))

    def do_autorecover(self) -> None:
        """Start another autorecovery process."""
        self.cluster.metadata.bookies_changed = self._bookies_changed
        self.autorecovery_nodes.append(
            AutorecoveryNode(self.cluster, f"autorecovery{len(self.autorecovery_nodes) + 1}")
        )

    def _bookies_changed(self) -> None:
        """Update the registrations, and start the integrity checks of wiped bookies."""
        self.cluster.list_bookies()
        for restorer in self.restorers:
            if restorer.outlived:
                restorer.kill()
        self.restorers = [restorer for restorer in self.restorers if restorer.alive]
        busy = [restorer.node for restorer in self.restorers]
        for node in self.cluster.bookies.values():
            if self.mode != "c" and node.up and node.in_limbo and node not in busy:
                self.restorers.append(Restorer(self.cluster, node))

    def do_disconnect(self, name: str) -> None:
        """Disconnect a process from the metadata store. Its session expires unless it reconnects in time."""
        self._on_autorecovery_node(name, AutorecoveryNode.disconnect)

    def do_reconnect(self, name: str) -> None:
        self._on_autorecovery_node(name, AutorecoveryNode.reconnect)

    def do_end_session(self, name: str) -> None:
        self._on_autorecovery_node(name, lambda node: node.session.end())

    def _on_autorecovery_node(self, name: str, action: Callable[[AutorecoveryNode], None]) -> None:
        for node in self.autorecovery_nodes:
            if node.name == name and node.alive:
                action(node)

    def do_lose(self, bookie: str) -> None:
        """Lose a bookie permanently, provided that enough remain for any ensemble that is still needed."""
        retired, shape = self.cluster.retired, self.plan.shape
        spare = self.cluster.oracle.latest.closed or shape.bookies - len(retired) > shape.ensemble_size
        if spare and bookie not in retired and self._may_lose_data(bookie):
            self.world.covered["bookie lost"] += 1
            self.world.log(bookie, "is lost permanently")
            self.cluster.retire(BookieId(bookie))

    def do_retire(self, bookie: str) -> None:
        """Shut a bookie down permanently, once no operation in progress can need it."""
        recovering = any(program.alive and program.busy for program in self.recoverers)
        if self._spare(bookie) and not self._replicates() and not recovering:
            self.world.log(bookie, "is shut down permanently")
            self.world.covered["bookie retired"] += 1
            self.cluster.retire(BookieId(bookie))

    def _spare(self, bookie: str) -> bool:
        latest = self.cluster.oracle.latest
        return latest.closed and not any(bookie in segment.ensemble for segment in latest.segments)

    def _replicates(self) -> bool:
        """Return whether any process may hold the ledger's replication lock."""
        working = any(program.alive and program.busy for program in self.rereplicators)
        return working or self.cluster.writes_in_flight > 0 or self.cluster.metadata.locked

    def do_kill(self, name: str) -> None:
        self._program(name, lambda program: program.kill())

    def do_stop(self, name: str) -> None:
        self._program(name, lambda program: program.stop())

    def do_unsuspend(self, name: str) -> None:
        self._program(name, lambda program: program.unsuspend())

    def _program(self, name: str, action: Callable[[Program], None]) -> None:
        for program in self._programs():
            if program.name == name:
                action(program)

    def _programs(self) -> tuple[Program, ...]:
        return (self.writer, *self.recoverers, *self.readers, *self.rereplicators, *self.autorecovery_nodes)

    def do_crash(self, bookie: str) -> None:
        self.cluster.crash(BookieId(bookie))

    def do_restart(self, bookie: str) -> None:
        self.cluster.restart(BookieId(bookie))

    def do_pause(self, bookie: str) -> None:
        self.world.log(bookie, "is paused")
        self._node(bookie).pause()

    def do_resume(self, bookie: str) -> None:
        self._node(bookie).resume()

    def do_fill(self, bookie: str) -> None:
        """Fill a bookie's disk, which makes it read-only."""
        node = self._node(bookie)
        self.world.log(bookie, "is read-only")
        node.read_only = node.bookie.read_only = True

    def do_fail_disk(self, bookie: str) -> None:
        self.world.log(bookie, "has a disk that fails")
        self._node(bookie).fail_disk()

    def do_empty(self, bookie: str) -> None:
        node = self._node(bookie)
        node.read_only = node.bookie.read_only = False

    def do_expire(self, bookie: str) -> None:
        """Expire a bookie's session. It keeps serving, but is unregistered and cannot read metadata."""
        self.world.covered["bookie session lost"] += 1
        self.world.log(bookie, "loses its session")
        self._node(bookie).registered = False

    def do_register(self, bookie: str) -> None:
        self._node(bookie).registered = True

    def do_cut(self, program: str, bookie: str) -> None:
        self.world.log(program, f"is partitioned from {bookie}")
        self.cluster.cut(program, BookieId(bookie))

    def do_join(self, program: str, bookie: str) -> None:
        self.cluster.join(program, BookieId(bookie))

    def do_move(self, bookie: str, successor: str) -> None:
        self.world.log(bookie, f"moves, and its name leads to {successor}")
        self.cluster.carrier.move(BookieId(bookie), BookieId(successor))

    def do_update_name(self, bookie: str) -> None:
        self.cluster.carrier.update_name(BookieId(bookie))

    def do_silence(self, bookie: str) -> None:
        self.world.log(bookie, "has connections that go silent")
        self.cluster.carrier.silence(BookieId(bookie))

    def do_slow(self, program: str, bookie: str, milliseconds: str) -> None:
        self.cluster.network.link(program, bookie).delay_us = int(float(milliseconds) * MS)

    def _may_lose_data(self, bookie: str) -> bool:
        """Return whether this bookie may lose data. Fewer bookies than an ack quorum may."""
        damaged = self.cluster.oracle.damaged
        if self._is_fully_replicated():
            damaged = {b for b in damaged if not self._spare(b)}
        if bookie not in damaged and len(damaged) >= self.cluster.schedule.ack_quorum_size - 1:
            return False
        self.cluster.oracle.damaged.add(BookieId(bookie))
        return True

    def _is_fully_replicated(self) -> bool:
        """Return whether the closed ledger is fully replicated, and no replica is about to move."""
        oracle = self.cluster.oracle
        return oracle.latest.closed and not self._replicates() and not oracle.lacking()

    def do_rot(self, bookie: str, entry_id: str) -> None:
        """Flip a bit in one of a bookie's entries."""
        if self._may_lose_data(bookie) and self._node(bookie).rot(int(entry_id)):
            self.world.covered["bit rot"] += 1
            self.world.log(bookie, f"keeps entry {entry_id} badly")

    def do_wipe(self, bookie: str) -> None:
        """Replace a bookie's disks with empty ones, and keep its id."""
        if self._may_lose_data(bookie):
            self.world.covered["bookie wiped"] += 1
            self.world.log(bookie, "lost its disks")
            self.cluster.wipe(BookieId(bookie))

    def do_format(self, bookie: str) -> None:
        """Format a bookie, including its fence, if it has no entries and the ledger's end is known."""
        node, oracle = self._node(bookie), self.cluster.oracle
        holds = any(ledger_id == node.ledger_id for ledger_id, _ in node.durable_entries)
        if bookie in self.cluster.retired:
            return
        if not holds and (oracle.end is not None or oracle.deleted or self._may_lose_data(bookie)):
            self.world.covered["bookie formatted"] += 1
            self.world.log(bookie, "is formatted")
            self.cluster.wipe(BookieId(bookie))
            node.accept_empty()

    def do_accept(self, bookie: str) -> None:
        if bookie not in self.cluster.retired:
            self._node(bookie).accept_empty()

    def _node(self, bookie: str) -> BookieNode:
        return self.cluster.bookies[BookieId(bookie)]

    # -- the end ---------------------------------------------------------------------------------

    def _end(self) -> None:
        """End all faults, and check that every call returns, the ledger closes and is readable."""
        cluster, writer = self.cluster, self.writer
        self.read_before_healing = {reader.name: reader.given for reader in self.readers}
        cluster.heal()
        self.world.run(self.world.now + cluster.settings.sync_us_max)  # lets earlier slow syncs finish
        for program in self._programs():
            program.unsuspend()
        if writer.alive and not cluster.oracle.advanced:
            added, outcomes = cluster.oracle.payloads, cluster.oracle.outcomes
            self._wait(lambda: len(outcomes) == len(added), "no outcome of some adds")
        busy = (WriterState.CHANGING, WriterState.CLOSING)
        self._wait(lambda: not writer.alive or writer.state not in busy, "the writer never settles")
        for program in self._programs():
            self._returned(program)
        if self.world.covered["connection goes silent"]:
            self._reach_all()
        if cluster.oracle.deleted:
            check(self)
            return
        last = Recoverer(cluster, "last")
        self._returned(last)
        assert isinstance(last.outcome, RecoveryReport), f"I14: {last.outcome}"
        cluster.oracle.check_end()
        if self.autorecovery_nodes:
            self._repair_all()
        self._read_all()
        check(self)
        self._complete()

    def _reach_all(self) -> None:
        """Check that no program keeps using a silent connection to a bookie that is running."""
        running = [name for name, node in self.cluster.bookies.items() if node.up]
        programs = [program for program in (self.writer, *self.readers) if program.alive]
        for program in programs:
            program.reach(running)
        for program in programs:
            self._wait(lambda p=program: not p.busy, f"{program.name} does not reach all bookies")

    def _repair_all(self) -> None:
        """Check that autorecovery fully replicates the ledger, if there are enough bookies."""
        cluster, oracle = self.cluster, self.cluster.oracle
        for node in self.autorecovery_nodes:
            node.reconnect()
        if not any(node.alive for node in self.autorecovery_nodes):
            self.do_autorecover()
        assert cluster.registrations is not None
        up = sum(node.up for node in cluster.bookies.values())
        if up >= cluster.schedule.ensemble_size and not self._in_limbo():
            if lacking := oracle.lacking():  # on running bookies, where `ledger verify` would find them
                cluster.metadata.mark({bookie_id for bookie_id, _ in lacking})
            self._wait(self._is_repaired, "the ledger stays marked, or under-replicated", invariant="I19")
        for program in (*self.autorecovery_nodes, *self.restorers):
            program.kill()

    def _in_limbo(self) -> bool:
        """Return whether limbo is permanent, because mode C does not simulate how bookies leave it."""
        return self.mode == "c" and any(self._node(bookie).in_limbo for bookie in self._named())

    def _is_repaired(self) -> bool:
        gone = not all(self._node(bookie).up for bookie in self._named())
        return not gone and not self.cluster.metadata.marked and not self.cluster.oracle.lacking()

    def _named(self) -> set[BookieId]:
        return {b for segment in self.cluster.oracle.latest.segments for b in segment.ensemble}

    def _returned(self, program: Program) -> None:
        self._wait(lambda: not program.busy or not program.alive, f"{program.name} hangs")

    def _wait(self, until: Callable[[], bool], message: str, *, invariant: str = "I14") -> None:
        world = self.world
        deadline = world.now + _TIMEOUT_US
        while not until():
            assert world.now < deadline, f"{invariant}: {message}"
            world.run(world.now + _POLL_US)

    def _read_all(self) -> None:
        oracle = self.cluster.oracle
        assert oracle.end is not None
        held = [reader for reader in self.readers if reader.alive]
        fresh = [Reader(self.cluster, f"last reader {number}") for number in (1, 2)]
        for reader in (*fresh, *held):
            reader.given = 0  # a reader with an old handle must also get every entry (F29)
            for _ in range(_ATTEMPTS_MAX):
                reader.step()
                self._returned(reader)
                if reader.given > oracle.end[0]:
                    break
                self.world.run(self.world.now + _BETWEEN_ATTEMPTS_US)
            assert reader.given == oracle.end[0] + 1, (
                f"I1: {reader.name} got {reader.given} of {oracle.end[0] + 1}"
            )

    def _complete(self) -> None:
        """Check that missed entries are resent, if no bookie has lost data and their senders are running."""
        oracle, writer = self.cluster.oracle, self.writer
        knowing = all(program.alive for program in (writer, *self.recoverers))
        if not knowing or oracle.damaged or not all(node.up for node in self.cluster.bookies.values()):
            return
        if oracle.lacking():
            self.world.covered["replicas missing at the end"] += 1
            if writer.open:
                writer.close()
            deadline = self.world.now + _TIMEOUT_US
            while lacking := oracle.lacking():
                assert self.world.now < deadline, f"I15: {describe_missing(lacking)}"
                self.world.run(self.world.now + S // 2)


def run(plan: Plan, *, trace: bool = False, mode: str = "a") -> Simulation:
    """Run `plan`. Raises ViolationError for a violation, and SimulationError for any other failure."""
    world = World(plan.seed, trace=trace)
    bookies = SimLoop(world)
    failures: list[BaseException] = []
    with bookies.running(), watched(world):
        try:
            simulation = Simulation(plan, world, mode)
            simulation.run()
        except Exception as error:
            failures.append(error)
        for loop in reversed(world.loops):
            loop.end()
    context = f", profile {plan.profile}, seed {plan.seed}, mode {mode}"
    raise_failure(world, failures, f"\n{world.format_trace()}\n{plan.text()}" if trace else context)
    return simulation


def raise_failure(world: World, failures: list[BaseException], context: str = "") -> None:
    """Raise the first failure of a finished simulation, if any. Defects take precedence over violations."""
    failures = failures + [loop.failure for loop in world.loops if loop.failure is not None]
    if failures:
        defects = [error for error in failures if not _is_violation(error)]
        error = (defects or failures)[0]
        raise (SimulationError if defects else ViolationError)(f"{error!r}{context}") from error


def _is_violation(error: BaseException) -> bool:
    return isinstance(error, AssertionError) and _VIOLATION.match(str(error)) is not None
