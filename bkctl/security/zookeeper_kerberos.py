"""Kerberos authentication with ZooKeeper: determines each server's principal as the Java client does.

Source: upstream ZooKeeper's SaslServerPrincipal; the JDK's InetAddress.
"""

import math
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from bkctl.errors import BadInputError

if TYPE_CHECKING:
    from bkctl.config.security import AccessSettings
    from bkctl.security.kerberos import KerberosClient


@dataclass(frozen=True, slots=True)
class ZooKeeperKerberos:
    """Creates Kerberos clients for ZooKeeper servers.

    Attributes:
        options: the options of the JAAS section.
        host: the host part that the principals of all servers share; empty if each server uses its own.
        canonical: whether a server's principal contains the name that reverse DNS gives for its address.
    """

    options: tuple[tuple[str, str], ...] = field(repr=False)
    service: str
    host: str
    canonical: bool

    def new_login(self, host: str, address: str | None) -> "KerberosClient":
        from bkctl.security.kerberos import KerberosClient

        return KerberosClient(dict(self.options), self.service, self.host_of(host, address), exact=True)

    def host_of(self, host: str, address: str | None) -> str:
        """Return the host part of the principal for the server that the metadata URI calls `host`.

        Behind a proxy, the `address` is None, and no name is looked up.
        """
        if self.host or address is None:
            return self.host or host
        return _canonical(host, address) if self.canonical or host == address else host


def kerberos_for_zookeeper(settings: "AccessSettings", options: Mapping[str, str]) -> ZooKeeperKerberos:
    """Build the Kerberos configuration from the settings. Raises BadInputError if they are unusable."""
    from bkctl.security.kerberos import prepare  # raises an installation hint if gssapi is missing

    prepare(options, settings.krb5_conf)
    service, host = settings.zk_service, ""
    if settings.zk_principal:
        service, _, rest = settings.zk_principal.partition("/")
        host = rest.partition("@")[0]  # the realm comes from krb5.conf
        if not service or not host:
            raise BadInputError(f"zookeeper.server.principal={settings.zk_principal}: expected SERVICE/HOST")
    return ZooKeeperKerberos(tuple(sorted(options.items())), service, host, settings.zk_canonical)


_NAME_VALID_S = 300
_LOOKUP_S = 5  # the caller is the thread that reconnects the session
_names: dict[tuple[str, str], tuple[str, float]] = {}  # with the time of the lookup


def _canonical(host: str, address: str) -> str:
    """Return the forward-confirmed reverse DNS name of `address`, or `host` if there is none.

    The previous name outlasts failed lookups, so that a session can reconnect while DNS is unavailable.
    """
    from bkctl.runtime import resolver

    name, found_s = _names.get((host, address), (host, -math.inf))
    if time.monotonic() - found_s < _NAME_VALID_S:
        return name
    try:
        found = resolver.reverse_blocking(address, _LOOKUP_S)
        is_confirmed = address in resolver.resolve_blocking(found, _LOOKUP_S)
    except OSError:
        return name
    if not is_confirmed:
        _names.pop((host, address), None)
        return host
    _names[host, address] = found, time.monotonic()
    return found
