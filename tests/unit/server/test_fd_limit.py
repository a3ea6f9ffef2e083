"""What connections leave of a process's open files."""

import asyncio
import os
import resource
from contextlib import suppress

import pytest

from bkctl.server.fd_limit import connection_fds_max, with_fd_reserve
from tests.unit.server.directories.helpers import Site


class Greeting(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.WriteTransport)
        transport.write(b"!")


async def test_connections_that_would_take_the_files_share_are_closed(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    server = await asyncio.get_running_loop().create_server(with_fd_reserve(Greeting), "127.0.0.1", 0)
    address = server.sockets[0].getsockname()
    free = [os.dup(0) for _ in range(21)]  # not consecutive if earlier tests have left descriptors open
    for fd in free:
        os.close(fd)
    limit = next(limit for limit in range(5000) if connection_fds_max(limit) > free[-1])
    monkeypatch.setattr(resource, "getrlimit", lambda _: (limit, limit))

    clients = [await asyncio.open_connection(*address) for _ in range(30)]
    greetings = [await reader.read(1) for reader, _ in clients]
    served = greetings.count(b"!")
    assert 5 <= served <= 10  # two numbers each: both ends are in this process
    assert greetings == [b"!"] * served + [b""] * (30 - served), "who came first stays"
    assert len(caplog.messages) == 1, "one line for many"

    for _, writer in clients:
        writer.close()
        with suppress(ConnectionError):
            await writer.wait_closed()
    reader, writer = await asyncio.open_connection(*address)
    assert await reader.read(1) == b"!"
    writer.close()
    server.close()


@pytest.mark.parametrize("limit", [256, 1024])
async def test_a_start_reports_a_limit_that_is_too_low_for_its_directories(
    tmp_path, monkeypatch, caplog, limit
):
    monkeypatch.setattr(resource, "getrlimit", lambda _: (limit, limit))
    async with Site(tmp_path, 2).bookie():
        warnings = [message for message in caplog.messages if "file descriptors is too low" in message]
    assert len(warnings) == (limit == 256)
    assert all("2 ledger directories" in each and "at least 1024" in each for each in warnings)
