"""Derives the TLS keys and the token for Oxia from the settings and from Pulsar's `configFilePath`.

Source: Oxia's OxiaClientBuilderImpl and TokenAuthentication.
"""

import ssl
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

from bkctl.config.security import AccessSettings
from bkctl.errors import BadInputError
from bkctl.formats import properties
from bkctl.runtime.resolver import Proxy
from bkctl.security.credentials import proxy_of
from bkctl.security.key_stores import load_key_and_chain, read_password, trusted_certificates
from bkctl.security.secrets import read_private, read_token, source_of

_FILE_BYTES_MAX = 64 << 10
_TOKEN_PLUGIN = ".oxia.client.auth.TokenAuthentication"  # below io, and below io.streamnative in old clients


class TlsKeys(NamedTuple):
    """The trusted CAs, and an optional client key with its certificates, all as unencrypted PEM."""

    trusted: bytes | None
    key: bytes | None
    chain: bytes | None


@dataclass(frozen=True, slots=True)
class OxiaAccess:
    """The sources of the credentials for Oxia. Its methods read them anew, and raise BadInputError."""

    tls: bool = False
    token_source: str = ""
    settings: AccessSettings = field(default_factory=AccessSettings, repr=False)
    proxy: Proxy | None = None

    @property
    def identity(self) -> tuple[object, ...]:
        """What must be equal for two users to share a session. Subclasses of the settings add nothing."""
        settings = (getattr(self.settings, each.name) for each in fields(AccessSettings))
        return self.tls, self.token_source, self.proxy, *settings

    def token(self) -> str:
        """Return the bearer token, or "" if there is none."""
        return self.token_source and read_token(self.token_source, "Oxia", "bkctl.oxiaToken")

    def tls_keys(self) -> TlsKeys:
        settings = self.settings
        store = settings.oxia_trust_store or ssl.get_default_verify_paths().cafile
        password = read_password(settings.oxia_trust_store_password_path)
        trusted = trusted_certificates(store, password) if store else None
        if not settings.oxia_key_store:
            return TlsKeys(trusted, None, None)
        from cryptography.hazmat.primitives import serialization as pem

        found = load_key_and_chain(
            settings.oxia_key_store, read_password(settings.oxia_key_store_password_path)
        )
        try:  # gRPC accepts no encrypted key
            key = pem.load_pem_private_key(
                found.key, found.password.encode() if b"ENCRYPTED" in found.key else None
            )
        except (TypeError, ValueError) as error:
            raise BadInputError(
                f"cannot read the key in {settings.oxia_key_store}; check bkctl.oxiaKeyStorePasswordPath"
            ) from error
        plain = key.private_bytes(pem.Encoding.PEM, pem.PrivateFormat.PKCS8, pem.NoEncryption())
        return TlsKeys(trusted, plain, found.chain)


def oxia_access(settings: AccessSettings | None, config_file: str = "") -> OxiaAccess:
    """Combine the settings with the Oxia client's properties in `config_file`. The settings take precedence.

    Raises BadInputError if the file is unreadable, or asks for something that bkctl cannot provide.
    """
    settings = settings or AccessSettings()
    values: dict[str, str] = {}
    if config_file:
        text = read_private(Path(config_file), "the credentials for Oxia", _FILE_BYTES_MAX)
        values = {each.key: each.value.strip() for each in properties.parse(text)}
    enable_tls = values.get("enableTls", "false").lower()
    if enable_tls not in ("true", "false"):
        raise BadInputError(f"{config_file}: enableTls must be true or false")
    has_store = bool(settings.oxia_trust_store or settings.oxia_key_store)
    return OxiaAccess(
        settings.oxia_tls or has_store or enable_tls == "true",
        settings.oxia_token or _token_source(config_file, values),
        settings,
        proxy_of(settings),
    )


def _token_source(config_file: str, values: dict[str, str]) -> str:
    plugin, parameters = values.get("authPluginClassName"), values.get("authParams", "")
    if not plugin:
        return ""
    if not plugin.endswith(_TOKEN_PLUGIN):
        raise BadInputError(
            f"{config_file}: bkctl cannot run the authentication plugin {plugin}; use io{_TOKEN_PLUGIN},"
            " or set bkctl.oxiaToken"
        )
    kind, _, value = parameters.partition(":")
    if kind not in ("token", "file") or not value:
        raise BadInputError(f"{config_file}: authParams must be token:TOKEN or file:///PATH")
    return source_of(value, "") if kind == "token" else unquote(urlsplit(parameters).path)
