"""Checks whether one bookie is alive, ready and writable, within a deadline.

Orchestrators run probes every few seconds, so heavy modules are imported only by the step that needs them,
and the time that imports take does not count against the deadline.
"""

import asyncio
import enum
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import TYPE_CHECKING

from bkctl.client.factory import temporary_pool
from bkctl.errors import (
    BkctlError,
    BookieHandleNotAvailableError,
    BookKeeperError,
    MetadataLostError,
    MetadataMigratingError,
    MetadataUnreachableError,
    NotFoundError,
    RequestTimeoutError,
    WriteError,
    WriteOnReadOnlyBookieError,
)
from bkctl.formats.bookie_identity import BookieTarget
from bkctl.formats.service_info import ADMIN_GRPC, HTTP, BookieServiceInfo
from bkctl.metadata.store import MetadataStore
from bkctl.operations.bookies.common import measure_ms, registered_bookies
from bkctl.runtime import connection_errors
from bkctl.runtime.advice import Command
from bkctl.security.credentials import proxy_of
from bkctl.types import Address, BookieId

if TYPE_CHECKING:
    from bkctl.client.transport.channel import BookieChannel
    from bkctl.client.transport.handshake import Credentials
    from bkctl.client.transport.pool import BookiePool
    from bkctl.config.security import AccessSettings

_UNUSED_LEDGER_ID = (1 << 63) - 1  # any response about it shows that the bookie is alive
_DIRECTORIES_PROBED = 32  # consecutive ledger ids use different journal and ledger directories
_PAYLOAD = b"bkctl bookie probe"

_UNREACHABLE = (
    BookieHandleNotAvailableError,
    RequestTimeoutError,
    MetadataUnreachableError,
    MetadataLostError,
    TimeoutError,
)


class ProbeState(enum.StrEnum):
    """The verdict of a probe."""

    OK = "ok"
    NOT_READY = "not ready"
    UNREACHABLE = "unreachable"  # the bookie or the metadata store did not respond in time


@dataclass(slots=True)
class ProbeResult:
    """The result of a probe. An attribute is None if its check was not requested or not reached.

    Attributes:
        bookie_id: The bookie.
        state: The verdict.
        address: The address to which the probe connected.
        registered: "rw" or "ro", if the bookie is registered.
        serving: Whether its admin service reports that it serves requests.
        live_ms: The round trip of one request, including the connection setup.
        ready_ms: The duration of the readiness check.
        write_ms: The duration of one add and one read.
        reason: Why the state is not OK.
    """

    bookie_id: BookieId | None
    state: ProbeState = ProbeState.OK
    address: str | None = None
    registered: str | None = None
    serving: bool | None = None
    live_ms: float | None = None
    ready_ms: float | None = None
    write_ms: float | None = None
    reason: str | None = None


@dataclass(frozen=True, slots=True)
class Probe:
    """What to check. At least one of `bookie_id` and `address` is set; the registration supplies the other.

    Without `credentials` and `access`, the probe uses those of the process.
    """

    bookie_id: BookieId | None
    address: Address | None
    live: bool
    ready: bool
    write: bool
    allow_readonly: bool
    within_s: float
    credentials: "Credentials | None" = None
    access: "AccessSettings | None" = None


class _NotReadyError(BkctlError):
    """The bookie responds, but it is not ready."""


async def run_probe(probe: Probe, session: AbstractAsyncContextManager[MetadataStore | None]) -> ProbeResult:
    """Run the checks. `session` is entered within the deadline; a liveness check of an address needs none."""
    from importlib import import_module

    # Imports take seconds on a busy machine, and must not count as the bookie's time.
    for module in ("bkctl.client.transport.pool", "bkctl.metadata.store"):
        import_module(module)
    result = ProbeResult(probe.bookie_id, address=None if probe.address is None else str(probe.address))
    try:
        async with asyncio.timeout(probe.within_s) as deadline, session as store:
            await _run_checks(probe, result, store, deadline)
    except MetadataMigratingError:  # the store responds, and the refusal says nothing about the bookie
        raise
    except _UNREACHABLE as error:
        result.state = ProbeState.UNREACHABLE
        result.reason = connection_errors.reason(error, late=connection_errors.within(probe.within_s * 1000))
    except (_NotReadyError, BookKeeperError) as error:
        result.state, result.reason = ProbeState.NOT_READY, str(error)
    return result


