"""Restarts bookies one at a time, each under a maintenance reservation.

Invariants:

1. A bookie's command runs only after its reservation was granted, while all other bookies that ran at the
   start are up, and after the step was recorded.
2. A bookie counts as restarted only when another session has registered it, it responds, it is writable if it
   was before, and it reports no lost entries. The command's exit code alone proves nothing.
3. One transaction replaces a bookie's reservation with the next one's. lostBookieRecoveryDelay is therefore
   restored only once, which matters because a restored delay of 0 starts an audit. A run that waits for a
   repair releases the previous bookie first, because the repair may depend on that.
4. The auditor's bookie is last. If Apache BookKeeper may provide its successor, which audits at once,
   re-replication is paused for that step by a node that ends with this process's session.
5. After a failure or an interruption, a bookie that may be down keeps its reservation until it expires.
6. While a command may still stop its bookie, no run replaces or releases that reservation, or runs a command.
   The outcome is known if the command has reported a failure, or has exited and the bookie's session is gone.
"""

import asyncio
import enum
import hashlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from bkctl.autorecovery.auditor.bookie_check import ledger_bookies
from bkctl.client.factory import temporary_pool
from bkctl.client.transport.handshake import Credentials
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import (
    BadInputError,
    BkctlError,
    BookKeeperError,
    ConflictError,
    CorruptDataError,
    MetadataStoreError,
    NotFoundError,
    RefusedError,
    RestartError,
)
from bkctl.formats.maintenance import Reservation, RestartRecord, RestartStep
from bkctl.inspection.incomplete import LedgerSample, find_incomplete_bookies
from bkctl.metadata.decommissioned import first_decommissioned
from bkctl.metadata.registration import READONLY_PARENT, WRITABLE_PARENT
from bkctl.metadata.restart_progress import RestartProgress
from bkctl.metadata.retry import STORE_UNAVAILABLE, RetryPolicy
from bkctl.metadata.store import MetadataStore
from bkctl.operations.bookies import maintenance, reservations
from bkctl.operations.bookies.common import notify_stray, registered_bookies, require_registered_bookies
from bkctl.operations.bookies.maintenance import MaintenanceRequest
from bkctl.operations.bookies.probe import require_response
from bkctl.operations.bookies.reservations import RESTART_TOKEN
from bkctl.operations.bookies.restart_command import (
    UnknownOutcomeError,
    expand_command,
    has_exited,
    parse_command,
    run_command,
)
from bkctl.operations.bookies.stop_cache import SettledLedgers
from bkctl.operations.bookies.stop_check import StopCheck
from bkctl.operations.metadata.recording import without_undo
from bkctl.operations.progress import ProgressCallback, notify, report_step
from bkctl.runtime.advice import Command
from bkctl.runtime.text import strip_bookie_prefix
from bkctl.runtime.timestamps import iso_time
from bkctl.types import Address, BookieId, LedgerMetadata

Restart = str | Callable[[BookieId], Awaitable[object]]

_RESUMABLE_MS = 86_400_000
_POLL_S, _CHECK_AGAIN_S = 0.5, 5.0
_PROBE_MS = 3_000
_CLEANUP_S = 30.0
_SCANS_MAX = 3


class RestartOutcome(enum.StrEnum):
    """What a rolling restart did with one bookie."""

    RESTARTED = "restarted"
    EARLIER = "earlier"  # the run that was resumed had restarted it
    FAILED = "failed"
    PENDING = "pending"


class PlannedRestart(NamedTuple):
    """One bookie of a rolling restart.

    Attributes:
        bookie_id: The bookie.
        command: The words of its command. They are empty if a function restarts it, if it is done, or if an
            interrupted run has left it down.
        done: Whether the interrupted run has restarted it.
    """

    bookie_id: BookieId
    command: tuple[str, ...] = ()
    done: bool = False


