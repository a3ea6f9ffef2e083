"""The identity request, with which a client verifies that it has reached the intended bookie.

An address can pass from one bookie to another, for example while DNS still returns the record of a deleted
pod. The first request of a connection therefore names the bookie and the cluster that the client expects. It
is a GET_BOOKIE_INFO request with an additional field, which Apache BookKeeper and earlier releases of bkctl
ignore. A bookie that knows the field sends its own identity before any other response.

Like `start_tls`, this module uses the lightweight codec in `message`, because most clients need no protobuf.
"""

from dataclasses import dataclass

from bkctl.errors import CorruptDataError
from bkctl.formats.bookie_id import is_bookie_id
from bkctl.formats.frame import V3_HEADER, V3_VERSION, pack_frame
from bkctl.formats.message import Field, Kind, Schema, decode, encode
from bkctl.types import Address, BookieId

RESPONSE_BYTES_MAX = 8 << 10  # enough for the longest bookie id

# On the wire: do not change. `wire.proto` declares the same fields for the bookie.
REPAIRS = 1 << 30  # in `requested`, whose unknown bits every bookie ignores; see `BookieTarget.repairs`
_GET_BOOKIE_INFO = 8
_TXN_ID = (1 << 63) - 1  # no other request has it

_IDENTITY = Schema(Field(1, "bookieId", Kind.STRING, required=True), Field(2, "instanceId", Kind.STRING))
_BOOKIE_INFO = Schema(
    Field(1, "requested", Kind.INT64), Field(1000, "identity", Kind.MESSAGE, schema=_IDENTITY)
)
_MESSAGE = Schema(
    Field(1, "header", Kind.MESSAGE, required=True, schema=V3_HEADER),
    Field(105, "bookieInfo", Kind.MESSAGE, schema=_BOOKIE_INFO),
)


@dataclass(frozen=True, slots=True)
class BookieIdentity:
    """A bookie's id and the instance id of its cluster, which is empty if it is unknown."""

    bookie_id: BookieId
    instance_id: str = ""

    def matches(self, other: "BookieIdentity") -> bool:
        """Return whether both denote the same bookie. Instance ids are compared only if both are known."""
        return self.bookie_id == other.bookie_id and not self.is_in_other_cluster(other)

    def is_in_other_cluster(self, other: "BookieIdentity") -> bool:
        return bool(self.instance_id and other.instance_id) and self.instance_id != other.instance_id


@dataclass(frozen=True, slots=True)
class BookieTarget:
    """Where a client connects, and which bookie it expects there.

    Attributes:
        address: The address to connect to.
        identity: The expected identity. If it is None, the client sends no identity request.
        proof_required: Whether a peer that does not state its identity is rejected.
        registered: False if the bookie is known to have no registration, so that `address` comes from its id.
        repairs: Whether the connection's reads are background work, which yields the disk to other clients.
    """

    address: Address
    identity: BookieIdentity | None = None
    proof_required: bool = False
    registered: bool = True
    repairs: bool = False

    @property
    def is_bkctl(self) -> bool:
        """Whether the registration promises a proof of identity, as only those of bkctl's bookies do."""
        return self.registered and self.proof_required


def encode_request(expected: BookieIdentity, *, repairs: bool = False) -> bytes:
    """Return the frame of an identity request."""
    header = {"version": V3_VERSION, "operation": _GET_BOOKIE_INFO, "txnId": _TXN_ID}
    identity = {"bookieId": expected.bookie_id, "instanceId": expected.instance_id}
    info = {"identity": identity, **({"requested": REPAIRS} if repairs else {})}
    return pack_frame(encode(_MESSAGE, {"header": header, "bookieInfo": info}))


def is_response(body: bytes) -> bool:
    """Return whether a v3 frame responds to the identity request. Raises CorruptDataError."""
    header = decode(_MESSAGE, body)["header"]
    return bool(header["operation"] == _GET_BOOKIE_INFO and header["txnId"] == _TXN_ID)


def read_response(body: bytes) -> BookieIdentity | None:
    """Return the identity in a v3 response, or None if it has none. Raises CorruptDataError."""
    identity = decode(_MESSAGE, body).get("bookieInfo", {}).get("identity")
    if identity is None:
        return None
    bookie_id, instance_id = identity["bookieId"], identity.get("instanceId", "")
    if not is_bookie_id(bookie_id) or not instance_id.isprintable():
        raise CorruptDataError("the bookie's identity is malformed")
    return BookieIdentity(BookieId(bookie_id), instance_id)
