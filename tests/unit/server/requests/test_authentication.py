"""Authentication at a bookie over both protocols, and the requests that precede it."""

import asyncio
import logging
from pathlib import Path

import pytest

from bkctl.errors import BadInputError
from bkctl.formats import request_v2 as v2
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode
from bkctl.security.digest_md5 import DigestClient
from bkctl.security.tls import client_context
from tests.support.certificates import authority
from tests.support.embedded_bookie import KEY, Wire, add, entry, read, running_bookie
from tests.support.tls import settings_of
from tests.unit.server.auth_helpers import JAAS, log_in_v2, log_in_v3, with_logins

pytestmark = pytest.mark.simulated


async def test_an_authenticated_client_may_do_everything(tmp_path: Path) -> None:
    async with running_bookie(tmp_path, **with_logins(tmp_path)) as server:
        wire = await Wire.to(server)
        assert (await log_in_v3(wire)).status == pb.EOK
        assert (await wire.ask_v3(pb.READ_ENTRY, ledgerId=1, entryId=0)).status == pb.ENOLEDGER
        assert (await wire.ask(add(1, 0))).rc == 0
        old = await Wire.to(server)
        await log_in_v2(old)
        assert (await old.ask(read(1, 0))).rc == 0
        # Java's clients send an empty message behind the last one
        after = await old.ask(v2.AuthPacket("sasl", b""))
        assert after == v2.AuthPacket("AuthDisabledPlugin", b"")


async def test_other_requests_are_rejected_until_the_client_has_authenticated(tmp_path: Path) -> None:
    async with running_bookie(tmp_path, **with_logins(tmp_path)) as server:
        wire = await Wire.to(server)
        for operation, fields in (
            (pb.READ_ENTRY, {"ledgerId": 1, "entryId": 0}),
            (pb.GET_BOOKIE_INFO, {"requested": 3}),
            (pb.FORCE_LEDGER, {"ledgerId": 1}),
        ):
            response = await wire.ask_v3(operation, **fields)
            assert (response.status, response.HasField("readResponse")) == (pb.EUA, False)
        assert (await wire.ask(add(1, 0))).rc == ResultCode.EUA.rc
        assert (await wire.ask(add(1, 0, bytes(100_000)))).rc == ResultCode.EUA.rc
        assert (await wire.ask(read(1, 0))).rc == ResultCode.EUA.rc
        assert server.storage.ledger(1) is None
        await log_in_v2(wire)
        assert (await wire.ask(add(1, 0))).rc == 0


