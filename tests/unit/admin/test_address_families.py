"""Every listener serves the families that its host stands for, on machines with and without IPv6."""

import asyncio
import errno
import re
import socket
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from unittest.mock import patch
from urllib.parse import urlsplit

import psutil
import pytest

from bkctl.admin.endpoint import AdminEndpoint
from bkctl.admin.http import client as http_client
from bkctl.admin.rpc.client import AdminClient
from bkctl.autorecovery.http import AutorecoveryHttpService
from bkctl.cli.commands import exporter, generate
from bkctl.errors import UnauthorizedAccessError
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.runtime.addresses import WILDCARD_HOSTS
from bkctl.runtime.tasks import cancel
from bkctl.tui.web import ViewServer
from bkctl.types import Address
from tests.support.embedded_bookie import Wire, metadata_store, read, settings_for
from tests.support.polling import eventually_async
from tests.support.ports import free_port
from tests.unit.admin.harness import administered_bookie

pytestmark = pytest.mark.slow

V4, V6 = "127.0.0.1", "::1"


def has_ipv6():
    with suppress(OSError), socket.create_server((V6, 0), family=socket.AF_INET6):
        return True
    return False


def bound_hosts(port):
    found = psutil.Process().net_connections("tcp")
    return [each.laddr.ip for each in found if each.status == psutil.CONN_LISTEN and each.laddr.port == port]


@asynccontextmanager
async def running(serving, is_ready):
    task = asyncio.create_task(serving)
    try:
        await eventually_async(lambda: task.result() if task.done() else is_ready())
        yield
    finally:
        await cancel([task])


def http_settings(host, port):
    return {"httpServerEnabled": "true", "httpServerHost": host, "httpServerPort": str(port)}


def bookie(directory, host, port):
    advertised = "localhost" if host in WILDCARD_HOSTS else host
    return administered_bookie(directory, advertisedAddress=advertised, bookiePort=str(port))


def grpc(directory, host, port):
    return administered_bookie(directory, **{"bkctl.adminHost": host, "bkctl.adminPort": str(port)})


def http(directory, host, port):
    return administered_bookie(directory, **http_settings(host, port))


def metrics(directory, host, port):
    return administered_bookie(
        directory,
        statsProviderClass="PrometheusMetricsProvider",
        prometheusStatsHttpAddress=host,
        prometheusStatsHttpPort=str(port),
    )


@asynccontextmanager
async def autorecovery(directory, host, port):
    service = AutorecoveryHttpService(settings_for(directory, **http_settings(host, port)), "worker")
    store = await metadata_store(MemoryStore())
    async with running(service.serve(store), lambda: service.port):
        yield
    await store.close()


@asynccontextmanager
async def cluster_metrics(_directory, host, port):
    urls = []
    with patch.object(exporter, "print_ready", urls.append), patch.object(exporter._LatestSnapshot, "follow"):
        async with running(exporter._serve("memory://", host, port, 3600), lambda: urls):
            assert urlsplit(urls[0]).hostname == host
            yield


def top(_directory, host, port):
    urls = []
    return running(ViewServer(["true"], host, port).run(urls.append), lambda: urls)


async def assert_responds(listener, address):
    if listener is bookie:
        wire = Wire(*await asyncio.open_connection(address.host, address.port))
        assert (await wire.ask(read(7, 0))).ledger_id == 7
        await wire.close()
    elif listener is grpc:
        async with AdminClient(address, timeout_s=60) as client:
            assert (await client.describe()).bookie_id == "bookie-1"
    elif listener is top:
        with pytest.raises(UnauthorizedAccessError, match="the token is missing"):
            await http_client.http_get(AdminEndpoint(address), "/")
    else:
        assert (await http_client._request(AdminEndpoint(address), "GET", "/metrics"))[0] == 200


def remove_ipv6(monkeypatch):
    create = socket.socket.__init__

    def create_ipv4(self, family=-1, *arguments, **named):
        if family == socket.AF_INET6:
            raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
        create(self, family, *arguments, **named)

    monkeypatch.setattr(socket.socket, "__init__", create_ipv4)


# The configured host, whether the machine has IPv6, the bound host, and those at which it is reachable.
HOSTS = [
    ("0.0.0.0", True, "::", [V4, V6]),
    ("::", True, "::", [V4, V6]),
    (V4, True, V4, [V4]),
    (V6, True, V6, [V6]),
    ("0.0.0.0", False, "0.0.0.0", [V4]),
    ("::", False, "0.0.0.0", [V4]),
    (V4, False, V4, [V4]),
]
CASES = [
    (listener, *row)
    for listener in (bookie, grpc, http, metrics, autorecovery, cluster_metrics, top)
    for row in HOSTS
    if not (listener is top and row[0] in WILDCARD_HOSTS)  # it requires a specific address
]


@pytest.mark.parametrize(
    ("listener", "host", "with_ipv6", "bound", "reachable"),
    [pytest.param(*case, marks=[pytest.mark.system] if case[2] else []) for case in CASES],  # these need ::1
)
async def test_a_listener_is_reachable_at_exactly_the_addresses_of_its_host(
    tmp_path, monkeypatch, listener, host, with_ipv6, bound, reachable
):
    port = free_port()
    if not with_ipv6:
        remove_ipv6(monkeypatch)
    elif not has_ipv6():
        pytest.skip("this machine has no IPv6 loopback address")
    async with listener(tmp_path, host, port):
        assert set(bound_hosts(port)) == {bound}
        for each in reachable:
            await assert_responds(listener, Address(each, port))


def test_generated_deployments_name_only_wildcard_and_loopback_addresses():
    templates = (Path(generate.__file__).parent / "templates").glob("*.yaml")
    text = "".join(path.read_text() for path in templates)
    assert set(re.findall(r"\b\d+(?:\.\d+){3}\b", text)) == {"0.0.0.0", V4}
    assert "ipFamilies" not in text