async def _run_checks(
    probe: Probe, result: ProbeResult, store: MetadataStore | None, deadline: asyncio.Timeout
) -> None:

    timeout_ms = max(1, int(probe.within_s * 1000))

    async def locate(bookie_id: BookieId) -> BookieTarget:
        if target is not None:
            return target
        assert probe.address is not None
        if store is None or bookie_id != result.bookie_id:
            return BookieTarget(probe.address)
        return BookieTarget(probe.address, await store.registration.identity(bookie_id))

    address = probe.address
    target: BookieTarget | None = None
    if address is None and (probe.live or probe.write):
        assert store is not None
        assert probe.bookie_id is not None
        target = await store.registration.locate(probe.bookie_id)
        address = target.address
        result.address = str(address)
    async with temporary_pool(locate, timeout_ms, probe.credentials) as pool:
        if probe.live:
            channel = pool.channel(probe.bookie_id or BookieId(str(probe.address)))
            result.live_ms = await measure_ms(lambda: require_response(channel))
        if store is None or not (probe.ready or probe.write):
            return
        result.bookie_id = bookie_id = probe.bookie_id or await _find_by_address(store, address, probe)
        if probe.ready:
            await _check_ready(store, bookie_id, probe, result, deadline)
        if probe.write:
            result.write_ms = await _check_write(store, pool, bookie_id, timeout_ms)


async def _find_by_address(store: MetadataStore, address: Address | None, probe: Probe) -> BookieId:
    """Return the bookie that is registered with `address`, or with its port on another local address."""
    assert address is not None
    local: list[BookieId] = []
    infos = await store.registration.service_infos(sorted(await registered_bookies(store)))
    for bookie_id, info in infos.items():
        if isinstance(info, BkctlError):
            raise info
        found = info.bookie_rpc_address
        if found == address:
            return bookie_id
        if found is not None and found.port == address.port and _is_local(found, probe):
            local.append(bookie_id)
    if len(local) != 1 or not _is_local(address, probe):
        raise _NotReadyError("no bookie is registered with this address; if it has another one, name its id")
    return local[0]


def _is_local(address: Address, probe: Probe) -> bool:
    """Return whether an address belongs to the machine that connects to it, which may be a proxy."""
    from bkctl.doctor.network import is_own_address

    return is_own_address(address.host) if proxy_of(probe.access) is None else address.is_loopback


async def require_response(channel: "BookieChannel") -> None:
    """Send a request and accept any response, including an error code.

    Raises BookieHandleNotAvailableError or RequestTimeoutError if there is none.
    """
    try:
        await channel.read_entry(_UNUSED_LEDGER_ID, 0)
    except BookieHandleNotAvailableError, RequestTimeoutError:
        raise
    except BookKeeperError:  # usually "no such ledger"
        return


async def require_disk_progress(store: MetadataStore, channel: "BookieChannel") -> None:
    """Require that a bookie syncs its journals, and that its ledger directories respond. Nothing is written.

    Only bookies with bkctl's admin service are checked, because others may leave a force unanswered although
    they work. Any other rejection, as without the write permission, proves nothing and is ignored.

    Raises RequestTimeoutError if a disk makes no progress, or the error of reading the registration.
    """
    if (await store.registration.service_info(channel.bookie_id)).address_of(ADMIN_GRPC) is None:
        return
    forces = (channel.force_ledger(_UNUSED_LEDGER_ID - number) for number in range(_DIRECTORIES_PROBED))
    results = await asyncio.gather(*forces, return_exceptions=True)
    if any(isinstance(result, RequestTimeoutError) for result in results):
        raise RequestTimeoutError(f"bookie {channel.bookie_id}: its journal did not sync in time")
    if any(isinstance(result, WriteError) for result in results):
        raise RequestTimeoutError(
            f"bookie {channel.bookie_id}: one of its ledger directories does not respond"
        )


