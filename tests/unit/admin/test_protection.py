"""Access to the admin services over gRPC and HTTP: certificates, tokens and permissions."""

import asyncio
import http.client
import json
import re
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from bkctl.admin.endpoint import AdminEndpoint, find_endpoint
from bkctl.admin.http.client import HttpAdminClient, http_get
from bkctl.admin.rpc.client import AdminClient
from bkctl.config.bookie import load_bookie_settings
from bkctl.config.security import AccessSettings
from bkctl.errors import (
    BadInputError,
    BookieHandleNotAvailableError,
    BookieStartError,
    SecurityError,
    UnauthorizedAccessError,
)
from bkctl.formats.service_info import ADMIN_GRPC, HTTP, BookieServiceInfo
from bkctl.security.credentials import set_process_access
from bkctl.server.start_stop import BookieServer
from bkctl.types import Address
from tests.support.ports import free_port
from tests.unit.admin.harness import administered_bookie
from tests.unit.security.certificates import write_authority, write_key

pytestmark = pytest.mark.slow

TOKENS = "alice: 0123456789abcdef\nbob: fedcba9876543210\n"
RIGHTS = "alice: read, administer\nbob: read\nrole operators: all\n"
WHO = "authentication required: use a token (bkctl.adminToken) or a client certificate"


def private(path: Path, text: str) -> str:
    path.touch(mode=0o600)
    path.write_text(text)
    return str(path)


@pytest.fixture(autouse=True)
def _nobody() -> Iterator[None]:
    yield
    set_process_access(None)


def secured(directory: Path, **more: str) -> dict[str, str]:
    """Settings of a bookie with TLS, certificates, tokens and rights."""
    return {
        "tlsProviderFactoryClass": "true",
        "tlsKeyStore": str(write_key(directory, "bookie", "127.0.0.1")),
        "tlsTrustStore": str(write_authority(directory)),
        "tlsClientAuthentication": "true",
        "httpServerEnabled": "true",
        "httpServerPort": "0",
        "httpServerHost": "127.0.0.1",
        "httpServerTlsEnable": "true",
        "httpServerTrustStorePath": str(write_authority(directory)),
        "bkctl.adminTokens": private(directory / "tokens", TOKENS),
        "bkctl.rightsFile": private(directory / "rights", RIGHTS),
        **more,
    }


def shown(directory: Path, *, token: str = "", key: Path | None = None, trusted: str = "trusted") -> None:
    """What this process shows from now on."""
    set_process_access(
        AccessSettings(
            tls=True,
            tls_trust_store=str(write_authority(directory, trusted)),
            tls_key_store=str(key or ""),
            tls_client_authentication=key is not None,
            admin_token=private(directory / "token", f"{token}\n") if token else "",
        )
    )


def way(server: BookieServer, protocol: str) -> AdminEndpoint:
    found = find_endpoint(BookieServiceInfo(tuple(server.view.endpoints)), protocol)
    assert found is not None
    return found


async def change(server: BookieServer, protocol: str) -> str:
    """Read something, then change something; return the mode."""
    if protocol == HTTP:
        java = HttpAdminClient(way(server, HTTP), timeout_s=60)
        await java.gc_details()
        return "ro" if await java.set_read_only(True) else "rw"
    async with AdminClient(way(server, ADMIN_GRPC), timeout_s=60) as admin:
        await admin.describe()
        return "ro" if (await admin.set_read_only(True)).read_only_reasons else "rw"


BOTH = pytest.mark.parametrize("protocol", [ADMIN_GRPC, HTTP])


@BOTH
async def test_a_client_with_the_permission_may_change_a_bookie(tmp_path: Path, protocol: str) -> None:
    async with administered_bookie(tmp_path, **secured(tmp_path)) as server:
        shown(tmp_path, token="0123456789abcdef")
        assert await change(server, protocol) == "ro"
        shown(tmp_path, key=write_key(tmp_path, "carol", role="operators"))
        assert await change(server, protocol) == "ro"


@BOTH
async def test_other_clients_get_the_reason_for_the_rejection(tmp_path: Path, protocol: str) -> None:
    foreign = write_key(tmp_path, "mallory", by="foreign")
    async with administered_bookie(tmp_path, **secured(tmp_path)) as server:
        shown(tmp_path)
        with pytest.raises(UnauthorizedAccessError, match=re.escape(WHO)):
            await change(server, protocol)
        shown(tmp_path, token="0123456789abcdeX")
        with pytest.raises(UnauthorizedAccessError, match="authentication failed: unknown token"):
            await change(server, protocol)
        shown(tmp_path, token="fedcba9876543210")
        with pytest.raises(UnauthorizedAccessError, match="bob has no permission to administer"):
            await change(server, protocol)
        shown(tmp_path, key=write_key(tmp_path, "dave"))
        with pytest.raises(UnauthorizedAccessError, match="dave has no permission to read"):
            await change(server, protocol)
        shown(tmp_path, key=foreign)
        with pytest.raises(SecurityError, match="does not trust the CA"):
            await http_get(way(server, HTTP), "/heartbeat")
        with pytest.raises(SecurityError, match="does not trust the CA of this side's certificate"):
            await change(server, protocol)
        shown(tmp_path, token="0123456789abcdef", trusted="foreign")
        with pytest.raises(SecurityError, match="issued by an untrusted CA"):
            await change(server, protocol)


