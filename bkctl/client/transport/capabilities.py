"""Detects which requests a bookie supports, and isolates those newer than Apache BookKeeper 4.3.

A bookie closes the connection when it receives an unknown request, which fails all other requests on it.
Bookies before 4.5 do not respond at all. The requests of each release therefore use their own connection,
which adds never share. A bookie that supports one request of a release supports all of them.

A force is the exception. It uses the connection of the deferred-sync adds that it covers, which are useless
on a bookie that cannot force them.

| Since | Requests |
|---|---|
| 4.0 | v2: add, read |
| 4.3 | v3: add and read, with their recovery and fencing flags |
| 4.5 | v3: read and write explicit LAC, bookie info; long poll, which older bookies treat as a read |
| 4.7 | deferred sync, for which older bookies sync first; priorities, which they ignore |
| 4.8 | v3: force |
| 4.10 | v3: list of entries |
| 4.17 | v2: batch read |

Source: upstream BookieProtocol, BookkeeperProtocol.proto, BookieProtoEncoding and BookieRequestHandler of
each release.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from enum import IntEnum
from typing import Any

from bkctl.client.transport.connection import BookieConnection
from bkctl.errors import (
    BookieHandleNotAvailableError,
    BookKeeperError,
    ClientClosedError,
    ConnectionFault,
    RequestTimeoutError,
)
from bkctl.runtime.tasks import cancel
from bkctl.types import BookieId
from bkctl.wire.client_connection import ClientConnectionV2

Request = Callable[[Any], tuple[int, bytes]]  # builds (request id, frame) with a connection's protocol


class Release(IntEnum):
    """The minor versions of Apache BookKeeper 4.x that introduced requests which this client uses."""

    LACS = 5
    LISTS = 10
    BATCH_READS = 17


_LEDGER_ID = (1 << 63) - 1  # no ledger has this id, so a probe needs no disk access; any response will do
_PROBE_TIMEOUT_MS = 1000
_UNANSWERED = {Release.LISTS}  # even newer bookies do not respond to these with DbLedgerStorage
_PROBES: dict[Release, Request] = {
    Release.LACS: lambda machine: machine.read_lac(_LEDGER_ID),
    Release.LISTS: lambda machine: machine.list_entries(_LEDGER_ID),
    Release.BATCH_READS: lambda machine: machine.batch_read(_LEDGER_ID, 0, 1, 1),
}


class Capabilities:
    """Sends version-dependent requests to one bookie, and probes its version when they fail.

    `open_connection` opens a connection for the requests of a release, and `add_connection` returns the
    connection that carries adds. A bookie is remembered as too old only while that connection lasts, so an
    upgrade is noticed.
    """

    def __init__(
        self,
        bookie_id: BookieId,
        open_connection: Callable[[Release], BookieConnection[Any]],
        add_connection: Callable[[], BookieConnection[Any]],
        timeout_ms: int,
    ) -> None:
        self._bookie_id = bookie_id
        self._open_connection = open_connection
        self._add_connection = add_connection
        self._timeout_ms = timeout_ms
        self._connections: dict[Release, BookieConnection[Any]] = {}
        self._unanswered: set[Release] = set()  # releases whose first request is still in flight
        self._older_than: Release | None = None
        self._witness: BookieConnection[Any] | None = None  # the add connection when `_older_than` was set
        self._probes: dict[Release, asyncio.Task[None]] = {}

    def connections(self) -> list[BookieConnection[Any]]:
        """Return the open connections of all releases."""
        return list(self._connections.values())

    def lost(self, connection: BookieConnection[Any]) -> None:
        """Forget a lost connection. If it is the add connection, also forget the bookie's version."""
        self._connections = {
            release: other for release, other in self._connections.items() if other is not connection
        }
        if connection is self._witness:
            self._witness = self._older_than = None

    def too_old_for(self, release: Release) -> bool:
        """Return whether the bookie is known to be older than `release`."""
        return self._older_than is not None and release >= self._older_than

    def may_send(self, release: Release) -> bool:
        """Return whether the bookie may support `release`, and no first request or probe is in flight."""
        return not (self.too_old_for(release) or release in self._unanswered or release in self._probes)

    def may_send_patterns(self) -> bool:
        """Return whether the bookie may support striped batch reads. Each new connection tries them."""
        connection = self._connections.get(Release.BATCH_READS)
        return connection is None or not connection.machine.ignores_patterns

    def send(self, release: Release, request: Request, timeout_ms: int) -> Awaitable[Any]:
        """Send a request that `release` introduced. After the first response, this needs no task.

        Raises:
            BookKeeperError: As for `BookieConnection.request`. BookieHandleNotAvailableError also means that
                the bookie is too old.
        """
        connection = self._connections.get(release)
        if connection is not None and connection.has_responded and not self.too_old_for(release):
            return connection.request(*request(connection.machine), timeout_ms)
        return self._request_with_probe(release, request, timeout_ms)

    async def _request_with_probe(self, release: Release, request: Request, timeout_ms: int) -> Any:
        """Send a request to a bookie of unknown version, and probe the version if the request fails."""
        if probe := self._probes.get(release):
            await asyncio.wait([probe])
        self._require(release)
        connection = self._connections.get(release)
        if connection is None:
            connection = self._connections[release] = self._open_connection(release)
        is_first = not connection.has_responded and release not in self._unanswered
        if is_first:
            self._unanswered.add(release)
        try:
            return await connection.request(*request(connection.machine), timeout_ms)
        # Another bookie was faster, as always happens if this one never responds.
        except asyncio.CancelledError:
            if is_first and _suggests_old_bookie(connection, release, timed_out=True):
                self._start_probe(release)
            raise
        except (BookieHandleNotAvailableError, RequestTimeoutError) as failure:
            if _suggests_old_bookie(connection, release, timed_out=isinstance(failure, RequestTimeoutError)):
                await asyncio.wait([self._start_probe(release)])
                self._require(release)
            raise
        finally:
            if is_first:
                self._unanswered.discard(release)

    async def close(self) -> None:
        """Cancel the running probes. Call this after closing the connections."""
        await cancel(self._probes.values())

    def _require(self, release: Release) -> None:
        if self.too_old_for(release):
            error = BookieHandleNotAvailableError(
                f"bookie {self._bookie_id} does not support this request: it is older than 4.{release}"
            )
            error.fault = ConnectionFault.REJECTED
            raise error

    def _start_probe(self, release: Release) -> asyncio.Task[None]:
        """Return the task that probes whether the bookie is too old. Concurrent callers share it."""
        if release not in self._probes:
            self._probes[release] = probe = asyncio.create_task(self._probe(release))
            probe.add_done_callback(lambda _: self._probes.pop(release))
        return self._probes[release]

    async def _probe(self, release: Release) -> None:
        """Check with a plain read that the bookie is serving, then try the request on a new connection."""
        with contextlib.suppress(ClientClosedError, RequestTimeoutError):
            self._witness = witness = self._add_connection()
            probe = self._open_connection(release)
            try:
                serves = await self._responds(witness, _plain_read) and await self._responds(
                    probe, _plain_read
                )
                if serves and not await self._supports(probe, release) and self._witness is witness:
                    self._older_than = min(release, self._older_than or release)
            finally:
                await probe.close(
                    ClientClosedError(f"bookie {self._bookie_id}: the version probe has finished")
                )

    async def _supports(self, probe: BookieConnection[Any], release: Release) -> bool:
        """Return whether the bookie supports `release`. Raises RequestTimeoutError if inconclusive."""
        supports, serves = await asyncio.gather(
            self._responds(probe, _PROBES[release]),
            self._responds(probe, _plain_read),
            return_exceptions=True,
        )
        if isinstance(supports, RequestTimeoutError) and serves is True and release not in _UNANSWERED:
            return False
        if isinstance(supports, BaseException):
            raise supports
        return supports

    async def _responds(self, connection: BookieConnection[Any], request: Request) -> bool:
        try:
            await connection.request(*request(connection.machine), min(self._timeout_ms, _PROBE_TIMEOUT_MS))
        except RequestTimeoutError, ClientClosedError:
            raise
        except BookKeeperError as error:
            return not isinstance(error, BookieHandleNotAvailableError)
        return True


def _suggests_old_bookie(connection: BookieConnection[Any], release: Release, *, timed_out: bool) -> bool:
    """Return whether a request without a response may indicate that the bookie is too old."""
    return (
        connection.connected and not connection.has_responded and not (timed_out and release in _UNANSWERED)
    )


def _plain_read(machine: Any) -> tuple[int, bytes]:
    """Build a read request, which every version supports."""
    if isinstance(machine, ClientConnectionV2):
        return machine.read_entries(_LEDGER_ID, (0,))
    request: tuple[int, bytes] = machine.read_entry(_LEDGER_ID, 0)
    return request
