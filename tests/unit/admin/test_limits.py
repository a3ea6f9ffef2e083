"""A stalled client does not block other clients of the admin service or HTTP."""

import asyncio
import errno
import socket
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import patch

import grpc
import grpc.aio
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from bkctl.admin import sockets
from bkctl.admin.http import responses
from bkctl.admin.http import server as server_module
from bkctl.admin.rpc import server
from bkctl.admin.v1 import admin_pb2
from tests.unit.admin.harness import admin_address, administered_bookie, client_of, http_address

pytestmark = pytest.mark.slow

HTTP = {"httpServerEnabled": "true", "httpServerPort": "0", "httpServerHost": "127.0.0.1"}


async def _nothing() -> AsyncIterator[admin_pb2.DescribeRequest]:
    await asyncio.get_running_loop().create_future()
    yield admin_pb2.DescribeRequest()


@pytest.mark.parametrize("method", ["bkctl.admin.v1.BookieAdmin/Describe", "grpc.health.v1.Health/Check"])
async def test_a_call_whose_request_does_not_come_ends(tmp_path: Path, method: str) -> None:
    with patch.object(server, "_REQUEST_S", 0.1):
        async with administered_bookie(tmp_path) as bookie:
            async with grpc.aio.insecure_channel(str(admin_address(bookie))) as channel:
                with pytest.raises(grpc.aio.AioRpcError) as error:
                    await channel.stream_unary(f"/{method}")(_nothing(), timeout=60)
            assert error.value.details() == "no request within 0.1 s"


async def test_health_can_be_watched(tmp_path: Path) -> None:
    async with (
        administered_bookie(tmp_path) as bookie,
        grpc.aio.insecure_channel(str(admin_address(bookie))) as channel,
    ):
        watch = health_pb2_grpc.HealthStub(channel).Watch(health_pb2.HealthCheckRequest(), timeout=60)
        assert (await watch.read()).status == health_pb2.HealthCheckResponse.SERVING


async def test_a_caller_that_says_nothing_is_let_go(tmp_path: Path) -> None:
    options = [("grpc.server_handshake_timeout_ms", 100)]
    with patch.object(server, "_OPTIONS", [*server._OPTIONS[:-1], *options]):
        async with administered_bookie(tmp_path) as bookie:
            address = admin_address(bookie)
            reader, writer = await asyncio.open_connection(address.host, address.port)
            async with asyncio.timeout(60):
                await reader.read()  # to the end; the service greets first
            writer.close()
            client = client_of(bookie)
            await client.describe()
            await client.close()


async def test_http_connections_are_limited_and_a_body_must_come(tmp_path: Path) -> None:
    with patch.object(server_module, "_CONNECTIONS_MAX", 2), patch.object(responses, "IDLE_TIMEOUT_S", 0.2):
        async with administered_bookie(tmp_path, **HTTP) as bookie:
            address = http_address(bookie)
            kept = [await asyncio.open_connection(address.host, address.port) for _ in range(2)]
            half = b"PUT /api/v1/bookie/gc HTTP/1.1\r\nHost: b\r\nContent-Length: 20\r\n\r\n{"
            kept[0][1].write(half)
            reader, writer = await asyncio.open_connection(address.host, address.port)
            async with asyncio.timeout(60):
                assert await reader.read() == b""  # one too many
                assert (await kept[0][0].readline()).split()[1] == b"408"
                assert await kept[1][0].read() == b""  # said nothing
            for _, other in [*kept, (reader, writer)]:
                other.close()


async def test_a_client_that_does_not_read_its_response_is_disconnected() -> None:
    with (
        patch.object(sockets, "SILENCE_S", 1),
        await sockets.create_listening_socket("127.0.0.1", 0) as door,
        socket.create_connection(door.getsockname()),
        door.accept()[0] as answering,
    ):
        assert answering.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        answering.settimeout(60)
        with pytest.raises(TimeoutError) as error:
            answering.sendall(bytes(64 << 20))
        assert error.value.errno == errno.ETIMEDOUT  # of the system; that of `settimeout` has no number
