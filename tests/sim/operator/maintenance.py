"""Simulations in which operators take replicas out of service, beside live writers and each other.

Three more invariants hold here. No permitted operation makes an acknowledged entry unreadable or ends a
writer (I24), every possible repair finishes (I25), and a bookie receives the entries that it has missed
(I15). A fault excuses the operations that were checked before it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple
from unittest.mock import patch

from bkctl.admin.rpc.stats import directory_message
from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import BkctlError, BookieHandleNotAvailableError
from bkctl.formats.maintenance import decode_state
from bkctl.metadata.generations import timeline_path
from bkctl.operations import BookKeeperAdmin
from bkctl.operations.bookies import directories, maintenance, rolling_restart, stop_check
from bkctl.operations.bookies.stop_check import check_stop
from bkctl.server.directories.slot import SlotState
from bkctl.types import BookieId
from tests.sim.operator.bookie import SimBookie
from tests.sim.operator.oracle import Ledger
from tests.sim.operator.plans import Step
from tests.sim.operator.processes import Process
from tests.sim.operator.simulation import Simulation
from tests.sim.world import MS, S

_ADD_INTERVAL_S = 1.0
_POLL_S = 0.05
_BOOKIE_TIMEOUT_S = 60  # longer than any restart, and than any hold
_COMMANDS_US_MAX = 600 * S
_REPAIR_US_MAX = 400 * S  # more than a worker's longest back-off


class _Checked(NamedTuple):
    """The number of faults and of acknowledged entries when a stop check began."""

    faults: int
    acknowledged: dict[str, int]


class MaintenanceSimulation(Simulation):
    grace_s = 5.0
    check_interval_s = 0  # no repair may depend on a periodic check
    ledger_directories = 2

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._faults = 0
        self._has_missed_adds = False
        self._checks: dict[object, _Checked] = {}  # the last one of each command
        self._streaming: set[str] = set()
        self._remote: list[Process] = []  # these outlive the commands that started them
        self._delays_s: dict[object, tuple[float, float]] = {}  # of each rolling restart's first bookie

    def run(self) -> None:
        with (
            patch.object(stop_check, "check_stop", self._check_stop),
            patch.object(maintenance, "check_stop", self._check_stop),
            patch.object(BookKeeperAdmin, "_take_offline", self._offline_request),
            patch.multiple(rolling_restart, run_command=self._run_command, has_exited=self._has_exited),
        ):
            super().run()

    def _with_admin(self, name: str, work: Callable[[BookKeeperAdmin], Awaitable[Any]]) -> None:
        async def run(client: BookKeeper) -> None:
            await work(BookKeeperAdmin.from_client(client))

        self._with_client(name, run)

    def _bookie(self, bookie_id: str) -> SimBookie:
        return self._bookies(bookie_id.partition(":")[0])[0]

    def do_wait(self) -> None:
        self.do_release()
        self._wait(self._commands, _COMMANDS_US_MAX)
        self._wait(self._remote, _COMMANDS_US_MAX)

    # -- writers -------------------------------------------------------------------------------------

    def do_stream(self, name: str, quorums: str) -> None:
        """Create a ledger, and add entries until `close` or `abandon`."""
        self.do_write(name, quorums, "1")
        self._wait(self._started)
        self._started = []
        if name in self._writers:
            self._streaming.add(name)
            self._writers[name][0].call(self._stream(name))

    async def _stream(self, name: str) -> None:
        try:
            while name in self._streaming:
                await self._add(self.oracle.ledgers[name], self._writers[name][1], 1)
                await asyncio.sleep(_ADD_INTERVAL_S)
        except BkctlError as error:
            if not self._faults and name in self._streaming:
                raise AssertionError(f"I24: the writer of {name} has ended: {error}") from error

    def do_close(self, name: str) -> None:
        """Close the ledger and exit, so that the writer sends no missed entries afterwards."""
        self._streaming.discard(name)
        if name in self._writers and not self._writers[name][0].over:
            self._writers[name][0].call(self._close(name))
            self._started.append(self._writers[name][0])

    async def _close(self, name: str) -> None:
        process, writer = self._writers[name]
        with suppress(BkctlError):
            await writer.close()
        self.world.after(0, process.kill)

    def do_exit(self, name: str) -> None:
        """Close the writer's client and exit, which leaves the ledger open."""
        self._streaming.discard(name)
        if name in self._writers and not (process := self._writers[name][0]).over:
            self._call(process, self._exit(name))

    async def _exit(self, name: str) -> None:
        await self._clients[name].close()
        self.world.after(0, self._writers[name][0].kill)

    def do_recover(self, name: str) -> None:
        self._streaming.discard(name)  # its writer is fenced
        super().do_recover(name)

    # -- restarts ------------------------------------------------------------------------------------

    def do_reserve(self, word: str) -> None:
        for bookie in self._bookies(word):
            self._with_admin("reserve", partial(BookKeeperAdmin.start_maintenance, bookies=bookie.bookie_id))

    def do_maintain(self, word: str, down_ms: str) -> None:
        """Start a maintenance, restart the bookie by hand, and end the maintenance."""

        async def maintain(bookie: SimBookie, admin: BookKeeperAdmin) -> None:
            granted = await admin.start_maintenance(bookie.bookie_id)
            self.world.covered[f"maintenance {'granted' if granted else 'refused'}"] += 1
            if granted:
                await _finished(self._start_restart(bookie, 0, int(down_ms) / 1000))
                await admin.stop_maintenance(bookie.bookie_id)

        for bookie in self._bookies(word):
            self._with_admin("maintain", partial(maintain, bookie))

    def do_roll(self, prepare_ms: str, down_ms: str, mode: str = "resume") -> None:
        """Restart all bookies, as `cluster rolling-restart` does. The times apply to the first bookie."""

        async def roll(admin: BookKeeperAdmin) -> None:
            self._delays_s[asyncio.get_running_loop()] = int(prepare_ms) / 1000, int(down_ms) / 1000
            plan = await admin.plan_rolling_restart("restart {bookie}", start_over=mode == "start-over")
            result = await admin.rolling_restart(plan, bookie_timeout_s=_BOOKIE_TIMEOUT_S, pause_s=0.1)
            self.world.log("operator", f"the rolling restart ends: {result.error}")
            self.world.covered[f"rolling restart {'finished' if result.is_finished else 'stopped'}"] += 1

        self._with_admin("roll", roll)

    async def _run_command(
        self, words: Sequence[str], _timeout_s: float, _progress: Any, on_start: Any, _environment: object
    ) -> None:
        delays_s = self._delays_s.pop(asyncio.get_running_loop(), (0, 1.2 * _ADD_INTERVAL_S))
        remote = self._start_restart(self._bookie(words[1]), *delays_s)
        await on_start(str(self._remote.index(remote)))
        await _finished(remote)

    def _has_exited(self, process: str) -> bool:
        return bool(process) and not self._remote[int(process)].busy

    def _start_restart(self, bookie: SimBookie, prepare_s: float, down_s: float) -> Process:
        checked = self._checks[asyncio.get_running_loop()]

        async def restart() -> None:
            await asyncio.sleep(prepare_s)
            self._check_removal(bookie, checked)
            self.world.after(0, bookie.crash)
            await asyncio.sleep(down_s)
            bookie.retired |= self.machines.store.find(f"/ledgers/cookies/{bookie.bookie_id}") is None
            while bookie.server is None and not bookie.retired:
                self.world.after(0, bookie.start)
                await asyncio.sleep(_POLL_S)

        self._remote.append(remote := Process(self.machines, f"restart {bookie.name}"))
        remote.call(restart())
        return remote

    # -- directories ---------------------------------------------------------------------------------

    def _directories(self, word: str, name: str) -> list[tuple[SimBookie, int]]:
        """Return the running bookies of `word`, each with the position of the ledger's directory."""
        ledger = self._ledger(name)
        running = [bookie for bookie in self._bookies(word) if bookie.server is not None]
        return [(bookie, ledger.ledger_id % self.ledger_directories) for bookie in running] if ledger else []

    def do_offline(self, word: str, name: str) -> None:
        for bookie, number in self._directories(word, name):
            named = {"bookie_id": bookie.bookie_id, "path": bookie.settings.ledger_directories[number]}
            self._with_admin("offline", partial(BookKeeperAdmin.take_directory_offline, **named))

    async def _offline_request(self, bookie_id: str, path: str, _reason: str, *, dry_run: bool) -> Any:
        """Replace the admin call. The bookie handles it after a delay, even if its sender is killed."""
        bookie, checked = self._bookie(bookie_id), self._checks.get(asyncio.get_running_loop())
        server, process, number = (
            bookie.server,
            bookie.process,
            bookie.settings.ledger_directories.index(path),
        )

        async def handle() -> None:
            await asyncio.sleep(self.machines.random() * 0.2)
            if checked is not None:
                self._check_removal(bookie, checked, number)
            await self._take_offline(bookie, number)

        if server is not None and not dry_run:
            process.call(handle())
            await _finished(process)
        if server is None or process.over:
            raise BookieHandleNotAvailableError(f"{bookie_id} does not respond")
        return directories.decode_directory(directory_message(server, number))

    async def _take_offline(self, bookie: SimBookie, number: int) -> None:
        for ledger in self.oracle.ledgers.values():
            if ledger.ledger_id % self.ledger_directories == number:
                self.oracle.fault(bookie, ledger, range(ledger.sent))
        await bookie.server.directory_manager.take_offline(number, "simulated")
        self.world.covered["directory offline"] += 1

    # -- faults --------------------------------------------------------------------------------------

    def do_lose(self, word: str) -> None:
        self._faults += 1
        super().do_lose(word)

    def do_partition(self, word: str, name: str) -> None:
        """Partition a bookie from the writer of a ledger and from recoveries, but from nothing else."""
        for bookie in self._bookies(word):
            self._fault("bookie partitioned")
            self.machines.partitions |= {frozenset((bookie.name, n)) for n in (f"writer {name}", "recover")}

    def do_heal(self) -> None:
        self.machines.heal()

    def do_crash(self, word: str) -> None:
        self._fault("bookie crashed")
        super().do_crash(word)

    def do_delay(self, seconds: str) -> None:
        """Set the recovery delay."""
        self._with_client(
            "delay", lambda client: client.metadata.underreplication.set_lost_bookie_delay(int(seconds))
        )

    def do_kill_autorecovery(self) -> None:
        for process in self.machines.processes:
            if process.name == "autorecovery":
                process.kill()

    def _fault(self, what: str) -> None:
        self._faults += 1
        self._has_missed_adds = True
        self.world.covered[what] += 1

    def do_fail_disk(self, word: str, name: str) -> None:
        for bookie, number in self._directories(word, name):
            self._faults += 1
            bookie.process.call(self._take_offline(bookie, number))
            self._wait([bookie.process])
            self._faults += 1  # a check that began meanwhile has counted on the directory too

    def do_retain(self, word: str, name: str) -> None:
        """Make a bookie reject a ledger, by deleting it while its directory is offline, and undoing that."""
        self._run(Step("wait"))
        for bookie, number in self._directories(word, name):
            self._run(Step("fail_disk", (bookie.name, name)))
            self._run(Step("delete", (name,)))
            bookie.process.call(
                bookie.server.directory_manager.bring_online(number, keep_data=True, force=True)
            )
            self._wait([bookie.process])
            self.world.covered["ledger retained"] += bookie.server.guard.history.retained.size
            self._run(Step("undo", ("delete",)))

    # -- invariants ----------------------------------------------------------------------------------

    async def _check_stop(self, *arguments: Any, **named: Any) -> Any:
        self._checks[asyncio.get_running_loop()] = _Checked(self._faults, self.oracle.acknowledged_now())
        return await check_stop(*arguments, **named)

    def _serves(self, bookie: SimBookie, ledger: Ledger) -> bool:
        if (server := bookie._listening) is None:
            return False
        slot = server.directories.slots[ledger.ledger_id % len(server.directories.slots)]
        serves = slot.state in (SlotState.ONLINE, SlotState.RESTORING)
        return serves and ledger.ledger_id not in slot.storage.retained

    def _sources(self, ledger: Ledger, entry_id: int) -> set[BookieId]:
        """Return the bookies from which a reader can get the entry now."""
        serving = (b for b in ledger.write_set(entry_id) if self._serves(self._bookie(b), ledger))
        return {bookie_id for bookie_id in serving if self.oracle.has(bookie_id, ledger, entry_id)}

    def _existing(self) -> list[Ledger]:
        return [ledger for ledger in self.oracle.ledgers.values() if ledger.exists and ledger.protected]

    def _check_removal(self, bookie: SimBookie, checked: _Checked, number: int | None = None) -> None:
        """Check a permitted operation that now takes a bookie, or one directory, out of service."""
        self.world.log(bookie.name, "stops" if number is None else f"takes directory {number} offline")
        for ledger in self._existing() if checked.faults == self._faults else ():
            if number in (None, ledger.ledger_id % self.ledger_directories):
                # With an ack quorum of one, an entry that follows the check may have a single replica.
                single = ledger.metadata.ack_quorum_size == 1
                for entry_id in range(checked.acknowledged[ledger.name] if single else ledger.acknowledged):
                    assert self._sources(ledger, entry_id) != {bookie.bookie_id}, (
                        f"I24: entry {entry_id} of {ledger.name} is unreadable without {bookie.name}"
                    )

    def _reserved(self) -> set[BookieId]:
        node = self.machines.store.find(f"{timeline_path('/ledgers')}/maintenance")
        return {each.bookie_id for each in decode_state(node.data).reservations} if node else set()

    def _possible_repair(self) -> str:
        """Describe a missing replica that autorecovery can restore, or return ""."""
        reserved = self._reserved()
        for ledger in self._existing():
            metadata = ledger.metadata
            serving = {bookie.bookie_id for bookie in self.bookies if self._serves(bookie, ledger)}
            writable = {b for b in serving if self.machines.store.find(f"/ledgers/available/{b}")}
            sources = [self._sources(ledger, entry_id) for entry_id in range(ledger.acknowledged)]
            down = sum(bookie_id not in serving for bookie_id in metadata.last_segment.ensemble)
            if not all(sources) or (not metadata.closed and down >= metadata.ack_quorum_size):
                continue  # entries or the end are lost, and only an operator can accept that
            # The last entries of an unclosed ledger are beyond the LAC, and its recovery writes them again.
            for entry_id, found in enumerate(sources if metadata.closed else sources[:-4]):
                ensemble = set(metadata.segment_at(entry_id).ensemble)
                replaceable = len(writable - reserved - ensemble) >= len(ensemble - writable)
                for bookie_id in sorted(set(ledger.write_set(entry_id)) - found):
                    if bookie_id in serving:  # it has missed the entry
                        is_due = bookie_id in writable - reserved
                    else:
                        is_due = replaceable and not (
                            bookie_id in reserved and self._bookie(bookie_id).retired
                        )
                    if is_due:
                        invariant = "I15" if bookie_id in serving else "I25"
                        return f"{invariant}: {bookie_id} lacks entry {entry_id} of {ledger.name}"
        return ""

    def _await_repairs(self) -> None:
        deadline = self.world.now + _REPAIR_US_MAX
        self.world.covered["repair awaited"] += bool(self._possible_repair())
        while missing := self._possible_repair():
            assert self.world.now < deadline, missing
            if not any(
                process.name == "autorecovery" and process.busy and not process.over
                for process in self.machines.processes
            ):
                self.do_autorecovery()
            self.world.run(self.world.now + 1000 * MS)

    def _end(self) -> None:
        self.machines.lost_replies = 0
        self._run(Step("wait"))
        if self._has_missed_adds:
            self.do_heal()
            self._run(Step("start"))
        hanging = [command.name for command in self._commands if command.busy and not command.over]
        assert not hanging, f"I14: {hanging[0]} hangs"
        self.world.run(self.world.now + int(1.2 * _ADD_INTERVAL_S * S))  # each writer meets the last change
        for name in sorted(self._streaming):
            self._run(Step("close", (name,)))
        self.machines.instant = True
        self._await_repairs()
        if self._reserved():
            self._with_admin("end maintenance", lambda admin: admin.stop_maintenance(None))
            self.do_wait()
            self._await_repairs()
        for ledger in self._existing() if self._has_missed_adds else ():
            self._run(Step("recover", (ledger.name,)))
            self._await_repairs()
        super()._end()

    def _can_accept_loss(self) -> bool:
        """Return False while a directory is offline, because its entries may come back."""
        return super()._can_accept_loss() and not self.world.covered["directory offline"]


async def _finished(process: Process) -> None:
    while process.busy and not process.over:
        await asyncio.sleep(_POLL_S)
