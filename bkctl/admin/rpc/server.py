"""The gRPC server for the admin service, with the standard health and reflection services.

The health service reports two names. The empty name stands for the bookie, which is SERVING from its
registration until shutdown begins. `bkctl.admin.v1.BookieAdmin` stands for the process, and is meant for
liveness probes.

The server runs on the bookie's event loop, which owns the state that it reports. It therefore needs no locks,
and no second thread that would compete with adds for the interpreter.
"""

import logging
import os
from collections.abc import AsyncIterator, Mapping
from typing import Any

os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # gRPC's socket messages duplicate bkctl's errors

import grpc
import grpc.aio
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from bkctl.admin.authorizer import Authorizer, Caller, UnauthenticatedError
from bkctl.admin.rpc import stubs
from bkctl.admin.rpc.service import AdminService
from bkctl.errors import UnauthorizedAccessError
from bkctl.runtime import running_time
from bkctl.security.permissions import Permission

logging.getLogger("grpc").setLevel(logging.WARNING)

_REQUEST_BYTES_MAX = 64 << 10
_HEADER_BYTES_MAX = 16 << 10
_CALLS_MAX = 64  # concurrent calls
_CALLS_MAX_EACH = 32  # per connection, so that one client cannot starve the others
_HANDSHAKE_S = 10  # timeout for the handshake of a new connection
_REQUEST_S = 10  # timeout for the request message of a call
_STOP_GRACE_S = 0.5
_HOST = "127.0.0.1"

_OPTIONS = [
    ("grpc.so_reuseport", 0),
    ("grpc.max_receive_message_length", _REQUEST_BYTES_MAX),
    ("grpc.max_metadata_size", _HEADER_BYTES_MAX),
    ("grpc.absolute_max_metadata_size", _HEADER_BYTES_MAX),
    ("grpc.max_concurrent_streams", _CALLS_MAX_EACH),
    ("grpc.server_handshake_timeout_ms", _HANDSHAKE_S * 1000),
]


class _AuthInterceptor(grpc.aio.ServerInterceptor):  # type: ignore[misc]  # grpc has no types
    """Authorizes each call, and aborts a call whose request message does not arrive in time.

    Without the timeout, such a call would count against the limit of concurrent calls indefinitely.
    """

    def __init__(self, authorizer: Authorizer, callers: Mapping[int, Caller]) -> None:
        """Create the interceptor. `callers` maps the source port of each relayed connection to its caller."""
        self._authorizer = authorizer
        self._callers = callers

    async def intercept_service(self, continuation: Any, details: grpc.HandlerCallDetails) -> Any:
        found = await continuation(details)
        if found is None:
            return found

        async def authorize(context: Any) -> None:
            await self._authorize(details.method, context)

        # On the wire, a unary request is a stream of one message. Handling it as a stream is the only way to
        # apply a timeout to it.
        codec = found.request_deserializer, found.response_serializer
        if found.request_streaming:
            return grpc.stream_stream_rpc_method_handler(
                _streaming(found.stream_stream, authorize, None), *codec
            )
        if found.response_streaming:
            return grpc.stream_stream_rpc_method_handler(
                _streaming(found.unary_stream, authorize, _first), *codec
            )
        return grpc.stream_unary_rpc_method_handler(_unary(found.unary_unary, authorize), *codec)

    async def _authorize(self, method: str, context: Any) -> None:
        metadata = dict(context.invocation_metadata() or ())
        # A connection from another loopback address can have the same source port as a relayed one.
        host, _, port = context.peer().rpartition(":")
        caller = self._callers.get(int(port), Caller()) if host == f"ipv4:{_HOST}" else Caller()
        permission = (
            Permission.ADMINISTER if method.rpartition("/")[2] in stubs.MUTATING_METHODS else Permission.READ
        )
        try:
            self._authorizer.authorize(method, permission, caller, str(metadata.get("authorization", "")))
        except UnauthorizedAccessError as error:
            unknown = isinstance(error, UnauthenticatedError)
            status = grpc.StatusCode.UNAUTHENTICATED if unknown else grpc.StatusCode.PERMISSION_DENIED
            await context.abort(status, str(error))


def _unary(response: Any, authorize: Any) -> Any:
    async def handle(requests: AsyncIterator[Any], context: Any) -> Any:
        await authorize(context)
        return await response(await _first(requests, context), context)

    return handle


def _streaming(method_stream: Any, authorize: Any, first: Any) -> Any:
    """Wrap a response-streaming method. `first` reads its single request, or is None for a request stream."""

    async def handle(requests: AsyncIterator[Any], context: Any) -> None:
        await authorize(context)
        found = method_stream(requests if first is None else await first(requests, context), context)
        if isinstance(found, AsyncIterator):
            async for response in found:
                await context.write(response)
        else:  # the method writes its responses itself, as the health service does
            await found

    return handle


async def _first(requests: AsyncIterator[Any], context: Any) -> Any:
    try:
        async with running_time.timeout(_REQUEST_S):
            return await anext(requests)
    except TimeoutError:
        await context.abort(grpc.StatusCode.DEADLINE_EXCEEDED, f"no request within {_REQUEST_S} s")
    except StopAsyncIteration:
        await context.abort(grpc.StatusCode.INVALID_ARGUMENT, "the call has no request message")


class AdminServer:
    """Serves one `AdminService` on a loopback port, to which `lazy_listener` relays connections.

    `callers` maps the source port of each relayed connection to its caller.
    """

    def __init__(self, service: AdminService, authorizer: Authorizer, callers: Mapping[int, Caller]) -> None:
        self.address = _HOST, 0
        self._health = health.aio.HealthServicer()
        self._server = grpc.aio.server(
            interceptors=[_AuthInterceptor(authorizer, callers)],
            options=_OPTIONS,
            maximum_concurrent_rpcs=_CALLS_MAX,
        )
        self._server.add_generic_rpc_handlers((stubs.create_handlers(service),))
        health_pb2_grpc.add_HealthServicer_to_server(self._health, self._server)
        names = (stubs.SERVICE.full_name, health.SERVICE_NAME, reflection.SERVICE_NAME)
        reflection.enable_server_reflection(names, self._server)

    async def open(self) -> None:
        """Start listening on a free loopback port, and store it in `address`. Raises RuntimeError."""
        port = self._server.add_insecure_port(f"{_HOST}:0")
        self.address = _HOST, port
        await self._health.set("", health_pb2.HealthCheckResponse.NOT_SERVING)
        await self._health.set(stubs.SERVICE.full_name, health_pb2.HealthCheckResponse.SERVING)
        await self._server.start()

    async def serving(self, yes: bool) -> None:
        """Set the status that the health service reports for the bookie."""
        status = health_pb2.HealthCheckResponse.SERVING if yes else health_pb2.HealthCheckResponse.NOT_SERVING
        await self._health.set("", status)

    async def close(self) -> None:
        await self._health.enter_graceful_shutdown()
        await self._server.stop(_STOP_GRACE_S)
