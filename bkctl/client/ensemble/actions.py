"""Runs the asynchronous actions of the replication state machines: metadata writes and bookie selection.

While the metadata store is unavailable, an action waits for it, and so do the adds that need its result. If
the session expires, the action continues in the next session.

Source: upstream MetadataUpdateLoop, ZooKeeperClient.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any, Protocol

from bkctl.client.ensemble.bookie_watcher import BookieWatcher
from bkctl.client.ensemble.join_check import JoinCheck
from bkctl.errors import (
    BkctlError,
    MetadataMigratingError,
    MetadataStoreError,
    MetadataVersionError,
    NoSuchLedgerOnMetadataServerError,
    NotEnoughBookiesError,
)
from bkctl.formats.announced_spare import with_spare
from bkctl.formats.ledger_metadata import is_same_ledger
from bkctl.metadata.ledgers import LedgerManager
from bkctl.metadata.retry import STORE_UNAVAILABLE
from bkctl.quorum.actions import Action, ChooseReplacements, WriteMetadata
from bkctl.runtime import running_time
from bkctl.runtime.tasks import cancel
from bkctl.types import BookieId, BookieIndex, LedgerId, LedgerMetadata, MetadataState, Versioned

# If adds reach their ack quorum without an ensemble change, the choice of bookies waits only this long for
# the metadata store, and the writer retries the change later.
OPTIONAL_CHANGE_TIMEOUT_MS = 1_000
_WRITE_AGAIN_S = 1.0  # while the store serves reads but completes no write
_WRITES_WITHOUT_PAUSE = 3

log = logging.getLogger(__name__)


class ReplicationMachine(Protocol):
    """The interface that LedgerAdds and LedgerRecovery share."""

    @property
    def metadata(self) -> LedgerMetadata: ...
    @property
    def ensemble(self) -> tuple[BookieId, ...]: ...
    def replacements_chosen(self, chosen: Mapping[BookieIndex, BookieId]) -> list[Action]: ...
    def replacements_unknown(self, error: BkctlError) -> list[Action]: ...
    def metadata_written(self, version: int) -> list[Action]: ...
    def metadata_conflict(self, current: Versioned[LedgerMetadata]) -> list[Action]: ...
    def metadata_failed(self, error: BkctlError) -> list[Action]: ...


class ActionRunner:
    """Runs a task for each asynchronous action of a state machine, and reports the result to `perform`.

    `store_timeout_ms` limits how long a task waits for an unavailable metadata store. None waits
    indefinitely. `crashed` receives any unexpected error of a task or a timer, including a cancellation from
    outside, after which the state machine would wait forever. While `is_optional` returns True, a write that
    the store rejects is repeated. Each replacement must pass `join_check` before the metadata names it.
    """

    def __init__(
        self,
        machine: ReplicationMachine,
        ledger_id: LedgerId,
        ledgers: LedgerManager,
        chooser: BookieWatcher,
        perform: Callable[..., None],
        *,
        store_timeout_ms: float | None = None,
        crashed: Callable[[BaseException], None] | None = None,
        is_optional: Callable[[], bool] = lambda: False,
        join_check: JoinCheck,
    ) -> None:
        self._machine = machine
        self._ledger_id = ledger_id
        self._ledgers = ledgers
        self._chooser = chooser
        self._perform = perform
        self._store_timeout_ms = store_timeout_ms
        self._crashed = crashed
        self._is_optional = is_optional
        self._join_check = join_check
        self._tasks: set[asyncio.Future[None]] = set()
        self._stopped = False
        self._unanswered = 0  # consecutive writes without a response

    def write_metadata(self, action: WriteMetadata) -> None:
        """Start a compare-and-set of the ledger's metadata."""
        self.start(self._write(action))

    def choose_replacements(self, action: ChooseReplacements) -> None:
        """Start choosing replacements for failed bookies."""
        self.start(self._choose(action))

    async def cancel(self) -> None:
        """Cancel the running tasks and wait for them."""
        self._stopped = True
        await cancel(self._tasks)

    def stop(self) -> None:
        """Cancel the running tasks without waiting for them."""
        self._stopped = True
        for task in self._tasks:
            task.cancel()

    def start(
        self, work: Awaitable[None], expected: tuple[type[BkctlError], ...] = ()
    ) -> asyncio.Future[None]:
        """Run `work` in the background until it completes or is cancelled.

        The caller handles the `expected` errors of the returned future.
        """
        task = asyncio.ensure_future(work)
        if isinstance(task, asyncio.Task):
            task.set_name(f"ledger {self._ledger_id}")
        self._tasks.add(task)
        task.add_done_callback(partial(self._task_done, expected))
        return task

    def _task_done(self, expected: tuple[type[BkctlError], ...], task: asyncio.Future[None]) -> None:
        self._tasks.discard(task)
        if self._crashed is not None and not self._stopped:
            error = asyncio.CancelledError() if task.cancelled() else task.exception()
            if error is not None and not isinstance(error, expected):
                self._crashed(error)

    def guard(self, callback: Callable[..., None], *arguments: Any) -> None:
        """Run a callback of the event loop, and report its error to `crashed`."""
        try:
            callback(*arguments)
        except Exception as error:
            if self._crashed is None:
                raise
            self._crashed(error)

    def call_later(
        self, delay_s: float, callback: Callable[..., None], *arguments: Any
    ) -> asyncio.TimerHandle:
        """Schedule a callback that runs under `guard`."""
        return asyncio.get_running_loop().call_later(delay_s, self.guard, callback, *arguments)

    async def announce_spare(self, spare: BookieId) -> Versioned[LedgerMetadata] | None:
        """Announce a spare in the metadata and return that, or None if it is unfit or the ledger has changed.

        The state machine's own writes may run concurrently, and treat this one as any other conflict. Raises
        BkctlError.
        """
        if not await self._join_check.admit(self._machine.metadata, spare, needed=False):
            return None
        known, current = self._machine.metadata, await self._ledgers.read(self._ledger_id)
        is_open = current.value.state is MetadataState.OPEN and is_same_ledger(current.value, known)
        if not is_open or current.value.last_segment != known.last_segment:
            return None
        return await self._ledgers.write(self._ledger_id, with_spare(current.value, spare), current.version)

    async def may_be_unclosed(self, timeout_s: float) -> bool:
        """Return False if the store says in time that the ledger is closed, deleted or replaced."""
        try:
            read = self._ledgers.read(self._ledger_id)
            current = (await running_time.wait_for(read, timeout_s)).value
        except NoSuchLedgerOnMetadataServerError:
            return False
        except BkctlError, TimeoutError:
            return True
        return not current.closed and is_same_ledger(current, self._machine.metadata)

    async def _choose(self, action: ChooseReplacements) -> None:
        machine = self._machine
        try:
            chosen = await self._admitted_replacements(action)
        except NotEnoughBookiesError as error:  # the ledger continues for as long as it has an ack quorum
            log.warning("ledger %d: no ensemble change: %s", self._ledger_id, error)
            self._perform(machine.replacements_chosen, {})
        except BkctlError as error:
            if action.dispensable and isinstance(error, MetadataStoreError):
                self._perform(machine.replacements_chosen, {})
            else:
                self._perform(machine.replacements_unknown, error)
        else:
            self._perform(machine.replacements_chosen, chosen)

    async def _admitted_replacements(self, action: ChooseReplacements) -> dict[BookieIndex, BookieId]:
        """Choose replacements, and choose again without those that fail the check."""
        needed = not (action.dispensable or action.has_quorum)
        admit = partial(self._join_check.admit, self._machine.metadata, needed=needed)
        while True:
            chosen = await self._replacements(action)
            admitted = await asyncio.gather(*map(admit, chosen.values()))
            rejected = [
                each for each, may_join in zip(chosen.values(), admitted, strict=True) if not may_join
            ]
            if not rejected:
                return chosen
            action = replace(action, exclude=action.exclude.union(rejected))

    async def _replacements(self, action: ChooseReplacements) -> dict[BookieIndex, BookieId]:
        """Choose replacements, waiting for bookies that re-register after a metadata store outage."""
        metadata, ensemble = self._machine.metadata, self._machine.ensemble
        choose = partial(self._chooser.replacements, metadata, ensemble, action.failed, action.exclude)
        if action.dispensable:
            return await self._ledgers.retry_policy(OPTIONAL_CHANGE_TIMEOUT_MS).call(
                partial(choose, dispensable=True)
            )
        retry = self._ledgers.retry_policy(self._store_timeout_ms)
        while True:
            chosen = await retry.call(choose)
            one_more = partial(
                self._chooser.may_register_soon, len(chosen) + 1, action.exclude, self._store_timeout_ms
            )
            if len(chosen) == len(action.failed) or not await retry.call(one_more):
                await self._chooser.back_off(chosen.values())
                return chosen
            await self._chooser.pause()

    async def _write(self, action: WriteMetadata) -> None:
        """Write the metadata with a compare-and-set on the version that the state machine last saw.

        The version, not the session, keeps a stale writer out. If another client fenced or closed the ledger
        while this process was stalled, the version has changed. It is therefore safe to write in a later
        session, or to write twice.
        """
        machine = self._machine
        try:
            stored = await self._write_after_migration(action)
        except MetadataMigratingError as error:
            self._perform(machine.metadata_failed, error)
        except (
            MetadataVersionError,
            *STORE_UNAVAILABLE,
        ) as error:  # conflict or unknown outcome
            log.info("ledger %d: reading its metadata again: %s", self._ledger_id, error)
            self._unanswered = 0 if isinstance(error, MetadataVersionError) else self._unanswered + 1
            if self._unanswered >= _WRITES_WITHOUT_PAUSE and self._is_optional():
                await asyncio.sleep(_WRITE_AGAIN_S)
            self._perform(await self._reread())
        except BkctlError as error:
            self._perform(machine.metadata_failed, error)
        else:
            self._unanswered = 0
            self._perform(machine.metadata_written, stored.version)

    async def _write_after_migration(self, action: WriteMetadata) -> Versioned[LedgerMetadata]:
        """Write the metadata, and wait out a migration, during which reading it again would not block."""
        retry = self._ledgers.retry_policy(self._store_timeout_ms)
        while True:
            try:
                return await self._ledgers.write(self._ledger_id, action.metadata, action.version)
            except MetadataMigratingError as error:
                await retry.wait(error)
            except STORE_UNAVAILABLE:
                raise
            except MetadataStoreError as error:
                await self._wait_if_optional(error)

    async def _wait_if_optional(self, error: MetadataStoreError) -> None:
        """Pause before a request is repeated, or raise its `error` if the adds depend on it."""
        if not self._is_optional():
            raise error
        log.info("ledger %d: its ensemble change is postponed: %s", self._ledger_id, error)
        await asyncio.sleep(_WRITE_AGAIN_S)

    async def _reread(self) -> Callable[[], list[Action]]:
        """Read the metadata again, and return the event to report to the state machine."""
        try:
            current = await self._read()
        except BkctlError as error:
            return partial(self._machine.metadata_failed, error)
        if not is_same_ledger(current.value, self._machine.metadata):
            replaced = f"ledger {self._ledger_id} was deleted, and another ledger has its id now"
            return partial(self._machine.metadata_failed, NoSuchLedgerOnMetadataServerError(replaced))
        return partial(self._machine.metadata_conflict, current)

    async def _read(self) -> Versioned[LedgerMetadata]:
        read = partial(self._ledgers.read, self._ledger_id)
        while True:
            try:
                return await self._ledgers.retry_policy(self._store_timeout_ms).call(read)
            except STORE_UNAVAILABLE:
                raise
            except MetadataStoreError as error:
                await self._wait_if_optional(error)
