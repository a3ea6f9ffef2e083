"""Grants, renews and releases the reservations of all operations that take replicas out of service.

Invariants:

1. A reservation is granted only if its operation's check has passed with every other reserved bookie taken as
   stopped. If another one is granted during the check, the check is repeated.
2. A bookie has at most one reservation.
3. An operation whose request may still take effect keeps its reservation until that expires.
"""

import asyncio
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial

from bkctl.errors import (
    BkctlError,
    BookieHandleNotAvailableError,
    CorruptDataError,
    MetadataStoreError,
    RefusedError,
    RequestTimeoutError,
)
from bkctl.formats.maintenance import OPERATION_PREFIX, Reservation
from bkctl.metadata.maintenance import Change, StaleCheckError
from bkctl.metadata.retry import RetryPolicy
from bkctl.metadata.store import MetadataStore
from bkctl.operations.metadata.recording import without_undo
from bkctl.operations.progress import ProgressCallback, notify
from bkctl.runtime.advice import Command
from bkctl.runtime.tasks import cancel
from bkctl.runtime.timestamps import iso_time
from bkctl.runtime.user import login_name
from bkctl.types import BookieId

RESTART_TOKEN = "rolling-restart"  # shared by all runs, so that a run can continue an interrupted one

_LEASE_S, _RENEWAL_S = 600, 60
_OUTAGE_MS = 30_000  # how long a write is retried
_HOLDER_CHARS_MAX = 200
_NO_RESPONSE = (BookieHandleNotAvailableError, RequestTimeoutError)

Active = Mapping[BookieId, Reservation]


def caller_name() -> str:
    """Return `user@host` for this process."""
    return f"{login_name()}@{socket.gethostname()}"[:_HOLDER_CHARS_MAX]


def describe_conflict(found: Reservation) -> str:
    """Explain that a bookie is reserved, and what the operator can do."""
    return (
        f"{found.holder} has reserved bookie {found.bookie_id} ({found.reason or 'maintenance'}) until "
        f"{iso_time(found.until_ms)}; wait for that, or if it has ended, run "
        f"'{Command('bookie maintenance stop', found.bookie_id)}'"
    )


async def acquire(
    store: MetadataStore,
    token: str,
    check: Callable[[Active], Awaitable[bool]],
    grant: Callable[[Active, int], list[Reservation]],
) -> list[Reservation]:
    """Run `check` and store the reservations that `grant` returns, atomically. Return none if `check` fails.

    Both get the active reservations and may run again. `grant` also gets the store's time, and its result
    replaces the reservations that have `token`.
    """
    granted: list[Reservation] = []

    def change(active: Active, now_ms: int) -> list[Reservation]:
        if not granted or not set(granted) <= set(active.values()):  # or else only the response was lost
            granted[:] = grant(active, now_ms)
        others = {bookie_id: each for bookie_id, each in active.items() if each.token != token}
        return [*(others | {each.bookie_id: each for each in granted}).values()]

    while True:
        granted.clear()
        active, epoch = await RetryPolicy(store.tree, _OUTAGE_MS).call(store.maintenance.snapshot)
        if not await check(active):
            return []
        with suppress(StaleCheckError):
            await _update(store, change, epoch)
            return granted


async def renew(store: MetadataStore, bookie_id: BookieId, token: str, duration_s: float) -> bool:
    """Make a reservation last for at least `duration_s`. Return False if it has expired or was released."""
    held = False

    def change(active: dict[BookieId, Reservation], now_ms: int) -> list[Reservation]:
        nonlocal held
        if held := bookie_id in active and active[bookie_id].token == token:
            active[bookie_id] = _extended(active[bookie_id], now_ms, duration_s)
        return [*active.values()]

    await _update(store, change)
    return held


async def release(store: MetadataStore, ends: Callable[[Reservation], bool]) -> None:
    """Remove the reservations that `ends` selects."""
    await _update(store, lambda active, _: [each for each in active.values() if not ends(each)])


