"""Certificates determine a client's identity, its permissions and whether it is accepted."""

import asyncio
import logging
from pathlib import Path

import pytest

from bkctl.client.transport.handshake import Credentials
from bkctl.errors import NoSuchLedgerError, UnauthorizedAccessError
from bkctl.formats import request_v3 as v3
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.security.digest_md5 import DigestClient
from bkctl.types import BookieId
from tests.support.certificates import authority
from tests.support.embedded_bookie import Wire, running_bookie
from tests.unit.server.auth_helpers import client_keys, pool_to, with_logins

pytestmark = pytest.mark.simulated

ROLES = {
    "bookieAuthProviderFactoryClass": "org.apache.bookkeeper.tls.BookieAuthZFactory",
    "authorizedRoles": "writer,reader",
    "tlsClientAuthentication": "true",
}


@pytest.mark.parametrize(
    ("unit", "reason"),
    [
        ("0:writer,reader;1:prod", ""),
        ("0:other,writer", "localhost (other, writer): its first role is not one of"),
        ("writer", "the certificate of localhost has no role in its OU, such as 0:writer"),
    ],
)
async def test_a_certificate_is_accepted_only_if_its_first_role_is_authorized(
    tmp_path: Path, unit: str, reason: str, caplog: pytest.LogCaptureFixture
) -> None:
    keys = authority().write_pem(tmp_path / "bookie")
    shown = authority().write_pem(tmp_path / "client", unit=unit) | {"tlsClientAuthentication": "true"}
    async with running_bookie(tmp_path, **keys, **ROLES) as server:
        pool = pool_to(server, client_keys(tmp_path, shown))
        with (
            caplog.at_level(logging.WARNING),
            pytest.raises(UnauthorizedAccessError if reason else NoSuchLedgerError),
        ):
            await pool.channel(BookieId("bookie-1")).read_entry(1, 0)
        await pool.close()
        told = [line for line in caplog.messages if reason in line]
        assert len(told) == len(caplog.messages) == bool(reason)


async def test_a_certificate_has_the_permissions_of_its_name_and_its_roles(tmp_path: Path) -> None:
    (tmp_path / "rights").write_text("producer: write\nrole readers: read\n")
    keys = authority().write_pem(tmp_path / "bookie") | {"tlsClientAuthentication": "true"}
    async with running_bookie(tmp_path, **keys, **{"bkctl.rightsFile": str(tmp_path / "rights")}) as server:
        for name, unit, may_read in (("producer", "", False), ("producer", "0:readers", True)):
            shown = authority().write_pem(tmp_path / unit, name, unit=unit) | {
                "tlsClientAuthentication": "true"
            }
            pool = pool_to(server, client_keys(tmp_path, shown))
            with pytest.raises(NoSuchLedgerError if may_read else UnauthorizedAccessError):
                await pool.channel(BookieId("bookie-1")).read_entry(1, 0)
            await pool.close()
        clear = pool_to(server, None)
        with pytest.raises(UnauthorizedAccessError):
            await clear.channel(BookieId("bookie-1")).read_entry(1, 0)
        await clear.close()


@pytest.mark.parametrize("when", ["before", "with", "after"])
async def test_a_java_client_may_begin_its_authentication_before_or_after_start_tls(
    tmp_path: Path, when: str
) -> None:
    """In clear, just before it, in the same packet or in the next one; they get the answer over TLS."""
    keys = authority().write_pem(tmp_path / "bookie") | {"bkctl.tlsRequired": "true"}
    async with running_bookie(tmp_path, **with_logins(tmp_path, **keys)) as server:
        reader, writer = await asyncio.open_connection(server.address.host, server.address.port)
        wire = Wire(reader, writer)
        login = wire.v3_frame(pb.AUTH, authPluginName="sasl", payload=b"")
        begin = wire.v3_frame(pb.START_TLS)
        wire.send({"before": login + begin, "with": begin + login, "after": begin}[when])
        assert v3.decode_response(await wire.frame()).header.operation == pb.START_TLS
        if when == "after":
            wire.send(login)
        await writer.start_tls(client_keys(tmp_path, keys).context, server_hostname="localhost")
        challenge = v3.decode_response(await wire.frame()).authResponse.payload
        response = DigestClient("hd", "testpwd").evaluate(challenge)
        assert (await wire.ask_v3(pb.AUTH, authPluginName="sasl", payload=response)).status == pb.EOK
        assert server.listener.memory.held_bytes == 0
        assert (await wire.ask_v3(pb.READ_ENTRY, ledgerId=1, entryId=0)).status == pb.ENOLEDGER
        await wire.close()


async def test_a_login_that_began_in_plaintext_continues_encrypted(tmp_path: Path) -> None:
    """Where TLS is offered and not demanded, a Java client gets the challenge before its handshake."""
    keys = authority().write_pem(tmp_path / "bookie")
    async with running_bookie(tmp_path, **with_logins(tmp_path, **keys)) as server:
        reader, writer = await asyncio.open_connection(server.address.host, server.address.port)
        wire = Wire(reader, writer)
        wire.send(wire.v3_frame(pb.AUTH, authPluginName="sasl", payload=b"") + wire.v3_frame(pb.START_TLS))
        challenge = v3.decode_response(await wire.frame()).authResponse.payload
        response = DigestClient("hd", "testpwd").evaluate(challenge)
        wire.send(wire.v3_frame(pb.AUTH, authPluginName="sasl", payload=response))
        assert v3.decode_response(await wire.frame()).header.operation == pb.START_TLS
        await writer.start_tls(client_keys(tmp_path, keys).context, server_hostname="localhost")
        assert v3.decode_response(await wire.frame()).authResponse.payload.startswith(b"rspauth=")
        assert (await wire.ask_v3(pb.READ_ENTRY, ledgerId=1, entryId=0)).status == pb.ENOLEDGER
        await wire.close()


async def test_passwords_go_over_tls_where_it_is_required(tmp_path: Path) -> None:
    keys = authority().write_pem(tmp_path / "bookie") | {"bkctl.tlsRequired": "true"}
    async with running_bookie(tmp_path, **with_logins(tmp_path, **keys)) as server:
        pool = pool_to(server, client_keys(tmp_path, keys))
        for pool_keys, right in ((client_keys(tmp_path, keys), True), (None, False)):
            pool = pool_to(server, pool_keys)
            pool.credentials = Credentials(pool_keys, lambda _host: DigestClient("hd", "testpwd"))
            with pytest.raises(NoSuchLedgerError if right else UnauthorizedAccessError):
                await pool.channel(BookieId("bookie-1")).read_entry(1, 0)
            await pool.close()