@pytest.mark.parametrize("named", ["b1", "127.0.0.1"])
async def test_a_certificate_names_the_bookie_or_the_host_that_is_published(
    tmp_path: Path, named: str
) -> None:
    """The HTTP admin API listens at an address of its own, and may have a certificate of its own."""
    key = str(write_key(tmp_path, "http", named))
    async with administered_bookie(tmp_path, **secured(tmp_path, httpServerKeyStorePath=key)) as server:
        shown(tmp_path, token="0123456789abcdef")
        known = replace(way(server, HTTP), host="b1")
        assert await http_get(known, "/heartbeat") == "OK\n"
        assert (await HttpAdminClient(known, timeout_s=60).state())["running"]
        if named == "b1":
            other = replace(known, host="b2")
            with pytest.raises(SecurityError, match="does not name it"):
                await http_get(other, "/heartbeat")
            with pytest.raises(SecurityError, match="does not name it"):
                await HttpAdminClient(other, timeout_s=60).state()


async def test_an_unavailable_service_is_not_a_security_error(tmp_path: Path) -> None:
    shown(tmp_path)
    gone = AdminEndpoint(Address("127.0.0.1", free_port()), encrypted=True)
    async with AdminClient(gone, timeout_s=60) as admin:
        with pytest.raises(BookieHandleNotAvailableError, match="connection refused"):
            await admin.describe()


async def test_probes_and_metrics_are_open_unless_the_settings_forbid_it(tmp_path: Path) -> None:
    shown(tmp_path)
    async with administered_bookie(tmp_path / "open", **secured(tmp_path)) as server:
        assert "bookie_" in await http_get(way(server, HTTP), "/metrics")
        assert await http_get(way(server, HTTP), "/heartbeat") == "OK\n"
        async with AdminClient(way(server, ADMIN_GRPC), timeout_s=60) as admin:
            assert await admin.serving()
    closed = {"bkctl.openPaths": "/heartbeat"}
    async with administered_bookie(tmp_path / "closed", **secured(tmp_path, **closed)) as server:
        assert await http_get(way(server, HTTP), "/heartbeat") == "OK\n"
        with pytest.raises(UnauthorizedAccessError, match=re.escape(WHO)):
            await http_get(way(server, HTTP), "/metrics")
        async with AdminClient(way(server, ADMIN_GRPC), timeout_s=60) as admin:
            with pytest.raises(UnauthorizedAccessError, match=re.escape(WHO)):
                await admin.serving()


async def test_plain_http_is_informed_that_the_port_uses_https(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path, **secured(tmp_path)) as server:
        address = way(server, HTTP).address

        def ask() -> tuple[int, bytes]:
            connection = http.client.HTTPConnection(address.host, address.port, timeout=60)
            connection.request("GET", "/heartbeat")
            answer = connection.getresponse()
            return answer.status, answer.read()

        assert await asyncio.to_thread(ask) == (400, b"this port speaks HTTPS\n")


async def test_a_bookie_never_reports_its_passwords(tmp_path: Path) -> None:
    conf = tmp_path / "bk_server.conf"
    conf.write_text("httpServerKeyStorePassword=s3cret\nzookeeper.ssl.keyStore.password=s3cret\n")
    assert "s3cret" not in repr(load_bookie_settings(conf, {}))
    settings = {"httpServerEnabled": "true", "httpServerPort": "0", "httpServerHost": "127.0.0.1"}
    async with administered_bookie(tmp_path, conf=conf, **settings) as server:
        said = json.loads(await http_get(way(server, HTTP), "/api/v1/config/server_config"))
        assert said["httpServerKeyStorePassword"] == "(hidden)"
        async with AdminClient(way(server, ADMIN_GRPC), timeout_s=60) as admin:
            assert "s3cret" not in str(await admin.describe())


def test_a_secret_on_the_command_line_is_refused() -> None:
    with pytest.raises(BadInputError, match="httpServerKeyStorePassword: a secret on the command line"):
        load_bookie_settings(None, {"httpServerKeyStorePassword": "s3cret"})


async def test_remote_clients_are_rejected_if_no_authentication_is_configured(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = {"httpServerEnabled": "true", "httpServerPort": "0", "httpServerHost": "127.0.0.1"}
    async with administered_bookie(tmp_path, **settings, **{"bkctl.refuseStrangers": "true"}) as server:
        assert await change(server, HTTP) == await change(server, ADMIN_GRPC) == "ro"  # from this machine
        monkeypatch.setattr(Address, "is_loopback", False)  # from another one
        for protocol in (HTTP, ADMIN_GRPC):
            with pytest.raises(UnauthorizedAccessError, match="this service has no tokens"):
                await change(server, protocol)
        assert await http_get(way(server, HTTP), "/heartbeat") == "OK\n"


async def test_a_tokens_file_that_others_may_change_stops_the_start(tmp_path: Path) -> None:
    tokens = tmp_path / "tokens"
    tokens.write_text(TOKENS)
    tokens.chmod(0o666)
    with pytest.raises((BadInputError, BookieStartError), match=f"may add a token to {tokens}; run: chmod"):
        async with administered_bookie(tmp_path, **{"bkctl.adminTokens": str(tokens)}):
            pass
