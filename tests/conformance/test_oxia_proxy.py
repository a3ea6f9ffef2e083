"""The Oxia driver reaches its first server and all shard leaders through a SOCKS5 proxy."""

from pathlib import Path

import pytest

from bkctl.config.security import AccessSettings
from bkctl.errors import MetadataAccessError, MetadataUnreachableError
from bkctl.formats import service_uri
from bkctl.metadata.store import make_tree
from bkctl.runtime.tunnel import Tunnel
from tests.support.certificates import authority
from tests.support.oxia_server import OxiaServer
from tests.support.virtual_time import steady_loops  # noqa: F401 # a fixture

pytestmark = pytest.mark.system


async def write_to_all_shards(server, host, timeout_ms=60_000, **settings):
    uri = service_uri.parse(server.uri().replace("127.0.0.1", host))
    tree = make_tree(uri, session_timeout_ms=timeout_ms, access=AccessSettings(**settings))
    try:
        await tree.open()
        for number in range(20):
            await tree.create(f"/node-{number}")
    finally:
        await tree.close()


async def test_all_leaders_are_reached_and_verified_by_name(proxy, tmp_path, monkeypatch):
    sockets, open_tunnel = [], Tunnel.open

    async def record(tunnel):
        sockets.append(target := await open_tunnel(tunnel))
        return target

    monkeypatch.setattr(Tunnel, "open", record)
    keys = authority().write_pem(tmp_path, "oxia.test", "127.0.0.1")
    settings = {"proxy_url": proxy.url, "oxia_trust_store": keys["tlsTrustStore"]}
    with OxiaServer(tls=[keys["tlsKeyStore"], keys["tlsCertificatePath"]], old_release=True) as server:
        await write_to_all_shards(server, "oxia.test", **settings)
        expected = {
            server.address.replace("127.0.0.1", "oxia.test"),
            *(node.address for node in server.nodes),
        }
        assert {f"{host}:{port}" for host, port in proxy.targets} == expected
        with pytest.raises(MetadataAccessError, match="TLS with Oxia"):
            await write_to_all_shards(server, "other.test", **settings)
    assert {Path(each.removeprefix("unix:")).parent.exists() for each in sockets} == {False}


@pytest.mark.usefixtures("steady_loops")
async def test_a_dead_proxy_is_named(proxy):
    proxy.stop()
    with (
        OxiaServer() as server,
        pytest.raises(MetadataUnreachableError, match=f"{proxy.url} is unreachable.*URL$"),
    ):
        await write_to_all_shards(server, "oxia.test", 2_000, proxy_url=proxy.url)
