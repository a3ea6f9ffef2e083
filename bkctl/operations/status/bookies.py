"""Lists the bookies that the metadata store knows."""

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from bkctl.errors import BkctlError
from bkctl.formats.service_info import BookieServiceInfo, Endpoint
from bkctl.runtime.tasks import together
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
    cookies, sets, maintenance = await together(
        store.cookies.list(), store.registration.sets(), store.maintenance.state_or_empty()
    )
    infos = await store.registration.service_infos(b for b in sorted(sets.registered) if only in (None, b))
    with_cookie, reservations = set(cookies), maintenance.reservations
    reserved = {each.bookie_id for each in reservations if each.is_maintenance and each.until_ms > now_ms()}
    return [
        _with_registration(
            BookieInfo(each, sets.state_of(each), each in with_cookie, each in reserved), infos.get(each)
        )
        for each in sorted(sets.registered | with_cookie)
        if only in (None, each)
    ]


def _with_registration(bookie: BookieInfo, info: BookieServiceInfo | BkctlError | None) -> BookieInfo:
    if info is None:
        return bookie
    if isinstance(info, BkctlError):
        return replace(bookie, error=str(info))
    address = None if info.bookie_rpc_address is None else str(info.bookie_rpc_address)
    return replace(bookie, address=address, endpoints=list(info.endpoints), properties=dict(info.properties))
