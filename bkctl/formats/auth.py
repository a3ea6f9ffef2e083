"""The v3 authentication messages, which the client uses even on connections that then speak v2.

The v2 protocol has its own authentication messages, but cannot express a rejection. Like `start_tls`, this
module uses the lightweight codec in `message`.

Source: upstream BookkeeperProtocol, AuthHandler.
"""

from bkctl.errors import CorruptDataError, UnauthorizedAccessError
from bkctl.formats.frame import V3_HEADER, V3_VERSION, pack_frame
from bkctl.formats.message import Field, Kind, Message, Schema, decode, encode
from bkctl.formats.result_code import BY_STATUS, ResultCode

# On the wire: do not change.
_AUTH = 5
_GET_BOOKIE_INFO = 8
DISABLED = "AuthDisabledPlugin"  # the plugin name of a bookie that requires no authentication

_AUTH_MESSAGE = Schema(
    Field(1, "authPluginName", Kind.STRING, required=True), Field(2, "payload", Kind.BYTES, required=True)
)
_REQUEST = Schema(
    Field(1, "header", Kind.MESSAGE, required=True, schema=V3_HEADER),
    Field(102, "authRequest", Kind.MESSAGE, schema=_AUTH_MESSAGE),
    Field(105, "getBookieInfoRequest", Kind.BYTES),
)
_RESPONSE = Schema(
    Field(1, "header", Kind.MESSAGE, required=True, schema=V3_HEADER),
    Field(2, "status", Kind.INT32, required=True),
    Field(102, "authResponse", Kind.MESSAGE, schema=_AUTH_MESSAGE),
    Field(105, "getBookieInfoResponse", Kind.BYTES),
)


def _frame(operation: int, **message: object) -> bytes:
    header: Message = {"version": V3_VERSION, "operation": operation, "txnId": 0}
    return pack_frame(encode(_REQUEST, {"header": header, **message}))


def auth_request(plugin: str, token: bytes) -> bytes:
    """Return the request frame for one authentication step."""
    return _frame(_AUTH, authRequest={"authPluginName": plugin, "payload": token})


PROBE = _frame(_GET_BOOKIE_INFO, getBookieInfoRequest=b"")
"""A harmless request. Whether the bookie rejects it shows whether authentication is complete."""


def read_response(body: bytes) -> bytes | bool:
    """Return the bookie's next token, or for a probe, whether the client is authenticated.

    The result is also True if the bookie requires no authentication, or if the client is authenticated but
    lacks the permission for the probe.

    Raises:
        UnauthorizedAccessError: The bookie rejected the authentication.
        CorruptDataError: The frame is not an authentication or probe response.
    """
    response = decode(_RESPONSE, body)
    operation, code = response["header"]["operation"], BY_STATUS.get(response["status"])
    if operation == _GET_BOOKIE_INFO:
        return code is not ResultCode.EUA or "getBookieInfoResponse" in response
    if operation != _AUTH:
        raise CorruptDataError(f"expected an authentication response, got one for operation {operation}")
    if code is not ResultCode.EOK or "authResponse" not in response:
        raise UnauthorizedAccessError("authentication failed; see the bookie's log")
    message = response["authResponse"]
    token: bytes = message["payload"]
    return message["authPluginName"] == DISABLED or token
