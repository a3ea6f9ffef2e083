"""The process-wide credentials for metadata stores and admin services, and the proxy of a command.

A process has one identity: that of a command's context, or that of a bookie with its own keys.
`bkctl.client.transport.handshake` holds the corresponding credentials for bookie connections.
"""

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING

from bkctl.errors import BadInputError

if TYPE_CHECKING:  # most commands use no credentials
    from bkctl.config.security import AccessSettings
    from bkctl.runtime.resolver import Proxy

_access: "AccessSettings | None" = None
_proxy: "Proxy | None" = None


def set_process_access(settings: "AccessSettings | None") -> None:
    """Set the default credentials, which a program can override for its own clients. None clears them."""
    global _access
    _access = settings


def process_access() -> "AccessSettings | None":
    """Return the default credentials of this process, or None if it has none."""
    return _access


def parse_proxy(url: str, origin: str = "proxy_url") -> "Proxy | None":
    """Return the proxy at `url`, or None if that is empty. Raises BadInputError, which names `origin`."""
    if not url:
        return None
    from bkctl.runtime.socks import SocksProxy

    return SocksProxy.parse(url, origin)


def set_process_proxy(proxy: "Proxy | None") -> None:
    """Set the proxy of the running command. A program gives each of its clients a `proxy_url` instead."""
    global _proxy
    _proxy = proxy


def proxy_of(settings: "AccessSettings | None" = None) -> "Proxy | None":
    """Return the proxy of a client: that of its settings, or else that of the running command."""
    return parse_proxy(settings.proxy_url) if settings is not None and settings.proxy_url else _proxy


def has_store_settings(settings: "AccessSettings") -> bool:
    """Return whether the settings configure TLS or an identity for any kind of metadata store."""
    for_oxia = (
        settings.oxia_tls or settings.oxia_token or settings.oxia_trust_store or settings.oxia_key_store
    )
    return bool(for_oxia) or has_zookeeper_settings(settings)


def has_zookeeper_settings(settings: "AccessSettings") -> bool:
    """Return whether the settings configure TLS, an identity or ACLs for ZooKeeper.

    An unreadable JAAS file counts as none, because operators may have no access to a bookie's file.
    """
    if settings.zk_user or settings.zk_tls or settings.zk_private:
        return True
    if not settings.jaas_file or not settings.zk_jaas:
        return False
    from pathlib import Path

    from bkctl.config.security import ZOOKEEPER_SECTION
    from bkctl.security import jaas

    section = settings.zk_jaas_section
    try:
        return section != ZOOKEEPER_SECTION or section in jaas.read(Path(settings.jaas_file))
    except BadInputError:
        return False


@contextlib.contextmanager
def exported_credentials() -> Iterator[str]:
    """Provide a client file with the credentials of this process, or "" if it has none."""
    if _access is None:
        yield ""
        return
    import tempfile

    from bkctl.config.security import as_client_conf

    with tempfile.NamedTemporaryFile("w", prefix="bkctl-", suffix=".conf") as conf:  # mode 0600
        conf.write(as_client_conf(_access))
        conf.flush()
        yield conf.name
