"""Commands and the library reach a cluster only through their SOCKS5 proxy."""

import inspect
import os
import subprocess
import sys
from pathlib import Path

import pytest

from bkctl.admin.http.client import HttpAdminClient
from bkctl.errors import BkctlError, BookieHandleNotAvailableError, ConnectionFault
from bkctl.operations import BlockingBookKeeperAdmin, BookKeeperAdmin
from bkctl.streams import BlockingLogNamespace
from tests.support.cluster import Cluster
from tests.support.ports import free_port
from tests.support.socks_proxy import SocksServer
from tests.support.timeouts import blocking_client, connect_client

pytestmark = pytest.mark.zookeeper

BOOKIE = "bookie-1"
ARGUMENTS = {"bookie_id": BOOKIE, "bookies": [BOOKIE], "ledger_id": 0, "ledger_ids": [0], "ledgers": [0]}
ARGUMENTS |= {"targets": [0], "level": "info", "restart": "false {bookie}"}
# These would end the client, change the cluster for the other tests, or wait for a change.
DISRUPTIVE = ("close", "connect", "set_read", "start_maintenance", "wait_", "watch_", "follow_")


def required_parameters(name):
    parameters = inspect.signature(getattr(BookKeeperAdmin, name)).parameters.values()
    return {p.name for p in parameters if p.default is p.empty and p.kind is not p.VAR_KEYWORD} - {"self"}


METHODS = [
    name
    for name, _ in inspect.getmembers(BookKeeperAdmin, inspect.isfunction)
    if not name.startswith(("_", *DISRUPTIVE)) and required_parameters(name) <= ARGUMENTS.keys()
]


@pytest.fixture(scope="module")
def uri(zookeeper_server, tmp_path_factory):
    """The URI of a cluster with ledger 0, with a host name that only the proxy knows."""
    directory = tmp_path_factory.mktemp("remote")
    direct = f"zk://{zookeeper_server.hosts}/{directory.name}/ledgers"
    cluster = Cluster(directory, 2, uri=direct)
    http = ["httpServerEnabled=true", "httpServerHost=127.0.0.1", f"httpServerPort={free_port()}"]
    cluster.add("only-http", [*http, "bkctl.adminEnabled=false"])
    with cluster:
        with blocking_client(direct) as client, client.create_ledger() as ledger:
            ledger.append(b"entry")
        yield direct.replace("127.0.0.1", "zk.test")


@pytest.mark.parametrize("name", METHODS)
def test_no_admin_method_bypasses_the_proxy(uri, proxy, name):
    arguments = {each: ARGUMENTS[each] for each in required_parameters(name)}
    outcome = None
    with BlockingBookKeeperAdmin(uri, proxy_url=proxy.url) as admin:
        try:
            outcome = getattr(admin, name)(**arguments, **({"count": 1} if name == "ping" else {}))
            outcome = list(outcome) if inspect.isgenerator(outcome) else outcome
        except BkctlError as error:  # some plans are impossible on three bookies
            outcome = error
    assert not isinstance(outcome, BookieHandleNotAvailableError)
    assert proxy.targets[0][0] == "zk.test"


def test_a_namespace_follows_its_binding_through_the_proxy(uri, proxy):
    with (
        BlockingLogNamespace(uri, path="/remote-logs", bind=True, proxy_url=proxy.url) as logs,
        logs.writer("s") as writer,
    ):
        writer.write(b"record")
    other_name = uri.split("/")[2].replace("zk.test", "logs.test")
    proxy.targets.clear()
    with BlockingLogNamespace(f"distributedlog://{other_name}/remote-logs", proxy_url=proxy.url) as logs:
        assert [each.payload for each in logs.reader("s")] == [b"record"]
    assert {"logs.test", "127.0.0.1"} <= {host for host, _ in proxy.targets}


async def test_each_client_has_its_own_proxy_whose_failure_is_not_the_bookies(uri, proxy):
    with SocksServer() as broken:
        async with (
            await connect_client(uri, proxy_url=proxy.url) as first,
            await connect_client(uri, proxy_url=broken.url) as second,
        ):
            broken.greeting = b"no"
            with pytest.raises(BookieHandleNotAvailableError, match=broken.url) as raised:
                await second.pool.channel(BOOKIE).bookie_info()
            assert raised.value.fault is ConnectionFault.PROXY
            with pytest.raises(BookieHandleNotAvailableError, match=broken.url):
                await BookKeeperAdmin.from_client(second).bookie_mode(BOOKIE)
            assert await first.pool.channel(BOOKIE).bookie_info()
            info = await first.metadata.registration.service_info("only-http")
            assert await HttpAdminClient.of("only-http", info, timeout_s=60, access=first.settings).is_ready()


async def test_a_session_survives_a_restart_of_the_tunnel(uri, proxy):
    async with await connect_client(uri, proxy_url=proxy.url) as client:
        session = client.metadata.tree.session_id
        proxy.disconnect()
        assert len(await (await client.open_ledger(0)).read(0, 0)) == 1
        assert client.metadata.tree.session_id == session


def test_the_tutorial_health_and_top_work_through_ssh_with_tls(tmp_path):
    private = ["unshare", "--map-root-user", "--mount", "--net", "--pid", "--kill-child", "--mount-proc"]
    result = subprocess.run(
        [*private, sys.executable, "-m", "tests.pods.remote_access", tmp_path],
        cwd=Path(__file__).parents[2],
        env=os.environ | {f"XDG_{kind}_HOME": str(tmp_path / kind) for kind in ("CONFIG", "STATE", "CACHE")},
        capture_output=True,
        text=True,
    )
    assert result.stdout.endswith("ok\n"), result.stdout + result.stderr