@dataclass(frozen=True, slots=True)
class RollingRestartPlan:
    """The bookies of a rolling restart, in their order.

    Attributes:
        restart: The command template, or the function that restarts a bookie.
        steps: The bookies with their commands.
        resumed: The record of the interrupted run that this plan continues, or None.
        down: The bookies that are left out because they are down, if the plan is for the whole cluster.
    """

    restart: Restart
    steps: tuple[PlannedRestart, ...]
    resumed: RestartRecord | None = None
    _replaces: RestartRecord | None = field(default=None, repr=False)
    down: tuple[BookieId, ...] = ()

    @property
    def remaining(self) -> list[BookieId]:
        """The bookies that are not done yet."""
        return [step.bookie_id for step in self.steps if not step.done]


class BookieRestart(NamedTuple):
    """The outcome for one bookie.

    Attributes:
        bookie_id: The bookie.
        outcome: What happened to it.
        seconds: The time from its command until it was healthy, if this run restarted it.
        ledgers_read: The number of ledgers whose metadata its stop check had to read.
        error: Why it failed.
    """

    bookie_id: BookieId
    outcome: RestartOutcome
    seconds: float | None = None
    ledgers_read: int | None = None
    error: BkctlError | None = None


@dataclass(slots=True)
class RollingRestartResult:
    """The result of a rolling restart. It is true if every bookie was restarted.

    Attributes:
        bookies: The outcome for each bookie, in the order of the plan.
        down: The bookies that the plan has left out because they were down.
    """

    bookies: dict[BookieId, BookieRestart] = field(default_factory=dict)
    down: tuple[BookieId, ...] = ()

    @property
    def error(self) -> BkctlError | None:
        """The failure that stopped the rolling restart, or None."""
        return next((each.error for each in self.bookies.values() if each.error is not None), None)

    @property
    def is_finished(self) -> bool:
        """Whether every bookie of the plan was restarted, so that there is nothing to resume."""
        done = (RestartOutcome.RESTARTED, RestartOutcome.EARLIER)
        return bool(self.bookies) and all(each.outcome in done for each in self.bookies.values())

    def __bool__(self) -> bool:
        return self.is_finished and not self.down


def _digest(restart: Restart) -> str:
    return (
        hashlib.sha256(repr(parse_command(restart)).encode()).hexdigest() if isinstance(restart, str) else ""
    )


async def _read_record(progress: RestartProgress, *, start_over: bool) -> RestartRecord | None:
    try:
        return await progress.read()
    except CorruptDataError:
        if not start_over:
            raise
        return None


async def plan_rolling_restart(
    store: MetadataStore,
    restart: Restart,
    named: Sequence[BookieId],
    *,
    resume: bool,
    start_over: bool,
    progress: ProgressCallback | None,
) -> RollingRestartPlan:
    """Choose the bookies and their order, and expand their commands."""
    if resume and start_over:
        raise BadInputError("a rolling restart cannot both resume and start over; choose one")
    digest = _digest(restart)
    found = await _read_record(RestartProgress(store.tree, store.root, ""), start_over=start_over)
    resumed = None if start_over else await _resumable(store, found, digest, named, resume, progress)
    registered = await require_registered_bookies(store)
    known = registered.union(await store.registration.all())
    # A resumed run leaves out the bookies that were decommissioned since.
    order = (
        list(named or sorted(registered)) if resumed is None else [b for b in resumed.bookies if b in known]
    )
    down = () if named else tuple(sorted(known.difference(registered, order)))
    done = () if resumed is None else resumed.done
    step = None if resumed is None else resumed.current
    current = None if step is None else step.bookie_id
    unconfirmed = None if step is None or step.failed else current
    auditor, _ = await store.underreplication.auditor() or ("", 0)
    order.sort(key=lambda b: (b not in done, b != current, b == auditor))
    steps, addresses = [], await _read_addresses(store, registered) if isinstance(restart, str) else {}
    for bookie_id in order:
        if bookie_id not in known:
            raise NotFoundError(f"no bookie {bookie_id}; see '{Command('bookie list')}'")
        if bookie_id not in done and bookie_id != unconfirmed and bookie_id not in registered:
            instead = "leave it out" if resumed is None else "use --start-over to leave it out"
            raise RefusedError(f"bookie {bookie_id} is down; start it first, or {instead}")
        command: tuple[str, ...] = ()
        if isinstance(restart, str) and bookie_id not in done and bookie_id in registered:
            address = addresses.get(bookie_id) or await store.registration.resolve(bookie_id)
            command = expand_command(parse_command(restart), bookie_id, address)
        steps.append(PlannedRestart(bookie_id, command, bookie_id in done))
    if isinstance(restart, str):
        _require_distinct(restart, steps, addresses)
    return RollingRestartPlan(restart, tuple(steps), resumed, found, down)


