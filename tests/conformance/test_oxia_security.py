"""TLS and tokens of the Oxia driver, configured by settings and by Pulsar's `configFilePath`."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bkctl.config.security import AccessSettings
from bkctl.errors import BadInputError, MetadataAccessError, MetadataUnreachableError
from bkctl.formats import service_uri
from bkctl.metadata.drivers import oxia_calls
from bkctl.metadata.store import make_tree
from bkctl.operations.metadata.recording import tree_session
from tests.support.certificates import Authority, authority
from tests.support.oxia_server import OxiaServer

pytestmark = pytest.mark.system

TOKEN = "header.claims.signature"
PLUGIN = "authPluginClassName=io.oxia.client.auth.TokenAuthentication\n"


def private(path: Path, text: str) -> str:
    path.write_text(text)
    path.chmod(0o600)
    return str(path)


def tls_files(directory: Path, *names: str) -> list[str]:
    keys = authority().write_pem(directory, *names)
    return [keys["tlsKeyStore"], keys["tlsCertificatePath"], keys["tlsTrustStore"]]


async def use(uri: str, timeout_ms: int = 60_000, **settings: Any) -> None:
    tree = make_tree(service_uri.parse(uri), session_timeout_ms=timeout_ms, access=AccessSettings(**settings))
    async with tree_session(tree):
        await tree.exists("/node", lambda _: None)
        await tree.create("/node", ephemeral=True)


@pytest.fixture
def secured(tmp_path: Path) -> Iterator[OxiaServer]:
    with OxiaServer(token=TOKEN, tls=tls_files(tmp_path)[:2]) as server:
        yield server


async def test_tls_and_a_token_from_the_settings(secured: OxiaServer, tmp_path: Path) -> None:
    trust = str(tmp_path / "authority.pem")
    await use(secured.uri(), oxia_trust_store=trust, oxia_token=private(tmp_path / "token", TOKEN + "\n"))
    assert secured.calls["Write"] == 1
    with pytest.raises(MetadataAccessError, match=r"denies access .*bkctl\.oxiaToken") as raised:
        await use(secured.uri(), oxia_trust_store=trust, oxia_token=private(tmp_path / "token", "expired"))
    assert "expired" not in str(raised.value)


@pytest.mark.parametrize("kind", ["token", "file"])
async def test_tls_and_a_token_from_pulsars_file(
    secured: OxiaServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "authority.pem"))
    source = f"token:{TOKEN}" if kind == "token" else Path(private(tmp_path / "a token", TOKEN)).as_uri()
    file = private(tmp_path / "oxia.conf", f"enableTls=true\n{PLUGIN}authParams={source}\n")
    await use(f"{secured.uri()}?configFilePath={file}")
    assert secured.calls["Write"] == 1


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("enableTls=yes", "enableTls must be true or false"),
        ("authPluginClassName=com.example.Login", "cannot run the authentication plugin com.example.Login"),
        (f"{PLUGIN}authParams={TOKEN}", "authParams must be token:TOKEN or file:///PATH$"),
        (f"{PLUGIN}authParams=file:///missing/token", "cannot read /missing/token"),
    ],
)
async def test_an_unusable_file_is_rejected(
    secured: OxiaServer, tmp_path: Path, text: str, message: str
) -> None:
    with pytest.raises(BadInputError, match=message):
        await use(f"{secured.uri()}?configFilePath={private(tmp_path / 'oxia.conf', text)}")
    assert not secured.calls


@pytest.mark.parametrize("fault", ["other CA", "other host", "plaintext server"])
async def test_a_server_that_cannot_be_verified_gets_no_request(tmp_path: Path, fault: str) -> None:
    files = tls_files(tmp_path, *["elsewhere.example"] * (fault == "other host"))
    trust = Authority("other").trust(tmp_path / "other.pem") if fault == "other CA" else files[2]
    with OxiaServer(tls=() if fault == "plaintext server" else files[:2]) as server:
        with pytest.raises(MetadataAccessError, match="TLS with Oxia"):
            await use(server.uri(), 5_000, oxia_trust_store=trust)
        assert not server.calls


async def test_a_client_certificate_is_presented(tmp_path: Path) -> None:
    files, own = tls_files(tmp_path), authority().write_pkcs12(tmp_path / "client")
    with OxiaServer(tls=files) as server:
        without_key, without_tls = await asyncio.gather(
            use(server.uri(), 2_000, oxia_trust_store=files[2]),
            use(server.uri(), 2_000),
            return_exceptions=True,
        )
        assert (type(without_key), type(without_tls)) == (MetadataUnreachableError,) * 2
        assert str(without_key).endswith("set bkctl.oxiaKeyStore")
        assert str(without_tls).endswith("set bkctl.oxiaTls=true")
        assert not server.calls
        await use(
            server.uri(),
            oxia_trust_store=files[2],
            oxia_key_store=own["tlsKeyStore"],
            oxia_key_store_password_path=own["tlsKeyStorePasswordPath"],
        )
        assert server.calls["Write"] == 1


async def test_a_renewed_token_is_read_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(oxia_calls, "_CREDENTIALS_VALID_S", 0.0)
    access = AccessSettings(oxia_token=private(tmp_path / "token", "first"))
    with OxiaServer(token="first") as server:
        async with tree_session(make_tree(service_uri.parse(server.uri()), access=access)) as tree:
            await tree.create("/node")
            server.token = "second"
            private(tmp_path / "token", "second")
            assert await tree.exists("/node") is not None
            (tmp_path / "token").unlink()
            assert await tree.exists("/node") is not None
