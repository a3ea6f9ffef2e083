"""A process that requires or has credentials gives anonymous callers only its probes, metrics and state."""

import asyncio
import os
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from bkctl.admin.authorizer import Authorizer, Caller, UnauthenticatedError
from bkctl.admin.endpoint import AdminEndpoint, request_token
from bkctl.admin.http.client import HttpAdminClient, http_get
from bkctl.admin.rpc import server as rpc_server
from bkctl.admin.rpc.client import AdminClient
from bkctl.autorecovery.http import AutorecoveryHttpService
from bkctl.config.bookie import BookieSettings, load_bookie_settings
from bkctl.config.security import AccessSettings
from bkctl.doctor.configuration import check_configuration, check_rejected_clients
from bkctl.errors import BadInputError, UnauthorizedAccessError
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.runtime.tasks import cancel
from bkctl.security.credentials import set_process_access
from bkctl.security.permissions import Permission
from bkctl.security.tls import bookie_tls_context
from bkctl.types import Address, BookieId
from tests.support.certificates import authority
from tests.support.embedded_bookie import Wire, metadata_store, running_bookie
from tests.support.polling import eventually_async
from tests.unit.admin.harness import admin_address, administered_bookie, client_of, http_address
from tests.unit.server.auth_helpers import SASL, with_logins

HTTP = {"httpServerEnabled": "true", "httpServerPort": "0", "httpServerHost": "127.0.0.1"}
CERTIFICATES = {"tlsProviderFactoryClass": "true", "tlsClientAuthentication": "true"}
LOCAL = Caller(is_local=True)


@pytest.fixture(autouse=True)
def _no_process_credentials() -> Iterator[None]:
    set_process_access(None)
    yield
    set_process_access(None)


def admits(settings: BookieSettings, caller: Caller, path: str = "/api/v1/ledger/read") -> bool:
    try:
        Authorizer(settings, settings.http_ca).authorize(path, Permission.READ, caller, "")
    except UnauthenticatedError:
        return False
    return True


@pytest.mark.parametrize(
    "keys",
    [
        CERTIFICATES,
        {"bookieAuthProviderFactoryClass": SASL},
        {"clientAuthProviderFactoryClass": "org.apache.bookkeeper.sasl.SASLClientProviderFactory"},
        {"java.security.auth.login.config": "/jaas.conf"},
        {"bkctl.zookeeperUser": "bookkeeper"},
        {"zookeeper.client.secure": "true", "zookeeper.ssl.keyStore.location": "/key.pem"},
        {"bkctl.oxiaToken": "/token"},
        {"bkctl.oxiaKeyStore": "/key.pem"},
        {"metadataServiceUri": "metadata-store:oxia://localhost:6648/bookkeeper?configFilePath=/oxia.conf"},
        {"bkctl.adminToken": "/token"},
    ],
    ids=lambda keys: list(keys)[-1],
)
def test_any_credentials_close_the_admin_services_unless_the_operator_opens_them(
    keys: dict[str, str],
) -> None:
    settings = load_bookie_settings(None, HTTP | keys)
    assert not admits(settings, Caller())
    assert not admits(settings, LOCAL)
    for path in ("/metrics", "/heartbeat", "/api/v1/bookie/is_ready", "/api/v1/bookie/state"):
        assert admits(settings, Caller(), path)
    assert "bkctl.refuseStrangers=false" in check_rejected_clients(settings)[-1].detail

    opened = load_bookie_settings(None, HTTP | keys | {"bkctl.refuseStrangers": "false"})
    assert admits(opened, Caller())
    assert "bkctl.refuseStrangers" not in [each.subject for each in check_rejected_clients(opened)]


def test_doctor_names_the_grpc_clients_of_a_bookie_without_http() -> None:
    (check,) = check_rejected_clients(BookieSettings(zk_user="bookie"))
    assert ("gRPC" in check.detail, "HTTP" in check.detail) == (True, False)


def test_the_credentials_of_the_context_count_too() -> None:
    set_process_access(AccessSettings(zk_user="bookkeeper"))
    assert not admits(load_bookie_settings(None, HTTP), LOCAL)


@pytest.mark.parametrize("keys", [{}, {"tlsProviderFactoryClass": "true", "zookeeper.client.secure": "true"}])
def test_a_cluster_without_authentication_keeps_its_open_api(keys: dict[str, str]) -> None:
    settings = load_bookie_settings(None, HTTP | keys)
    assert admits(settings, Caller())
    assert not settings.requires_tls
    assert not check_rejected_clients(settings)