async def _resumable(
    store: MetadataStore,
    found: RestartRecord | None,
    digest: str,
    named: Sequence[BookieId],
    resume: bool,
    progress: ProgressCallback | None,
) -> RestartRecord | None:
    """Return the record to resume. Raises ConflictError if the caller may not mean to resume it."""
    if found is None or not (found.done or found.current):
        if resume and found is None:
            raise NotFoundError("there is no unfinished rolling restart to resume")
        return found if resume else None
    if resume:
        return found
    if await store.maintenance.now_ms() - found.updated_ms > _RESUMABLE_MS:
        notify(progress, "an unfinished rolling restart is more than a day old, so this one starts over")
        return None
    if (found.done and found.command != digest) or (named and set(named) != set(found.bookies)):
        raise ConflictError(
            f"an unfinished rolling restart with another command or other bookies has restarted"
            f" {len(found.done)} of {len(found.bookies)}; --resume continues it with this command, and"
            " --start-over discards it"
        )
    return found


async def _read_addresses(store: MetadataStore, bookie_ids: set[BookieId]) -> dict[BookieId, Address]:
    """Return the addresses of those bookies that have a valid registration."""
    return {
        bookie_id: info.bookie_rpc_address
        for bookie_id, info in (await store.registration.service_infos(sorted(bookie_ids))).items()
        if not isinstance(info, Exception) and info.bookie_rpc_address is not None
    }


def _require_distinct(
    template: str, steps: Sequence[PlannedRestart], addresses: Mapping[BookieId, Address]
) -> None:
    """Refuse a command that is the same for another running bookie, because it may stop both."""
    commands = {step.command: step.bookie_id for step in steps if step.command}
    for bookie_id, address in addresses.items():
        try:
            command = expand_command(parse_command(template), bookie_id, address)
        except RefusedError:  # the plan has no command for it
            continue
        if (other := commands.get(command, bookie_id)) != bookie_id:
            raise RefusedError(
                f"the restart command is the same for {bookie_id} and {other}, so it could stop both at once;"
                " add {bookie} or {port}"
            )


@dataclass(frozen=True, slots=True)
class RestartOptions:
    """How long each bookie may take, the pause after it, and the reasons of the stop check to ignore."""

    timeout_s: float
    pause_s: float
    ignored: frozenset[str]
    environment: Mapping[str, str] | None = None

    def request(self, bookie_id: BookieId) -> MaintenanceRequest:
        duration_s = self.timeout_s + self.pause_s
        return MaintenanceRequest(
            frozenset([bookie_id]), duration_s, "rolling restart", self.ignored, token=RESTART_TOKEN
        )


async def preview_rolling_restart(
    store: MetadataStore,
    credentials: Credentials,
    plan: RollingRestartPlan,
    options: RestartOptions,
    progress: ProgressCallback | None,
) -> dict[BookieId, StopCheck]:
    """Run the stop check of each remaining bookie, without reserving it."""
    requests = [*map(options.request, plan.remaining)]
    checks = await maintenance.check_each_request(store, credentials, requests, progress)
    return dict(zip(plan.remaining, checks, strict=True))