@pytest.mark.parametrize(
    ("user", "password", "reason"),
    [
        ("hd", "wrong", "wrong password for hd"),
        ("mallory", "testpwd", "unknown user mallory"),
        ("eve", "evepwd", "eve does not match saslJaasClientAllowedIds"),
    ],
)
async def test_a_rejected_client_gets_one_clear_response(
    user: str, password: str, reason: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with running_bookie(tmp_path, **with_logins(tmp_path)) as server:
        wire, old = await Wire.to(server), await Wire.to(server)
        with caplog.at_level(logging.WARNING):
            assert (await log_in_v3(wire, user, password)).status == pb.EUA
        [line] = caplog.messages
        assert line.startswith("rejected a request from 127.0.0.1:")
        assert line.endswith(f"authentication: {reason}")
        # The connection stays open, so that Java's client reports "unauthorized" and not a failed bookie.
        assert (await wire.ask_v3(pb.READ_ENTRY, ledgerId=1, entryId=0)).status == pb.EUA
        assert (await log_in_v3(wire)).status == pb.EUA, "a connection gets one attempt"
        client = DigestClient(user, password)
        challenge = await old.ask(v2.AuthPacket("sasl", client.begin()))
        assert isinstance(challenge, v2.AuthPacket)
        refusal = await old.ask(v2.AuthPacket("sasl", client.evaluate(challenge.payload) or b""))
        assert refusal == v2.AuthPacket("AuthDisabledPlugin", b"")
        assert (await old.ask(add(1, 0))).rc == ResultCode.EUA.rc
        assert server.storage.ledger(1) is None


async def test_a_user_that_is_added_to_the_jaas_file_can_authenticate_without_a_restart(
    tmp_path: Path,
) -> None:
    async with running_bookie(tmp_path, **with_logins(tmp_path)) as server:
        (tmp_path / "jaas.conf").write_text(JAAS.replace("user_hd", 'user_hugo="new"\n    user_hd'))
        assert (await log_in_v3(await Wire.to(server), "hugo", "new")).status == pb.EOK


async def test_another_kind_of_login_is_refused(tmp_path: Path) -> None:
    async with running_bookie(tmp_path, **with_logins(tmp_path)) as server:
        wire = await Wire.to(server)
        response = await wire.ask_v3(pb.AUTH, authPluginName="other", payload=b"")
        assert response.status == pb.EUA


@pytest.mark.parametrize(
    ("settings", "fault"),
    [
        ({"bookieAuthProviderFactoryClass": "com.example.Mine"}, "com.example.Mine is not supported"),
        ({"java.security.auth.login.config": ""}, "needs a JAAS file"),
        (
            {"saslJaasBookieSectionName": "Other"},
            "section Other is missing or has no login module; the sections are: Bookie",
        ),
        ({"saslJaasClientAllowedIds": "("}, r"saslJaasClientAllowedIds=\("),
        ({"bookieAuthProviderFactoryClass": "BookieAuthZFactory"}, "needs authorizedRoles"),
        ({"bkctl.rightsFile": "/none"}, "/none: cannot read the permissions file"),
    ],
)
async def test_a_bookie_does_not_start_with_unusable_authentication_settings(
    settings: dict[str, str], fault: str, tmp_path: Path
) -> None:
    with pytest.raises(BadInputError, match=fault):
        async with running_bookie(tmp_path, **with_logins(tmp_path, **settings)):
            pass


async def test_a_large_v3_add_before_authentication_is_rejected_and_skipped(tmp_path):
    async with running_bookie(tmp_path, **with_logins(tmp_path)) as server:
        wire = await Wire.to(server)
        fields = {"ledgerId": 1, "entryId": 0, "masterKey": KEY, "body": entry(1, 0, bytes(100_000))}
        assert (await wire.ask_v3(pb.ADD_ENTRY, **fields)).status == pb.EUA
        assert server.storage.ledger(1) is None
        await log_in_v3(wire)
        assert (await wire.ask_v3(pb.ADD_ENTRY, **fields)).status == pb.EOK


async def results_of_adds(wire, count):
    wire.send(b"".join(add(1, n).encode() for n in range(count)))
    return {v2.decode_response(await wire.frame()).rc for _ in range(count)}


async def is_closed_at_once(wire):
    """Return whether the bookie closes the connection before any of its timeouts can."""
    return await asyncio.wait_for(wire.closed_by_peer(), 1)


async def test_too_many_requests_before_authentication_close_the_connection(tmp_path):
    async with running_bookie(tmp_path, **with_logins(tmp_path)) as server:
        wire = await Wire.to(server)
        assert await results_of_adds(wire, 1000) == {ResultCode.EUA.rc}
        wire.send(add(1, 1000).encode())
        assert await is_closed_at_once(wire)
        await log_in_v2(wire := await Wire.to(server))
        assert await results_of_adds(wire, 1001) == {0}


@pytest.fixture
def tls_only(tmp_path):
    return authority().write_pem(tmp_path / "keys") | {"bkctl.tlsRequired": "true"}


@pytest.mark.parametrize("version", [2, 3])
async def test_a_second_plaintext_authentication_closes_the_connection(tmp_path, tls_only, caplog, version):
    async with running_bookie(tmp_path, **tls_only) as server:
        wire = await Wire.to(server)
        if version == 2:
            wire.send(v2.AuthPacket("sasl", b"").encode() * 2)
        else:
            wire.send(wire.v3_frame(pb.AUTH, authPluginName="sasl", payload=b"") * 2)
            assert pb.Response.FromString(await wire.frame()).status == pb.EUA
        assert await is_closed_at_once(wire)
        assert "attempted without TLS" in caplog.text


async def test_no_other_v3_request_may_follow_a_v2_authentication_message(tmp_path, tls_only, caplog):
    async with running_bookie(tmp_path, **tls_only) as server:
        wire = await Wire.to(server)
        wire.send(v2.AuthPacket("sasl", b"").encode() + wire.v3_frame(pb.READ_LAC, ledgerId=1))
        assert await is_closed_at_once(wire)
        assert "a v3 request on a v2 connection" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("tls_first", [False, True])
@pytest.mark.parametrize("version", [2, 3])
async def test_a_bookie_that_requires_only_tls_reports_disabled_authentication(
    tmp_path, tls_only, version, tls_first
):
    async with running_bookie(tmp_path, **tls_only) as server:
        wire = await Wire.to(server)
        v3_auth, start = (
            wire.v3_frame(pb.AUTH, authPluginName="sasl", payload=b""),
            wire.v3_frame(pb.START_TLS),
        )
        auth = v2.AuthPacket("sasl", b"").encode() if version == 2 else v3_auth
        wire.send(start + auth if tls_first else auth + start)
        assert pb.Response.FromString(await wire.frame()).header.operation == pb.START_TLS
        await wire._writer.start_tls(client_context(settings_of(tls_only)), server_hostname="localhost")
        if version == 2:
            assert v2.decode_response(await wire.frame()).plugin_name == "AuthDisabledPlugin"
        else:
            assert (
                pb.Response.FromString(await wire.frame()).authResponse.authPluginName == "AuthDisabledPlugin"
            )
        assert (await wire.ask(add(1, 0))).rc == 0
