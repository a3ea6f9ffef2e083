"""The client for a bookie's gRPC admin service, used by commands and by the cluster poller.

    async with await connect(store.registration, bookie_id) as admin:
        mode = (await admin.describe()).mode
        async for stats in admin.watch_stats(2000):
            ...

Responses are the messages of v1/admin.proto. Importing this module loads gRPC, which takes 80 ms, so commands
import it inside the function that needs it.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any

import grpc.aio

from bkctl.admin.endpoint import AdminEndpoint, find_endpoint
from bkctl.admin.rpc import stubs
from bkctl.admin.rpc.channel import AdminChannel, completes_within
from bkctl.admin.rpc.scrub_messages import decode_scrub_status
from bkctl.admin.v1 import admin_pb2 as pb
from bkctl.errors import (
    BkctlError,
    BookieHandleNotAvailableError,
    ConnectionFault,
    NotFoundError,
    SecurityError,
)
from bkctl.formats.bookie_identity import BookieIdentity
from bkctl.formats.scrub import ScrubStatus
from bkctl.formats.service_info import ADMIN_GRPC
from bkctl.metadata.registration import RegistrationClient
from bkctl.runtime import connection_errors, resolver
from bkctl.runtime.addresses import authority
from bkctl.runtime.tasks import together
from bkctl.runtime.text import TIMEOUT_REASON
from bkctl.runtime.tunnel import Tunnel
from bkctl.types import Address, BookieId

if TYPE_CHECKING:
    from bkctl.config.security import AccessSettings

_CALL_S = 5.0
_DIRECTORY_S = 3600.0  # it may wait for a hung disk, or scan all ledger metadata
_FLUSH_S = 600.0


class AdminClient:
    """A connection to one admin service. The first call connects, and a call after a failure reconnects.

    A connection on which the service responds to nothing for 25 s is closed, which also fails streams and
    long calls. With `expected`, each new connection first verifies that it has reached that bookie. Every
    call may raise the following errors.

    Raises:
        BookieHandleNotAvailableError: the service is unreachable, or did not respond within `timeout_s`.
        BadInputError: the request is invalid.
        RefusedError: the bookie rejected the request.
        TooManyRequestsError: too many streams are open.
        UnauthorizedAccessError: authentication failed, or a permission is missing.
        SecurityError: TLS failed.
        BkctlError: any other failure.
    """

    def __init__(
        self,
        endpoint: Address | AdminEndpoint,
        *,
        timeout_s: float = _CALL_S,
        expected: BookieIdentity | None = None,
    ) -> None:
        self._expected = expected
        self._bookie_id = "" if expected is None else expected.bookie_id
        self._verified: AdminChannel | None = None
        self._endpoint = endpoint if isinstance(endpoint, AdminEndpoint) else AdminEndpoint(endpoint)
        self.address = self._endpoint.address
        self._timeout_s = timeout_s
        is_direct = not self._endpoint.encrypted and self._endpoint.proxy is None
        self._tunnel = None if is_direct else Tunnel(partial(_connect_tunnel, self._endpoint))
        self._channel: AdminChannel | None = None
        self._is_closed = False
        self._metadata: tuple[tuple[str, str], ...] = ()

    async def __aenter__(self) -> "AdminClient":
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        self._is_closed = True
        if self._channel is not None:
            await self._channel.close()
        if self._tunnel is not None:
            await self._tunnel.close()

    async def _open(self) -> AdminChannel:
        """Return the channel. After a lost connection, resolve the name again and create a new one."""
        if self._channel is not None and not self._channel.is_lost:
            return self._channel
        headers = await self._endpoint.grpc_headers(self._timeout_s)
        self._metadata = tuple((name.lower(), text) for name, text in headers.items())
        target = await self._target()
        if (former := self._channel) is not None and former.is_lost:
            self._channel = None
            await former.close()
        if self._is_closed:
            raise BookieHandleNotAvailableError(f"{self._where}: the client was closed")
        if self._channel is None:  # otherwise a concurrent call has created it
            self._channel = AdminChannel(target, authority(self.address.host, self.address.port))
        return self._channel

    async def _target(self) -> str:
        try:
            if self._tunnel is not None:  # the name is resolved for each connection
                return await self._tunnel.open()
            addresses = await resolver.resolve(self.address.host, self._timeout_s)
        except OSError as error:
            raise BookieHandleNotAvailableError(f"{self._where}: {error}") from error
        return resolver.grpc_target(addresses, self.address.port)

    async def describe(self) -> pb.Description:
        """Return the bookie's identity, mode, directories, settings and endpoints."""
        return await self._describe(await self._open())

    async def _describe(self, channel: AdminChannel) -> pb.Description:
        call = channel.calls["describe"](pb.DescribeRequest(), metadata=self._metadata)
        response: pb.Description = await self._response_of(channel, call, self._timeout_s)
        found = BookieIdentity(BookieId(response.bookie_id), response.instance_id)
        if self._expected is not None and not found.matches(self._expected):
            cluster = f" of cluster {found.instance_id}" if found.is_in_other_cluster(self._expected) else ""
            raise BookieHandleNotAvailableError(
                f"another bookie, {found.bookie_id}{cluster}, responds at {self.address}"
            )
        self._verified = channel
        return response

    async def _open_verified(self) -> AdminChannel:
        channel = await self._open()
        if self._expected is not None and channel is not self._verified:
            await self._describe(channel)
        return channel

    async def stats(self) -> pb.Stats:
        """Return one statistics message, with rates and latencies for the time since the bookie started."""
        async for stats in self._stats(once=True):
            return stats
        raise BookieHandleNotAvailableError(f"{self._where}: the statistics stream ended without a message")

    def watch_stats(self, interval_ms: int) -> AsyncIterator[pb.Stats]:
        """Yield statistics now and at each interval (200 to 60,000 ms), until either side ends the stream."""
        return self._stats(interval_ms=interval_ms)

    def list_ledgers(
        self,
        *,
        id_min: int = 0,
        id_max: int | None = None,
        fenced: bool | None = None,
        limbo: bool | None = None,
        limit: int = 0,
    ) -> AsyncIterator[pb.LedgerPage]:
        """Yield the bookie's ledgers in ascending order, in pages of up to 1,000. None disables a filter."""
        ledger_filter = pb.LedgerFilter(id_min=id_min, id_max=id_max, fenced=fenced, limbo=limbo)
        return self._stream("list_ledgers", pb.ListLedgersRequest(filter=ledger_filter, limit=limit))

    async def ledger(self, ledger_id: int) -> pb.Ledger:
        """Return the bookie's state of a ledger. Raises NotFoundError if it does not store the ledger."""
        response: pb.Ledger = await self._call("get_ledger", pb.GetLedgerRequest(ledger_id=ledger_id))
        return response

    async def flush(self) -> float:
        """Run a checkpoint, wait until all data is in entry logs and indexes, and return the time in ms."""
        response: pb.FlushReply = await self._call("flush", pb.FlushRequest(), _FLUSH_S)
        return response.took_ms

    async def trigger_gc(
        self, *, minor: bool = False, major: bool = False, force: bool = False, keep_deleted: bool = False
    ) -> bool:
        """Start a garbage collection. Return False if one is already running."""
        request = pb.TriggerGcRequest(minor=minor, major=major, force=force, keep_deleted=keep_deleted)
        response: pb.TriggerGcReply = await self._call("trigger_gc", request)
        return response.started

    async def gc_status(self) -> pb.GcStatus:
        response: pb.GcStatus = await self._call("get_gc_status", pb.GetGcStatusRequest())
        return response

    async def pause_gc(self, *, minor: bool = True, major: bool = True) -> pb.GcStatus:
        response: pb.GcStatus = await self._call("pause_gc", pb.PauseGcRequest(minor=minor, major=major))
        return response

    async def resume_gc(self, *, minor: bool = True, major: bool = True) -> pb.GcStatus:
        response: pb.GcStatus = await self._call("resume_gc", pb.ResumeGcRequest(minor=minor, major=major))
        return response

    async def scrub_status(self) -> ScrubStatus:
        return decode_scrub_status(await self._call("get_scrub_status", pb.GetScrubStatusRequest()))

    async def start_scrub(self, bytes_per_s: int = 0) -> ScrubStatus:
        """Start a new pass. `bytes_per_s` limits each ledger directory, unless it is 0."""
        request = pb.StartScrubRequest(bytes_per_s=bytes_per_s)
        return decode_scrub_status(await self._call("start_scrub", request, _FLUSH_S))

    async def pause_scrub(self) -> ScrubStatus:
        return decode_scrub_status(await self._call("pause_scrub", pb.PauseScrubRequest(), _FLUSH_S))

    async def resume_scrub(self) -> ScrubStatus:
        return decode_scrub_status(await self._call("resume_scrub", pb.ResumeScrubRequest(), _FLUSH_S))

    async def retained_ledgers(self) -> pb.RetainedLedgers:
        """Return the ledgers that the bookie keeps because the metadata store does not know them."""
        response: pb.RetainedLedgers = await self._call(
            "get_retained_ledgers", pb.GetRetainedLedgersRequest()
        )
        return response

    async def release_ledgers(self, count: int) -> None:
        """Delete the retained ledgers. Raises RefusedError unless there are `count` of them."""
        await self._call("release_ledgers", pb.ReleaseLedgersRequest(count=count), _FLUSH_S)

    async def set_read_only(self, read_only: bool) -> pb.Mode:
        """Add or remove the operator's read-only reason, and return the new mode with all its reasons."""
        response: pb.Mode = await self._call("set_read_only", pb.SetReadOnlyRequest(read_only=read_only))
        return response

    async def ledger_directories(self) -> list[pb.LedgerDirectory]:
        response = await self._call("list_ledger_directories", pb.ListLedgerDirectoriesRequest())
        return list(response.directories)

    async def take_directory_offline(self, path: str, reason: str, *, dry_run: bool) -> pb.LedgerDirectory:
        """Take a ledger directory out of service. Raises RefusedError if the bookie needs it."""
        request = pb.TakeDirectoryOfflineRequest(path=path, reason=reason, dry_run=dry_run)
        response: pb.LedgerDirectory = await self._call("take_directory_offline", request, _DIRECTORY_S)
        return response

    async def bring_directory_online(
        self, path: str, *, keep_data: bool, force: bool, dry_run: bool
    ) -> pb.LedgerDirectory:
        """Return an offline directory to service. Raises RefusedError if it is not suitable."""
        request = pb.BringDirectoryOnlineRequest(path=path, keep_data=keep_data, force=force, dry_run=dry_run)
        response: pb.LedgerDirectory = await self._call("bring_directory_online", request, _DIRECTORY_S)
        return response

    async def serving(self) -> bool:
        """Return whether the gRPC health service reports the bookie as serving (and not stopping)."""
        from grpc_health.v1 import health_pb2

        channel = await self._open_verified()
        check = channel.grpc.unary_unary(
            "/grpc.health.v1.Health/Check",
            health_pb2.HealthCheckRequest.SerializeToString,
            health_pb2.HealthCheckResponse.FromString,
        )
        call = check(health_pb2.HealthCheckRequest(), metadata=self._metadata)
        response = await self._response_of(channel, call, self._timeout_s)
        return bool(response.status == health_pb2.HealthCheckResponse.SERVING)

    async def set_log_level(self, level: str) -> str:
        """Set the log level (debug, info, warning or error) until the next reload or restart."""
        response: pb.LogLevel = await self._call("set_log_level", pb.SetLogLevelRequest(level=level))
        return response.level

    async def reload_config(self, *, dry_run: bool = False) -> pb.ConfigReload:
        """Make the bookie read its configuration file again."""
        response: pb.ConfigReload = await self._call("reload_config", pb.ReloadConfigRequest(dry_run=dry_run))
        return response

    # ----------------------------------------------------------------------------------------------

    @property
    def _where(self) -> str:
        return f"admin service at {self.address}"

    def _stats(self, *, interval_ms: int = 0, once: bool = False) -> AsyncIterator[pb.Stats]:
        return self._stream("watch_stats", pb.WatchStatsRequest(interval_ms=interval_ms, once=once))

    async def _call(self, name: str, request: Any, timeout_s: float | None = None) -> Any:
        channel = await self._open_verified()
        call = channel.calls[name](request, metadata=self._metadata)
        return await self._response_of(channel, call, timeout_s or self._timeout_s)

    async def _response_of(self, channel: AdminChannel, call: Any, timeout_s: float) -> Any:
        with self._translated(), channel.using(call):
            if not await completes_within(call, timeout_s):
                raise TimeoutError
            response = await call
            channel.has_response = True
            return stubs.readdressed(response, self._bookie_id)

    @contextmanager
    def _translated(self) -> Iterator[None]:
        try:
            yield
        except grpc.aio.AioRpcError as error:
            raise self._error_of(error) from error
        except TimeoutError:
            reason = resolver.describe_stalled(self.address.host) or TIMEOUT_REASON
            reason = "the client was closed" if self._is_closed else reason
            raise BookieHandleNotAvailableError(f"{self._where}: {reason}") from None

    def _error_of(self, error: grpc.aio.AioRpcError) -> BkctlError:
        tunnel_error = None if self._tunnel is None else self._tunnel.last_error
        if tunnel_error is None or error.code() is not grpc.StatusCode.UNAVAILABLE:
            return stubs.translate_error(error, self._where, self._bookie_id)
        kind = SecurityError if isinstance(tunnel_error, SecurityError) else BookieHandleNotAvailableError
        failure = kind(f"{self._where}: {connection_errors.reason(tunnel_error, self.address.host)}")
        if isinstance(tunnel_error, connection_errors.ProxyError):
            failure.fault = ConnectionFault.PROXY
        return failure

    async def _stream(self, name: str, request: Any) -> AsyncIterator[Any]:
        channel = await self._open_verified()
        call = channel.calls[name](request, metadata=self._metadata)
        with self._translated(), channel.using(call):
            async for response in call:
                channel.has_response = True
                yield stubs.readdressed(response, self._bookie_id)


