"""The simulated writer and recoverers, which use the production client. Readers are in `reader`.

Each program is a process with its own event loop, metadata session and channels. It reports the results of
its calls to the oracle.
"""

import asyncio
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from typing import Any

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.recovery import RecoveryReport
from bkctl.client.settings import ClientSettings
from bkctl.client.writer_adv import LedgerWriterAdv
from bkctl.errors import (
    BkctlError,
    BookieHandleNotAvailableError,
    DuplicateEntryIdError,
    LedgerClosedError,
    RequestTimeoutError,
    UnexpectedConditionError,
)
from bkctl.formats.request_v2 import RECOVERY_ADD, frames_in
from bkctl.quorum.add_pipeline import WriterState
from bkctl.quorum.lac import NEGATIVE
from bkctl.quorum.pending import entries_in
from bkctl.quorum.recovery import RecoveryState
from bkctl.types import BookieId
from tests.sim import coverage
from tests.sim.cluster import LEDGER_ID, PASSWORD, Cluster
from tests.sim.event_loop import SimLoop
from tests.sim.metadata_node import SimTree, store_of
from tests.sim.oracle import describe_missing
from tests.sim.watching import PARTIES, Parties, WatchedWriter, WatchedWriterAdv
from tests.sim.world import MS

_NEVER_MS = 1_000_000


