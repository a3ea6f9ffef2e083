"""Fences and recovers a ledger; the asyncio driver of `quorum.recovery`."""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from bkctl.client.ensemble.actions import ActionRunner
from bkctl.client.ensemble.bookie_watcher import BookieWatcher
from bkctl.client.ensemble.join_check import JoinCheck
from bkctl.client.read.window import DISTANT_S, ReadWindow
from bkctl.client.settings import ClientSettings
from bkctl.client.transport.channel import BookieChannel
from bkctl.client.transport.pool import BookiePool
from bkctl.client.write.timeouts import AddTimeouts
from bkctl.errors import (
    BkctlError,
    BookKeeperError,
    LedgerRecoveryError,
    RequestTimeoutError,
    UnexpectedConditionError,
)
from bkctl.formats.entry import Digester
from bkctl.formats.ledger_identity import identity_of
from bkctl.metadata.ledgers import LedgerManager
from bkctl.quorum.actions import (
    Action,
    ChooseReplacements,
    FenceBookie,
    ReadForRecovery,
    RecoveryAborted,
    RecoveryDone,
    RecoveryOutdated,
    SendAdds,
    WriteMetadata,
)
from bkctl.quorum.missing_replicas import MissingReplicas
from bkctl.quorum.recovery import LedgerRecovery, RecoveryState
from bkctl.quorum.recovery_read import Dispute
from bkctl.runtime import running_time
from bkctl.runtime.tasks import map_concurrently
from bkctl.types import INVALID_ENTRY_ID, BookieId, BookieIndex, EntryId, LedgerId, LedgerMetadata, Versioned
from bkctl.wire.events import Contents

ATTEMPTS_MAX = 10  # a recovery restarts if the ledger's segments change while it runs
_LAGGING_CHECK_S = 0.01
_SOURCE_WAIT_S = 0.2  # in addition to two round trips; short, because a successor waits for the recovery

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class RecoveryReport:
    """The result of `BookKeeper.recover_ledger` or `BookKeeper.fence_ledger`.

    Attributes:
        ledger_id: The id of the ledger.
        metadata: The ledger's metadata after the operation, with its version.
        lac_by_bookie: The last add confirmed or the error of each bookie in the last ensemble that responded.
            The value is -1 if the bookie knows of no confirmed entry.
        entries_rewritten: The number of entries after the last add confirmed that were written again.
    """

    ledger_id: LedgerId
    metadata: Versioned[LedgerMetadata]
    lac_by_bookie: dict[BookieId, EntryId | BookKeeperError]
    entries_rewritten: int

    @property
    def last_entry_id(self) -> EntryId:
        """The last entry of the ledger, or -1 if the ledger is empty or not closed."""
        return self.metadata.value.last_entry_id if self.metadata.value.closed else INVALID_ENTRY_ID


@dataclass(frozen=True, slots=True)
class RecoveryProgress:
    """The progress of a recovery, as passed to the `on_progress` callback.

    Attributes:
        phase: One of "marking", "fencing", "rewriting", "draining", "closing" and "done".
        entries_rewritten: The number of entries that were written again so far.
    """

    phase: str
    entries_rewritten: int


OnProgress = Callable[[RecoveryProgress], None]


