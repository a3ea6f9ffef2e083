"""Calls to running bookies.

A bkctl bookie is reached through its gRPC admin service, and an Apache bookie through its HTTP admin API if
that is enabled. The bookie's registration lists both endpoints. gRPC is imported only for a call.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Never

from bkctl.errors import BadInputError, NotFoundError, RefusedError
from bkctl.types import BookieId

if TYPE_CHECKING:
    from bkctl.admin.http.client import HttpAdminClient
    from bkctl.admin.rpc.client import AdminClient
    from bkctl.admin.v1 import admin_pb2 as pb
    from bkctl.config.bookie import BookieSettings
    from bkctl.config.security import AccessSettings
    from bkctl.metadata.store import MetadataStore


CALLS_AT_ONCE = 64  # with TLS or a proxy, each call to an admin service needs four file descriptors


@dataclass(frozen=True, slots=True)
class BookieMode:
    """Whether a running bookie accepts adds.

    Attributes:
        state: "rw", "ro", "starting" or "stopping".
        reasons: Why the bookie is read-only. An Apache bookie reports none.
        high_priority_writes: Whether it accepts high-priority adds, such as those of a recovery.
    """

    state: str
    reasons: list[str]
    high_priority_writes: bool


async def call_bookie[T, U](
    store: "MetadataStore",
    bookie_id: BookieId,
    call_grpc: "Callable[[AdminClient], Awaitable[T]]",
    call_http: "Callable[[HttpAdminClient], Awaitable[U]]",
    access: "AccessSettings | None" = None,
) -> T | U:
    """Run the call that fits the bookie's admin endpoint. Raises NotFoundError if it has none."""
    from bkctl.admin.http.client import HttpAdminClient
    from bkctl.admin.rpc.client import connect
    from bkctl.formats.service_info import ADMIN_GRPC, HTTP

    info = await store.registration.service_info(bookie_id)
    if info.address_of(ADMIN_GRPC) is not None:
        async with await connect(store.registration, bookie_id, access=access) as admin:
            return await call_grpc(admin)
    if info.address_of(HTTP) is not None:
        return await call_http(HttpAdminClient.of(bookie_id, info, access=access))
    raise NotFoundError(
        f"bookie {bookie_id} registered neither an admin service nor an HTTP one: for Apache BookKeeper set"
        " httpServerEnabled=true and restart it"
    )


async def call_own_bookie[T](
    store: "MetadataStore",
    bookie_id: BookieId,
    call: "Callable[[AdminClient], Awaitable[T]]",
    access: "AccessSettings | None" = None,
) -> T:
    """Run a call that only bkctl bookies offer. Raises RefusedError for an Apache bookie."""
    return await call_bookie(store, bookie_id, call, _unsupported, access)


async def read_mode(
    store: "MetadataStore", bookie_id: BookieId, access: "AccessSettings | None" = None
) -> BookieMode:
    async def call_grpc(admin: "AdminClient") -> BookieMode:
        return decode_mode((await admin.describe()).mode)

    return await call_bookie(store, bookie_id, call_grpc, read_http_mode, access)


async def set_read_only(
    store: "MetadataStore", bookie_id: BookieId, read_only: bool, access: "AccessSettings | None" = None
) -> BookieMode:
    async def call_grpc(admin: "AdminClient") -> BookieMode:
        return decode_mode(await admin.set_read_only(read_only))

    async def call_http(http: "HttpAdminClient") -> BookieMode:
        await http.set_read_only(read_only)
        return await read_http_mode(http)

    return await call_bookie(store, bookie_id, call_grpc, call_http, access)


async def flush(store: "MetadataStore", bookie_id: BookieId, access: "AccessSettings | None" = None) -> float:
    return await call_own_bookie(store, bookie_id, lambda admin: admin.flush(), access)


async def set_log_level(
    store: "MetadataStore", bookie_id: BookieId, level: str, access: "AccessSettings | None" = None
) -> str:
    return await call_own_bookie(store, bookie_id, lambda admin: admin.set_log_level(level), access)


def decode_mode(mode: "pb.Mode") -> BookieMode:
    from bkctl.admin.v1 import admin_pb2 as pb

    names = {pb.Mode.WRITABLE: "rw", pb.Mode.READ_ONLY: "ro", pb.Mode.STARTING: "starting"}
    return BookieMode(
        names.get(mode.state, "stopping"), list(mode.read_only_reasons), mode.high_priority_writes
    )


async def read_http_mode(http: "HttpAdminClient") -> BookieMode:
    state = await http.state()
    return BookieMode(
        "ro" if state.get("readOnly") else "rw", [], bool(state.get("availableForHighPriorityWrites"))
    )


async def _unsupported(_http: "HttpAdminClient") -> Never:
    raise RefusedError("Apache BookKeeper's HTTP API cannot do this")


def resolve_own_bookie_id(settings: "BookieSettings") -> BookieId:
    """Return the id of a bookie with these settings. Raises BadInputError if it depends on a free port."""
    from bkctl.formats import bookie_id as bookie_id_format
    from bkctl.server.identity import bookie_address, bookie_id_of

    if settings.bookie_id:
        return bookie_id_format.parse(settings.bookie_id)
    if settings.port == 0:
        raise BadInputError("with port 0 the bookie id is not known before the start; give --bookie-id")
    return bookie_id_of(settings, bookie_address(settings, settings.port))
