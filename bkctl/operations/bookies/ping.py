"""Measures the latency of bookies in several rounds: connect, TLS handshake, info request, add and read."""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from functools import partial
from itertools import batched
from typing import TYPE_CHECKING

from bkctl.client.factory import temporary_pool
from bkctl.client.reader import FIRST_ENTRY_ID
from bkctl.client.transport.handshake import Credentials
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import BkctlError, BookieHandleNotAvailableError, SecurityError
from bkctl.metadata.api import ITEMS_AT_ONCE
from bkctl.metadata.store import MetadataStore
from bkctl.operations.bookies.common import measure_ms, measured_at_once
from bkctl.operations.bookies.scratch_ledger import ScratchLedger, scratch_ledger
from bkctl.operations.progress import ProgressCallback, report_step
from bkctl.runtime import connection_errors, resolver, running_time
from bkctl.runtime.histogram import Histogram
from bkctl.runtime.tasks import for_each
from bkctl.types import Address, BookieId, EntryId

if TYPE_CHECKING:
    from bkctl.client.transport.start_tls import StartTls
    from bkctl.security.tls import ReloadingContext

_TIMEOUT_MS = 5_000
_STEPS = ("connect", "tls", "info", "add", "read")
_PAYLOAD = bytes(1024)


@dataclass(frozen=True, slots=True)
class PingLatency:
    """The latency of one step on one bookie. The times are None if no attempt succeeded.

    Attributes:
        bookie_id: The bookie.
        step: "connect", "tls", "info" (GET_BOOKIE_INFO), "add" or "read".
        sent: The number of attempts. A step is skipped if an earlier step of the round has failed.
        answered: The number of successful attempts.
        min_ms: The shortest time.
        p50_ms: The median.
        p99_ms: The 99th percentile.
        max_ms: The longest time.
        address: The bookie's address, if it could be resolved.
        error: The last error of this step, unless `ok` is true.
    """

    bookie_id: BookieId
    step: str
    sent: int
    answered: int
    min_ms: float | None
    p50_ms: float | None
    p99_ms: float | None
    max_ms: float | None
    address: str | None
    error: str | None

    @property
    def ok(self) -> bool:
        """Whether the step was attempted and always succeeded."""
        return 0 < self.sent <= self.answered


@dataclass(slots=True)
class PingResult:
    """The result of a ping.

    Attributes:
        latencies: One item for each bookie and step.
    """

    latencies: list[PingLatency] = field(default_factory=list)


@dataclass(slots=True)
class _Target:
    bookie_id: BookieId
    address: str | None = None
    sent: dict[str, int] = field(default_factory=lambda: dict.fromkeys(_STEPS, 0))
    times: dict[str, Histogram] = field(default_factory=lambda: {step: Histogram() for step in _STEPS})
    min_ns: dict[str, int] = field(default_factory=dict)
    errors: dict[str, str] = field(default_factory=dict)  # the last error of each step
    last_round: dict[str, str] = field(default_factory=dict)  # the time or the error of each step
    cleanup: AsyncExitStack = field(default_factory=AsyncExitStack)  # deletes the ledger
    ledger: ScratchLedger | None = None
    entry_id: EntryId = FIRST_ENTRY_ID

    def record(self, step: str, took_ms: float) -> None:
        took_ns = int(took_ms * 1e6)
        self.times[step].record(took_ns)
        self.min_ns[step] = min(took_ns, self.min_ns.get(step, took_ns))

    def summarize(self, step: str) -> PingLatency:
        times, sent, min_ns = self.times[step], self.sent[step], self.min_ns.get(step, 0)
        # A percentile is the lower edge of a bucket, so it may be below the minimum.
        low, p50, p99, high = (
            round(max(value, min_ns) / 1e6, 3) if times.count else None
            for value in (min_ns, times.percentile_ns(50), times.percentile_ns(99), times.max_ns)
        )
        error = self.errors.get(step) if times.count < sent or not sent else None
        return PingLatency(self.bookie_id, step, sent, times.count, low, p50, p99, high, self.address, error)