class RollingRestart:
    """One run of a plan. It keeps `result` current, so that it is also valid after a cancellation."""

    def __init__(
        self,
        store: MetadataStore,
        credentials: Credentials,
        plan: RollingRestartPlan,
        options: RestartOptions,
        result: RollingRestartResult,
        progress: ProgressCallback | None,
    ) -> None:
        self._store = store
        self._credentials = credentials
        self._plan = plan
        self._options = options
        self._result = result
        self._progress = progress
        self._stored = RestartProgress(store.tree, store.root, reservations.caller_name())
        self._settled = SettledLedgers()
        new = RestartRecord("", 0, tuple(step.bookie_id for step in plan.steps))
        self._record = (plan.resumed or new)._replace(command=_digest(plan.restart))
        self._running: set[BookieId] = set()  # the bookies that must be up before each step
        self._clock = asyncio.get_running_loop().time

    async def run(self) -> None:
        """Restart the bookies until one fails. Raises ConflictError if another rolling restart is running."""
        for step in self._plan.steps:
            self._options.request(step.bookie_id)  # validates the options before anything changes
            outcome = RestartOutcome.EARLIER if step.done else RestartOutcome.PENDING
            self._result.bookies[step.bookie_id] = BookieRestart(step.bookie_id, outcome)
        self._result.down = self._plan.down
        if (holder := await self._stored.holder()) is not None:
            notify(self._progress, f"waiting to see whether the rolling restart of {holder} is still running")
        await self._stored.lock()
        try:
            if await _read_record(self._stored, start_over=True) != self._plan._replaces:
                raise ConflictError("another rolling restart ran after this one was planned; run it again")
            await self._await_earlier_command()
            self._running = (await registered_bookies(self._store)).union(self._result.bookies)
            await self._save(self._record)
            try:
                await self._restart_all()
            finally:
                await self._clean_up(self._release)
        finally:
            await self._clean_up(self._stored.unlock)

    async def _await_earlier_command(self) -> None:
        """Wait while the command of an earlier run may still stop its bookie. Raises ConflictError."""
        record, reported = self._plan._replaces, False
        deadline_s = self._clock() + self._options.timeout_s + self._options.pause_s + _CHECK_AGAIN_S
        while held := await self._retry(self._own_reservations):
            # Without a record, which --start-over accepts if it is corrupt, nothing is known of the command.
            if record is not None and not await self._retry(partial(self._may_still_stop, record.current)):
                return
            text = (
                f"the command of an earlier run may still stop bookie {held[0].bookie_id}, which is "
                f"reserved until {iso_time(held[0].until_ms)}; if that command has ended, run "
                f"'{Command('bookie maintenance stop', held[0].bookie_id)}'"
            )
            if self._clock() >= deadline_s:
                raise ConflictError(text)
            if not reported:
                notify(self._progress, f"waiting: {text}")
                reported = True
            await asyncio.sleep(_POLL_S)

    async def _own_reservations(self) -> list[Reservation]:
        active, _ = await self._store.maintenance.snapshot()
        return [each for each in active.values() if each.token == RESTART_TOKEN]

    async def _may_still_stop(self, step: RestartStep | None) -> bool:
        """Return whether the outcome of a step's command is unknown."""
        if step is None or (step.failed and not step.detached):
            return False
        if not step.exited and not has_exited(step.process):
            return True
        now = await self._registration(step.bookie_id)
        return now is not None and now.session == step.session

    async def _restart_all(self) -> None:
        steps = [step for step in self._plan.steps if not step.done]
        for number, step in enumerate(steps):
            if number:
                await asyncio.sleep(self._options.pause_s)
            place = f"{len(self._plan.steps) - len(steps) + number + 1} of {len(self._plan.steps)}"
            try:
                outcome = await self._restart(step, place)
            except BkctlError as error:
                outcome = BookieRestart(step.bookie_id, RestartOutcome.FAILED, error=error)
            if outcome is None:
                notify(self._progress, f"{step.bookie_id} ({place}): skipped, because it is decommissioned")
                del self._result.bookies[step.bookie_id]
                continue
            self._result.bookies[step.bookie_id] = outcome
            if outcome.error is not None:
                return
        await self._save(None)

    async def _restart(self, step: PlannedRestart, place: str) -> BookieRestart | None:
        """Restart one bookie, or return None if it is decommissioned."""
        bookie_id, before = step.bookie_id, self._record.current
        if before is not None and before.bookie_id == bookie_id and not await self._must_repeat(before, step):
            notify(self._progress, f"{bookie_id} ({place}): confirming the restart of the interrupted run")
            await self._retry_scan(partial(self._sample_ledgers, bookie_id))
            await self._confirm(before, self._clock() + self._options.timeout_s)
            return BookieRestart(bookie_id, RestartOutcome.EARLIER)
        if await self._is_decommissioned(bookie_id):
            return None
        check = await self._gate(bookie_id)
        if await self._is_decommissioned(bookie_id):  # while the gate was waiting
            return None
        started_s = self._clock()
        if (before := await self._retry(partial(self._registration, bookie_id))) is None:
            raise RestartError(f"bookie {bookie_id} went down before its restart; start it")
        try:
            if await self._retry(partial(maintenance.hands_over_to_apache, self._store, bookie_id)):
                notify(
                    self._progress, f"{bookie_id} is the auditor, so re-replication pauses until it is back"
                )
                await self._retry(self._store.underreplication.pause)
            await self._save(self._record._replace(current=before))
            notify(self._progress, f"{bookie_id} ({place}): restarting")
            await self._execute_and_record(step, before)
            await self._confirm(before, started_s + self._options.timeout_s)
        finally:
            await self._clean_up(self._store.underreplication.end_pause)
        seconds = round(self._clock() - started_s, 1)
        notify(self._progress, f"{bookie_id} ({place}): healthy after {seconds:g} s")
        return BookieRestart(bookie_id, RestartOutcome.RESTARTED, seconds, check.ledgers)

    async def _is_decommissioned(self, bookie_id: BookieId) -> bool:
        """Return whether the bookie could not start again. Raises RefusedError if the plan has no other."""
        found = await self._retry(partial(first_decommissioned, self._store, [bookie_id])) is not None
        if found and len(self._result.bookies) == 1:
            raise RefusedError(f"bookie {bookie_id} is decommissioned and cannot start again; shut it down")
        return found

    async def _sample_ledgers(self, bookie_id: BookieId) -> None:
        """Run the scan that a stop check would have run, because `_confirm` needs its sample of ledgers."""
        running = frozenset([bookie_id, *await registered_bookies(self._store)])
        stray, count = partial(notify_stray, self._progress), 0
        with report_step(self._progress, "ledgers", None) as update:
            async for group in self._settled.scan(self._store, running, stray, skip=False):
                count += len(group)
                update(count, f"{count:,} scanned")

    async def _must_repeat(self, before: RestartStep, step: PlannedRestart) -> bool:
        """Return whether the command of the interrupted run has failed, or has not stopped the bookie."""
        if before.failed:
            return True
        now = await self._retry(partial(self._registration, before.bookie_id))
        if now is None or now.session != before.session or await self._fault(before.bookie_id):
            return False
        return bool(step.command) or not isinstance(self._plan.restart, str)

    async def _execute_and_record(self, step: PlannedRestart, before: RestartStep) -> None:
        """Run the command, and record what a later run needs to determine its outcome."""

        async def record(current: RestartStep) -> None:
            self._record = self._record._replace(current=current)
            await self._save(self._record)

        async def on_start(process: str) -> None:
            await self._clean_up(partial(record, before._replace(process=process)))

        exited, duration_s = before._replace(exited=True), self._options.request(step.bookie_id).duration_s
        try:
            # An outage of the metadata store may have used up the time since the grant.
            if not await reservations.renew(self._store, step.bookie_id, RESTART_TOKEN, duration_s):
                raise RefusedError(f"the maintenance of {step.bookie_id} ended too early; run this again")
            await self._execute(step, on_start)
        except asyncio.CancelledError:
            await self._clean_up(partial(record, exited))
            raise
        except Exception as error:
            detached = isinstance(error, UnknownOutcomeError | TimeoutError | ConnectionError)
            await record(exited._replace(failed=True, detached=detached))
            raise
        await record(exited)

    async def _execute(self, step: PlannedRestart, on_start: Callable[[str], Awaitable[None]]) -> None:
        if isinstance(self._plan.restart, str):
            await run_command(
                step.command, self._options.timeout_s, self._progress, on_start, self._options.environment
            )
            return
        try:
            async with asyncio.timeout(self._options.timeout_s) as limit:
                await self._plan.restart(step.bookie_id)
        except TimeoutError:
            if not limit.expired():
                raise
            raise UnknownOutcomeError(
                f"the restart did not finish within {self._options.timeout_s:g} s"
            ) from None

    async def _gate(self, bookie_id: BookieId) -> StopCheck:
        """Reserve the bookie. This waits for other bookies that are down, incomplete or in maintenance."""
        request, deadline_s = self._options.request(bookie_id), self._clock() + self._options.timeout_s
        reported = ""
        while True:
            error: BkctlError
            if down := await self._retry(self._find_down):
                error = RefusedError(f"{bookie_id} cannot stop now, because {down}")
            else:
                reserve = partial(
                    maintenance.reserve,
                    self._store,
                    self._credentials,
                    request,
                    self._progress,
                    self._settled,
                    self._stored.require_current,
                )
                result = await self._retry_scan(reserve)
                check = result.check
                assert check is not None
                if result:
                    return check
                error = maintenance.refusal(request, check)
                if repairing := await self._retry(partial(self._awaits_repair, check)):
                    await self._retry(self._release_own)
                passing = repairing or check.unresponsive or check.in_maintenance
                if not passing and "changed" not in request.objections(check):
                    raise error
            if self._clock() >= deadline_s:
                raise error
            if str(error) != reported:
                notify(self._progress, f"waiting: {(reported := str(error))}")
            await asyncio.sleep(_CHECK_AGAIN_S)

    async def _awaits_repair(self, check: StopCheck) -> bool:
        """Return whether a bookie, a writer or autorecovery may restore the replicas that a check missed."""
        marked = any(each.reason == "under_replicated" for each in check.reasons)
        return bool(check.incomplete) or (marked and await self._store.underreplication.auditor() is not None)

    async def _find_down(self) -> str:
        """Describe a bookie that ran at the start and is down without a maintenance, or return ""."""
        registered = await registered_bookies(self._store)
        reserved = {
            b for b, each in (await self._store.maintenance.active()).items() if each.token != RESTART_TOKEN
        }
        expected = sorted((self._running & registered.union(await self._store.registration.all())) - reserved)
        if missing := [bookie_id for bookie_id in expected if bookie_id not in registered]:
            return f"bookie {missing[0]} is down"
        faults = zip(expected, await asyncio.gather(*map(self._fault, expected)), strict=True)
        return next((f"bookie {bookie_id} {fault}" for bookie_id, fault in faults if fault), "")

    async def _confirm(self, before: RestartStep, deadline_s: float) -> None:
        """Wait until the bookie has restarted and is healthy, and record that. Raises RestartError."""
        bookie_id = before.bookie_id
        with report_step(self._progress, f"waiting for {bookie_id}", None) as update:
            while obstacle := await self._retry(partial(self._obstacle, before)):
                if self._clock() >= deadline_s:
                    raise RestartError(f"after {self._options.timeout_s:g} s, bookie {bookie_id} {obstacle}")
                update(0, obstacle.partition(";")[0])  # the advice applies only after the timeout
                await asyncio.sleep(_POLL_S)
        await self._save(self._record._replace(done=(*self._record.done, bookie_id), current=None))

    async def _obstacle(self, before: RestartStep) -> str:
        """Return why the bookie does not count as restarted and healthy yet, or ""."""
        now = await self._registration(before.bookie_id)
        if now is None:
            return "is not registered; check its log, and start it"
        if now.session == before.session:
            return "has not restarted; it still has its old registration, so check the command"
        if before.writable and not now.writable:
            return f"is read-only; see '{Command('bookie why-readonly', before.bookie_id)}'"
        return await self._fault(before.bookie_id, entries=True)

    async def _fault(self, bookie_id: BookieId, *, entries: bool = False) -> str:
        """Return why a registered bookie does not serve, or "". `entries` also checks for lost entries."""
        locate = self._store.registration.locate  # not cached, because a restart may change the address
        async with temporary_pool(locate, _PROBE_MS, self._credentials) as pool:
            try:
                await require_response(pool.channel(bookie_id))
                if entries and await self._lacks_entries(pool, bookie_id):
                    return f"is still restoring entries that it lost; see '{Command('health')}'"
            except BookKeeperError as error:
                return f"does not respond: {strip_bookie_prefix(str(error), bookie_id)}"
        return ""

    async def _lacks_entries(self, pool: BookiePool, bookie_id: BookieId) -> bool:
        """Return whether the bookie reports a loss in a ledger that has not moved to other bookies."""
        sample, current = self._settled.sample_of([bookie_id]), LedgerSample()
        if not await find_incomplete_bookies(pool, sample):
            return False
        async for group in self._store.ledgers.read_many(sorted(set(sample.by_bookie[bookie_id]))):
            for ledger_id, found in group:
                if isinstance(found, LedgerMetadata):
                    current.add(ledger_id, ledger_bookies(found) & {bookie_id})
        return bool(await find_incomplete_bookies(pool, current))

    async def _registration(self, bookie_id: BookieId) -> RestartStep | None:
        await self._store.tree.sync(self._store.root)
        # A bookie that changes its mode joins the new list before it leaves the old one.
        for parent in (WRITABLE_PARENT, READONLY_PARENT, WRITABLE_PARENT):
            if stat := await self._store.tree.exists(f"{self._store.root}/{parent}/{bookie_id}"):
                return RestartStep(bookie_id, stat.owner, parent == WRITABLE_PARENT)
        return None

    async def _save(self, record: RestartRecord | None) -> None:
        if record is not None:
            record = record._replace(updated_ms=await self._retry(self._store.maintenance.now_ms))
        with without_undo(self._store.tree):
            await self._retry(partial(self._stored.write, record))
        self._record = record or self._record._replace(current=None)

    async def _release(self) -> None:
        """End this run's reservation, unless its bookie may be stopping or another run has taken over."""
        if (current := self._record.current) is not None:
            now = await self._registration(current.bookie_id)
            if now is None or await self._may_still_stop(current) or await self._fault(current.bookie_id):
                notify(self._progress, f"bookie {current.bookie_id} stays in maintenance until that expires")
                return
        await self._release_own()

    async def _release_own(self) -> None:
        held = await self._own_reservations()
        await self._stored.require_current()
        await reservations.release(self._store, lambda each: each in held)

    async def _clean_up(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run a step that only anticipates an expiry, so that its failure must not hide another error."""
        with suppress(MetadataStoreError, ConflictError, CorruptDataError):
            await RetryPolicy(self._store.tree, _CLEANUP_S * 1000).call(work)

    async def _retry[T](self, work: Callable[[], Awaitable[T]]) -> T:
        """Wait out an outage of the metadata store, whose servers may share hosts with the bookies."""
        return await RetryPolicy(self._store.tree, max(self._options.timeout_s, _CLEANUP_S) * 1000).call(work)

    async def _retry_scan[T](self, work: Callable[[], Awaitable[T]]) -> T:
        """Retry like `_retry`, but limit only the outage, because a scan may take longer than a restart."""
        for _ in range(_SCANS_MAX - 1):
            with suppress(*STORE_UNAVAILABLE):
                return await work()
            await self._retry(partial(self._store.tree.sync, self._store.root))
        return await work()
