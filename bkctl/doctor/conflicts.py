"""Finds settings that load, but with which a bookie cannot start or cannot be used.

A bookie does not run these checks, so they never reject a configuration with which it has started before.
"""

import ipaddress
import os
from collections.abc import Callable, Iterator
from itertools import combinations
from pathlib import Path
from typing import NamedTuple

from bkctl.admin.component import http_bind_address
from bkctl.config.bookie import BookieSettings, directories_by_key
from bkctl.doctor.check import Check, CheckArea, CheckState
from bkctl.errors import BadInputError
from bkctl.formats import bookie_id, service_uri
from bkctl.runtime.addresses import WILDCARD_HOSTS
from bkctl.security.tls import check_protocols
from bkctl.security.tokens import TokensFile
from bkctl.security.zookeeper_access import zookeeper_tls_settings
from bkctl.server.identity import listening_host


class Listener(NamedTuple):
    """A socket that a bookie opens. `host` is None if it depends on the machine's interfaces."""

    key: str
    host: str | None
    port: int

    def collides_with(self, other: "Listener") -> bool:
        hosts = {"127.0.0.1" if each.host == "localhost" else each.host for each in (self, other)}
        return self.port == other.port != 0 and (len(hosts) == 1 or not hosts.isdisjoint(WILDCARD_HOSTS))


def listeners(settings: BookieSettings) -> list[Listener]:
    """Return the sockets of the enabled services."""
    host = None if settings.listening_interface else listening_host(settings)
    found = [Listener("bookiePort", host, settings.port)]
    if settings.admin_enabled:
        found.append(Listener("bkctl.adminPort", settings.admin_host, settings.admin_port))
    if http := http_bind_address(settings):
        found.append(
            Listener("httpServerPort" if settings.http_enabled else "prometheusStatsHttpPort", *http[:2])
        )
    return found


def check_conflicts(settings: BookieSettings) -> list[Check]:
    """Return one result for each conflict."""
    return [
        each for check in (_ports, _identity, _directories, _tls, _tokens, _store) for each in check(settings)
    ]


def conflict(key: str, detail: str, fix: str | None = None, state: CheckState = CheckState.PROBLEM) -> Check:
    return Check(CheckArea.CONF, "conflict", state, key, detail, fix)


def _failure(key: str, load: Callable[[], object]) -> Iterator[Check]:
    try:
        load()
    except BadInputError as error:
        if not isinstance(error.__cause__, PermissionError):  # the bookie's user may be able to read it
            yield conflict(key, str(error))


def _ports(settings: BookieSettings) -> Iterator[Check]:
    for one, other in combinations(listeners(settings), 2):
        if one.collides_with(other):
            detail = f"{one.key} and {other.key} are both {one.port}"
            yield conflict(other.key, detail, f"set {other.key} to a free port")


def _identity(settings: BookieSettings) -> Iterator[Check]:
    key, host = "advertisedAddress", settings.advertised_address
    if settings.bookie_id:
        yield from _failure("bookieId", lambda: bookie_id.parse(settings.bookie_id))
    elif not settings.port:
        detail = "port 0 gives the bookie a new id at each start, so it starts only once"
        yield conflict("bookiePort", detail, "set bookieId, or a fixed port", CheckState.WARNING)
    try:
        address = ipaddress.ip_address("127.0.0.1" if host == "localhost" else host)
    except ValueError:
        if any(each in ":/,\"'#" or each.isspace() for each in host):
            yield conflict(
                key, f"{host[:80]!r} is not a host", "write one name or IP address, without a port"
            )
        return
    if address.is_loopback and not settings.allow_loopback:
        fix = "use another address, or set allowLoopback=true for a cluster on one machine"
        yield conflict(key, f"{host} is a loopback address", fix)
    if address.is_unspecified:
        detail = f"clients on other machines cannot connect to {host}"
        yield conflict(key, detail, "use this machine's name or address", CheckState.WARNING)
    if address.version == 6 and not settings.bookie_id:
        yield conflict(key, "an IPv6 address cannot be part of a bookie id", "set bookieId")


def _directories(settings: BookieSettings) -> Iterator[Check]:
    for key, paths in directories_by_key(settings).items():
        seen: dict[str, str] = {}
        for path in paths:
            if path[0] in "\"'" and not os.path.isdir(path):
                yield conflict(key, f"no bookie starts with the directory {path}", "remove the quotes")
            if (other := seen.setdefault(os.path.normpath(path), path)) != path:
                yield conflict(key, f"{other} and {path} are the same directory", "list it once")


def _tls(settings: BookieSettings) -> Iterator[Check]:
    has_https = settings.http_tls and http_bind_address(settings) is not None
    requirements = (
        ("tlsProviderFactoryClass", settings.tls, "tlsKeyStore", settings.tls_key_store),
        (
            "bkctl.tlsRequired" if settings.tls_required is True else "tlsClientAuthentication",
            settings.requires_tls,
            "tlsProviderFactoryClass",
            settings.tls,
        ),
        (
            "tlsClientAuthentication",
            settings.tls and settings.tls_client_authentication,
            "tlsTrustStore",
            settings.tls_trust_store,
        ),
        (
            "httpServerTlsEnable",
            has_https,
            "httpServerKeyStorePath or tlsKeyStore",
            settings.http_key_store or settings.tls_key_store,
        ),
    )
    for key, enabled, needed, present in requirements:
        if enabled and not present:
            yield _missing(key, needed)
    if has_https and not settings.tls:  # with TLS, loading the bookie's own client checks them
        yield from _failure("httpServerTlsEnable", lambda: check_protocols(settings))


def _missing(key: str, needed: str) -> Check:
    return conflict(key, f"{key} needs {needed}", f"set {needed}, or remove {key}")


def _tokens(settings: BookieSettings) -> Iterator[Check]:
    if settings.admin_tokens and (settings.admin_enabled or http_bind_address(settings)):
        yield from _failure("bkctl.adminTokens", lambda: TokensFile(Path(settings.admin_tokens)))


def _store(settings: BookieSettings) -> Iterator[Check]:
    """Check the URI and the ZooKeeper keys, but read no secret, which only the service may have."""
    try:
        uri = service_uri.parse(settings.metadata_uri) if settings.metadata_uri else None
    except BadInputError as error:
        yield conflict("metadataServiceUri", str(error))
        return
    if uri is None or uri.driver is not service_uri.Driver.ZOOKEEPER:
        return
    if settings.zk_scheme not in ("sasl", "digest"):
        yield conflict("bkctl.zookeeperScheme", "the scheme is unknown", "use sasl or digest")
    if settings.zk_user and not settings.zk_password:
        yield _missing("bkctl.zookeeperUser", "bkctl.zookeeperPassword")
    has_identity = settings.zk_user or (settings.zk_jaas and settings.jaas_file)
    if settings.zk_private and not (has_identity or (settings.zk_tls and settings.zk_key_store)):
        yield _missing("zkEnableSecurity", "bkctl.zookeeperUser, a JAAS file or a client certificate")
    if settings.zk_tls:
        yield from _failure(
            "zookeeper.client.secure", lambda: check_protocols(zookeeper_tls_settings(settings))
        )