async def ping(
    store: MetadataStore,
    credentials: Credentials,
    bookies: Sequence[BookieId],
    result: PingResult,
    *,
    count: int,
    interval_s: float,
    write: bool,
    progress: ProgressCallback | None,
) -> None:
    """Run `count` rounds, or endless ones if it is 0. `result` is also filled after a cancellation."""
    targets = [_Target(bookie_id) for bookie_id in bookies]
    async with (
        temporary_pool(store.registration.locate, _TIMEOUT_MS, credentials) as pool,
        AsyncExitStack() as cleanup,
    ):
        steps = ["connect", *["tls"] * bool(pool.credentials.keys), "info", *["add", "read"] * write]
        cleanup.callback(lambda: result.latencies.extend(t.summarize(s) for t in targets for s in steps))
        if write:

            async def create_ledger(target: _Target) -> None:
                ledger = scratch_ledger(store, pool, target.bookie_id, timeout_ms=_TIMEOUT_MS)
                target.ledger = await target.cleanup.enter_async_context(ledger)

            cleanup.push_async_callback(_delete_ledgers, targets)
            await for_each(create_ledger, targets, ITEMS_AT_ONCE, finish_started=True)
        update = cleanup.enter_context(report_step(progress, "rounds", count or None))

        async def one_round(target: _Target, number: int) -> None:
            await _run_round(target, store, pool, counted=number > 0)
            if number:
                outcomes = ", ".join(f"{step} {what}" for step, what in target.last_round.items())
                update(number, f"{target.bookie_id} {number}: {outcomes}")

        for number in itertools.count() if count == 0 else range(count + 1):  # round 0 opens the connections
            await for_each(partial(one_round, number=number), targets, measured_at_once(store))
            if number and number != count:
                await asyncio.sleep(interval_s)


async def _delete_ledgers(targets: list[_Target]) -> None:
    async with AsyncExitStack() as groups:  # a failed deletion must not prevent the others
        for group in batched([target.cleanup for target in targets], ITEMS_AT_ONCE):
            groups.push_async_callback(
                for_each, AsyncExitStack.aclose, group, ITEMS_AT_ONCE, finish_started=True
            )


async def _run_round(target: _Target, store: MetadataStore, pool: BookiePool, *, counted: bool) -> None:
    """Run each step once, and stop at the first one that fails."""
    channel, ledger, keys = pool.channel(target.bookie_id), target.ledger, pool.credentials.keys
    starting: StartTls | None = None

    async def connect() -> None:
        nonlocal starting
        assert address is not None
        starting = await _connect(address, keys, pool.credentials.proxy)

    async def tls() -> None:
        assert starting is not None
        await _handshake(starting)

    async def add() -> None:
        assert ledger is not None
        target.entry_id = await ledger.add(_PAYLOAD)

    async def read() -> None:
        assert ledger is not None
        await ledger.read(target.entry_id)

    steps: dict[str, Callable[[], Awaitable[object]]] = {"connect": connect}
    if keys:
        steps["tls"] = tls
    steps["info"] = channel.bookie_info
    if ledger is not None:
        steps |= {"add": add, "read": read}
    target.last_round = {}
    address: Address | None = None
    for step, work in steps.items():
        target.sent[step] += counted
        try:
            if address is None:
                address = await store.registration.resolve(target.bookie_id)
                target.address = str(address)
            took_ms = await measure_ms(work)
        except BkctlError as error:
            target.last_round[step] = target.errors[step] = str(error)
            return
        if counted:
            target.record(step, took_ms)
        target.last_round[step] = f"{took_ms:.2f} ms"


async def _connect(
    address: Address, keys: "ReloadingContext | None", proxy: resolver.Proxy | None
) -> "StartTls | None":
    """Open a new connection, and close it unless TLS follows. Raises BookieHandleNotAvailableError."""
    try:
        async with running_time.timeout(_TIMEOUT_MS / 1000):
            if keys:
                from bkctl.client.transport.start_tls import StartTls

                return await StartTls.open(address, keys, proxy)
            _, writer = await resolver.open_stream(address.host, address.port, proxy)
    except (OSError, TimeoutError) as error:
        reason = connection_errors.reason(
            error, address.host, late=connection_errors.within(_TIMEOUT_MS, "connection")
        )
        raise BookieHandleNotAvailableError(f"{address}: {reason}") from error
    writer.transport.abort()
    return None


async def _handshake(starting: "StartTls") -> None:
    """Perform the TLS handshake, and close the connection. Raises SecurityError."""
    try:
        async with running_time.timeout(_TIMEOUT_MS / 1000):
            await starting.encrypt()
    except TimeoutError:
        raise SecurityError(connection_errors.within(_TIMEOUT_MS, "TLS handshake")) from None
    finally:
        starting.close()
