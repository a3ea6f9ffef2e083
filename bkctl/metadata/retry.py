"""Decides which errors of the metadata store are temporary, and retries operations during an outage.

A call fails without a result if the connection is down, the store is unresponsive, or the session was lost. A
session is also lost if this process stalls for the session timeout, and a new one is opened shortly
afterwards. None of these failures says anything about the data.
"""

import asyncio
from collections.abc import Awaitable, Callable

from bkctl.errors import (
    BkctlError,
    MetadataAccessError,
    MetadataLostError,
    MetadataStoreError,
    MetadataUnreachableError,
    NoClusterError,
    RefusedError,
)
from bkctl.metadata.api import MetadataTree, SessionState
from bkctl.runtime import running_time
from bkctl.runtime.backoff import Backoff

STORE_UNAVAILABLE = (MetadataUnreachableError, MetadataLostError)
"""The errors of a request without a response. A write may have taken effect nevertheless."""

RETRY_DELAY_S, _PAUSE_S_MAX = 0.2, 2.0  # backoff for when no session event signals the recovery


def is_temporary(error: BaseException) -> bool:
    """Return whether `error` is a failure of the store that may pass by itself: an outage or a lost race.

    A missing or different cluster, a denied access and a rejected operation are permanent, because a person
    must act. A process that cannot work without the store ends with such an error instead of retrying.
    """
    if isinstance(error, STORE_UNAVAILABLE):
        return True
    is_permanent = isinstance(error, NoClusterError | MetadataAccessError | RefusedError)
    return isinstance(error, MetadataStoreError) and not is_permanent


class RetryPolicy:
    """Retries a metadata operation while the store is unavailable.

    `limit_ms` is the total time allowed, starting now. None retries indefinitely, and 0 allows only the fixed
    number of `retries`. Those are granted regardless of the limit, and are meant for writes that are safe to
    repeat.
    """

    def __init__(self, tree: MetadataTree, limit_ms: float | None, *, retries: int = 0) -> None:
        self._tree = tree
        self._limit_ms = limit_ms
        self._deadline_s = None
        if limit_ms is not None:
            self._deadline_s = asyncio.get_running_loop().time() + limit_ms / 1000
        self._retries = retries
        self._backoff = Backoff(RETRY_DELAY_S, _PAUSE_S_MAX)

    async def call[T](self, operation: Callable[[], Awaitable[T]]) -> T:
        """Return the result of an operation, which may be invoked several times.

        Raises the operation's own errors, those of `wait`, and MetadataUnreachableError if the time limit
        expires during a call.
        """
        loop = asyncio.get_running_loop()
        while True:
            sent_s = loop.time()
            # With a limit of 0, only the driver's own timeout applies.
            limit = running_time.timeout_at(self._deadline_s if self._limit_ms else None)
            try:
                async with limit:
                    result = await operation()
            except STORE_UNAVAILABLE as error:
                self._exclude_stalls(limit)
                await self.wait(error)
            except TimeoutError:
                if not limit.expired():
                    raise
                raise MetadataUnreachableError(
                    f"the metadata store did not respond within {self._limit_ms:g} ms"
                ) from None
            except BkctlError:  # any other error is a response from the store
                self._exclude_stalls(limit)
                self._record_response(sent_s)
                raise
            else:
                self._exclude_stalls(limit)
                self._record_response(sent_s)
                return result

    async def wait(self, error: BkctlError) -> None:
        """Wait until a retry may succeed, after a call has failed with `error`, one of `STORE_UNAVAILABLE`.

        Raises `error` if the time limit expires, and MetadataLostError if the tree is closed.
        """
        if self._retries:
            self._retries -= 1
            await asyncio.sleep(RETRY_DELAY_S)
            return
        if self._deadline_s is not None and self._deadline_s <= asyncio.get_running_loop().time():
            raise error
        try:
            async with running_time.timeout_at(self._deadline_s) as limit:
                if self._tree.session_state is SessionState.CONNECTED:
                    self._tree.outage.begin(str(error))
                    await asyncio.sleep(self._backoff.take())
                await self._tree.connected()
        except TimeoutError:
            raise error from None
        self._exclude_stalls(limit)

    def _record_response(self, sent_s: float) -> None:
        # Without a connection, the result came from a cache or had arrived before the loss.
        if self._tree.session_state is SessionState.CONNECTED:
            self._tree.outage.record_response(sent_s)

    def _exclude_stalls(self, limit: running_time.Timeout) -> None:
        """Postpone the deadline by the stalls of this process that `limit` has observed."""
        if self._deadline_s is not None:
            self._deadline_s = max(self._deadline_s, limit.when() or 0)
