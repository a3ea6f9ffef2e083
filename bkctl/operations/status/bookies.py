"""Lists the bookies that the metadata store knows."""

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from bkctl.errors import BkctlError, MetadataStoreError
from bkctl.formats.service_info import Endpoint
from bkctl.runtime.timestamps import now_ms
from bkctl.types import BookieId

if TYPE_CHECKING:
    from bkctl.metadata.store import MetadataStore


@dataclass(frozen=True, slots=True)
class BookieInfo:
    """A bookie that is registered or has a cookie.

    Attributes:
        bookie_id: Its id.
        state: "rw", "ro", or "lost" if it is not registered.
        has_cookie: Whether the metadata store has its cookie.
        in_maintenance: Whether it is in maintenance, so that it may be stopped on purpose.
        address: Its `HOST:PORT`, or None if it is not registered.
        endpoints: Its registered services, each with `protocol`, `host` and `port`.
        properties: Its registered properties.
        error: Why its registration could not be read, or None.
    """

    bookie_id: BookieId
    state: str
    has_cookie: bool
    in_maintenance: bool
    address: str | None = None
    endpoints: list[Endpoint] = field(default_factory=list)
    properties: dict[str, str] = field(default_factory=dict)
    error: str | None = None


async def list_bookies(store: "MetadataStore", only: BookieId | None = None) -> list[BookieInfo]:
    """Return the bookies sorted by id, or at most the bookie `only`."""
    with_cookie, sets = set(await store.cookies.list()), await store.registration.sets()
    reservations = (await store.maintenance.state_or_empty()).reservations
    reserved = {each.bookie_id for each in reservations if each.is_maintenance and each.until_ms > now_ms()}
    return [
        await _with_registration(
            store, BookieInfo(each, sets.state_of(each), each in with_cookie, each in reserved)
        )
        for each in sorted(sets.registered | with_cookie)
        if only in (None, each)
    ]


async def _with_registration(store: "MetadataStore", bookie: BookieInfo) -> BookieInfo:
    if bookie.state == "lost":
        return bookie
    try:
        info = await store.registration.service_info(bookie.bookie_id)
    except MetadataStoreError:
        raise
    except BkctlError as error:
        return replace(bookie, error=str(error))
    address = None if info.bookie_rpc_address is None else str(info.bookie_rpc_address)
    return replace(bookie, address=address, endpoints=list(info.endpoints), properties=dict(info.properties))
