"""Parses metadata service URIs into the type of store, its servers, and the ledgers root.

    sqlite:///abs/path.db[?root=/ledgers]               one machine
    zk+hierarchical://h1:2181;h2:2181/ledgers           ZooKeeper; also zk+longhierarchical, zk+flat,
                                                        zk+null and zk (manager taken from LAYOUT)
    zk://h1:2181/ledgers,zk://h2:2181/ledgers           the same servers, one by one
    metadata-store:[zk:]h1:2181,h2:2181[/chroot][?…]    Pulsar's spelling; root is /ledgers
    [metadata-store:]oxia://host:6648[/namespace][?…]   Oxia; root is /ledgers
    memory://[/ledgers]                                 tests

Source: upstream ZKMetadataDriverBase, AbstractConfiguration; Pulsar's MetadataStoreFactoryImpl,
MetadataStoreConfigQueryParams.
"""

import enum
import re
from dataclasses import dataclass
from urllib.parse import parse_qsl

from bkctl.errors import BadInputError
from bkctl.formats.ledger_path import ManagerType
from bkctl.runtime.text import UNUSABLE, is_usable

DEFAULT_ROOT = "/ledgers"

_ZOOKEEPER = "zk+hierarchical://h1:2181;h2:2181/ledgers"
_OXIA = "metadata-store:oxia://host:6648/namespace"
_ACCEPTED = f"sqlite:///abs/path.db, {_ZOOKEEPER}, metadata-store:zk:h1:2181, {_OXIA}"
_PULSAR_SCHEME = "metadata-store:"
_PULSARS_OTHER_STORES = frozenset(("memory", "rocksdb", "etcd"))
_OXIA_URL = re.compile(
    r"oxia://(?P<address>(?:[A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\]):(?P<port>[0-9]{1,5}))"
    r"(?:/(?P<namespace>[A-Za-z0-9._-]+))?/?"
)
# These query options tune Pulsar's own driver. All are accepted, and two of them have an effect with Oxia.
_PULSARS_OPTIONS = frozenset(
    (
        "allowReadOnlyOperations", "batchingEnabled", "batchingMaxDelayMillis", "batchingMaxOperations",
        "batchingMaxSizeKb", "configFilePath", "fsyncEnable", "numSerDesThreads", "sessionTimeoutMillis",
    )
)  # fmt: skip
_SCHEME = re.compile(r"([A-Za-z][A-Za-z0-9.+-]*)://([^/?#]*+)([^?#]*+)(?:\?(.*))?")
_ADDRESS = re.compile(r"[A-Za-z0-9._-]+:[0-9]+")
_SERVER = re.compile(r"[A-Za-z0-9._\-\[\]:]+")
_NEXT_URI = re.compile(r",\s*(?=zk(?:\+[a-z]+)?://)", re.IGNORECASE)
_SERVER_BEHIND = re.compile(r",[^/,]+:[0-9]+\Z")


class Driver(enum.Enum):
    """The type of a metadata store."""

    MEMORY = "memory"
    SQLITE = "sqlite"
    ZOOKEEPER = "zk"
    OXIA = "oxia"


_MANAGERS = {
    "hierarchical": ManagerType.HIERARCHICAL,
    "longhierarchical": ManagerType.LONG_HIERARCHICAL,
    "flat": ManagerType.FLAT,
    "null": None,
}


@dataclass(frozen=True, slots=True)
class ServiceUri:
    """A parsed metadata service URI.

    Attributes:
        manager: The ledger manager, or None to use the one in the LAYOUT node.
        servers: The ZooKeeper connect string, including any chroot, or the address of Oxia.
        path: The SQLite file.
        pulsar: Whether the URI is for Pulsar's driver, which stores no LAYOUT node.
        namespace: The Oxia namespace.
        config_file: The file with the properties of Pulsar's Oxia client.
        session_timeout_ms: The session timeout for Oxia, or 0 to use the configured one.
    """

    text: str
    driver: Driver
    root: str
    manager: ManagerType | None = None
    servers: str = ""
    path: str = ""
    pulsar: bool = False
    namespace: str = ""
    config_file: str = ""
    session_timeout_ms: int = 0


