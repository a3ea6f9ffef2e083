"""Configures SASL on a bookie, and connects to it with SASL or TLS."""

from dataclasses import fields, replace
from pathlib import Path
from typing import Any

from bkctl.client.transport.handshake import Credentials
from bkctl.client.transport.pool import BookiePool
from bkctl.config.security import TlsSettings
from bkctl.formats import request_v2 as v2
from bkctl.formats.bookie_identity import BookieIdentity, BookieTarget
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.security.digest_md5 import DigestClient
from bkctl.security.tls import ReloadingContext
from bkctl.server.start_stop import BookieServer
from bkctl.types import BookieId
from tests.support.embedded_bookie import Wire, settings_for

SASL = "org.apache.bookkeeper.sasl.SASLBookieAuthProviderFactory"
JAAS = """
Bookie {
    org.apache.zookeeper.server.auth.DigestLoginModule required
    user_hd="testpwd"
    user_eve="evepwd";
};
"""


def with_logins(directory: Path, **more: str) -> dict[str, str]:
    """The settings of a bookie where hd and eve have passwords, and hd may come in."""
    path = directory / "jaas.conf"
    path.touch(0o600)
    path.write_text(JAAS)
    return {
        "bookieAuthProviderFactoryClass": SASL,
        "java.security.auth.login.config": str(path),
        "saslJaasClientAllowedIds": "h.*",
        **more,
    }


async def log_in_v3(wire: Wire, user: str = "hd", password: str = "testpwd") -> pb.Response:
    """The last answer of the bookie."""
    client = DigestClient(user, password)
    token: bytes | None = client.begin()
    while True:
        response = await wire.ask_v3(pb.AUTH, authPluginName="sasl", payload=token)
        if response.status != pb.EOK:
            return response
        token = client.evaluate(response.authResponse.payload)
        if token is None:
            return response


async def log_in_v2(wire: Wire, user: str = "hd", password: str = "testpwd") -> None:
    client = DigestClient(user, password)
    token: bytes | None = client.begin()
    while token is not None:
        answer = await wire.ask(v2.AuthPacket("sasl", token))
        assert isinstance(answer, v2.AuthPacket)
        assert answer.plugin_name == "sasl"
        token = client.evaluate(answer.payload)


def client_keys(tmp_path: Path, texts: dict[str, str], **changes: Any) -> ReloadingContext:
    loaded = settings_for(tmp_path, **texts)
    settings = TlsSettings(**{each.name: getattr(loaded, each.name) for each in fields(TlsSettings)})
    return ReloadingContext.for_client(replace(settings, **changes))


def pool_to(server: BookieServer, keys: ReloadingContext | None) -> BookiePool:
    async def resolve(_: BookieId) -> BookieTarget:
        return BookieTarget(server.address, BookieIdentity(server.bookie_id), proof_required=True)

    return BookiePool(resolve, credentials=Credentials(keys), read_timeout_ms=60_000)
