"""Client authentication on connections of either protocol."""

import asyncio
import threading
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

from bkctl.client.transport.handshake import Credentials, connect
from bkctl.client.transport.pool import BookiePool
from bkctl.config.security import LoginSettings, TlsSettings
from bkctl.errors import NoSuchLedgerError, SecurityError, UnauthorizedAccessError
from bkctl.formats import request_v3 as v3
from bkctl.formats.bookie_identity import BookieIdentity, BookieTarget
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode
from bkctl.security.digest_md5 import DigestClient, DigestServer
from bkctl.security.sasl import sasl_client_factory
from bkctl.security.tls import ReloadingContext
from bkctl.server.start_stop import BookieServer
from bkctl.types import Address, BookieId
from tests.support.certificates import Authority
from tests.support.embedded_bookie import running_bookie
from tests.unit.server.auth_helpers import with_logins


def _pool(server: BookieServer, password: str = "testpwd", user: str = "hd") -> BookiePool:
    async def resolve(_bookie_id: BookieId) -> BookieTarget:
        return BookieTarget(server.address, BookieIdentity(server.bookie_id), proof_required=True)

    return BookiePool(
        resolve, credentials=Credentials(None, lambda _host: DigestClient(user, password), user)
    )


async def test_the_connections_of_both_protocol_versions_authenticate(tmp_path: Path) -> None:
    async with running_bookie(tmp_path, **with_logins(tmp_path)) as server:
        pool = _pool(server)
        channel = pool.channel(BookieId("bookie-1"))
        with pytest.raises(NoSuchLedgerError):  # version 2
            await channel.read_entry(1, 0)
        assert (await channel.bookie_info())[0] > 0  # version 3
        assert len(server.listener.connections) == 2
        await pool.close()


@pytest.mark.slow
@pytest.mark.parametrize(("user", "password"), [("hd", "wrong"), ("mallory", "testpwd"), ("eve", "evepwd")])
async def test_a_rejection_is_not_a_lost_connection(user: str, password: str, tmp_path: Path) -> None:
    async with running_bookie(tmp_path, **with_logins(tmp_path)) as server:
        pool = _pool(server, password, user)
        with pytest.raises(UnauthorizedAccessError) as refused:
            await pool.channel(BookieId("bookie-1")).read_entry(1, 0)
        assert str(refused.value) == (
            f"bookie bookie-1: authentication failed; see the bookie's log (user {user})"
        )
        await pool.close()


class _Ticket(DigestClient):
    """A login that says something at once, as Kerberos does."""

    def begin(self) -> bytes:
        return b"of an old key"


@pytest.mark.parametrize("login_class", [DigestClient, _Ticket])
async def test_a_rejection_is_detected_although_an_apache_bookie_sends_no_response(
    login_class: type[DigestClient],
) -> None:
    """They refuse the next request, and keep the connection."""
    login, gone = DigestServer({"hd": "other"}), asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(ConnectionError):
            while head := await reader.read(4):
                answer = _answer(v3.decode_request(await reader.readexactly(int.from_bytes(head))), login)
                writer.write(answer)
        writer.close()
        gone.set()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        address = Address(*server.sockets[0].getsockname())
        credentials = Credentials(new_login=lambda _host: login_class("hd", "testpwd"))
        with pytest.raises(UnauthorizedAccessError, match="without a response"):
            await connect(
                asyncio.Protocol(), BookieTarget(address, BookieIdentity(BookieId("bookie-1"))), credentials
            )
        await gone.wait()


def test_a_changed_password_is_used_for_the_next_authentication(tmp_path: Path) -> None:
    """As those of a bookie's users do. Autorecovery, for one, runs for months."""
    jaas = tmp_path / "jaas.conf"
    jaas.touch(0o600)
    plugin = "org.apache.bookkeeper.sasl.SASLClientProviderFactory"
    for number, password in enumerate(("old", "newer")):
        jaas.write_text(f'BookKeeper {{ Digest required username="hd" password="{password}"; }};')
        if not number:
            user, new_login = sasl_client_factory(LoginSettings(client_login=plugin, jaas_file=str(jaas)))
        login, server = new_login("b1"), DigestServer({"hd": password})
        response = login.evaluate(server.evaluate(login.begin()))
        assert response is not None
        assert login.evaluate(server.evaluate(response)) is None
        assert (user, server.name) == ("hd", "hd")


async def test_a_missing_permission_is_named_with_its_user(tmp_path: Path) -> None:
    given = "permissions are granted in the bookie's bkctl.rightsFile"
    rights = tmp_path / "rights"
    rights.write_text("eve: read")
    settings = with_logins(tmp_path, **{"bkctl.rightsFile": str(rights)})
    async with running_bookie(tmp_path, **settings) as server:
        pool = _pool(server)
        channel = pool.channel(BookieId("bookie-1"))
        place = "bookie bookie-1, ledger 1 entry -1: EUA: "
        with pytest.raises(UnauthorizedAccessError) as refused:
            await channel.read_last(1)
        assert str(refused.value) == f"{place}hd has no permission to read; {given}"
        with pytest.raises(UnauthorizedAccessError) as refused:
            await channel.read_last(1, fence_key=b"")
        assert str(refused.value) == (
            f"{place}the ledger's password is wrong, or hd has no permission to recover; {given}"
        )
        await pool.close()


def test_a_missing_permission_is_named_with_the_certificate_identity(tmp_path: Path) -> None:
    files = Authority().write_pem(tmp_path, "bob", unit="0:readers")
    settings = TlsSettings(
        tls_key_store=files["tlsKeyStore"],
        tls_certificate_path=files["tlsCertificatePath"],
        tls_trust_store=files["tlsTrustStore"],
        tls_client_authentication=True,
    )
    assert (
        Credentials(ReloadingContext.for_client(settings))
        .explain_rejection("read")
        .startswith("the bookie requires authentication, or bob (readers) has no permission to read; ")
    )
    alone = replace(settings, tls_client_authentication=False)
    assert Credentials(ReloadingContext.for_client(alone)).explain_rejection("write") == (
        "the ledger's password is wrong, or the bookie requires a certificate or authentication to write"
    )


def _answer(request: pb.Request, login: DigestServer) -> bytes:
    if request.header.operation != pb.AUTH:
        return v3.encode_rejection(request, ResultCode.EUA)
    try:
        response = pb.Response(header=request.header, status=pb.EOK)
        response.authResponse.payload = login.evaluate(request.authRequest.payload)
        response.authResponse.authPluginName = "sasl"
        return v3.encode(response)
    except UnauthorizedAccessError:
        return b""


async def test_a_bookie_without_authentication_accepts_every_client(tmp_path: Path) -> None:
    async with running_bookie(tmp_path) as server:
        pool = _pool(server)
        with pytest.raises(NoSuchLedgerError):
            await pool.channel(BookieId("bookie-1")).read_entry(1, 0)
        await pool.close()


@pytest.mark.fault("F73")
async def test_a_login_that_hangs_cannot_delay_an_exit() -> None:
    """Kerberos looks up its server with the system's resolver, which may block for minutes."""
    is_daemon = []

    class Login(DigestClient):
        def begin(self) -> bytes:
            is_daemon.append(threading.current_thread().daemon)
            raise SecurityError("no ticket")

    credentials = Credentials(new_login=lambda _host: Login("hd", "testpwd"))
    with pytest.raises(SecurityError):
        await connect(asyncio.Protocol(), BookieTarget(Address("127.0.0.1", 1)), credentials)
    assert is_daemon == [True]
