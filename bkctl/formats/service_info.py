"""The service information that a bookie publishes in its registration.

Source: upstream BookieServiceInfo, message BookieServiceInfoFormat.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from bkctl.errors import CorruptDataError
from bkctl.formats import message
from bkctl.formats.bookie_id import spelled_address
from bkctl.formats.message import Field, Kind, Schema
from bkctl.types import Address, BookieId

# Protocols of endpoints.
BOOKIE_RPC = "bookie-rpc"  # what clients connect to
ADMIN_GRPC = "bkctl-admin-grpc"  # package bkctl.admin.v1, with the standard health and reflection services
HTTP = "http"  # Apache BookKeeper's HTTP admin API

HOST_PROPERTY = "bkctl.host"  # the machine that the bookie declares; see placement.hosts
IDENTITY_PROPERTY = "bkctl.provesIdentity"  # "true" if the bookie does; see bookie_identity

_ENDPOINT = Schema(
    Field(1, "id", Kind.STRING, required=True),
    Field(2, "port", Kind.INT32, required=True),
    Field(3, "host", Kind.STRING, required=True),
    Field(4, "protocol", Kind.STRING, required=True),
    Field(5, "auth", Kind.STRING, repeated=True),
    Field(6, "extensions", Kind.STRING, repeated=True),
)
_PROPERTY = Schema(Field(1, "key", Kind.STRING), Field(2, "value", Kind.STRING))
_SERVICE_INFO = Schema(
    Field(6, "endpoints", Kind.MESSAGE, repeated=True, schema=_ENDPOINT),
    Field(7, "properties", Kind.MESSAGE, repeated=True, schema=_PROPERTY),
)


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A network endpoint of a bookie. `extensions` contains "tls" if the bookie offers TLS."""

    id: str
    host: str
    port: int
    protocol: str
    auth: tuple[str, ...] = ()
    extensions: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class BookieServiceInfo:
    """The endpoints and properties in a bookie's registration.

    `published` is False if the registration is empty, as those of Apache BookKeeper before 4.11 are.
    """

    endpoints: tuple[Endpoint, ...]
    properties: Mapping[str, str] = field(default_factory=dict)
    published: bool = field(default=True, compare=False)

    @property
    def bookie_rpc_address(self) -> Address | None:
        """The address to which clients connect."""
        return self.address_of(BOOKIE_RPC)

    def address_of(self, protocol: str) -> Address | None:
        """Return the address of the first endpoint with this protocol, or None."""
        for endpoint in self.endpoints:
            if endpoint.protocol == protocol:
                return Address(endpoint.host, endpoint.port)
        return None


def encode(info: BookieServiceInfo) -> bytes:
    return message.encode(
        _SERVICE_INFO,
        {
            "endpoints": [
                {name: getattr(endpoint, name) for name in _ENDPOINT.by_name} for endpoint in info.endpoints
            ],
            "properties": [{"key": key, "value": value} for key, value in info.properties.items()],
        },
    )


def decode(data: bytes, bookie_id: BookieId) -> BookieServiceInfo:
    """Decode a registration. Old bookies publish no data, which stands for the address in their id.

    Raises:
        CorruptDataError: The data is malformed, or it is empty and the id contains no address.
    """
    if not data:
        address = spelled_address(bookie_id)
        if address is None:
            raise CorruptDataError(f"bookie {bookie_id} published no address, and its id names none")
        return BookieServiceInfo(
            (Endpoint(bookie_id, address.host, address.port, BOOKIE_RPC),), published=False
        )
    fields = message.decode(_SERVICE_INFO, data)
    endpoints = tuple(
        Endpoint(**item | {"auth": tuple(item["auth"]), "extensions": tuple(item["extensions"])})
        for item in fields["endpoints"]
    )
    for endpoint in endpoints:
        if not 0 <= endpoint.port <= 0xFFFF:
            raise CorruptDataError(f"endpoint {endpoint.id} of bookie {bookie_id} has port {endpoint.port}")
    properties = {item.get("key", ""): item.get("value", "") for item in fields["properties"]}
    return BookieServiceInfo(endpoints, properties)
