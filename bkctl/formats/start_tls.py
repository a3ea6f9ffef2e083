"""The START_TLS request and its response, which are v3 messages sent in plaintext.

They use the lightweight codec in `message`, because a client that speaks only v2 needs no other v3 message,
and importing protobuf takes 30 ms.

Source: upstream BookkeeperProtocol, BookieRequestProcessor.
"""

from bkctl.errors import CorruptDataError
from bkctl.formats.frame import LENGTH, LENGTH_BYTES, V3_HEADER, V3_VERSION, pack_frame
from bkctl.formats.message import Field, Kind, Schema, decode, encode
from bkctl.formats.result_code import BY_STATUS, ResultCode

START_TLS = 9  # the operation code in the wire protocol; do not change
_TXN_ID = 0  # the client's other v3 requests start at 1
_RESPONSE_BYTES_MAX = 1024

_REQUEST = Schema(
    Field(1, "header", Kind.MESSAGE, required=True, schema=V3_HEADER),
    Field(106, "startTLSRequest", Kind.BYTES),
)
_RESPONSE = Schema(
    Field(1, "header", Kind.MESSAGE, required=True, schema=V3_HEADER),
    Field(2, "status", Kind.INT32, required=True),
)

REQUEST = pack_frame(
    encode(
        _REQUEST,
        {
            "header": {"version": V3_VERSION, "operation": START_TLS, "txnId": _TXN_ID},
            "startTLSRequest": b"",
        },
    )
)
"""The complete request frame."""


def read_response(data: bytes) -> ResultCode | None:
    """Return the result code of the response, or None if the frame is still incomplete.

    Raises:
        CorruptDataError: The data is not a START_TLS response, or further data follows it.
    """
    if len(data) < LENGTH_BYTES:
        return None
    (length,) = LENGTH.unpack_from(data)
    if not 0 < length <= _RESPONSE_BYTES_MAX or len(data) > LENGTH_BYTES + length:
        raise CorruptDataError("unexpected frame size or trailing data")
    if len(data) < LENGTH_BYTES + length:
        return None
    response = decode(_RESPONSE, data[LENGTH_BYTES:])
    if response["header"]["operation"] != START_TLS:
        raise CorruptDataError(f"the response is for operation {response['header']['operation']}")
    return BY_STATUS.get(response["status"], ResultCode.EIO)