def test_a_certificate_that_the_bookie_port_rejects_for_its_role_gives_no_access() -> None:
    roles = {
        "bookieAuthProviderFactoryClass": "org.apache.bookkeeper.tls.BookieAuthZFactory",
        "authorizedRoles": "operators",
        "tlsTrustStore": "/ca.pem",
    }
    settings = load_bookie_settings(None, CERTIFICATES | roles)

    def authorize(role: str) -> None:
        caller = Caller([[("commonName", "alice")], [("organizationalUnitName", f"0:{role}")]])
        Authorizer(settings, settings.grpc_ca).authorize("/Flush", Permission.ADMINISTER, caller, "")

    authorize("operators")
    with pytest.raises(UnauthorizedAccessError, match="not one of authorizedRoles"):
        authorize("guests")


@pytest.mark.parametrize(("host", "is_rejected"), [("127.0.0.1", False), ("127.0.0.2", True)])
async def test_only_the_relayed_connection_has_the_identity_of_its_port(host: str, is_rejected: bool) -> None:
    operator = Caller([[("commonName", "alice")]])
    interceptor = rpc_server._AuthInterceptor(Authorizer(BookieSettings(), "/ca.pem"), {4000: operator})
    call = SimpleNamespace(invocation_metadata=tuple, peer=lambda: f"ipv4:{host}:4000", abort=AsyncMock())
    await interceptor._authorize("/Flush", call)
    assert call.abort.called == is_rejected


@pytest.mark.slow
async def test_a_bookie_with_passwords_serves_its_owner_but_no_anonymous_local_caller(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with administered_bookie(tmp_path, **HTTP, **with_logins(tmp_path)) as server:
        http = AdminEndpoint(http_address(server))
        assert (await HttpAdminClient(http, timeout_s=60).state())["running"]
        for path in ("ledger/read?ledger_id=0", "ledger/list", "config/server_config"):
            with pytest.raises(UnauthorizedAccessError, match=r"set bkctl\.adminTokens"):
                await http_get(http, f"/api/v1/{path}")
        async with client_of(server) as anonymous:
            assert await anonymous.serving()
            with pytest.raises(UnauthorizedAccessError, match="as root or as its user"):
                await anonymous.describe()

        operator = AdminEndpoint(admin_address(server), access=AccessSettings())
        async with AdminClient(operator, timeout_s=60) as owner:
            assert (await owner.set_read_only(True)).read_only_reasons
        assert not await request_token(Address("other-host", operator.address.port), 60)

        monkeypatch.setattr("bkctl.admin.local_socket.peer_of", lambda _: (1, os.geteuid() + 1))
        async with AdminClient(operator, timeout_s=60) as other_user:
            with pytest.raises(UnauthorizedAccessError, match="authentication required"):
                await other_user.describe()


async def test_an_autorecovery_process_does_not_lend_its_credentials() -> None:
    service = AutorecoveryHttpService(
        load_bookie_settings(None, HTTP | {"bkctl.zookeeperUser": "bookkeeper"}), BookieId("worker")
    )
    store = await metadata_store(MemoryStore())
    serving = asyncio.create_task(service.serve(store))
    await eventually_async(lambda: service.port)
    http = AdminEndpoint(Address("127.0.0.1", service.port or 0))
    assert "process_" in await http_get(http, "/metrics")
    with pytest.raises(UnauthorizedAccessError, match="authentication required"):
        await http_get(http, "/api/v1/autorecovery/status")
    await cancel([serving])
    await store.close()


@pytest.mark.parametrize(("keys", "status"), [({}, pb.EUA), ({"bkctl.tlsRequired": "false"}, pb.EOK)])
async def test_required_certificates_imply_required_tls(
    tmp_path: Path, keys: dict[str, str], status: int
) -> None:
    keys = authority().write_pem(tmp_path / "keys") | CERTIFICATES | keys
    async with running_bookie(tmp_path, **keys) as server:
        plaintext = await Wire.to(server)
        assert (await plaintext.ask_v3(pb.GET_BOOKIE_INFO, requested=3)).status == status
    advice = [each.detail for each in check_rejected_clients(load_bookie_settings(None, keys))]
    assert ["bkctl.tlsRequired=false" in each for each in advice] == [True] * (status == pb.EUA)


def test_a_bookie_that_requires_certificates_without_tls_does_not_start() -> None:
    settings = load_bookie_settings(None, {"tlsClientAuthentication": "true"})
    with pytest.raises(BadInputError, match="tlsClientAuthentication needs tlsProviderFactoryClass"):
        bookie_tls_context(settings)
    problems = [each.subject for each in check_configuration(settings) if each.state == "problem"]
    assert "tlsClientAuthentication" in problems
