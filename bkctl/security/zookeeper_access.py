"""Derives the identity, ACL mode and TLS context for ZooKeeper sessions from the settings.

Source: upstream ZooKeeper's ClientX509Util, ZooKeeperSaslClient and SecurityUtils; upstream ZkUtils.getACLs.
"""

import logging
import ssl
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING

from bkctl.errors import BadInputError
from bkctl.security.credentials import proxy_of
from bkctl.security.secrets import read_secret, source_of, warn_if_exposed

if TYPE_CHECKING:  # most clusters use none of these
    from bkctl.config.security import AccessSettings, TlsSettings
    from bkctl.runtime.resolver import Proxy
    from bkctl.security.sasl import SaslClient
    from bkctl.security.zookeeper_kerberos import ZooKeeperKerberos

log = logging.getLogger(__name__)

_DIGEST_URI = "zookeeper/zk-sasl-md5"  # the same for every server

_SETTING_NAMES = {  # maps bookie TLS settings to their ZooKeeper equivalents in error messages
    "tlsKeyStore with tlsClientAuthentication=true": "zookeeper.ssl.keyStore.location",
    "tlsTrustStore": "zookeeper.ssl.trustStore.location",
    "tlsHostnameVerificationEnabled": "zookeeper.ssl.hostnameVerification",
    "tlsEnabledProtocols": "zookeeper.ssl.enabledProtocols",
    "tlsEnabledCipherSuites": "zookeeper.ssl.ciphersuites",
}


@dataclass(frozen=True, slots=True)
class ZooKeeperAccess:
    """The credentials and transport security of a ZooKeeper session.

    Attributes:
        user: the identity; empty for an unauthenticated session.
        plain: use ZooKeeper's `digest` scheme, which sends the password, instead of SASL DIGEST-MD5.
        private: create nodes that only this identity may read and change.
        tickets: if set, authenticate with Kerberos instead of a password.
        context: returns the TLS context for the next connection; None for plaintext.
        requests_per_s: the limit of the session's requests; 0 or less for none.
        source: the settings from which `renewed` reads the credentials again.
        proxy: if set, it resolves the names of the servers, and connects to them.
    """

    user: str = ""
    password: str = field(default="", repr=False)
    plain: bool = False
    private: bool = False
    tickets: "ZooKeeperKerberos | None" = None
    context: Callable[[], ssl.SSLContext] | None = field(default=None, repr=False, compare=False)
    source: "AccessSettings | None" = field(default=None, repr=False, compare=False)
    requests_per_s: float = 0
    proxy: "Proxy | None" = None

    def renewed(self) -> "ZooKeeperAccess":
        """Return a copy with the credentials read again, or this object if they have become unusable."""
        try:
            return (
                replace(zookeeper_access(self.source), proxy=self.proxy) if self.source is not None else self
            )
        except BadInputError as error:
            log.warning(
                "cannot reload the ZooKeeper credentials, so the previous ones stay in use: %s", error
            )
            return self

    @property
    def default_rejection_reason(self) -> str:
        """The likely reason for a rejected authentication, for servers that give none."""
        if self.tickets is None:
            return "wrong password or unknown user"
        return "see its log, and check that its clock is correct and its keytab is current"

    def new_login(self, host: str, address: str) -> "SaslClient | None":
        """Create a SASL client for the server `host` at `address`, or return None if SASL is not used."""
        if self.tickets is not None:
            return self.tickets.new_login(host, address if self.proxy is None else None)
        if not self.user or self.plain:
            return None
        from bkctl.security.digest_md5 import DigestClient

        return DigestClient(self.user, self.password, uri=_DIGEST_URI)


OPEN = ZooKeeperAccess()