def parse(text: str) -> ServiceUri:
    """Parse a URI. Raises BadInputError with a message that lists the accepted forms."""
    text = text.strip()  # files that hold a URI for a variable end with a newline
    if not is_usable(text) or "%00" in text.partition("?")[2]:
        raise BadInputError(f"metadata URI {text!r} {UNUSABLE}")
    if text.startswith((_PULSAR_SCHEME, "oxia:")):
        return _parse_pulsar(text)
    match = _SCHEME.fullmatch(_one_uri(text))
    if match is None:
        hint = f"write zk://{text}{DEFAULT_ROOT}" if _ADDRESS.fullmatch(text) else f"accepted: {_ACCEPTED}"
        raise BadInputError(f"metadata URI {text!r} has no known form; {hint}")
    scheme, authority, path, query = match[1].lower(), match[2], match[3], match[4]
    driver_name, plus, manager_name = scheme.partition("+")
    try:
        driver = Driver(driver_name)
    except ValueError:
        raise BadInputError(
            f"metadata URI scheme {driver_name!r} is not known; accepted: {_ACCEPTED}"
        ) from None
    if plus and manager_name not in _MANAGERS:
        raise BadInputError(
            f"ledger manager {manager_name!r} in {text!r} is not known; accepted: {', '.join(_MANAGERS)}"
        )
    manager = _MANAGERS[manager_name] if plus else None
    if query and driver is not Driver.SQLITE:
        raise BadInputError(f"metadata URI {text!r}: only sqlite takes '?root=…'")
    match driver:
        case Driver.ZOOKEEPER:
            servers = _servers(text, authority)
            if _SERVER_BEHIND.search(path):
                raise BadInputError(
                    f"metadata URI {text!r} names a server after the root path; write {_ZOOKEEPER}"
                    " (a comma that belongs to the path is written %2C)"
                )
            root = _root(text, path.replace("%2C", ","))
            return ServiceUri(text, driver, root, manager, servers=servers)
        case Driver.SQLITE:
            root, file = _sqlite_root(text, query), _sqlite_path(text, authority, path)
            return ServiceUri(text, driver, root, manager, path=file)
        case Driver.OXIA:  # in capital letters, or with a ledger manager
            raise BadInputError(f"metadata URI {text!r}: write {_OXIA}")
        case Driver.MEMORY:
            if authority:
                raise BadInputError(f"metadata URI {text!r}: memory:// names no server")
            return ServiceUri(text, driver, _root(text, path or DEFAULT_ROOT), manager)


def is_oxia(text: str) -> bool:
    """Return whether `text` is a valid URI of Oxia."""
    try:
        return parse(text).driver is Driver.OXIA
    except BadInputError:
        return False


def is_same_address(first: str, second: str) -> bool:
    """Return whether two URIs share a server and the root. Only instance ids show which cluster is there."""
    try:
        one, other = parse(first), parse(second)
    except BadInputError:
        return first == second
    (hosts, chroot), (other_hosts, other_chroot) = split_servers(one.servers), split_servers(other.servers)
    return (
        (one.driver, one.path, one.namespace) == (other.driver, other.path, other.namespace)
        and chroot + one.root == other_chroot + other.root
        and not hosts.isdisjoint(other_hosts)
    )


def split_servers(connect_string: str) -> tuple[frozenset[str], str]:
    """Return the servers of a ZooKeeper connect string, and its chroot or ""."""
    servers, slash, chroot = connect_string.partition("/")
    return frozenset(servers.replace(";", ",").split(",")), (slash + chroot).rstrip("/")


def from_zk_servers(zk_servers: str, root: str = DEFAULT_ROOT, manager_name: str = "null") -> str:
    """Return the URI that is equivalent to the keys zkServers, zkLedgersRootPath and ledgerManagerType."""
    servers = ";".join(server.strip() for server in zk_servers.split(",") if server.strip())
    return f"zk+{manager_name}://{servers}{root}"


