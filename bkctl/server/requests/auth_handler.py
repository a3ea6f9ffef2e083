"""Handles requests before authentication: allows only START_TLS, identity and authentication requests.

Source: upstream AuthHandler.ServerSideHandler.
"""

from typing import cast

from bkctl.errors import CorruptDataError, UnauthorizedAccessError
from bkctl.formats import request_v2 as v2
from bkctl.formats import request_v3 as v3
from bkctl.formats.frame import LENGTH_BYTES, V3_FIRST_BYTE
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode
from bkctl.runtime import running_time
from bkctl.server.requests.authenticator import Authenticator, AuthPeer
from bkctl.server.requests.authorizer import reject_v2
from bkctl.server.requests.read_peer import ReadPeer
from bkctl.server.requests.v3 import AUTH_DISABLED, RequestProcessorV3

_START_TLS_S = 5.0  # maximum delay between a plaintext authentication message and START_TLS


class AuthHandler:
    """The `RequestHandler` of unauthenticated connections."""

    def __init__(self, requests: RequestProcessorV3, authenticator: Authenticator) -> None:
        self._v3 = requests
        self._authenticator = authenticator

    def handle(
        self, peer: ReadPeer, buffer: bytearray, view: memoryview, start: int, stop: int, end: int
    ) -> int:
        auth_peer = cast(AuthPeer, peer)
        if self._authenticator.exceeds_request_limit(auth_peer):
            auth_peer.reject("too many requests before authentication", flush=True)
            return stop
        frame = bytes(view[start:stop])
        body = frame[LENGTH_BYTES:]
        if body[0] != V3_FIRST_BYTE:
            peer.version2 = True
            packet = v2.decode_request(body)
            if isinstance(packet, v2.AuthPacket) and self._authenticator.must_await_tls(auth_peer):
                self._hold(auth_peer, frame, b"")
            elif isinstance(packet, v2.AuthPacket):
                self._authenticate_v2(auth_peer, packet)
            else:
                reject_v2(peer, packet)
            return stop
        request = v3.decode_request(body)
        # START_TLS is always a v3 request, and the Java client can send it after a v2 authentication message.
        if request.header.operation == pb.START_TLS:
            return stop if self._v3.handle(peer, body) else start
        if peer.version2:
            raise CorruptDataError("a v3 request on a v2 connection")
        if v3.is_identity_request(request):
            return stop if self._v3.handle(peer, body) else start
        if request.header.operation == pb.AUTH and self._authenticator.must_await_tls(auth_peer):
            self._hold(auth_peer, frame, v3.encode_rejection(request, ResultCode.EUA))
        elif request.header.operation == pb.AUTH:
            self._authenticate_v3(auth_peer, request)
        else:
            peer.send(v3.encode_rejection(request, ResultCode.EUA))
        return stop

    def reject_oversized(self, peer: ReadPeer, start: bytes) -> bool:
        if start[LENGTH_BYTES] == V3_FIRST_BYTE and not peer.version2:
            request = v3.decode_add_prefix(start[LENGTH_BYTES:])
            if request is None:
                return False
            peer.send(v3.encode_rejection(request, ResultCode.EUA))
            return True
        peer.version2 = True
        return reject_v2(peer, v2.decode_request(start[LENGTH_BYTES:])) is not None

    def _hold(self, peer: AuthPeer, frame: bytes, rejection: bytes) -> None:
        """Keep an authentication message until TLS is up. Send `rejection` if START_TLS times out."""

        def reject() -> None:
            peer.send(rejection)
            peer.reject("authentication: attempted without TLS, which bkctl.tlsRequired forbids", flush=True)

        assert peer.auth is not None
        if peer.auth.held:
            reject()
            return
        peer.auth.held = frame
        peer.account.hold(len(frame))
        peer.auth.deadline = running_time.Timer(_START_TLS_S, reject)

    def _authenticate_v2(self, peer: AuthPeer, packet: v2.AuthPacket) -> None:
        """Process a v2 authentication message.

        Version 2 has no response for a failure, so the bookie reports that authentication is disabled. The
        Java client then sends its requests, which fail with EUA.
        """
        if self._authenticator.plugin is None:
            peer.send(v2.AuthPacket(AUTH_DISABLED, b"").encode())
            return
        try:
            token = self._authenticator.authenticate(peer, packet.plugin_name, packet.payload)
        except UnauthorizedAccessError:
            peer.send(v2.AuthPacket(AUTH_DISABLED, b"").encode())
            return
        if token is not None:
            peer.send(v2.AuthPacket(packet.plugin_name, token, packet.version).encode())

    def _authenticate_v3(self, peer: AuthPeer, request: pb.Request) -> None:
        response = pb.Response(header=request.header, status=pb.EOK)
        message = request.authRequest
        response.authResponse.authPluginName = self._authenticator.plugin or AUTH_DISABLED
        if self._authenticator.plugin is None:
            response.authResponse.payload = b""
            peer.send(v3.encode(response))
            return
        try:
            token = self._authenticator.authenticate(peer, message.authPluginName, message.payload)
        except UnauthorizedAccessError:
            peer.send(v3.encode_rejection(request, ResultCode.EUA))
            return
        if token is not None:
            response.authResponse.payload = token
            peer.send(v3.encode(response))
