"""TLS with ZooKeeper, and what stands in the way. tests/conformance has the same with a real server."""

import asyncio
import socket
import ssl
import sys
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import cast

import pytest

from bkctl.config.security import AccessSettings, TlsSettings
from bkctl.errors import BadInputError, MetadataAccessError, MetadataUnreachableError
from bkctl.metadata.drivers.zookeeper import ZooKeeperTree
from bkctl.security.tls import server_context
from bkctl.security.zookeeper_access import ZooKeeperAccess, zookeeper_access
from bkctl.security.zookeeper_kerberos import ZooKeeperKerberos
from tests.support.polling import eventually_async
from tests.unit.metadata.fake_zookeeper import fake_zookeeper
from tests.unit.security.certificates import write_authority, write_key

SESSION_MS = 20_000
_DIGEST = "org.apache.zookeeper.server.auth.DigestLoginModule required"


def _server(directory: Path, *, clients: bool = False, host: str = "localhost") -> ssl.SSLContext:
    return server_context(
        TlsSettings(
            tls_key_store=str(write_key(directory, "zookeeper", host)),
            tls_trust_store=str(write_authority(directory)),
            tls_client_authentication=clients,
        )
    )


async def _open(hosts: str, settings: AccessSettings, session_ms: int = SESSION_MS) -> ZooKeeperTree:
    tree = ZooKeeperTree(hosts, session_timeout_ms=session_ms, access=zookeeper_access(settings))
    await tree.open()
    return tree


def _by_name(hosts: str) -> str:
    return hosts.replace("127.0.0.1", "localhost")


async def test_a_session_is_encrypted_and_keeps_the_timeout_that_was_granted(tmp_path: Path) -> None:
    trusted = str(write_authority(tmp_path))
    key = str(write_key(tmp_path, "alice"))
    async with fake_zookeeper(tls=_server(tmp_path, clients=True), granted_ms=7_000) as server:
        settings = AccessSettings(zk_tls=True, zk_trust_store=trusted, zk_key_store=key)
        tree = await _open(_by_name(server.hosts), settings)
        try:
            assert tree.session_timeout_ms == 7_000
            stats = [await tree.exists("/a") for _ in range(3)]
            assert [stat.version for stat in stats if stat] == [0, 0, 0]
        finally:
            await tree.close()


@pytest.mark.parametrize(
    ("host", "trusted", "why"),
    [
        ("other.example", "trusted", r"does not name its host; .* zookeeper\.ssl\.hostnameVerification"),
        ("localhost", "foreign", r"issued by an untrusted CA.* zookeeper\.ssl\.trustStore\.location"),
    ],
)
async def test_a_server_with_a_wrong_certificate_is_refused(
    tmp_path: Path, host: str, trusted: str, why: str
) -> None:
    settings = AccessSettings(zk_tls=True, zk_trust_store=str(write_authority(tmp_path, trusted)))
    async with fake_zookeeper(tls=_server(tmp_path, host=host)) as server:
        with pytest.raises(MetadataUnreachableError, match=why):
            await _open(_by_name(server.hosts), settings)  # at once
        assert server.requests == []


class _Slow:
    """In place of a context: no handshake ends. `waits_s`: how long each of them may take."""

    def __init__(self) -> None:
        self.waits_s: list[float | None] = []

    def wrap_socket(self, connection: socket.socket, **_options: object) -> ssl.SSLSocket:
        self.waits_s.append(connection.gettimeout())
        raise TimeoutError


async def test_a_server_that_is_slow_in_its_handshake_gets_more_time_the_second_time() -> None:
    slow = _Slow()
    access = ZooKeeperAccess(context=lambda: cast(ssl.SSLContext, slow))
    async with fake_zookeeper() as server:
        tree = ZooKeeperTree(server.hosts, session_timeout_ms=400_000, access=access)
        opening = asyncio.create_task(tree.open())
        await eventually_async(lambda: len(slow.waits_s) >= 2)
        opening.cancel()
        with suppress(asyncio.CancelledError):
            await opening
    first, second = slow.waits_s[:2]
    assert first is not None
    assert second is not None
    assert first <= 100 < second <= 300


async def test_a_plaintext_client_of_a_tls_server_learns_which_setting_is_missing(
    tmp_path: Path,
) -> None:
    async with fake_zookeeper(tls=_server(tmp_path)) as server:
        with pytest.raises(MetadataUnreachableError, match=r"it may require zookeeper\.client\.secure=true"):
            await _open(server.hosts, AccessSettings(), 1_000)


