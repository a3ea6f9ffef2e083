"""The Oxia driver resolves names with bkctl's resolver, and follows a server to a new address."""

import pytest

from bkctl.config.security import AccessSettings
from bkctl.errors import MetadataAccessError, MetadataUnreachableError
from bkctl.metadata.drivers.oxia_connection import OxiaConnection
from bkctl.security.oxia_access import oxia_access
from tests.support.certificates import authority
from tests.support.link import silent_relay
from tests.support.oxia_server import OxiaServer
from tests.support.polling import eventually_async

pytestmark = [pytest.mark.system, pytest.mark.fault("F73")]


def port_of(server):
    return int(server.address.rpartition(":")[2])


def connection_to(address, timeout_ms=60_000, **settings):
    return OxiaConnection(address, "default", oxia_access(AccessSettings(**settings)), timeout_ms)


async def test_a_server_is_followed_to_its_new_address_and_through_failed_lookups(name_server):
    name_server.records["oxia"] = ["127.0.0.2"]
    with OxiaServer() as server:
        async with silent_relay(port_of(server), "127.0.0.2") as old:
            server.allow_authority(f"oxia:{old.port}")
            connection = connection_to(f"oxia:{old.port}")
            try:
                await connection.open()
                del name_server.records["oxia"]
                old.disconnect()
                await eventually_async(lambda: old.connections == 2 and connection.is_current)
                async with silent_relay(port_of(server), "127.0.0.3", old.port) as new:
                    name_server.records["oxia"], old.is_silent = ["127.0.0.3"], True
                    old.disconnect()
                    await eventually_async(lambda: new.connections and connection.is_current)
            finally:
                await connection.close()


@pytest.mark.parametrize(
    ("hung", "reason"), [([], "unknown host oxia"), (["oxia"], "host oxia cannot be looked up")]
)
async def test_a_failed_lookup_is_the_reason(name_server, hung, reason):
    name_server.hung.update(hung)
    connection = connection_to("oxia:6648", 500)
    with pytest.raises(MetadataUnreachableError, match=reason):
        await connection.open()
    await connection.close()


async def test_the_certificate_must_match_the_name_and_not_the_address(name_server, tmp_path):
    keys = authority().write_pem(tmp_path, "oxia.example")
    name_server.records |= {"oxia.example": ["127.0.0.1"], "other.example": ["127.0.0.1"]}
    with OxiaServer(tls=[keys["tlsKeyStore"], keys["tlsCertificatePath"]]) as server:
        server.allow_authority(f"oxia.example:{port_of(server)}")
        right, wrong = (
            connection_to(f"{name}:{port_of(server)}", oxia_trust_store=keys["tlsTrustStore"])
            for name in name_server.records
        )
        try:
            await right.open()
            with pytest.raises(MetadataAccessError, match="TLS with Oxia"):
                await wrong.open()
        finally:
            await right.close()
            await wrong.close()