class RecoveryRun:
    """A single recovery or fencing of a ledger.

    Applications call `BookKeeper.recover_ledger` or `BookKeeper.fence_ledger` instead. `run` may be called
    only once.
    """

    def __init__(
        self,
        ledger_id: LedgerId,
        digester: Digester,
        *,
        pool: BookiePool,
        ledgers: LedgerManager,
        chooser: BookieWatcher,
        settings: ClientSettings,
        fence_only: bool = False,
        on_progress: OnProgress | None = None,
    ) -> None:
        self._ledger_id = ledger_id
        self._digester = digester
        self._pool = pool
        self._ledgers = ledgers
        self._chooser = chooser
        self._settings = settings
        self._fence_only = fence_only
        self._on_progress = on_progress
        self._progress: RecoveryProgress | None = None
        self._channels: dict[BookieId, BookieChannel] = {}
        self.owed = MissingReplicas()  # the missing replicas, set once the ledger is closed

    async def run(self, metadata: Versioned[LedgerMetadata]) -> RecoveryReport:
        """Recover the ledger, or only fence it if `fence_only` was set.

        Args:
            metadata: The ledger's metadata, freshly read from the store.

        Returns:
            The report of the recovery.

        Raises:
            BkctlError: The recovery failed. The ledger may be left IN_RECOVERY, and retrying is safe.
        """
        replicas_differ, outvoted = False, set[BookieIndex]()
        for _ in range(ATTEMPTS_MAX):
            dispute = None
            if replicas_differ:
                dispute = Dispute(await self._are_immutable(metadata.value), outvoted)
            outcome, machine = await self._attempt(metadata, dispute)
            if isinstance(outcome, RecoveryAborted):
                raise outcome.error
            if isinstance(outcome, RecoveryDone):
                self.owed = machine.missing_replicas()
                return RecoveryReport(
                    self._ledger_id,
                    outcome.metadata,
                    machine.lac_by_bookie,
                    machine.entries_rewritten,
                )
            if machine.replicas_differ:
                replicas_differ = True
                log.warning(
                    "ledger %d has entries of a second writer, so its recovery compares all replicas; check"
                    " whether the metadata store has gone back in time",
                    self._ledger_id,
                )
            else:
                log.info("ledger %d: its segments changed, recovering again", self._ledger_id)
            metadata, outvoted = outcome.current, machine.outvoted
        raise LedgerRecoveryError(f"ledger {self._ledger_id}: its segments keep changing")

    async def _are_immutable(self, metadata: LedgerMetadata) -> bool:
        """Return whether the bookies of the last ensemble compare identities, and hence also entries."""

        async def compares(bookie_id: BookieId) -> bool:
            try:
                channel = self._pool.channel(bookie_id, recovery=True)
                contents = await channel.contents(self._ledger_id, identity_of(metadata), evict=False)
            except BookKeeperError:
                return False
            return contents is Contents.OWN

        return all(await map_concurrently(compares, metadata.last_segment.ensemble, metadata.ensemble_size))

    async def _attempt(
        self, metadata: Versioned[LedgerMetadata], dispute: Dispute | None
    ) -> tuple[RecoveryDone | RecoveryAborted | RecoveryOutdated, LedgerRecovery]:
        self._machine = machine = LedgerRecovery(
            self._ledger_id,
            metadata,
            self._digester,
            fence_only=self._fence_only,
            window_entries=self._settings.recovery_window_entries,
            dispute=dispute,
        )
        self._outcome: asyncio.Future[RecoveryDone | RecoveryAborted | RecoveryOutdated] = (
            asyncio.get_running_loop().create_future()
        )
        self._actions = ActionRunner(
            machine,
            self._ledger_id,
            self._ledgers,
            self._chooser,
            self._perform,
            store_timeout_ms=self._settings.store_patience_ms,
            crashed=self._fail,
            join_check=JoinCheck(
                self._pool, self._ledger_id, metadata.value, self._chooser.report_failure, is_recovery=True
            ),
        )
        self._timeouts = AddTimeouts(self._settings.add_timeout_ms, machine.behind, self._channels)
        self._window = ReadWindow()
        machine.window_bytes = self._window.size
        self._reads_sent_s: dict[tuple[BookieIndex, EntryId], float] = {}
        self._actions.start(self._check_timeouts())
        self._actions.start(self._check_sources())
        try:
            started_s = asyncio.get_running_loop().time()
            self._perform(machine.start)
            if isinstance(outcome := await self._outcome, RecoveryDone):
                await self._await_replicas(started_s)
            elif machine.replicas_differ:
                await self._await_responses()
            return outcome, machine
        finally:
            await self._actions.cancel()
            while self._channels:  # the next attempt restarts each bookie's timeout when it attaches
                self._channels.popitem()[1].detach(self._ledger_id)

    async def _await_replicas(self, started_s: float) -> None:
        """Wait for rewrites beyond the ack quorum that are still on the link, so that none is sent twice.

        They cannot need longer than the recovery has taken since `started_s`.
        """
        machine, clock = self._machine, asyncio.get_running_loop().time
        closed_s, timeout_s = clock(), self._settings.add_timeout_ms / 1000

        def is_in_transit(bookie_id: BookieId) -> bool:
            channel, waited_s = self._channels.get(bookie_id), clock() - closed_s
            if channel is None or not isinstance(machine.lac_by_bookie.get(bookie_id), int):
                return False
            if channel.round_trip_s >= DISTANT_S and waited_s < 2 * channel.round_trip_s:
                return True
            return channel.is_congested and (
                waited_s < timeout_s or channel.are_adds_delayed(closed_s, timeout_s)
            )

        while clock() - closed_s < closed_s - started_s and any(
            map(is_in_transit, machine.behind(machine.admitted))
        ):
            await asyncio.sleep(_LAGGING_CHECK_S)

    async def _await_responses(self) -> None:
        """Wait for the responses to abandoned rewrites, which the next attempt would take for its own."""
        machine, clock = self._machine, asyncio.get_running_loop().time
        deadline_s = clock() + self._settings.add_timeout_ms / 1000
        while machine.behind(machine.admitted) and clock() < deadline_s:
            await asyncio.sleep(_LAGGING_CHECK_S)

    # -- add responses (AddSink) -----------------------------------------------------------------

    def adds_stored(self, bookie_id: BookieId, first_entry_id: int, last_entry_id: int) -> None:
        """Handle recovery adds that a bookie has stored. Only the bookie's channel calls this."""
        if self._machine.state is RecoveryState.DONE:  # see `_await_replicas`
            self._machine.stored(bookie_id, first_entry_id, last_entry_id)
        else:
            self._perform(self._machine.stored, bookie_id, first_entry_id, last_entry_id)

    def add_failed(self, bookie_id: BookieId, entry_id: int, error: BookKeeperError) -> None:
        """Handle a recovery add that a bookie has rejected. Only the bookie's channel calls this."""
        self._perform(self._machine.failed, bookie_id, entry_id, error)
        if self._machine.replicas_differ:  # see `_await_responses`
            self._machine.stored(bookie_id, entry_id, entry_id)

    def channel_lost(self, bookie_id: BookieId, error: BookKeeperError) -> None:
        """Handle a lost connection or a timeout. This is internal to the client."""
        self._perform(self._machine.bookie_failed, bookie_id, error)

    async def _check_timeouts(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            for bookie_id in self._timeouts.check(self._machine.admitted, loop.time()):
                error = RequestTimeoutError(
                    f"bookie {bookie_id}: recovery adds of ledger {self._ledger_id} timed out "
                    f"after {self._settings.add_timeout_ms} ms"
                )
                self.channel_lost(bookie_id, error)
            await asyncio.sleep(self._timeouts.interval_s)

    async def _check_sources(self) -> None:
        while True:
            await running_time.tick(_SOURCE_WAIT_S / 2)
            self._perform(self._bypass_slow_sources)

    def _bypass_slow_sources(self) -> list[Action]:
        """Read from the other replicas if an entry's only source is late, unless the link is the cause."""
        machine, now_s = self._machine, asyncio.get_running_loop().time()
        oldest_s: dict[BookieIndex, float] = {}
        for entry_id, index in (*machine.comparisons, *machine.sole_sources().items()):
            oldest_s.setdefault(index, self._reads_sent_s.get((index, entry_id), now_s))
        actions: list[Action] = []
        for index, sent_s in oldest_s.items():
            channel = self._pool.channel(machine.metadata.last_segment.ensemble[index], recovery=True)
            wait_s = _SOURCE_WAIT_S + 2 * channel.round_trip_s
            if now_s - sent_s >= wait_s and not channel.is_read_delayed(sent_s, wait_s, now_s):
                actions += machine.bypass(index)
        return actions

    # -- actions ---------------------------------------------------------------------------------

    def _fail(self, error: BaseException) -> None:
        """End the recovery after an unexpected error, because its next event may never come."""
        if not self._outcome.done():
            log.error("ledger %d: internal error in its recovery", self._ledger_id, exc_info=error)
            failure = UnexpectedConditionError(
                f"ledger {self._ledger_id}: internal error: {type(error).__name__}: {error}"
            )
            failure.__cause__ = error
            self._outcome.set_result(RecoveryAborted(failure))

    def _perform(self, step: Callable[..., list[Action]], *arguments: Any) -> None:
        if self._outcome.done():
            return
        try:
            self._execute(step(*arguments))
        except BkctlError as error:
            self._perform(_abort, error)
            return
        except Exception as error:
            self._fail(error)
            return
        try:
            self._report()
        except Exception as error:  # of the caller's `on_progress`
            if not self._outcome.done():
                self._outcome.set_exception(error)

    def _execute(self, actions: list[Action]) -> None:
        for action in actions:
            match action:
                case SendAdds():
                    self._send(action)
                case ReadForRecovery():
                    for entry_id in action.entry_ids:
                        self._actions.start(self._read(action, entry_id))
                case FenceBookie():
                    self._actions.start(self._fence(action))
                case ChooseReplacements():
                    self._actions.choose_replacements(action)
                case WriteMetadata():
                    self._actions.write_metadata(action)
                case RecoveryDone() | RecoveryAborted() | RecoveryOutdated():
                    self._outcome.set_result(action)
                case _:
                    raise AssertionError(f"not an action of a recovery: {action}")

    def _report(self) -> None:
        progress = RecoveryProgress(self._machine.state.value, self._machine.entries_rewritten)
        if self._on_progress is not None and progress != self._progress:
            self._progress = progress
            self._on_progress(progress)

    def _send(self, action: SendAdds) -> None:
        bookie_id = action.bookie_id
        try:
            if joins := bookie_id not in self._channels:
                channel = self._pool.channel(bookie_id, recovery=True)
                channel.attach(self._ledger_id, self)
                self._channels[bookie_id] = channel
            self._channels[bookie_id].send_adds(self._ledger_id, action.frames)
            if joins:  # its timeout starts now
                self._timeouts.resent_to([bookie_id], asyncio.get_running_loop().time())
        except BookKeeperError as error:
            asyncio.get_running_loop().call_soon(self._perform, _abort, error)

    async def _fence(self, action: FenceBookie) -> None:
        response: bytes | BookKeeperError
        try:
            channel = self._pool.channel(action.bookie_id, recovery=True)
            response = await channel.read_last(
                self._ledger_id,
                fence_key=self._digester.master_key,
                identity=identity_of(self._machine.metadata),
            )
        except BookKeeperError as error:
            response = error
        self._perform(self._machine.fenced, action.bookie_index, response)

    def _is_lagging(self) -> bool:
        """Return whether rewrites pile up for a bookie that has not failed yet."""
        return any(
            (channel := self._channels.get(bookie_id)) is not None
            and channel.outstanding_bytes > self._settings.lagging_bytes_max
            for bookie_id in self._machine.behind(self._machine.admitted)
        )

    async def _read(self, action: ReadForRecovery, entry_id: EntryId) -> None:
        response: bytes | BookKeeperError
        while self._is_lagging():
            await asyncio.sleep(_LAGGING_CHECK_S)
        clock = asyncio.get_running_loop().time
        self._reads_sent_s[action.bookie_index, entry_id] = sent_s = clock()
        ticket = self._window.start(0, sent_s)  # the state machine estimates what is in flight
        try:
            channel = self._pool.channel(action.bookie_id, recovery=True)
            response = await channel.read_entry(
                self._ledger_id, entry_id, fence_key=self._digester.master_key, high_priority=True
            )
        except BookKeeperError as error:
            response = error
        else:
            self._window.finish(ticket, clock(), len(response))
            self._machine.window_bytes = self._window.size
        self._reads_sent_s.pop((action.bookie_index, entry_id), None)
        self._perform(self._machine.entry_read, action.bookie_index, entry_id, response)


def _abort(error: BkctlError) -> list[Action]:
    return [RecoveryAborted(error)]