async def _connect_tunnel(endpoint: AdminEndpoint, protocol: asyncio.Protocol) -> None:
    if endpoint.encrypted:
        from bkctl.admin.tls import connect_tls

        await connect_tls(protocol, endpoint, ["h2"])
    else:
        await resolver.connect(lambda: protocol, endpoint.address.host, endpoint.address.port, endpoint.proxy)


async def connect(
    registration: RegistrationClient,
    bookie_id: BookieId,
    *,
    timeout_s: float = _CALL_S,
    access: "AccessSettings | None" = None,
) -> AdminClient:
    """Connect to the admin service in a bookie's registration, and verify that it belongs to that bookie.

    Raises:
        BookieHandleNotAvailableError: the bookie is not registered, or its admin service does not respond. A
            service that listens on loopback is reachable only from the bookie's own machine.
        NotFoundError: the bookie has no admin service (Apache BookKeeper, or bkctl.adminEnabled=false).
        MetadataStoreError: the registration cannot be read.
        CorruptDataError: the registration is corrupt.
    """
    info, identity = await together(registration.service_info(bookie_id), registration.identity(bookie_id))
    endpoint = find_endpoint(info, ADMIN_GRPC, access)
    if endpoint is None:
        raise NotFoundError(f"bookie {bookie_id} offers no admin service")
    address = endpoint.address
    client = AdminClient(endpoint, timeout_s=timeout_s, expected=identity)
    try:
        await client.describe()
    except BaseException as error:
        await client.close()
        rpc_address = info.bookie_rpc_address
        elsewhere = rpc_address is None or rpc_address.host != address.host
        is_unreachable = (
            isinstance(error, BookieHandleNotAvailableError) and error.fault is not ConnectionFault.PROXY
        )
        if is_unreachable and address.is_loopback and elsewhere:
            raise BookieHandleNotAvailableError(
                f"the admin service of bookie {bookie_id} listens only on its own machine ({address}):"
                " run the command there, or set bkctl.adminHost"
            ) from error
        raise
    return client
