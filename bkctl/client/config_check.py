"""Finds client settings that would silently do nothing, or that fail only when a client is first needed."""

import difflib
from collections.abc import Iterator
from dataclasses import fields, replace
from pathlib import Path
from typing import TYPE_CHECKING

from bkctl.client.factory import placement_problem, uses_pulsar_mapping
from bkctl.config import file as config_file
from bkctl.config.security import CLIENT_KEYS, ClientConf, SecuritySettings, client_conf_of, read_client_conf
from bkctl.errors import BadInputError
from bkctl.placement.settings import RACK_AWARE, policy_name
from bkctl.security.credentials import has_zookeeper_settings
from bkctl.security.secrets import warn_once

if TYPE_CHECKING:
    from bkctl.config.bookie import BookieSettings

_TLS = "tlsProviderFactoryClass=org.apache.bookkeeper.tls.TLSContextFactory"
_SASL_CLIENT = "clientAuthProviderFactoryClass=org.apache.bookkeeper.sasl.SASLClientProviderFactory"
_TLS_STORES = (
    "tls_key_store", "tls_certificate_path", "tls_trust_store", "client_key_store", "client_trust_store",
    "tls_protocols", "tls_cipher_suites",
)  # fmt: skip
_ZOOKEEPER_TLS = ("zk_key_store", "zk_trust_store", "zk_protocols", "zk_cipher_suites")

_Rule = tuple[tuple[str, ...], object, str]
"""The fields, a value that is true if they take effect, and a text that states their prerequisite."""


def warnings_of(settings: ClientConf) -> list[str]:
    """Return a line for each group of keys that needs another key, and for unusable placement settings."""
    changed = {
        each.name: each.metadata["key"]
        for each in fields(settings)
        if each.metadata and getattr(settings, each.name) != each.default
    }
    found = []
    for names, takes_effect, needed in (*_security_rules(settings), *_placement_rules(settings)):
        if not takes_effect and (keys := [changed[name] for name in names if name in changed]):
            found.append(f"{', '.join(keys)} {'has' if len(keys) == 1 else 'have'} no effect {needed}")
    if problem := placement_problem(settings):
        found.append(f"no replica will be placed or moved with these placement settings: {problem}")
    return found


def warnings_of_file(path: str) -> list[str]:
    """Return the misspelt keys of a client file, and its `warnings_of`. Raises BadInputError."""
    return [*_misspelt_keys(path), *warnings_of(read_client_conf(path))]


def _misspelt_keys(path: str) -> Iterator[str]:
    """Report the unknown keys that resemble those of bkctl. A Java application's file has many others."""
    found = config_file.read(Path(path))
    own = {each.metadata["key"] for each in CLIENT_KEYS}
    others = [key for key in found.assignments if key not in own]
    if not others:
        return
    from bkctl.config import upstream_keys
    from bkctl.config.bookie import BookieSettings, settings_as_text

    of_bookies = settings_as_text(BookieSettings())
    for key in others:
        if key in of_bookies or upstream_keys.is_known(key) or found.refers_to(key):
            continue
        if near := difflib.get_close_matches(key, own, n=1, cutoff=0.85):
            yield f"unknown key {key} is ignored; did you mean {near[0]}?"
        elif key.startswith("bkctl."):
            yield f"unknown key {key} is ignored"


def log_warnings(settings: ClientConf) -> None:
    """Log `warnings_of` once in this process."""
    for warning in warnings_of(settings):
        warn_once(warning)


def with_usable_client_key(settings: "BookieSettings") -> tuple["BookieSettings", str]:
    """Drop an unusable `clientKeyStore`, and return a warning or "".

    It does not stop a bookie, because a shared configuration may name a file that only other machines have.
    """
    if settings.tls and settings.tls_client_authentication and settings.client_key_store:
        from bkctl.security.tls import load_key

        try:
            load_key(client_conf_of(settings))
        except BadInputError as error:
            warning = f"the bookie's clients present tlsKeyStore, because clientKeyStore is unusable: {error}"
            return replace(settings, client_key_store="", client_key_store_password_path=""), warning
    return settings, ""


