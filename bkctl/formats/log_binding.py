"""Stream namespaces: their URIs, the node that binds one to a cluster, and the names of streams.

    distributedlog://h1:2181;h2:2181/path      the streams are in ZooKeeper, below /path

The binding in the node `/path` has three lines: `1`, `BKDL`, and a struct in Thrift's JSON protocol.

Source: upstream BKDLConfig, DLMetadata, ZkMetadataResolver, DLUtils, BKNamespaceDriver.
"""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from bkctl.errors import BadInputError, CorruptDataError
from bkctl.formats.bounded_json import parse_json
from bkctl.formats.service_uri import split_servers

DEFAULT_PATH = "/logs"  # the namespace of streams for which none is specified

SCHEME = "distributedlog"

_URI = re.compile(r"distributedlog(?:-bk)?://([^/?#]+)(/[^?#]*)", re.IGNORECASE)
_SERVER = re.compile(r"[A-Za-z0-9._\-\[\]:]+")
_HEAD = "1\nBKDL\n"
_STRUCT_BYTES_MAX = 64 * 1024
_SERVERS_CHARS_MAX = 4096
_FIRST_SEGMENT = 1
_ILLEGAL = re.compile("[\x00-\x20\x7f-\x9f<>\ud800-\uf8ff\ufff0-\U0010ffff]")


@dataclass(frozen=True, slots=True)
class NamespaceUri:
    """A parsed namespace URI. `servers` is the ZooKeeper connect string, without a chroot."""

    servers: str
    path: str


def parse_uri(text: str) -> NamespaceUri:
    """Parse a `distributedlog://` URI. Raises BadInputError."""
    match = _URI.fullmatch(text.strip())
    servers = [] if match is None else [s.strip() for s in match[1].replace(";", ",").split(",")]
    if match is None or not all(map(_SERVER.fullmatch, servers)):
        raise BadInputError(f"{text!r} is not a namespace URI; write {SCHEME}://h1:2181;h2:2181/path")
    return NamespaceUri(",".join(servers), check_path(match[2]))


def check_servers(text: str) -> str:
    """Validate a list of ZooKeeper servers, and return it as a connect string. Raises BadInputError."""
    servers = [server.strip() for server in text.replace(";", ",").split(",")]
    if len(text) > _SERVERS_CHARS_MAX or not all(map(_SERVER.fullmatch, servers)):
        raise BadInputError(f"{text[:80]!r} is not a list of ZooKeeper servers; write h1:2181,h2:2181")
    return ",".join(servers)


def check_path(text: str) -> str:
    """Validate a namespace path, and return it without trailing slashes. Raises BadInputError."""
    path = text.rstrip("/")
    if not path.startswith("/") or any(name in ("", ".", "..") for name in path[1:].split("/")):
        raise BadInputError(f"{text!r} is not a namespace path; use one like /logs")
    return path


@dataclass(frozen=True, slots=True)
class Binding:
    """The cluster that stores a namespace's ledgers, and how its log segments are numbered.

    A field is None if it is not stored. Readers then use the writers' servers, and `log_servers` defaults to
    the servers of the URI.
    """

    servers: str
    ledgers_path: str
    check_txids: bool | None = True
    encode_region: bool | None = False
    reader_servers: str | None = None
    log_servers: str | None = None
    reader_log_servers: str | None = None
    acl_path: str | None = None
    first_segment: int | None = None
    federated: bool | None = None

    @property
    def first_segment_number(self) -> int:
        return _FIRST_SEGMENT if self.first_segment is None else self.first_segment

    @property
    def absolute_root(self) -> str:
        """The ledgers root, including the chroot of the servers."""
        return split_servers(self.servers)[1] + self.ledgers_path.rstrip("/")

    def with_servers(self, servers: str) -> "Binding":
        """Return the binding for a store that holds both the streams and the ledgers."""
        return replace(
            self, servers=servers, reader_servers=servers, log_servers=servers, reader_log_servers=servers
        )


_FIELDS = (
    ("1", "str", "servers"),
    ("2", "str", "ledgers_path"),
    ("3", "tf", "check_txids"),
    ("4", "tf", "encode_region"),
    ("5", "str", "reader_servers"),
    ("6", "str", "log_servers"),
    ("7", "str", "reader_log_servers"),
    ("8", "str", "acl_path"),
    ("9", "i64", "first_segment"),
    ("10", "tf", "federated"),
)
_TYPES: dict[str, type] = {"str": str, "tf": bool, "i64": int}


def encode_binding(binding: Binding) -> bytes:
    values = {number: getattr(binding, name) for number, _, name in _FIELDS}
    return _HEAD.encode() + encode_struct(values)


def decode_binding(data: bytes) -> Binding:
    """Decode the data of a binding node. Raises CorruptDataError."""
    head, _, struct = data.partition(b"{")
    if head.decode(errors="replace") == _HEAD:
        values = decode_struct(b"{" + struct.replace(b"\n", b""))
        fields = {name: values[number] for number, kind, name in _FIELDS if number in values}
        if all(type(fields[name]) is _TYPES[kind] for _, kind, name in _FIELDS if name in fields):
            try:
                return Binding(**fields)
            except TypeError:  # a required field is missing
                pass
    raise CorruptDataError(f"{data[:80]!r} is not a binding of a stream namespace")


def encode_struct(values: Mapping[str, Any]) -> bytes:
    """Encode values by field number as a struct in Thrift's JSON protocol, omitting None values."""
    kinds = {kind: name for name, kind in _TYPES.items()}
    struct = {
        number: {kinds[type(value)]: int(value) if isinstance(value, bool) else value}
        for number, value in values.items()
        if value is not None
    }
    return json.dumps(struct, separators=(",", ":"), ensure_ascii=False).encode()


def decode_struct(data: bytes) -> dict[str, Any]:
    """Decode what `encode_struct` produces. Raises CorruptDataError."""
    values: dict[str, Any] = {}
    try:
        if len(data) > _STRUCT_BYTES_MAX:
            raise ValueError
        for number, field in parse_json(data).items():
            [(kind, value)] = field.items()
            values[number] = bool(value) if kind == "tf" and value in (0, 1) else value
            if type(values[number]) is not _TYPES[kind]:
                raise ValueError
            if isinstance(value, str):
                value.encode()  # JSON can have lone surrogates, which no path or server name has
    except ValueError, KeyError, AttributeError:
        raise CorruptDataError(f"{data[:80]!r} is not a Thrift struct in JSON") from None
    return values


def check_name(text: str) -> str:
    """Validate a stream name, and return it without a leading slash. Raises BadInputError."""
    name = text.removeprefix("/")
    if name.startswith(".") or any(part in ("", ".", "..") for part in name.split("/")):
        why = "parts between slashes may not be empty, . or .., and the first may not begin with a dot"
    elif _ILLEGAL.search(name):
        why = "blanks, < and >, and control characters are not allowed"
    else:
        return name
    raise BadInputError(f"{text!r} is not a valid stream name: {why}")
