"""Settings without effect, and a bookie whose own client would be refused, are reported early."""

from dataclasses import fields
from pathlib import Path

import pytest

from bkctl.client.config_check import own_client_warning, warnings_of
from bkctl.client.settings import ClientSettings
from bkctl.config.bookie import BookieSettings, load_bookie_settings
from bkctl.config.security import ClientConf
from bkctl.doctor.configuration import check_configuration
from bkctl.security.zookeeper_access import ZooKeeperAccess
from tests.support.certificates import Authority, authority

_MODULE = "org.apache.zookeeper.server.auth.DigestLoginModule required"


@pytest.mark.parametrize(
    ("key", "value", "needed"),
    [
        ("tlsTrustStore", "ca.pem", {"tlsProviderFactoryClass": "true"}),
        ("tlsClientAuthentication", "true", {"tlsProviderFactoryClass": "true"}),
        ("zookeeper.ssl.trustStore.location", "ca.pem", {"zookeeper.client.secure": "true"}),
        ("bkctl.zookeeperPassword", "prompt", {"bkctl.zookeeperUser": "alice"}),
        ("authorizedRoles", "writer", {"bookieAuthProviderFactoryClass": "BookieAuthZFactory"}),
        (
            "saslJaasClientAllowedIds",
            "a.*",
            {"bookieAuthProviderFactoryClass": "SASLBookieAuthProviderFactory"},
        ),
        ("java.security.auth.login.config", "/none", {"clientAuthProviderFactoryClass": "SASL"}),
        ("httpServerTrustStorePath", "ca.pem", {"httpServerTlsEnable": "true"}),
        ("reppRegionsToWrite", "eu;us", {"ensemblePlacementPolicy": "region-aware"}),
        ("minNumZonesPerWriteQuorum", "3", {"ensemblePlacementPolicy": "zone-aware"}),
    ],
)
def test_a_key_that_needs_another_one_warns(key: str, value: str, needed: dict[str, str]) -> None:
    settings = load_bookie_settings(None, {key: value})
    [warning] = warnings_of(settings)
    assert warning.startswith(f"{key} has no effect")
    assert next(iter(needed)) in warning or key == "java.security.auth.login.config"
    assert warning in [check.detail for check in check_configuration(settings)]
    assert warnings_of(load_bookie_settings(None, {key: value} | needed)) == []


def test_a_client_key_that_is_never_presented_warns() -> None:
    [warning] = warnings_of(ClientConf(tls=True, tls_key_store="bob.pem"))
    assert "without tlsClientAuthentication=true" in warning
    assert warnings_of(BookieSettings(tls=True, tls_key_store="bookie.pem")) == []


def _own_client(keys: dict[str, str], host: str = "127.0.0.1") -> str:
    return own_client_warning(load_bookie_settings(None, keys), host)


def test_a_certificate_without_the_bookies_address_warns(tmp_path: Path) -> None:
    keys = authority().write_pem(tmp_path, "bookie.example.com")
    assert "tlsHostnameVerificationEnabled=false" in _own_client(keys)
    assert _own_client(keys | {"tlsHostnameVerificationEnabled": "false"}) == ""
    assert _own_client(keys, "bookie.example.com") == _own_client(keys, "") == ""
    assert "not a valid host name" in _own_client(keys, "a..b")
    found = check_configuration(load_bookie_settings(None, keys | {"advertisedAddress": "127.0.0.1"}))
    assert any("tlsHostnameVerificationEnabled" in check.detail for check in found)


def test_the_own_client_uses_the_client_stores(tmp_path: Path) -> None:
    server, client = authority().write_pem(tmp_path / "s"), Authority("clients").write_pkcs12(tmp_path / "c")
    keys = server | {"tlsClientAuthentication": "true", "tlsTrustStore": client["tlsTrustStore"]}
    assert "the client rejects the bookie" in _own_client(keys)
    keys["clientTrustStore"] = server["tlsTrustStore"]
    assert "the bookie rejects the client" in _own_client(keys)
    keys["clientKeyStore"] = client["tlsKeyStore"]
    assert _own_client(keys | {"clientKeyStorePasswordPath": client["tlsKeyStorePasswordPath"]}) == ""


def test_roles_and_permissions_of_the_own_client_are_checked(tmp_path: Path) -> None:
    keys = authority().write_pem(tmp_path, unit="0:bookie") | {"tlsClientAuthentication": "true"}
    roles = {"bookieAuthProviderFactoryClass": "BookieAuthZFactory", "authorizedRoles": "writer"}
    assert "authorizedRoles" in _own_client(keys | roles)
    rights = tmp_path / "rights"
    rights.write_text("role bookie: read\n")
    assert "the permissions read and recover" in _own_client(keys | {"bkctl.rightsFile": str(rights)})
    rights.write_text("role bookie: read, recover\n")
    assert _own_client(keys | {"bkctl.rightsFile": str(rights)}) == ""


@pytest.mark.parametrize(
    ("password", "more", "fault"),
    [
        ("right", {}, None),
        ("wrong", {}, "wrong password"),
        ("right", {"saslJaasClientAllowedIds": "app"}, "saslJaasClientAllowedIds"),
        ("right", {"clientAuthProviderFactoryClass": ""}, "clientAuthProviderFactoryClass is not set"),
    ],
)
def test_the_check_warns_if_the_bookies_own_client_cannot_authenticate(
    tmp_path: Path, password: str, more: dict[str, str], fault: str | None
) -> None:
    jaas = tmp_path / "jaas.conf"
    jaas.write_text(
        f'Bookie {{ {_MODULE} user_bookkeeper="right"; }};'
        f'Auditor {{ {_MODULE} username="bookkeeper" password="{password}"; }};'
    )
    keys = {
        "java.security.auth.login.config": str(jaas),
        "bookieAuthProviderFactoryClass": "SASLBookieAuthProviderFactory",
        "clientAuthProviderFactoryClass": "SASLClientProviderFactory",
    }
    warning = _own_client(keys | more)
    assert warning == "" if fault is None else fault in warning


@pytest.mark.parametrize("kind", [BookieSettings, ClientSettings, ClientConf, ZooKeeperAccess])
def test_passwords_stay_out_of_repr(kind: type) -> None:
    names = [each.name for each in fields(kind) if "password" in each.name or each.name == "admin_token"]
    assert names
    assert "hunter2" not in repr(kind(**dict.fromkeys(names, "hunter2")))