def own_client_warning(settings: SecuritySettings, host: str) -> str:
    """Return a warning if a bookie with these settings would reject this bookie's client, or "".

    `host` and the errors are as for `check_internal_client`.
    """
    if not (settings.tls or settings.server_login or settings.rights_file):
        return ""
    from bkctl.security.self_check import check_internal_client

    problem = check_internal_client(settings, host)
    return (
        problem
        and f"autorecovery and other clients of this bookie cannot use a bookie with its settings: {problem}"
    )


def _security_rules(s: ClientConf) -> Iterator[_Rule]:
    is_bookie = isinstance(s, SecuritySettings)
    server_login = s.server_login if isinstance(s, SecuritySettings) else ""
    # HTTPS uses the same stores.
    unused = (
        ("tls_client_authentication",) * is_bookie
        if s.http_tls
        else (*_TLS_STORES, "tls_client_authentication")
    )
    yield unused, s.tls, f"without {_TLS}: connections to bookies are not encrypted"
    yield (
        ("client_key_store",) if is_bookie else ("client_key_store", "tls_key_store"),
        not s.tls or s.tls_client_authentication,
        "without tlsClientAuthentication=true: the client presents no certificate",
    )
    has_key, has_trust = s.tls_key_store or s.client_key_store, s.tls_trust_store or s.client_trust_store
    key_parts = ("tls_certificate_path", "tls_key_store_password_path", "client_key_store_password_path")
    yield key_parts, has_key, "without tlsKeyStore"
    yield (
        ("tls_trust_store_password_path", "client_trust_store_password_path"),
        has_trust,
        "without tlsTrustStore",
    )
    yield ("jaas_client_section", "sasl_service"), s.client_login, f"without {_SASL_CLIENT}"
    yield (
        ("jaas_file",),
        s.client_login or "SASL" in server_login or (s.jaas_file and has_zookeeper_settings(s)),
        f"without {'bookieAuthProviderFactoryClass' if is_bookie else _SASL_CLIENT}: SASL is off",
    )
    yield (
        _ZOOKEEPER_TLS,
        s.zk_tls,
        "without zookeeper.client.secure=true: ZooKeeper sessions are not encrypted",
    )
    key_passwords = ("zk_key_store_password", "zk_key_store_password_path")
    yield key_passwords, s.zk_key_store, "without zookeeper.ssl.keyStore.location"
    trust_passwords = ("zk_trust_store_password", "zk_trust_store_password_path")
    yield trust_passwords, s.zk_trust_store, "without zookeeper.ssl.trustStore.location"
    yield ("zk_password",), s.zk_user, "without bkctl.zookeeperUser"
    yield ("zk_scheme",), s.zk_user or s.jaas_file, "without bkctl.zookeeperUser"
    yield ("zk_service", "zk_principal", "krb5_conf"), s.jaas_file, "without java.security.auth.login.config"
    if is_bookie:
        needed = "without bookieAuthProviderFactoryClass=org.apache.bookkeeper"
        yield (
            ("authorized_roles",),
            server_login.endswith("BookieAuthZFactory"),
            f"{needed}.tls.BookieAuthZFactory: roles are not checked",
        )
        yield (
            ("jaas_allowed_ids", "jaas_bookie_section"),
            "SASL" in server_login,
            f"{needed}.sasl.SASLBookieAuthProviderFactory: clients need no SASL authentication",
        )
        yield (
            ("http_key_store", "http_trust_store"),
            s.http_tls,
            "without httpServerTlsEnable=true: the HTTP admin API is not encrypted",
        )


def _placement_rules(s: ClientConf) -> Iterator[_Rule]:
    try:
        policy = policy_name(s.placement_policy or RACK_AWARE)
    except BadInputError:  # reported as a fault
        return
    here = f"with the placement policy {policy}; set ensemblePlacementPolicy"
    yield ("min_racks", "enforce_min_racks"), policy in (RACK_AWARE, "region-aware"), here
    yield ("rack_script",), policy != "random", here
    yield ("regions_to_write",), policy == "region-aware", here
    yield ("min_zones", "desired_zones", "strict_zones"), policy == "zone-aware", here
    yield ("min_regions",), s.regions_to_write, "without reppRegionsToWrite"
    yield ("rack_script",), not uses_pulsar_mapping(s), "while reppDnsResolverClass is Pulsar's rack mapping"
    yield ("weight_multiple_max",), s.weighted_by_disk, "without diskWeightBasedPlacementEnabled=true"