def _one_uri(text: str) -> str:
    """Merge a list of single-server URIs. Raises BadInputError if they refer to different clusters."""
    first, *others = map(str.rstrip, _NEXT_URI.split(text))
    scheme, _, rest = first.partition("://")
    server, slash, root = rest.partition("/")
    servers = [server]
    for other in others:
        kind, _, rest = other.partition("://")
        server, *end = rest.partition("/")
        if (kind.lower(), end) != (scheme.lower(), [slash, root]):
            raise BadInputError(f"metadata URI {text!r} names several clusters; write {_ZOOKEEPER}")
        servers.append(server)
    return f"{scheme}://{';'.join(servers)}{slash}{root}" if others else text


def _parse_pulsar(text: str) -> ServiceUri:
    store, _, query = text.removeprefix(_PULSAR_SCHEME).partition("?")
    connect = store.removeprefix("zk:")
    if store.partition(":")[0] in _PULSARS_OTHER_STORES:
        raise BadInputError(
            f"metadata URI {text!r}: the supported Pulsar stores are {_PULSAR_SCHEME}zk:… and {_PULSAR_SCHEME}oxia://…"
        )
    options = dict(parse_qsl(query, keep_blank_values=True))
    for name in options:
        if name not in _PULSARS_OPTIONS:
            raise BadInputError(f"metadata URI {text!r}: unknown Pulsar option {name!r}")
    if store.startswith("oxia:"):
        return _parse_oxia(text, store, options)
    authority, slash, chroot = connect.partition("/")
    servers = _servers(text, authority)
    if chroot.strip("/"):
        servers += slash + chroot.strip("/")
    return ServiceUri(
        text, Driver.ZOOKEEPER, DEFAULT_ROOT, ManagerType.HIERARCHICAL, servers=servers, pulsar=True
    )


def _parse_oxia(text: str, url: str, options: dict[str, str]) -> ServiceUri:
    match = _OXIA_URL.fullmatch(url)
    if match is None or not 0 < int(match["port"]) < 1 << 16:
        raise BadInputError(
            f"metadata URI {text!r}: Oxia needs one address with its port, and at most a namespace after it;"
            f" write {_OXIA}"
        )
    timeout_ms = options.get("sessionTimeoutMillis", "0")
    if not re.fullmatch("[0-9]{1,9}", timeout_ms):
        raise BadInputError(f"metadata URI {text!r}: sessionTimeoutMillis must be a number of milliseconds")
    return ServiceUri(
        text,
        Driver.OXIA,
        DEFAULT_ROOT,
        ManagerType.HIERARCHICAL,
        servers=match["address"],
        pulsar=True,
        namespace=match["namespace"] or "default",
        config_file=options.get("configFilePath", ""),
        session_timeout_ms=int(timeout_ms),
    )


def _servers(text: str, authority: str) -> str:
    servers = [server.strip() for server in authority.replace(";", ",").split(",")]
    if not all(_SERVER.fullmatch(server) for server in servers):
        raise BadInputError(
            f"metadata URI {text!r} names no servers; write zk://host1:2181;host2:2181/ledgers"
        )
    return ",".join(servers)


def _root(text: str, path: str) -> str:
    root = path.rstrip("/")
    if not root.startswith("/") or any(part in ("", ".", "..") for part in root[1:].split("/")):
        raise BadInputError(f"metadata URI {text!r} names no root path; write …{DEFAULT_ROOT} at its end")
    return root


def _sqlite_path(text: str, authority: str, path: str) -> str:
    if authority or not path.strip("/") or path.endswith("/"):
        raise BadInputError(f"metadata URI {text!r}: write sqlite:/// and the absolute path of a file")
    return "/" + path.lstrip("/")  # four slashes are common for an absolute path


def _sqlite_root(text: str, query: str | None) -> str:
    options = dict(parse_qsl(query or "", keep_blank_values=True))
    root = options.pop("root", DEFAULT_ROOT)
    if options:
        raise BadInputError(
            f"metadata URI {text!r}: unknown option {next(iter(options))!r}; only root is known"
        )
    return _root(text, root)
