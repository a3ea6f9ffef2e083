"""Runs the rounds of a plan, and checks after each that the cluster heals."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any

from bkctl.autorecovery.metrics import AutorecoveryMetrics
from bkctl.autorecovery.service import run_autorecovery
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.transport.pool import BookiePool
from bkctl.client.writer import LedgerWriter
from bkctl.config.bookie import BookieSettings
from bkctl.errors import BkctlError, CorruptDataError, NoSuchEntryError
from bkctl.formats.ledger_identity import MIXED, is_from_metadata
from bkctl.metadata.store import MetadataStore
from bkctl.runtime.timestamps import now_ms
from bkctl.server.start_stop import BookieServer
from bkctl.types import BookieId, DigestType, EntryId, MetadataState
from tests.sim.disk import Loss
from tests.sim.disks.bookie import Machine
from tests.sim.disks.faults import Faults
from tests.sim.disks.oracle import PAYLOAD_BYTES, STALE_ENTRY_ID, Ledger, Oracle
from tests.sim.disks.plans import Phase, Plan
from tests.sim.disks.volumes import Failure, Mounts
from tests.sim.operator.processes import URI, Machines, Process
from tests.sim.world import MS, S, World

_STEP_US_MAX = S // 2  # after that the next step begins, and the work continues beside it
_HEAL_US_MAX = 700 * S  # twice the longest back-off of a repair
_NOTICE_US = 100 * MS  # by then a bookie has acted on a disk check, or its session has ended
_GRACE_MS = 200
_DELAYS_S = (0.03, 0.3, 4, 8, 30, 300, 330, 0)  # between the attempts to find a ledger restored


class Simulation:
    """A plan being run. Each verb is a method `do_…`, which does nothing if its subject does not exist."""

    def __init__(self, plan: Plan, world: World) -> None:
        self.plan = plan
        self.world = world
        self.cluster = Machines(world)
        self.rng = world.stream("faults")
        self.mounts = Mounts(self.rng)
        self.faults = Faults(self.mounts, self.rng)
        self.oracle = Oracle(self.cluster)
        self.machines = [
            Machine(self.cluster, self.mounts, f"b{number}", plan.layout)
            for number in range(plan.layout.bookies)
        ]
        self._application = Process(self.cluster, "application")
        self._client: BookKeeper
        self._probes: BookiePool
        self._autorecovery: Process | None = None
        self._ledgers: dict[str, Ledger] = {}
        self._ensembles: dict[str, list[Machine]] = {}  # as created
        self._writers: dict[str, LedgerWriter] = {}
        self._calls: list[tuple[Process, asyncio.Future[None]]] = []  # of the current round
        self._offline_commands: list[tuple[Process, asyncio.Future[None]]] = []
        self._collected: set[Machine] = set()  # in this round
        self._clock_error_ms = 0  # of the application
        self._limited_until = 0  # the end of the last CPU limit

    def run(self) -> None:
        """Run from the first step to the last check. Raises AssertionError when an invariant is broken."""
        self.cluster.instant = True
        self._finish(self._application, self._connect())
        self._start_all()
        for step in self.plan.steps:
            self.world.log("simulation", str(step))
            first = len(self._calls)
            getattr(self, f"do_{step.verb}")(*step.words)
            if step.overlap_ms is None:
                self._wait(partial(self._have_returned, first), _STEP_US_MAX)
            else:
                self.world.run(self.world.now + step.overlap_ms * MS)

    async def _connect(self) -> None:
        await (await MetadataStore.open(URI, create=True)).close()
        self._client = await BookKeeper.connect(URI)
        self._probes = BookiePool(self._client.metadata.addresses.locate)

    def _call(self, process: Process | None, work: Coroutine[Any, Any, Any]) -> None:
        assert process is not None
        self._calls.append((process, returned := process.create_future()))

        async def run() -> None:
            try:
                await work
            finally:
                returned.set_result(None)

        process.call(run())

    def _request(self, machine: Machine, work: Coroutine[Any, Any, Any]) -> None:
        self._call(machine.process, machine.serve(work))

    def _have_returned(self, first: int) -> bool:
        return self._are_up_or_down() and all(
            done.done() or process.over for process, done in self._calls[first:]
        )

    def _wait(self, condition: Callable[[], object], limit_us: int) -> bool:
        """Let time pass until the condition holds, and return whether it does."""
        world = self.world
        deadline = world.now + limit_us
        while not (holds := bool(condition())) and world.now < deadline:
            world.run(min(deadline, world.next_event_at() + MS))
        if world.failure is not None:
            raise world.failure
        return holds

    def _expect(self, what: str, condition: Callable[[], object]) -> None:
        assert self._wait(condition, _HEAL_US_MAX), f"expect that {what}"

    def _finish(self, process: Process | None, work: Coroutine[Any, Any, Any]) -> None:
        self._call(process, work)
        self._expect(f"{work.__qualname__} returns", partial(self._have_returned, len(self._calls) - 1))

    def _settle(self) -> None:
        """End the pending faults, and wait for the starts, stops and requests of the bookies."""
        self._disarm()
        self._sleep(0)  # the last offline command arrives
        self._expect("no bookie hangs in its start or stop", self._are_up_or_down)
        requests = [(process, done) for process, done in self._calls if process is not self._application]
        self._expect("all requests return", lambda: all(done.done() or each.over for each, done in requests))

    def _named(self, word: str) -> list[Machine]:
        """Resolve `all`, or a position in a ledger's first ensemble, such as `A.1`."""
        name, _, position = word.partition(".")
        return self.machines if name == "all" else self._ensembles.get(name, [])[int(position) :][:1]

    def _serving(self, word: str = "all") -> list[Machine]:
        return [machine for machine in self._named(word) if machine.server is not None]

    def _existing(self, *names: str) -> list[Ledger]:
        found = map(self._ledgers.get, names or self._ledgers)
        return [ledger for ledger in found if ledger is not None and ledger.exists]

    def do_round(self, seed: str) -> None:
        """Begin a round. Its random choices do not depend on the rounds before it."""
        self.rng.seed(f"{seed}/faults")
        self.cluster.random = self.rng.random
        self.cluster.instant = self.rng.random() < 0.6
        self.world.covered["rounds"] += 1
        self.oracle.payload_bytes = PAYLOAD_BYTES
        self._clock_error_ms = 0

    def do_pause(self, delay_s: str) -> None:
        self._sleep(int(delay_s))

    def do_limit_cpu(self, word: str, share: str, duration_ms: str) -> None:
        for machine in self._serving(word):
            machine.process.limit_cpu(float(share), int(duration_ms) * MS)
            self.world.covered["CPU limited" if float(share) else "process paused"] += 1
            self._limited_until = self.world.now + int(duration_ms) * MS

    def do_stall(self, word: str, delay_ms: str) -> None:
        """Delay the flushes of these bookies, so that their write caches grow."""
        for machine in self._named(word):
            for directory in machine.server.storage.directories if machine.server else ():
                directory.thread.stalled_until = self.world.now + int(delay_ms) * MS

    def do_entry_size(self, size_bytes: str) -> None:
        """Set the size of the payloads of this round's further ledgers."""
        self.oracle.payload_bytes = int(size_bytes)

    # -- the application -----------------------------------------------------------------------------

    def do_clock(self, error_s: str) -> None:
        """Set how far the application's clock is ahead, for this round's further ledgers."""
        self._clock_error_ms = int(error_s) * 1000

    def client_now_ms(self) -> int:
        return now_ms() + self._clock_error_ms

    def do_write(self, name: str, quorums: str, digest: str, count: str, beside: str = "") -> None:
        """Create a ledger, add entries, and leave it open. It shares its directories with `beside`."""
        if name not in self._ledgers:
            counter = self.cluster.store.find("/ledgers/idgen")
            for other in self._existing(beside):
                skipped = (other.ledger_id - counter.created_children) % self.plan.layout.directories
                counter.created_children += skipped
            self._call(self._application, self._write(name, quorums, DigestType[digest], int(count)))

    async def _write(self, name: str, quorums: str, digest: DigestType, count: int, **options: Any) -> None:
        ensemble_size, write_quorum_size, ack_quorum_size = map(int, quorums.split("/"))
        self._writers[name] = writer = await self._client.create_ledger(
            ensemble_size=ensemble_size,
            write_quorum_size=write_quorum_size,
            ack_quorum_size=ack_quorum_size,
            digest_type=digest,
            custom_metadata={"created": b"%d" % self.world.now},  # so that the oracle sees a reused id
            **options,
        )
        self._ledgers[name] = ledger = self.oracle.ledgers[writer.ledger_id]
        by_id = {machine.bookie_id: machine for machine in self.machines}
        self._ensembles[name] = [by_id[each] for each in ledger.metadata.last_segment.ensemble]
        await self._add(ledger, writer, count)

    async def _add(self, ledger: Ledger, writer: LedgerWriter, count: int) -> None:
        outcomes = []
        for _ in range(count):
            outcomes.append(writer.append(ledger.payload(ledger.sent)))
            ledger.sent += 1
        for outcome in outcomes:
            self.oracle.acknowledged(ledger, await outcome)
            self.world.covered["entry acknowledged"] += 1
        for server in filter(None, (machine.server for machine in self.machines)):
            self.world.covered["write cache grown"] += any(
                each.unflushed_bytes > each.cache_policy.normal_bytes for each in server.storage.directories
            )
        degraded = any(machine.offline and ledger.held[machine.bookie_id] for machine in self.machines)
        self.world.covered["adds succeed beside an offline directory"] += degraded

    def do_add(self, name: str, count: str) -> None:
        if name in self._writers:
            self._call(self._application, self._add(self._ledgers[name], self._writers[name], int(count)))

    def do_close(self, name: str) -> None:
        if name in self._writers:
            self._call(self._application, self._writers.pop(name).close())

    def do_fence(self, name: str) -> None:
        """Begin a recovery that ends after it has fenced the bookies."""
        for ledger in self._existing(name):
            self._call(self._application, self._fence(ledger))

    async def _fence(self, ledger: Ledger) -> None:
        ledgers, key = self._client.metadata.ledgers, ledger.digester.master_key
        found = await ledgers.read(ledger.ledger_id)
        if found.value.state is MetadataState.OPEN:
            await ledgers.write(
                ledger.ledger_id, found.value.with_state(MetadataState.IN_RECOVERY), found.version
            )
            channels = map(self._probes.channel, found.value.last_segment.ensemble)
            fences = (channel.read_last(ledger.ledger_id, fence_key=key) for channel in channels)
            await asyncio.gather(*fences, return_exceptions=True)

    def do_recover(self, name: str) -> None:
        for ledger in self._existing(name):
            self._call(self._application, self._client.recover_ledger(ledger.ledger_id))

    def do_delete(self, name: str) -> None:
        for ledger in self._existing(name):
            self._call(self._application, self._client.metadata.ledgers.delete(ledger.ledger_id))

    def do_read(self, name: str) -> None:
        for ledger in self._existing(name):
            if ledger.metadata.closed:
                self._call(self._application, self._read(ledger))

    async def _read(self, ledger: Ledger) -> None:
        async with await self._client.open_ledger(ledger.ledger_id) as reader:
            if reader.last_add_confirmed >= 0:
                for entry in await reader.read(EntryId(0), reader.last_add_confirmed):
                    intact = entry.payload == ledger.payload(entry.entry_id)
                    self.oracle.require(intact, f"I2: a reader of ledger {ledger.ledger_id} gets {entry}")
                    self.world.covered["entry read by a client"] += 1

    def do_probe(self) -> None:
        """Ask the bookies that faults have hit for all that they have promised."""
        troubled = {machine for machine, _ in self.faults.affected}
        for machine in self._serving():
            for ledger in self._existing():
                if machine in troubled or ledger.hit[machine.bookie_id]:
                    self._call(self._application, self._probe(machine, ledger))

    async def _probe(self, machine: Machine, ledger: Ledger) -> list[int]:
        """Check a bookie's responses for one ledger, and return the entries that it owes and cannot serve."""
        bookie_id, server = machine.bookie_id, machine.server
        channel, owed = self._probes.channel(bookie_id), ledger.owed_by(bookie_id)
        if bookie_id in ledger.fenced and bookie_id in ledger.metadata.last_segment.ensemble:
            self.world.covered["fence tested"] += 1
            frames, _ = ledger.digester.pack_adds(ledger.ledger_id, STALE_ENTRY_ID, -1, 0, [b""])
            channel.send_adds(ledger.ledger_id, frames)
        try:
            if ledger.rotten[bookie_id] and not ledger.metadata.closed:
                await self._probe_lac(bookie_id, ledger)
            if owed and self._may_lack(machine, ledger) and self.rng.random() < 0.15:
                await self._probe_listing(bookie_id, ledger, owed)
            if ledger.suffix:  # the bookie may have entries of the deleted ledger, whatever it owes
                for entry_id, found in enumerate(
                    await channel.read_entries(ledger.ledger_id, range(ledger.sent))
                ):
                    if isinstance(found, bytes):
                        self.oracle.check_response(ledger, bookie_id, entry_id, found)
            responses = await channel.read_entries(ledger.ledger_id, owed)
        except BkctlError:  # the connection of an earlier process
            return owed
        lacking = []
        for entry_id, response in zip(owed, responses, strict=True):
            self.oracle.check_response(ledger, bookie_id, entry_id, response)
            if not isinstance(response, bytes) or not ledger.is_intact(entry_id, response):
                lacking.append(entry_id)
        if machine.server is server and not self._may_lack(machine, ledger):
            self.world.covered["sound directory serves beside a fault"] += bool(owed)
            unhit = set(lacking).intersection(ledger.owed_by(bookie_id)) - ledger.hit[bookie_id]
            self.oracle.require(
                not unhit, f"I1: {bookie_id} fails to serve {unhit} of ledger {ledger.ledger_id}"
            )
        return lacking

    async def _probe_lac(self, bookie_id: BookieId, ledger: Ledger) -> None:
        """Check the LAC of a long poll, which no digest protects."""
        with suppress(BkctlError):
            lac = (await self._probes.channel(bookie_id).long_poll(ledger.ledger_id, -1, 1)).max_lac
            self.oracle.require(
                lac is None or lac < ledger.sent,
                f"I5: {bookie_id} reports LAC {lac} of ledger {ledger.ledger_id}",
            )

    async def _probe_listing(self, bookie_id: BookieId, ledger: Ledger, owed: list[int]) -> None:
        """Check that a list of entries omits none, because autorecovery and `undo` rely on it."""
        try:
            listed = await self._probes.channel(bookie_id).list_entries(ledger.ledger_id)
        except BkctlError as error:
            self.oracle.check_response(ledger, bookie_id, owed[0], error)
        else:
            for entry_id in set(owed).difference(listed):
                self.oracle.check_response(ledger, bookie_id, entry_id, NoSuchEntryError("it is not listed"))

    def _may_lack(self, machine: Machine, ledger: Ledger) -> bool:
        directory = machine, machine.directory_of(ledger.ledger_id)
        return directory in self.faults.affected

    # -- the operator --------------------------------------------------------------------------------

    def do_flush(self, word: str) -> None:
        for machine in self._serving(word):
            self._request(machine, _may_fail(machine.server.flush()))

    def do_gc(self, word: str) -> None:
        for machine in self._serving(word):
            self._collected.add(machine)
            self._request(machine, machine.server.collector.run_now(force=True))

    def do_sweep(self, word: str) -> None:
        """Run periodic collections before and after a grace period. They do not wait for a compaction."""

        async def collect(server: BookieServer) -> None:
            await server.collector.collect()
            periods = server.bookie.removals.deleted
            periods.end(periods.oldest_first())
            await server.collector.collect()

        for machine in self._serving(word):
            self._collected.add(machine)
            self._request(machine, collect(machine.server))

    def do_scrub(self, word: str) -> None:
        for machine in self._serving(word):
            self._request(machine, self._scrub(machine))

    async def _scrub(self, machine: Machine) -> None:
        """Run a pass. It must find all corruption that preceded it, so the round's end does not repeat it."""
        corruptions, scrubber = self.faults.unscrubbed[machine], machine.server.scrubber
        passes = scrubber.status().passes
        await machine.scrub()
        undisturbed = self.faults.is_sound(machine)
        if (
            undisturbed
            and scrubber.status().passes > passes
            and self.faults.unscrubbed[machine] == corruptions
        ):
            del self.faults.unscrubbed[machine]

    def do_check(self, word: str) -> None:
        machines = self._serving(word)
        for machine in machines:
            machine.check_disks()
        for machine in machines:
            self._wait(lambda machine=machine: machine.offline, _NOTICE_US)

    def do_replace(self, word: str) -> None:
        """Give each offline directory an empty disk, and bring it online."""
        for machine in self._serving(word):
            for number in machine.offline if not machine.replacing else ():
                self.faults.replace(machine, number)
                self._request(machine, self._bring_online(machine, number, keep_data=False))

    def do_reattach(self, word: str) -> None:
        """Bring each offline directory online with its stale disk."""
        for machine in self._serving(word):
            for number in machine.offline:
                self.faults.reappear(machine, number, 0.9)
                self._request(machine, self._bring_online(machine, number, keep_data=True))

    async def _bring_online(self, machine: Machine, number: int, *, keep_data: bool) -> None:
        self.faults.failed.add((machine, number))
        self.faults.unscrubbed[machine] += keep_data  # the index may be from another time than the logs
        await machine.bring_online(number, keep_data=keep_data)
        self.world.covered[f"directory online with {'its old' if keep_data else 'an empty'} disk"] += 1

    def do_stop(self, word: str) -> None:
        for machine in self._serving(word):
            self._call(machine.process, machine.stop())

    def do_start(self) -> None:
        for machine in self.machines:
            self._start(machine, accept_missing=self.rng.random() < 0.7)

    def _start(self, machine: Machine, *, accept_missing: bool = True) -> None:
        """Start a bookie. It gets an option only if a disk has failed, or is about to."""
        needed = bool(self.faults.failed_numbers(machine) or machine.traps)
        machine.start(partial(self._check_start, machine), accept_missing=accept_missing and needed)

    def _check_start(self, machine: Machine) -> None:
        """Check that crashes and faithful copies cause no false alarm."""
        if machine.server is not None:
            self.faults.unnoticed.discard(machine)
        if machine in self.faults.renewed:  # a disk that was replaced need not serve again
            self.faults.failed.update((machine, number) for number in machine.offline)
        if self.faults.is_sound(machine):
            explained = machine in self._collected or self.faults.store_restored
            ids = [ledger.ledger_id for ledger in self._existing() if not (explained and ledger.returned)]
            alarm = machine.refusal or machine.offline or list(filter(machine.is_in_limbo, ids))
            self.oracle.require(not alarm, f"expect that {machine.name} starts without an alarm: {alarm}")
            self.world.covered["start without a false alarm"] += 1

    def _stop_autorecovery(self) -> None:
        if self._autorecovery is not None:
            self._autorecovery.kill()
            self._autorecovery = None

    def do_autorecovery(self) -> None:
        if self._autorecovery is None:
            settings = BookieSettings(metadata_uri=URI, lost_bookie_delay_s=0, open_ledger_grace_ms=_GRACE_MS)
            self._autorecovery = Process(self.cluster, "autorecovery")
            self._autorecovery.call(
                run_autorecovery(settings, BookieId("worker:3181"), AutorecoveryMetrics(60))
            )

    def do_evacuate(self, word: str, name: str) -> None:
        """Check that the replicas of an offline directory move to a spare bookie without an operator."""
        for machine in self._named(word):
            for ledger in self._existing(name):
                self._disarm()
                self._expect("all calls return", partial(self._have_returned, 0))
                number, metadata = machine.directory_of(ledger.ledger_id), ledger.metadata
                spare = len(self._serving()) == len(self.machines) > metadata.ensemble_size
                alone = self.faults.failed == {(machine, number)} and not self.faults.unreadable
                redundant = metadata.ack_quorum_size > 1 and not any(ledger.hit.values())
                if (
                    spare
                    and alone
                    and redundant
                    and number in machine.offline
                    and ledger.owed_by(machine.bookie_id)
                ):
                    self.do_autorecovery()
                    self._expect(
                        f"autorecovery moves ledger {ledger.ledger_id} off {machine.name}",
                        lambda ledger=ledger, machine=machine: not ledger.owed_by(machine.bookie_id),
                    )
                    self.world.covered["ledger moved off an offline directory"] += 1

    # -- faults --------------------------------------------------------------------------------------

    def _inject(
        self, machine: Machine, kind: str, when: tuple[str, ...], fault: Callable[[], object]
    ) -> None:
        """Call `fault` now, or in the phase of `when`. It returns False if it finds nothing to hit."""

        def strike() -> None:
            phases = [phase for phase in Phase if machine.is_in(phase)]
            if fault() is not False:
                self.world.log(machine.name, f"suffers: {kind} {' '.join(phases)}")
                self.world.covered[kind] += 1
                self.world.covered.update(f"{kind} during {phase}" for phase in phases)

        if when:
            machine.set_trap(Phase(when[0]), int(when[1]), strike)
        else:
            strike()

    def do_rot(self, word: str, name: str, entry: str, field: str, *when: str) -> None:
        for machine in self._named(word):
            for ledger in self._existing(name):
                if held := sorted(ledger.held[machine.bookie_id]):
                    rot = partial(self.faults.rot, machine, ledger, held[int(entry) % len(held)], field)
                    self._inject(machine, "bad sector" if field == "sector" else "bit rot", when, rot)

    def do_fail(self, word: str, name: str, how: str, *when: str) -> None:
        """Let the directory of a ledger fail. With `offline`, the operator takes it offline."""
        for machine in self._named(word) if self.plan.layout.directories > 1 else ():
            for ledger in self._existing(name):
                number = machine.directory_of(ledger.ledger_id)
                if how == "offline":
                    self._inject(
                        machine, "offline command", when, partial(self._take_offline, machine, number)
                    )
                else:
                    self._inject(
                        machine, "failed disk", when, partial(self.faults.fail, machine, number, how)
                    )

    def _take_offline(self, machine: Machine, number: int) -> bool:
        """Send the command as a request, so that it never interrupts the bookie's own code."""

        def arrive() -> None:
            if machine.server is not None:
                self.faults.failed.add((machine, number))
                self._request(
                    machine, _may_fail(machine.server.directory_manager.take_offline(number, "a simulation"))
                )
                self._offline_commands.append(self._calls[-1])

        self.world.after(0, arrive)
        return machine.server is not None

    def do_reappear(self, word: str, name: str = "") -> None:
        """Mount the stale disks of a ledger's directory again, or else most of the machine's stale disks."""
        for machine in self._named(word):
            state = "stopped" if machine.process is None else "running"
            chosen = [machine.directory_of(ledger.ledger_id) for ledger in self._existing(name)]
            for number in chosen or range(self.plan.layout.directories):
                reappeared = self.faults.reappear(machine, number, 1 if chosen else 0.6)
                self.world.covered[f"stale disk reappears in a {state} bookie"] += reappeared

    def do_crash(self, word: str, how: str, *when: str) -> None:
        """Crash by a `kill` or a `power` loss. After a `tear`, any of the unsynced pages survive."""
        for machine in self._named(word):
            loss = self.rng.choice(list(Loss)) if how != "kill" else None
            self._inject(machine, "crash", when, partial(machine.crash, loss, tear=how == "tear"))

    # -- the end of a round --------------------------------------------------------------------------

    def do_heal(self) -> None:
        """End the faults, replace the failed disks, and check that every replica returns that can."""
        self._disarm()
        self.cluster.instant = True
        for name in list(self._writers):
            self.do_close(name)
        self._start_all()
        self._sleep(0)  # the last offline command arrives
        self._expect(
            "the offline commands return",
            lambda: all(done.done() or process.over for process, done in self._offline_commands),
        )
        for machine in self.machines:
            self._replace_disks(machine)
        self._expect("all calls return", partial(self._have_returned, 0))
        self._stop_autorecovery()
        for ledger in self._existing():
            for machine in self.machines:
                if self.faults.may_have_destroyed(machine, ledger):
                    ledger.hit[machine.bookie_id].update(range(ledger.sent))
                lost = self.faults.faulty(machine, ledger) - ledger.hit[machine.bookie_id]
                assert not lost, (
                    f"I1: {machine.name} has lost {lost} of ledger {ledger.ledger_id}, but no disk has"
                )
        self._scrub_corrupt_bookies()
        lost = [ledger for ledger in self._existing() if not self._is_restored(ledger)]
        for ledger in lost:
            self.world.covered["ledger with a lost entry or end"] += 1
            for machine in self.machines:
                self._check_kept(machine, ledger)
        self._end_round(lost)

    def _disarm(self) -> None:
        if self._limited_until > self.world.now:
            self.world.run(self._limited_until)
        for machine in self.machines:
            machine.traps.clear()
        for volume in self.mounts.values():
            if volume.failure is Failure.SYNC:
                volume.failure = None

    def _start_all(self) -> None:
        self._expect("no bookie hangs in its start or stop", self._are_up_or_down)
        for machine in self.machines:
            self._start(machine)
        self._expect("no bookie hangs in its start", self._are_up_or_down)

    def _correct_mounts(self, machine: Machine) -> None:
        """Follow either advice of a bookie that has rejected its former disks."""
        self.world.covered["replaced disk rejected"] += 1
        failed = self.faults.failed_numbers(machine)
        assert failed or "mount the right disks" in str(machine.refusal), f"expect advice: {machine.refusal}"
        if failed or self.rng.random() < 0.5:
            self.faults.mount_renewed(machine)
            self._start(machine)
        else:
            machine.start(partial(self._check_start, machine), integrity_checking=True, accept_empty=True)
        self._expect("no bookie hangs in its start", self._are_up_or_down)

    def _are_up_or_down(self) -> bool:
        return all((machine.server is None) == (machine.process is None) for machine in self.machines)

    def _replace_disks(self, machine: Machine) -> None:
        """Replace the disks online. Only a bookie in which every directory has failed may need a restart."""
        if machine in self.faults.renewed and machine.refusal:
            self._correct_mounts(machine)
        failed = self.faults.failed_numbers(machine)
        if len(failed) == self.plan.layout.directories:
            self.world.covered["every directory of a bookie has failed"] += 1
            machine.crash(None)
            for number in failed:
                self.faults.replace(machine, number)
            machine.start(integrity_checking=True, accept_empty=True, accept_missing=True)
            self._expect("no bookie hangs in its start", self._are_up_or_down)
        assert machine.server is not None, f"expect that {machine.name} runs: {machine.refusal}"
        if not failed and not machine.offline:
            return
        self._expect(f"{machine.name} ends its replacement", lambda: not machine.replacing)
        machine.check_disks()
        self._expect(
            f"{machine.name} takes its failed directories offline",
            lambda: set(self.faults.broken(machine)) <= set(machine.offline),
        )
        self._expect(f"{machine.name} stays writable", lambda: not machine.server.view.read_only_reasons)
        for number in machine.offline:
            assert number in failed, f"expect that the sound directory {number} of {machine.name} is online"
            self.faults.replace(machine, number)
            for delay_s in _DELAYS_S[:3]:  # the command may be refused while another change is being recorded
                self._finish(machine.process, self._bring_online(machine, number, keep_data=False))
                if number not in machine.offline:
                    break
                self._sleep(delay_s)
        assert not machine.offline, f"expect that {machine.name} accepts its new disks"
        self._expect(f"{machine.name} is writable", lambda: not machine.server.view.read_only_reasons)

    def _scrub_corrupt_bookies(self) -> None:
        for machine in self.machines:
            if self.faults.unscrubbed[machine]:
                self._finish(machine.process, machine.scrub())

    def _is_restored(self, ledger: Ledger) -> bool:
        """Wait until every replica is back, except those of doomed entries. Return whether all are."""
        hit = [
            machine
            for machine in self.machines
            if ledger.hit[machine.bookie_id] or self._may_lack(machine, ledger)
        ]
        if self.faults.store_restored:  # a bookie that has lost any directory then distrusts all open ledgers
            hit += [each for each in self.machines if each not in hit and not self.faults.is_sound(each)]
        if any(self._may_retain(machine, ledger) for machine in hit):
            self.world.covered["ledger retained by a bookie that owes entries"] += 1
            return False
        doomed = {entry_id for entry_id in range(ledger.sent) if ledger.is_doomed(entry_id)}
        for delay_s in _DELAYS_S:
            if not ledger.metadata.closed:
                self._finish(self._application, self._client.recover_ledger(ledger.ledger_id))
            if ledger.metadata.closed:
                break
            # With an ack quorum of one, a recovery needs a definite response from every bookie.
            if hit and (doomed or len(hit) > 1 or ledger.metadata.ack_quorum_size == 1):
                self.world.covered["ledger cannot be recovered"] += 1
                return False
            self._sleep(delay_s)
        assert ledger.metadata.closed, f"I14: ledger {ledger.ledger_id} cannot be recovered"
        for machine in hit:
            self._await_replicas(machine, ledger, doomed)
        return doomed.isdisjoint(range(ledger.metadata.last_entry_id + 1))

    def _may_retain(self, machine: Machine, ledger: Ledger) -> bool:
        """Return whether a bookie retains the id, and has cause to. Only an operator then ends that."""
        retained = machine.server.storage.directory_for(ledger.ledger_id).retained.get(ledger.ledger_id)
        if retained is None:
            return False
        is_identified = is_from_metadata(retained.identity) and retained.identity != MIXED
        is_needless = is_identified and machine.bookie_id in ledger.returned_while_offline
        assert not is_needless, f"I19: {machine.name} retains ledger {ledger.ledger_id}, although it knows it"
        if not ledger.owed_by(machine.bookie_id):
            return False
        return bool(ledger.suffix) or (ledger.returned and not is_identified)

    def _await_replicas(self, machine: Machine, ledger: Ledger, doomed: set[int]) -> None:
        """Wait for the repairs. Only then read the entries, because a read would trigger a repair itself."""
        has_lost = not doomed.isdisjoint(range(ledger.metadata.last_entry_id + 1))
        for delay_s in _DELAYS_S:
            lacking = self.faults.faulty(machine, ledger) - doomed
            if not lacking and (has_lost or not machine.is_in_limbo(ledger.ledger_id)):
                break
            self._sleep(delay_s)
        else:
            what = f"entries {lacking}" if lacking else "the limbo"
            raise AssertionError(f"I19: {machine.name} never repairs {what} of ledger {ledger.ledger_id}")
        self._finish(self._application, self._check_served(machine, ledger, doomed))
        self.world.covered["replica restored"] += len(ledger.hit[machine.bookie_id] - doomed)

    async def _check_served(self, machine: Machine, ledger: Ledger, doomed: set[int]) -> None:
        lacking = set(await self._probe(machine, ledger)) - doomed
        message = (
            f"I1: {machine.name} does not serve the repaired entries {lacking} of ledger {ledger.ledger_id}"
        )
        self.oracle.require(not lacking, message)

    def _sleep(self, delay_s: float) -> None:
        self.world.run(self.world.now + int(delay_s * S))

    def _collect(self, machine: Machine) -> None:
        self._finish(machine.process, machine.collect())

    def _check_kept(self, machine: Machine, ledger: Ledger) -> None:
        """Check that a bookie keeps the corrupt replicas that it cannot repair, and reports them."""
        if (machine, machine.directory_of(ledger.ledger_id)) in self.faults.failed:
            return
        if (machine, machine.directory_of(ledger.ledger_id)) in self.faults.outdated:
            self._collect(machine)
            deleted = self.faults.deleted_since_rollback(machine, ledger)
            assert not deleted, f"I21: {machine.name} has deleted {deleted} of ledger {ledger.ledger_id}"
        elif faulty := self.faults.faulty(machine, ledger):
            self._collect(machine)
            for entry_id in faulty:
                self.world.covered["corrupt replica kept"] += 1
                assert self.faults.stored(machine, ledger, entry_id) is not None, (
                    f"I21: {machine.name} has deleted entry {entry_id} of ledger {ledger.ledger_id}"
                )
            self._expect(
                f"{machine.name} reports entries {faulty} of ledger {ledger.ledger_id}",
                lambda: self.faults.faulty(machine, ledger) <= machine.unrepaired(ledger.ledger_id),
            )

    def _end_round(self, lost: list[Ledger]) -> None:
        """Keep one ledger for the next round, and check that the corrupt logs are reclaimed."""
        kept = [ledger for ledger in self._existing("A") if ledger not in lost and not ledger.returned]
        for ledger in self._existing():
            if ledger not in kept:
                self._finish(self._application, self._client.metadata.ledgers.delete(ledger.ledger_id))
        for machine in self.machines:
            if self.faults.store_restored:
                self._finish(machine.process, machine.release_retained())
            # A recovery or a replay writes entries again. A corrupt record that they supersede is garbage.
            self._await_reclaim(machine, [ledger for ledger in kept if ledger.recovered or machine.replayed])
            machine.replayed = False
        self._ledgers = {"P": kept[0]} if kept else {}
        self._writers = {}  # a ledger that was still being created at the end of the faults has one
        self._ensembles, self._calls, self._offline_commands = {}, [], []
        self.faults.end_round()
        self._collected.clear()
        for ledger in kept:
            ledger.hit.clear()

    def _await_reclaim(self, machine: Machine, excused: list[Ledger]) -> None:
        corrupt_logs = partial(self.faults.corrupt_logs, machine, excused)
        self.world.covered["corrupt log reclaimed"] += len(corrupt_logs())
        for delay_s in _DELAYS_S:
            if not corrupt_logs():
                return
            self._finish(machine.process, machine.release_retained())
            self._sleep(delay_s)
            self._collect(machine)
        assert not corrupt_logs(), f"expect that the corrupt logs are reclaimed: {corrupt_logs()}"


async def _may_fail(work: Coroutine[Any, Any, None]) -> None:
    with suppress(OSError, CorruptDataError):
        await work
