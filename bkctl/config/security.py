"""The security and placement settings that clients and bookies share, and a bookie's access control."""

from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any

from bkctl.config import fields as config_fields
from bkctl.config import file as config_file
from bkctl.config import system_properties
from bkctl.config.fields import Auto, is_auto, nominal, setting
from bkctl.errors import BadInputError
from bkctl.formats import properties

ZOOKEEPER_SECTION = "Client"
"""The JAAS section for ZooKeeper, unless the settings specify another."""

_PROVIDER = "org.apache.bookkeeper.tls.TLSContextFactory"
_PROVIDERS = {_PROVIDER: "true", "null": "false"}


@dataclass(frozen=True, slots=True, kw_only=True)
class LoginSettings:
    """A client's authentication settings. Source: upstream SASLClientProviderFactory, SaslConstants."""

    client_login: str = setting("clientAuthProviderFactoryClass", "")
    """`org.apache.bookkeeper.sasl.SASLClientProviderFactory` authenticates to bookies by password or
    Kerberos. Empty: no authentication. It also applies to the clients inside a bookie, such as autorecovery.
    """
    jaas_file: str = setting("java.security.auth.login.config", "")
    """The JAAS file with user names, passwords and Kerberos keytabs. In Java this is a system property."""
    jaas_client_section: str = setting("saslJaasClientSectionName", "BookKeeper")
    """The JAAS section that a client uses."""
    sasl_service: str = setting("bookkeeper.sasl.servicename", "bookkeeper")
    """The service name, which is the first part of the bookies' Kerberos principals."""
    krb5_conf: str = setting("java.security.krb5.conf", "")
    """The Kerberos configuration file. Empty: the variable `KRB5_CONFIG`, or `/etc/krb5.conf`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsSettings(LoginSettings):
    """Adds the TLS settings of bookies and clients. Source: upstream TLSContextFactory.

    The keys are defined in upstream's AbstractConfiguration.
    """

    tls: bool = setting("tlsProviderFactoryClass", False, words=_PROVIDERS)
    """`org.apache.bookkeeper.tls.TLSContextFactory`, or `true` for short, enables TLS: a bookie offers it,
    and a client requires it.
    """
    tls_key_store: str = setting("tlsKeyStore", "")
    """The file with this process's private key: PKCS12, JKS or PEM. The format is detected from
    the content.
    """
    tls_key_store_password_path: str = setting("tlsKeyStorePasswordPath", "", secret_source=True)
    """A file with the key store's password. Empty: no password."""
    tls_certificate_path: str = setting("tlsCertificatePath", "")
    """For a PEM key, the file with its certificate, followed by the certificates of its CA chain."""
    tls_trust_store: str = setting("tlsTrustStore", "")
    """The file with the certificates of trusted CAs or peers: PEM, PKCS12 or JKS. Empty: a client trusts the
    system's CAs.
    """
    tls_trust_store_password_path: str = setting("tlsTrustStorePasswordPath", "", secret_source=True)
    """A file with the trust store's password. Empty: no password."""
    tls_client_authentication: bool = setting("tlsClientAuthentication", False)
    """A bookie requires client certificates, and a client presents its certificate."""
    tls_verify_host: bool = setting("tlsHostnameVerificationEnabled", True)
    """A client requires the bookie's certificate to match its host. The Java client checks this only if the
    key is set to `true`.
    """
    tls_protocols: tuple[str, ...] = setting("tlsEnabledProtocols", ())
    """The allowed protocols: `TLSv1.2`, `TLSv1.3`. Empty: both."""
    tls_cipher_suites: tuple[str, ...] = setting("tlsEnabledCipherSuites", ())
    """The allowed cipher suites, by their Java or OpenSSL names. Empty: OpenSSL's defaults."""
    tls_refresh_s: int = setting("tlsCertFilesRefreshDurationSeconds", 60, low=0)
    """The interval in seconds at which new connections check for renewed key and certificate files. 0: never,
    which is Apache BookKeeper's default.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessSettings(TlsSettings):
    """Adds the credentials for the metadata store and the admin services. A bookie uses them too.

    Source: upstream ZooKeeper's ZKClientConfig and ClientX509Util.
    """

    zk_private: bool = setting("zkEnableSecurity", False)
    """Create ZooKeeper nodes that only the same identity can read and change. Set it on all bookies and
    clients of a cluster, or on none.
    """
    zk_requests_per_s: float = setting("zkRequestRateLimit", 0.0)
    """The maximum number of requests per second in a ZooKeeper session. One request can read up to 128 nodes.
    Pings and a bookie's registration are exempt. 0: no limit.
    """
    zk_user: str = setting("bkctl.zookeeperUser", "")
    """The user name for ZooKeeper. Empty: anonymous, or the identity in the client certificate."""
    zk_password: str = setting("bkctl.zookeeperPassword", "", secret_source=True)
    """The source of the ZooKeeper password: a file, `env:NAME`, or `prompt`."""
    zk_jaas: bool = setting("zookeeper.sasl.client", True)
    """Without `bkctl.zookeeperUser`, authenticate with the password or Kerberos entry in the JAAS file."""
    zk_jaas_section: str = setting("zookeeper.sasl.clientconfig", ZOOKEEPER_SECTION)
    """The JAAS section for ZooKeeper."""
    zk_service: str = setting("zookeeper.sasl.client.username", "zookeeper")
    """The service name in the ZooKeeper servers' Kerberos principals, which is followed by the host."""
    zk_canonical: bool = setting("zookeeper.sasl.client.canonicalize.hostname", True)
    """Use the server's canonical DNS name as the host in that principal. `false`: use the host in the
    metadata URI.
    """
    zk_principal: str = setting("zookeeper.server.principal", "")
    """The Kerberos principal of all servers, `zookeeper/HOST`. Empty: derived from the two keys above."""
    zk_scheme: str = setting("bkctl.zookeeperScheme", "sasl")
    """`sasl` proves the password with DIGEST-MD5. `digest` is ZooKeeper's own scheme, which sends it."""
    zk_tls: bool = setting("zookeeper.client.secure", False)
    """Use TLS for the connections to ZooKeeper, which has a separate port for it."""
    zk_key_store: str = setting("zookeeper.ssl.keyStore.location", "")
    """The key and certificate to present to ZooKeeper: PEM, PKCS12 or JKS."""
    zk_key_store_password: str = setting("zookeeper.ssl.keyStore.password", "", secret=True)
    """The key store's password. Prefer `zookeeper.ssl.keyStore.passwordPath`."""
    zk_key_store_password_path: str = setting("zookeeper.ssl.keyStore.passwordPath", "", secret_source=True)
    """The source of the key store's password: a file, `env:NAME`, or `prompt`."""
    zk_trust_store: str = setting("zookeeper.ssl.trustStore.location", "")
    """The CAs that are trusted for ZooKeeper's certificates. Empty: the system's CAs."""
    zk_trust_store_password: str = setting("zookeeper.ssl.trustStore.password", "", secret=True)
    """The trust store's password. Prefer `zookeeper.ssl.trustStore.passwordPath`."""
    zk_trust_store_password_path: str = setting(
        "zookeeper.ssl.trustStore.passwordPath", "", secret_source=True
    )
    """The source of the trust store's password: a file, `env:NAME`, or `prompt`."""
    zk_verify_host: bool = setting("zookeeper.ssl.hostnameVerification", True)
    """Require the server's certificate to match its host in the metadata URI."""
    zk_protocols: tuple[str, ...] = setting("zookeeper.ssl.enabledProtocols", ())
    """Like `tlsEnabledProtocols`, for ZooKeeper."""
    zk_cipher_suites: tuple[str, ...] = setting("zookeeper.ssl.ciphersuites", ())
    """Like `tlsEnabledCipherSuites`, for ZooKeeper."""

    oxia_tls: bool = setting("bkctl.oxiaTls", False)
    """Use TLS for the connections to Oxia. `bkctl.oxiaTrustStore` and `bkctl.oxiaKeyStore` imply it."""
    oxia_trust_store: str = setting("bkctl.oxiaTrustStore", "")
    """The CAs that are trusted for Oxia's certificates: PEM, PKCS12 or JKS. Empty: the system's CAs."""
    oxia_trust_store_password_path: str = setting("bkctl.oxiaTrustStorePasswordPath", "", secret_source=True)
    """The source of the trust store's password: a file, `env:NAME`, or `prompt`."""
    oxia_key_store: str = setting("bkctl.oxiaKeyStore", "")
    """The key and certificate to present to Oxia: PEM, PKCS12 or JKS."""
    oxia_key_store_password_path: str = setting("bkctl.oxiaKeyStorePasswordPath", "", secret_source=True)
    """The source of the key store's password: a file, `env:NAME`, or `prompt`."""
    oxia_token: str = setting("bkctl.oxiaToken", "", secret_source=True)
    """The source of the bearer token for Oxia: a file, which is read again every 10 s, `env:NAME`,
    or `prompt`.
    """

    admin_token: str = setting("bkctl.adminToken", "", secret_source=True)
    """The source of the token that this process presents to admin services: a file, `env:NAME`,
    or `prompt`.
    """
    http_tls: bool = setting("httpServerTlsEnable", False)
    """Serve the HTTP admin API and the metrics only over HTTPS. Clients also set it to reach Apache
    BookKeeper's bookies over HTTPS.
    """

    proxy_url: str = field(default="", repr=False)  # it has no key, because a file is shared between machines
    """A SOCKS5 proxy for all connections, as `socks5://[USER:PASSWORD@]HOST[:PORT]`. It also resolves the
    names of the cluster. Empty: connect directly.
    """

    @property
    def has_credentials(self) -> bool:
        """Whether the process proves its identity to others, or requires that of its clients."""
        return bool(
            self.client_login
            or self.jaas_file
            or self.tls_client_authentication
            or self.zk_user
            or (self.zk_tls and self.zk_key_store)
            or self.oxia_token
            or self.oxia_key_store
            or self.admin_token
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class PlacementKeys(AccessSettings):
    """Adds the keys that decide where replicas are placed. Source: upstream ClientConfiguration."""

    placement_policy: str = setting("ensemblePlacementPolicy", "rack-aware")
    """How autorecovery and commands choose bookies: `random`, `rack-aware`, `region-aware`, `zone-aware`, the
    corresponding class of Apache BookKeeper, or Pulsar's `IsolatedBookieEnsemblePlacementPolicy`. With any
    other value, no replica is placed or moved. While no racks are known, `rack-aware` accepts any bookie.
    """
    rack_resolver: str = setting("reppDnsResolverClass", "")
    """`ScriptBasedMapping`, or Pulsar's `BookieRackAffinityMapping`, which ignores the script. With any other
    class, no replica is placed or moved.
    """
    rack_script: str = setting("networkTopologyScriptFileName", "")
    """A program that receives IP addresses and prints a location for each. Empty: Pulsar's mapping."""
    rack_script_args_max: int = setting("networkTopologyScriptNumberArgs", 100)
    """The maximum number of addresses in one call of the topology script."""
    min_racks: int = setting("minNumRacksPerWriteQuorum", 2)
    """The replicas of an entry span this many racks, or as many as there are."""
    enforce_min_racks: bool = setting("enforceMinNumRacksPerWriteQuorum", False)
    """Fail rather than choose a bookie that leaves an entry in fewer racks."""
    ignore_own_location: bool = setting("ignoreLocalNodeInPlacementPolicy", False)
    """Do not prefer bookies in the local rack or region."""
    regions_to_write: str = setting("reppRegionsToWrite", "")
    """`region-aware`: the regions to write to, separated by `;`. Every ack quorum spans several of them."""
    min_regions: int = setting("reppMinimumRegionsForDurability", 2)
    """The number of regions that an ack quorum spans, with `reppRegionsToWrite`."""
    min_zones: int = setting("minNumZonesPerWriteQuorum", 2)
    """`zone-aware`: the minimum number of zones for the replicas of an entry."""
    desired_zones: int = setting("desiredNumZonesPerWriteQuorum", 3)
    """The number of zones to use if possible."""
    strict_zones: bool = setting("enforceStrictZoneawarePlacement", True)
    """`false`: `zone-aware` accepts any bookies."""
    allow_shared_hosts: bool = setting("bkctl.allowSharedHosts", False)
    """For development: ignore which bookies share a host, so that it may get all replicas of an entry."""
    weighted_by_disk: bool = setting("diskWeightBasedPlacementEnabled", False)
    """Choose bookies in proportion to their usable space."""
    weight_multiple_max: int = setting("bookieMaxMultipleForWeightBasedPlacement", 3)
    """Limits a bookie's weight to this multiple of the median. 0: no limit."""
    isolation_groups: tuple[str, ...] = setting("isolationBookieGroups", ())
    """The groups of Pulsar's mapping that store ledgers whose metadata names no groups. Empty: any bookie."""
    secondary_isolation_groups: tuple[str, ...] = setting("secondaryIsolationBookieGroups", ())
    """The groups to use when `isolationBookieGroups` have too few writable bookies."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientConf(PlacementKeys):
    """Everything that a client reads from a client file or from a bookie's configuration."""

    client_key_store: str = setting("clientKeyStore", "")
    """Replaces `tlsKeyStore` for clients, including those inside a bookie."""
    client_key_store_password_path: str = setting("clientKeyStorePasswordPath", "", secret_source=True)
    """Replaces `tlsKeyStorePasswordPath` for clients."""
    client_trust_store: str = setting("clientTrustStore", "")
    """Replaces `tlsTrustStore` for clients."""
    client_trust_store_password_path: str = setting("clientTrustStorePasswordPath", "", secret_source=True)
    """Replaces `tlsTrustStorePasswordPath` for clients."""
    client_role: str = setting("clientRole", "standard")
    """`system`: authenticate with the section `saslJaasAuditorSectionName`, as clients inside a bookie do."""
    jaas_auditor_section: str = setting("saslJaasAuditorSectionName", "Auditor")
    """The JAAS section of autorecovery and the other clients inside a bookie. Commands also use it if the
    file has no section `BookKeeper`.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class SecuritySettings(ClientConf):
    """Adds the server-side settings that control access to a bookie and its admin services."""

    tls_required: bool | Auto[bool] = setting("bkctl.tlsRequired", Auto(False))
    """Reject all plaintext requests. `auto`: with `tlsClientAuthentication=true`. `false`: each client
    chooses, as with Apache BookKeeper, and a plaintext client needs no certificate.
    """
    server_login: str = setting("bookieAuthProviderFactoryClass", "")
    """How clients must authenticate. `org.apache.bookkeeper.sasl.SASLBookieAuthProviderFactory`: by password
    or Kerberos. `org.apache.bookkeeper.tls.BookieAuthZFactory`: by a certificate with a role. Empty: no
    authentication.
    """
    jaas_bookie_section: str = setting("saslJaasBookieSectionName", "Bookie")
    """The JAAS section with the users, or with the bookie's Kerberos keytab."""
    jaas_allowed_ids: str = setting("saslJaasClientAllowedIds", ".*bookkeeper.*")
    """A regular expression for the user names and principals that may connect."""
    authorized_roles: tuple[str, ...] = setting("authorizedRoles", ())
    """The roles that may connect, with `BookieAuthZFactory`. The first role in a certificate applies."""
    rights_file: str = setting("bkctl.rightsFile", "")
    """The file of [permissions](../admin/security.md#authorization). Empty: every admitted client has all
    permissions."""

    http_key_store: str = setting("httpServerKeyStorePath", "")
    """The key and certificate for HTTPS. Empty: those of `tlsKeyStore`."""
    http_key_store_password: str = setting("httpServerKeyStorePassword", "", secret=True)
    """The password of `httpServerKeyStorePath`."""
    http_trust_store: str = setting("httpServerTrustStorePath", "")
    """The CAs for client certificates, which authenticate clients over HTTPS."""
    http_trust_store_password: str = setting("httpServerTrustStorePassword", "", secret=True)
    """The password of `httpServerTrustStorePath`."""
    admin_tokens: str = setting("bkctl.adminTokens", "")
    """A file with a line `NAME: TOKEN` for each user of the admin services."""
    open_paths: tuple[str, ...] = setting(
        "bkctl.openPaths",
        (
            "/metrics",
            "/heartbeat",
            "/api/v1/bookie/is_ready",
            "/api/v1/bookie/state",
            "/grpc.health.v1.Health/Check",
        ),
    )
    """The paths that need no authentication, even if the admin services otherwise require it."""
    reject_unauthenticated: bool | Auto[bool] = setting("bkctl.refuseStrangers", Auto(False))
    """Restrict the anonymous clients of an admin service without tokens, a CA or permissions to
    `bkctl.openPaths`. `auto`: if the process requires or has any credentials. `true`: otherwise too, but then
    only remote clients. `false`: serve all clients, as Apache BookKeeper does.
    """

    def __post_init__(self) -> None:
        if is_auto(self.tls_required):
            object.__setattr__(self, "tls_required", Auto(self.tls_client_authentication))
        if is_auto(self.reject_unauthenticated):
            object.__setattr__(self, "reject_unauthenticated", Auto(self.has_credentials))

    @property
    def requires_tls(self) -> bool:
        """Whether the bookie port rejects plaintext requests."""
        return nominal(self.tls_required)

    @property
    def grpc_ca(self) -> str:
        """The CAs whose certificates authenticate clients of the gRPC admin service, or ""."""
        return self.tls_trust_store if self.tls and self.tls_client_authentication else ""

    @property
    def http_ca(self) -> str:
        """The CAs whose certificates authenticate HTTP clients, or ""."""
        return self.http_trust_store if self.http_tls else ""

    @property
    def has_credentials(self) -> bool:
        demanded = self.server_login or self.rights_file or self.admin_tokens or self.http_ca
        return bool(demanded) or super().has_credentials


def remove_unsupported_provider(found: config_file.ConfigValues) -> list[str]:
    """Remove an unsupported TLS provider from `found`, and return the resulting reason to refuse startup."""
    key = "tlsProviderFactoryClass"
    text, where = found.text(key)
    if not text or text.lower() in ("true", "false") or text in _PROVIDERS:
        return []
    del found.assignments[key]
    return [f"{where}: {key}: only {_PROVIDER} is supported; use that class, or remove the key"]


_CLIENT_OVERRIDES = {
    "client_key_store": "tls_key_store",
    "client_key_store_password_path": "tls_key_store_password_path",
    "client_trust_store": "tls_trust_store",
    "client_trust_store_password_path": "tls_trust_store_password_path",
}


CLIENT_KEYS = tuple(each for each in fields(ClientConf) if "key" in each.metadata)
"""The fields that a client file can set."""


def client_conf_of(settings: AccessSettings) -> ClientConf:
    """Return the effective configuration of a client with these settings, which may be a bookie's.

    The `client…` keys and the client's role are resolved into the TLS and JAAS fields.
    """
    names = [each.name for each in fields(ClientConf if isinstance(settings, ClientConf) else AccessSettings)]
    values = {name: getattr(settings, name) for name in names}
    for override, name in _CLIENT_OVERRIDES.items():
        values[name] = values.pop(override, "") or values[name]
    is_system = values.pop("client_role", "") == "system" or isinstance(settings, SecuritySettings)
    conf = ClientConf(**values)
    return replace(conf, jaas_client_section=conf.jaas_auditor_section) if is_system else conf


def placement_of(settings: PlacementKeys) -> dict[str, Any]:
    """Return the placement fields by name."""
    return {name: getattr(settings, name) for name in PlacementKeys.__annotations__}


def as_client_conf(settings: AccessSettings) -> str:
    """Return a client file that gives another process the same configuration. It may contain secrets."""
    text, conf = "", client_conf_of(settings)
    for each in CLIENT_KEYS:
        value = getattr(conf, each.name)
        if value != each.default:
            text = properties.with_value(text, each.metadata["key"], config_fields.as_text(value))
    return text


def read_client_conf(path: str) -> ClientConf:
    """Read the client keys of a client file or of a bookie's configuration. Other keys are ignored.

    Raises:
        BadInputError: the file cannot be read, or has an invalid value.
    """
    found = config_file.read(Path(path))
    system_properties.apply(found)
    for reason in remove_unsupported_provider(found):
        raise BadInputError(reason)
    values, _ = config_fields.read(found, CLIENT_KEYS)
    return ClientConf(**values)


def admin_access(settings: AccessSettings | None) -> AccessSettings | None:
    """Return a client's own credentials for admin services, or None to use those of the process."""
    if settings is None or not (
        settings.tls or settings.http_tls or settings.admin_token or settings.proxy_url
    ):
        return None
    return client_conf_of(settings)