def _extended(reservation: Reservation, now_ms: int, duration_s: float) -> Reservation:
    return reservation._replace(until_ms=max(reservation.until_ms, now_ms + round(duration_s * 1000)))


async def _update(store: MetadataStore, change: Change, epoch: int | None = None) -> None:
    with without_undo(store.tree):  # an undo would bring back the raised delay
        await RetryPolicy(store.tree, _OUTAGE_MS).call(partial(store.maintenance.update, change, epoch))


@dataclass(slots=True)
class Lease:
    """The reservation of a bookie for as long as an operation runs.

    Attributes:
        operation: Its description. A repeated operation takes over the lease with the same one.
        check: Gets the other reserved bookies, and raises an error if the operation is not safe.
        shares: Whether the operation may run under a reservation that the bookie already has.
    """

    store: MetadataStore
    bookie_id: BookieId
    operation: str
    check: Callable[[frozenset[BookieId]], Awaitable[None]]
    shares: Callable[[Reservation], bool] = lambda _: False
    _held_token: str = ""
    _in_doubt: bool = False  # a request of this run or of an earlier one may still take effect

    @asynccontextmanager
    async def hold(self, progress: ProgressCallback | None) -> AsyncIterator[None]:
        """Reserve the bookie for the block. Raises RefusedError, and the errors of `check`."""
        await self._acquire()
        renewal = asyncio.create_task(self._keep_renewed())
        try:
            yield
            self._in_doubt = False
        finally:
            await cancel([renewal])
            if self._in_doubt or not await self._release():
                notify(
                    progress,
                    f"bookie {self.bookie_id} stays reserved for up to {_LEASE_S // 60} minutes; run the "
                    f"command again, or '{Command('bookie maintenance stop', self.bookie_id)}'",
                )

    async def send[T](self, request: Callable[[], Awaitable[T]]) -> T:
        """Run the request that changes the bookie, after another check if the lease has ended meanwhile."""
        if not await renew(self.store, self.bookie_id, self._held_token, _LEASE_S):
            await self._acquire()
        before, self._in_doubt = self._in_doubt, True
        try:
            response = await request()
        except BkctlError as error:
            self._in_doubt = before or any(isinstance(e, _NO_RESPONSE) for e in (error, error.__cause__))
            raise
        self._in_doubt = False
        return response

    @property
    def _token(self) -> str:
        return lease_token(self.bookie_id, self.operation)

    async def _acquire(self) -> None:
        async def check(active: Active) -> bool:
            found = active.get(self.bookie_id)
            if found is not None and found.token != self._token and not self.shares(found):
                raise RefusedError(describe_conflict(found))
            self._in_doubt = found is not None and found.token == self._token
            await self.check(frozenset(active) - {self.bookie_id})
            return True

        def grant(active: Active, now_ms: int) -> list[Reservation]:
            new = Reservation(self.bookie_id, now_ms, 0, caller_name(), self.operation, self._token)
            found = active.get(self.bookie_id, new)
            # The expiry always changes, because a write that changes nothing does not count as a grant.
            return [_extended(found._replace(until_ms=found.until_ms + 1), now_ms, _LEASE_S)]

        (granted,) = await acquire(self.store, self._token, check, grant)
        self._held_token = granted.token

    async def _keep_renewed(self) -> None:
        while True:
            await asyncio.sleep(_RENEWAL_S)
            with suppress(MetadataStoreError, CorruptDataError):
                await renew(self.store, self.bookie_id, self._held_token, _LEASE_S)

    async def _release(self) -> bool:
        try:
            await release(self.store, lambda each: each.token == self._token)
        except MetadataStoreError, CorruptDataError:
            return False
        return True


def lease_token(bookie_id: BookieId, operation: str) -> str:
    return f"{OPERATION_PREFIX}{operation}:{bookie_id}"
