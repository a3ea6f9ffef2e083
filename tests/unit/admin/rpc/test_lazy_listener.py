import asyncio
import socket
from pathlib import Path
from unittest.mock import Mock, patch

import pytest

from bkctl.admin.rpc import lazy_listener
from bkctl.errors import BookieStartError
from bkctl.runtime.relay import RelayProtocol
from tests.unit.admin.harness import admin_address, administered_bookie, client_of


async def test_a_port_that_is_taken_is_named_with_the_keys_that_change_it(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(
            BookieStartError, match=rf"127\.0\.0\.1:{port}: the port is in use, .*; set bkctl\.adminHost"
        ):
            async with administered_bookie(tmp_path, **{"bkctl.adminPort": str(port)}):
                pass


async def test_connections_are_limited(tmp_path: Path) -> None:
    with patch.object(lazy_listener, "_CONNECTIONS_MAX", 2):
        async with administered_bookie(tmp_path) as server:
            address = admin_address(server)
            kept = [await asyncio.open_connection(address.host, address.port) for _ in range(2)]
            reader, writer = await asyncio.open_connection(address.host, address.port)
            assert await reader.read() == b""  # closed, without a word
            writer.close()
            for _, held in kept:
                held.close()


async def test_a_caller_is_not_left_waiting_when_the_service_cannot_be_loaded(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with patch.object(lazy_listener, "import_module", side_effect=ImportError("no libstdc++")):
        async with administered_bookie(tmp_path) as server:
            address = admin_address(server)
            reader, writer = await asyncio.open_connection(address.host, address.port)
            async with asyncio.timeout(60):
                assert await reader.read() == b""
            writer.close()
    assert "cannot reach the admin service: no libstdc++" in caplog.text


def test_what_either_side_says_before_they_are_joined_reaches_the_other() -> None:
    caller, service = RelayProtocol(set()), RelayProtocol(set())
    for end, greeting in ((caller, b"preface"), (service, b"settings")):
        end.connection_made(Mock(is_closing=lambda: False))
        end.data_received(greeting)
    caller.join(service)
    caller.transport.write.assert_called_once_with(b"settings")  # type: ignore[attr-defined]
    service.transport.write.assert_called_once_with(b"preface")  # type: ignore[attr-defined]


@pytest.mark.slow
async def test_a_bookie_stops_beside_a_caller_that_stays(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path) as server:
        client = client_of(server)
        try:
            await client.describe()
            async with asyncio.timeout(60):
                await server.stop()
        finally:
            await client.close()