class Program:
    """A client process. While it is suspended, it queues its input. After `kill`, it does no I/O."""

    timeout = "request_timeout_us"  # the name of its setting, where 0 selects the common timeout
    clock_rate = 1  # see SimLoop

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster = cluster
        self.world = cluster.world
        self.name = name
        self.stopped = False
        self.busy = 0  # calls that have not returned
        self._first_sent_at: dict[BookieId, int] = {}  # when a bookie was first sent an add
        self.loop = SimLoop(self.world, self.clock_rate)
        self.loop.stepped = self.stepped
        cluster.programs.append(self)
        self.settings = self._settings()
        with self.loop.running():
            self.store = store_of(self._session())
            self.client = BookKeeper(
                self.store, cluster.carrier.pool(self), self.settings, shuffle=cluster.shuffle
            )

    def _settings(self) -> ClientSettings:
        settings = self.cluster.settings
        timeout_ms = max(1, (getattr(settings, self.timeout) or settings.request_timeout_us) // MS)
        return ClientSettings(
            connect_timeout_ms=timeout_ms,
            add_timeout_ms=timeout_ms,
            read_timeout_ms=timeout_ms,
            speculative_read_timeout_ms=max(1, settings.speculative_us // MS),
            delay_ensemble_change=settings.delay_change,
            explicit_lac_interval_ms=_NEVER_MS,  # only the plan triggers explicit LACs
            recovery_window_entries=settings.window_entries,
            allow_shared_hosts=True,  # each bookie is a host, and lookups would shift every recorded seed
        )

    def _session(self) -> SimTree:
        """Create the program's metadata session."""
        return SimTree(self.cluster, self.loop)

    @property
    def alive(self) -> bool:
        return not self.loop.over

    def kill(self) -> None:
        if self.alive:
            self.world.log(self.name, "is killed")
            self.loop.end()
            self.cluster.carrier.killed(self)

    def stop(self) -> None:
        if not self.stopped:
            self.world.log(self.name, "is stopped")
            self.stopped = True
            self.loop.stop()

    def unsuspend(self) -> None:
        self.stopped = False
        self.loop.unsuspend()

    def reach(self, bookie_ids: Sequence[BookieId]) -> None:
        """Repeat a read on the ordinary connection to each bookie, until that bookie responds."""

        async def read_until_response(bookie_id: BookieId) -> None:
            while True:
                try:
                    await self.client.pool.channel(bookie_id).read_entry(LEDGER_ID + 1, 0)
                except BookieHandleNotAvailableError, RequestTimeoutError:
                    await asyncio.sleep(self.settings.read_timeout_ms / 1000)
                except NEGATIVE:
                    return

        for bookie_id in bookie_ids:
            self.calls(read_until_response(bookie_id))

    def calls(self, call: Coroutine[Any, Any, None]) -> None:
        """Run a call of the client as a task of this program."""

        async def run() -> None:
            try:
                await call
            except Exception as error:  # a violated invariant, or a defect
                self.loop.fail(error)
            self.busy -= 1

        self.busy += 1
        self.loop.post_event(self.loop.create_task, run())

    def stepped(
        self, machine: Any, before: Any, event: str, arguments: tuple[Any, ...], actions: list[Any]
    ) -> None:
        """Observe a transition of one of the client's state machines."""
        coverage.note(self.world.covered, machine, before, event, arguments, actions)
        if event == "bookie_failed" and isinstance(arguments[1], RequestTimeoutError):
            waited_ms = (self.world.now - self._first_sent_at[arguments[0]]) * self.clock_rate / MS
            assert waited_ms >= self.settings.add_timeout_ms, (
                f"I14: {arguments[0]} times out for {self.name} after {waited_ms} ms"
            )

    def check_sent(self, bookie_id: BookieId, frames: bytes) -> None:
        """Check the adds that the program sends."""
        self._first_sent_at.setdefault(bookie_id, self.world.now)
        for (start, _), (_, body) in zip(frames_in(frames), entries_in(frames), strict=True):
            self.check_add(int.from_bytes(frames[start + 6 : start + 8], "big"), body)

    def check_deferred(self, bookie_id: BookieId, bodies: Sequence[bytes]) -> None:
        self._first_sent_at.setdefault(bookie_id, self.world.now)
        for body in bodies:
            self.check_add(0, body)

    def check_add(self, flags: int, body: bytes) -> None:
        raise AssertionError


def check_error(error: BkctlError | None) -> None:
    """Check that a call did not fail because of an internal invariant of the client."""
    if isinstance(error, UnexpectedConditionError) and isinstance(error.__cause__, AssertionError):
        raise error.__cause__  # it may be a violation that an observer has found in one of the client's tasks
    assert not isinstance(error, UnexpectedConditionError), error


class Writer(Program):
    timeout = "writer_timeout_us"

    def __init__(self, cluster: Cluster, name: str = "writer") -> None:
        super().__init__(cluster, name)
        current, settings = cluster.metadata.current, cluster.settings
        assert current is not None
        kind = WatchedWriterAdv if settings.advanced else WatchedWriter
        with self.loop.running():
            self.handle = kind(
                LEDGER_ID,
                current,
                cluster.digester,
                deferred_sync=settings.deferred_sync,
                copies=self.client.copies,
                turn=self.client.turn,
                rounds=self.client.rounds,
                **self.client._shared,
            )
        self.close_error: BkctlError | str | None = "not closed"
        self._next_id = 0
        self._random = self.world.stream("payloads")

    @property
    def open(self) -> bool:
        return self.alive and not self.stopped and not self.handle.closed

    @property
    def closed(self) -> bool:
        """Whether the handle rejects further adds."""
        return self.alive and not self.stopped and self.handle.closed

    @property
    def state(self) -> WriterState:
        return self.handle._adds.state

    def _payload(self) -> bytes:
        return self._random.randbytes(self._random.randint(0, self.cluster.settings.payload_bytes_max))

    def add(self, count: int) -> None:
        payloads = [self._payload() for _ in range(count)]
        self._cover_add()
        first = self._next_id
        self._next_id += count
        self.world.log(self.name, f"adds {first} to {first + count - 1}")
        self.cluster.oracle.added(first, payloads)

        def append() -> None:
            for entry_id, payload in enumerate(payloads, first):
                try:
                    self._expect(entry_id, self.handle.append(payload))
                except LedgerClosedError:  # at this very moment
                    self.cluster.oracle.refused(entry_id)

        self.loop.post_event(append)

    def _cover_add(self) -> None:
        self.world.covered[f"cell writer {self.state.name} Add"] += 1

    def add_at(self, entry_id: int) -> None:
        """Add an entry with an explicit id."""
        self.loop.post_event(self._add_at, entry_id, self._payload())

    def _add_at(self, entry_id: int, payload: bytes) -> None:
        assert isinstance(self.handle, LedgerWriterAdv)
        if self.handle._is_sealed:  # `close` rejects adds before the state machine has left OPEN
            with suppress(LedgerClosedError):
                self.handle.append(payload, entry_id)
                raise AssertionError(f"entry {entry_id} was accepted during the close")
            return
        if entry_id in self.cluster.oracle.payloads:
            with suppress(DuplicateEntryIdError):
                self.handle.append(payload, entry_id)
                raise AssertionError(f"entry {entry_id} was accepted twice")
            return
        self.world.log(self.name, f"adds {entry_id}")
        self.cluster.oracle.added(entry_id, [payload])
        self._expect(entry_id, self.handle.append(payload, entry_id))

    def _expect(self, entry_id: int, outcome: "asyncio.Future[Any]") -> None:
        oracle = self.cluster.oracle

        def on_done(_outcome: object) -> None:
            if not self.alive:
                return
            error = outcome.exception()
            if error is None:
                assert outcome.result() == entry_id, f"I9: {entry_id} was stored as {outcome.result()}"
                self.world.log(self.name, f"is notified that {entry_id} is stored")
                oracle.acknowledged(entry_id)
            else:
                assert isinstance(error, BkctlError), error
                check_error(error)
                self.world.log(self.name, f"is notified that {entry_id} failed: {error}")
                oracle.refused(entry_id)

        outcome.add_done_callback(on_done)

    def force(self) -> None:
        """Make the acknowledged entries durable on every bookie."""

        async def force() -> None:
            handle, oracle = self.handle, self.cluster.oracle
            try:
                await handle.force()
            except BkctlError as error:
                check_error(error)
                return
            if handle.last_add_confirmed > oracle.forced:
                self.world.log(
                    self.name, f"is notified that all up to {handle.last_add_confirmed} is durable"
                )
                oracle.force_done(handle.last_add_confirmed)

        self.calls(force())

    def send_lac(self) -> None:
        """Send the explicit LAC, as the handle's timer would."""
        self.loop.post_event(self.handle._explicit_lac._send_and_schedule)

    def check_add_rejected(self) -> None:
        """Check that the handle rejects an add."""
        self._cover_add()

        def append() -> None:
            with suppress(LedgerClosedError):
                self.handle.append(b"too late")
                raise AssertionError(f"a writer that is {self.state.value} accepts an add")

        self.loop.post_event(append)

    def close(self) -> None:
        self.world.log(self.name, "closes the ledger")

        async def close() -> None:
            oracle = self.cluster.oracle
            try:
                await self.handle.close()
            except BkctlError as error:
                check_error(error)
                self.close_error = error
            else:
                self.close_error = None
                assert oracle.end is not None, "I3: closed, says the writer"
                assert oracle.end[0] == self.handle.last_add_confirmed, "I3: closed elsewhere"
                if self.cluster.calm and not oracle.deferred:
                    self.world.covered["closed in calm"] += 1
                    lacking = oracle.lacking()
                    assert not lacking, f"I15: the writer may exit, and {describe_missing(lacking)}"

        self.calls(close())

    def check_add(self, flags: int, body: bytes) -> None:
        if flags & RECOVERY_ADD:  # an entry that the bookie has missed
            self.cluster.oracle.replica_sent(body)
            return
        assert flags == 0
        # The caller receives this iteration's acknowledgements in the next iteration.
        self.loop.call_soon(self.cluster.oracle.sent_by_writer, body)


class Recoverer(Program):
    timeout = "recoverer_timeout_us"

    def __init__(
        self, cluster: Cluster, name: str, *, fence_only: bool = False, is_java: bool = False
    ) -> None:
        super().__init__(cluster, name)
        self.is_java = is_java
        self.fence_only = fence_only
        self.outcome: RecoveryReport | BkctlError | None = None
        self._denied = False  # whether a read got a negative response
        self._end_recorded = False
        self.world.log(name, "begins")
        self.calls(self._recover())

    async def _recover(self) -> None:
        recover = self.client.fence_ledger if self.fence_only else self.client.recover_ledger
        PARTIES.set(Parties(self.is_java, self.cluster.settings.apache_bookies))
        try:
            self.outcome = await recover(LEDGER_ID, PASSWORD)
        except BkctlError as error:
            check_error(error)
            self.outcome = error
            self.world.log(self.name, f"gives up: {error}")
            return
        metadata, oracle = self.outcome.metadata.value, self.cluster.oracle
        self.world.log(self.name, f"closed at {metadata.last_entry_id}" if metadata.closed else "fenced")
        if self.fence_only:
            oracle.fenced()
        else:
            assert oracle.end is not None, "I3: closed, says a recovery"
            assert metadata.last_entry_id == oracle.end[0], "I3: another end"

    def stepped(
        self, machine: Any, before: Any, event: str, arguments: tuple[Any, ...], actions: list[Any]
    ) -> None:
        super().stepped(machine, before, event, arguments, actions)
        self.cluster.second_writer.note_step(self, machine, before, event, arguments)
        if event == "start":
            self._first_sent_at.clear()  # it may be another attempt
            self.world.covered[f"cell recovery start Meta({machine.metadata.state.name})"] += 1
        if not self._end_recorded and machine.state is RecoveryState.DRAINING:
            self._end_recorded = True
            self.cluster.hook("last recovery add")
        if not self._denied and event == "entry_read" and isinstance(arguments[2], NEGATIVE):
            self._denied = True
            self.cluster.hook("first negative")

    def check_add(self, flags: int, _body: bytes) -> None:
        assert flags & RECOVERY_ADD