@pytest.mark.parametrize(
    ("settings", "why"),
    [
        (
            AccessSettings(zk_private=True),
            "requires an authenticated ZooKeeper session; set bkctl.zookeeperUser",
        ),
        (AccessSettings(zk_user="alice"), "set bkctl.zookeeperPassword to the source of the password"),
        (AccessSettings(zk_scheme="plain"), "bkctl.zookeeperScheme=plain: choose from sasl and digest"),
    ],
)
def test_settings_that_protect_nothing_are_refused(settings: AccessSettings, why: str) -> None:
    with pytest.raises(BadInputError, match=why):
        zookeeper_access(settings)


def test_name_and_password_may_come_from_a_java_jaas_file(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    file = tmp_path / "jaas.conf"
    file.write_text(f'Client {{ {_DIGEST} username="alice" password="s3cret"; }};')
    file.chmod(0o600)
    settings = AccessSettings(jaas_file=str(file), zk_private=True)
    access = zookeeper_access(settings)
    assert (access.user, access.password, access.private) == ("alice", "s3cret", True)
    assert not caplog.messages
    file.chmod(0o644)
    zookeeper_access(settings)
    assert caplog.messages == [f"{file} has passwords, and every user may read it; run: chmod o-rwx {file}"]
    assert "s3cret" not in repr(access)
    assert zookeeper_access(AccessSettings(jaas_file=str(file), zk_jaas=False)).user == ""
    file.write_text("Client { org.example.OtherModule required; };")
    with pytest.raises(BadInputError, match=r"zookeeper\.sasl\.client=false to connect without SASL"):
        zookeeper_access(settings)


def test_a_configured_jaas_section_that_is_missing_is_an_error(tmp_path: Path) -> None:
    file = tmp_path / "jaas.conf"
    file.touch(0o600)
    file.write_text(f'Mine {{ {_DIGEST} username="alice" password="s3cret"; }};')
    assert zookeeper_access(AccessSettings(jaas_file=str(file), zk_jaas_section="Mine")).user == "alice"
    assert zookeeper_access(AccessSettings(jaas_file=str(file))).user == ""
    with pytest.raises(BadInputError, match=f"{file}: no section Yours, which zookeeper.sasl.clientconfig"):
        zookeeper_access(AccessSettings(jaas_file=str(file), zk_jaas_section="Yours"))
    with pytest.raises(BadInputError, match=r"java\.security\.auth\.login\.config names no JAAS file"):
        zookeeper_access(AccessSettings(zk_jaas_section="Mine"))


async def test_a_server_without_sasl_support_is_rejected_at_once() -> None:
    """It answers every message of a login with nothing."""
    access = ZooKeeperAccess("alice", "s3cret")
    async with fake_zookeeper() as server:
        tree = ZooKeeperTree(server.hosts, session_timeout_ms=SESSION_MS, access=access)
        with pytest.raises(MetadataAccessError) as refused:
            await tree.open()
    assert str(refused.value) == (
        f"ZooKeeper at {server.hosts} refuses alice: the server does not support this "
        "authentication mechanism; see its log"
    )


def test_kerberos_without_gssapi_fails_and_names_the_extra_to_install(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "jaas.conf"
    file.write_text("Client { com.sun.security.auth.module.Krb5LoginModule required; };")
    monkeypatch.setitem(sys.modules, "gssapi", None)
    monkeypatch.delitem(sys.modules, "bkctl.security.kerberos", raising=False)
    with pytest.raises(BadInputError, match=r"pip install 'bkctl\[kerberos\]'"):
        zookeeper_access(AccessSettings(jaas_file=str(file)))


def test_the_kerberos_host_of_a_server_is_chosen_as_in_the_java_client(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    names = {"10.0.0.1": "zk1.example.com", "10.0.0.2": "elsewhere.example.com"}
    addresses = {"zk1.example.com": "10.0.0.1", "elsewhere.example.com": "10.9.9.9"}

    def name_of(address):
        if address not in names:
            raise socket.herror
        return names[address], [], [address]

    monkeypatch.setattr(socket, "gethostbyaddr", name_of)
    monkeypatch.setattr(socket, "getaddrinfo", lambda name, *_, **__: [(0, 0, 0, "", (addresses[name], 0))])
    found = ZooKeeperKerberos((), "zookeeper", "", canonical=True)
    assert found.host_of("zk", "10.0.0.1") == "zk1.example.com"
    assert found.host_of("zk", "10.0.0.2") == "zk"  # the name has another address
    assert found.host_of("zk", "10.0.0.3") == "zk"  # it has no name
    as_named = replace(found, canonical=False)
    assert as_named.host_of("zk", "10.0.0.1") == "zk"
    assert as_named.host_of("10.0.0.1", "10.0.0.1") == "zk1.example.com"  # an address is no name
    assert replace(found, host="all").host_of("zk", "10.0.0.1") == "all"