def zookeeper_access(settings: "AccessSettings | None") -> ZooKeeperAccess:
    """Build the ZooKeeper credentials from the settings. Raises BadInputError if they are unusable."""
    proxy = proxy_of(settings)
    if settings is None:
        return OPEN if proxy is None else ZooKeeperAccess(proxy=proxy)
    if settings.zk_scheme not in ("sasl", "digest"):
        raise BadInputError(f"bkctl.zookeeperScheme={settings.zk_scheme}: choose from sasl and digest")
    access = _identity(settings)
    has_client_key = settings.zk_tls and settings.zk_key_store
    if settings.zk_private and not (access.user or has_client_key):
        raise BadInputError(
            "zkEnableSecurity requires an authenticated ZooKeeper session; set bkctl.zookeeperUser, or "
            "zookeeper.client.secure and zookeeper.ssl.keyStore.location"
        )
    context = _contexts(settings) if settings.zk_tls else None
    return replace(
        access,
        private=settings.zk_private,
        context=context,
        source=settings,
        proxy=proxy,
        requests_per_s=settings.zk_requests_per_s,
    )


def _identity(settings: "AccessSettings") -> ZooKeeperAccess:
    user = settings.zk_user
    if not user:
        return _identity_in_jaas(settings) if settings.zk_jaas else OPEN
    if not settings.zk_password:
        raise BadInputError(
            f"bkctl.zookeeperUser={user}: set bkctl.zookeeperPassword to the source of the password"
        )
    password = read_secret(settings.zk_password, f"the password of {user} for ZooKeeper")
    return ZooKeeperAccess(user, password, plain=settings.zk_scheme == "digest")


def _identity_in_jaas(settings: "AccessSettings") -> ZooKeeperAccess:
    from bkctl.config.security import ZOOKEEPER_SECTION

    file, section = settings.jaas_file, settings.zk_jaas_section
    is_wanted = section != ZOOKEEPER_SECTION
    if not file:
        if is_wanted:
            raise BadInputError(
                f"zookeeper.sasl.clientconfig={section}: java.security.auth.login.config names no JAAS file"
            )
        return OPEN
    from bkctl.security import jaas

    modules = jaas.read(Path(file)).get(section, ())
    if not modules:
        if is_wanted:
            raise BadInputError(f"{file}: no section {section}, which zookeeper.sasl.clientconfig names")
        return OPEN
    module = modules[0]
    if module.is_kerberos:
        from bkctl.security.zookeeper_kerberos import kerberos_for_zookeeper

        return ZooKeeperAccess(module.principal, tickets=kerberos_for_zookeeper(settings, module.options))
    if "username" not in module.options or "password" not in module.options:
        raise BadInputError(
            f"{file}: section {section} has neither username and password, nor the Kerberos login module; "
            "set zookeeper.sasl.client=false to connect without SASL"
        )
    warn_if_exposed(Path(file))
    return ZooKeeperAccess(
        module.options["username"], module.options["password"], plain=settings.zk_scheme == "digest"
    )


def _contexts(settings: "AccessSettings") -> Callable[[], ssl.SSLContext]:
    from bkctl.security.tls import ReloadingContext

    renewed = ReloadingContext.for_client(zookeeper_tls_settings(settings))
    return lambda: renewed.context


def zookeeper_tls_settings(settings: "AccessSettings") -> "TlsSettings":
    """Return the TLS settings of connections to ZooKeeper."""
    from bkctl.config.security import TlsSettings

    return TlsSettings(
        tls_key_store=settings.zk_key_store,
        tls_key_store_password_path=source_of(
            settings.zk_key_store_password, settings.zk_key_store_password_path
        ),
        tls_trust_store=settings.zk_trust_store,
        tls_trust_store_password_path=source_of(
            settings.zk_trust_store_password, settings.zk_trust_store_password_path
        ),
        tls_client_authentication=bool(settings.zk_key_store),
        tls_verify_host=settings.zk_verify_host,
        tls_protocols=settings.zk_protocols,
        tls_cipher_suites=settings.zk_cipher_suites,
    )


def describe_zookeeper_tls_error(error: Exception) -> str:
    """Return a message that explains a TLS failure in terms of ZooKeeper's settings."""
    from bkctl.security.certificate import describe_tls_error

    if isinstance(error, ssl.SSLEOFError | ConnectionResetError):
        return (
            "it closed the connection; check that this port uses TLS, and that maxClientCnxns is not reached"
        )
    text = describe_tls_error(error)
    for bookie_name, zookeeper_name in _SETTING_NAMES.items():
        text = text.replace(bookie_name, zookeeper_name)
    return text