async def _check_ready(
    store: MetadataStore,
    bookie_id: BookieId,
    probe: Probe,
    result: ProbeResult,
    deadline: asyncio.Timeout,
) -> None:
    async def read_registration() -> None:
        if bookie_id in (listed := await store.registration.sets()).registered:
            result.registered = listed.state_of(bookie_id)

    result.ready_ms = await measure_ms(read_registration)
    if result.registered is None:
        raise _NotReadyError("it is not registered: it is down, is still starting, or has lost its session")
    info = await store.registration.service_info(bookie_id)
    loop, ends_s = asyncio.get_running_loop(), deadline.when()
    assert ends_s is not None
    began_s = loop.time()
    request = _prepare_serving_request(bookie_id, info, probe)
    deadline.reschedule(ends_s + loop.time() - began_s)
    if request is not None:

        async def read_serving() -> None:
            result.serving = await request()

        result.ready_ms = round(result.ready_ms + await measure_ms(read_serving), 3)
    if result.serving is False:
        raise _NotReadyError("it reports that it does not serve: it is starting or stopping")
    if result.registered == "ro" and not probe.allow_readonly:
        raise _read_only_error(bookie_id)


def _read_only_error(bookie_id: BookieId) -> _NotReadyError:
    return _NotReadyError(f"it is read-only; why: {Command('bookie why-readonly', bookie_id)}")


def _prepare_serving_request(
    bookie_id: BookieId, info: BookieServiceInfo, probe: Probe
) -> Callable[[], Awaitable[bool | None]] | None:
    """Return a function that queries the bookie's admin endpoint, or None if none is reachable from here.

    That function returns None for an older bookie, which does not report whether it serves. The imports
    happen here so that the caller can exclude their time from the deadline.
    """
    if info.address_of(HTTP) is not None:
        from bkctl.admin.http.client import HttpAdminClient

        async def request_http() -> bool | None:
            try:
                http = HttpAdminClient.of(bookie_id, info, timeout_s=probe.within_s, access=probe.access)
                return await http.is_ready()
            except NotFoundError:
                return None

        return request_http
    admin, bookie = info.address_of(ADMIN_GRPC), info.bookie_rpc_address
    if admin is None:
        return None
    if admin.is_loopback and bookie is not None and not _is_local(bookie, probe):
        return None  # the service is reachable only on the bookie's own machine
    from bkctl.admin.endpoint import find_endpoint
    from bkctl.admin.rpc.client import AdminClient

    endpoint = find_endpoint(info, ADMIN_GRPC, probe.access)
    assert endpoint is not None

    async def request_grpc() -> bool | None:
        async with AdminClient(endpoint, timeout_s=probe.within_s) as client:
            return await client.serving()

    return request_grpc


async def _check_write(
    store: MetadataStore, pool: "BookiePool", bookie_id: BookieId, timeout_ms: int
) -> float:
    """Return the milliseconds that one add and one read take. Raises the bookie's error."""
    from bkctl.operations.bookies.scratch_ledger import scratch_ledger

    async with scratch_ledger(store, pool, bookie_id, timeout_ms=timeout_ms) as ledger:

        async def add_and_read() -> None:
            try:
                entry_id = await ledger.add(_PAYLOAD)
            except WriteOnReadOnlyBookieError as error:
                raise _read_only_error(bookie_id) from error
            if await ledger.read(entry_id) != _PAYLOAD:
                raise _NotReadyError("it returned an entry that differs from the one written")

        return await measure_ms(add_and_read)
