"""The admin client gives up a silent connection, keeps a quiet one, and resolves the name for each."""

import asyncio
from contextlib import aclosing

import pytest

from bkctl.admin.rpc import channel
from bkctl.admin.rpc.client import AdminClient
from bkctl.errors import BookieHandleNotAvailableError
from bkctl.types import Address
from tests.support.link import silent_relay
from tests.support.polling import eventually_async
from tests.unit.admin.harness import admin_address, administered_bookie

pytestmark = pytest.mark.slow


@pytest.fixture
def frequent_probes(monkeypatch):
    monkeypatch.setattr(channel, "_CHECK_S", 0.01)


@pytest.mark.parametrize("end", ["silence", "reset"])
async def test_the_next_connection_goes_to_the_new_address(tmp_path, name_server, monkeypatch, end):
    monkeypatch.setattr(channel, "_CHECK_S", 0.01 if end == "silence" else 3600)
    name_server.records["b1"] = ["127.0.0.2"]
    async with (
        administered_bookie(tmp_path) as server,
        silent_relay(admin_address(server).port, "127.0.0.2") as old,
        silent_relay(admin_address(server).port, "127.0.0.3", old.port) as new,
        AdminClient(Address("b1", old.port), timeout_s=60) as client,
    ):
        stream = client.watch_stats(60_000)
        await anext(stream)
        name_server.records["b1"] = ["127.0.0.3"]
        with monkeypatch.context() as patched:
            patched.setattr(channel, "_PROBE_S", 0.1)
            if end == "silence":
                old.is_silent = True
            else:
                old.disconnect()
            with pytest.raises(BookieHandleNotAvailableError, match=r"^admin service at b1:"):
                await anext(stream)
        await eventually_async(lambda: client._channel.is_lost)
        assert (await client.describe()).bookie_id == server.bookie_id
        assert (old.connections, new.connections) == (1, 1)


async def test_a_quiet_stream_keeps_its_connection(tmp_path, frequent_probes, caplog):
    async with (
        administered_bookie(tmp_path) as server,
        silent_relay(admin_address(server).port, "127.0.0.1") as relay,
        AdminClient(Address("127.0.0.1", relay.port), timeout_s=60) as client,
        aclosing(client.watch_stats(60_000)) as stream,
    ):
        await anext(stream)
        caplog.clear()
        await eventually_async(lambda: relay.requests > 50)  # far more than the pings that a server tolerates
        await client.describe()
        assert relay.connections == 1
        assert not caplog.records


async def test_calls_that_time_out_do_not_reconnect(tmp_path):
    async with (
        administered_bookie(tmp_path) as server,
        silent_relay(admin_address(server).port, "127.0.0.1") as relay,
        AdminClient(Address("127.0.0.1", relay.port), timeout_s=60) as client,
    ):
        await client.describe()
        relay.is_silent, client._timeout_s = True, 0.01
        for _ in range(5):
            with pytest.raises(BookieHandleNotAvailableError, match="no response in time"):
                await client.describe()
        assert relay.connections == 1


@pytest.mark.fault("F73")
async def test_a_failed_lookup_is_reported_and_repeated(tmp_path, name_server):
    async with (
        administered_bookie(tmp_path) as server,
        AdminClient(Address("b1", admin_address(server).port), timeout_s=60) as client,
    ):
        with pytest.raises(BookieHandleNotAvailableError, match=r"unknown host b1$"):
            await client.describe()
        name_server.records["b1"] = ["::1", "127.0.0.1"]
        await asyncio.gather(client.describe(), client.describe())
        name_server.hung.add("b2")
        async with AdminClient(Address("b2", 1), timeout_s=0.01) as other:
            with pytest.raises(BookieHandleNotAvailableError, match="host b2 cannot be looked up"):
                await other.describe()
