"""The format of a metadata backup: one JSON line per node, in an order that allows a streaming restore.

    {"format": "bkctl-metadata-1", "taken": "2026-01-31T12:00:00.000Z", "root": "/ledgers",
     "manager": "hierarchical", "instance_id": "..." or null, "metadata_uri": "zk://h:2181/ledgers",
     "namespaces": ["/logs"]}
    {"path": "/ledgers/00/0000/L0042", "kind": "ledger", "name": "42", "version": 3, "data": "BASE64"}
    {"nodes": 1, "sha256": "..."}

- `data` holds the bytes of the node, which for a ledger include its password. `kind` and `name` help people
  search the file, and a restore ignores them.
- `version` is the node's version. A restore gives ledgers and the counters of streams a higher one.
- `namespaces` lists the stream namespaces whose nodes follow those of the ledgers. A backup with any has the
  format "bkctl-metadata-2", so that older readers reject it. Without this key, streams were not saved.
- `children_made` is the number of children that the node has ever had. New ledger ids continue from there.
- `sha256` covers all lines except the last one. A file without that line is incomplete.

Readers ignore unknown keys. An incompatible change requires a new `format`.
"""

import base64
import json
from typing import Any, NamedTuple

from bkctl.errors import CorruptDataError
from bkctl.formats import rack_map
from bkctl.formats.bounded_json import parse_json
from bkctl.formats.ledger_path import ManagerType

FORMAT, FORMAT_WITH_STREAMS = "bkctl-metadata-1", "bkctl-metadata-2"
STREAMS = 4  # the rank of their nodes in `order`
LINE_BYTES_MAX = 4 << 20  # a node has at most 1 MiB

_ID_GENERATORS = ("idgen", "idgen-long")
# Cookies are restored late, so that a bookie which starts meanwhile finds none, and does not miss ledgers
# that are still to come.
_OPTIONAL = ("order_ms", "created_ms")
_LATER = {**dict.fromkeys(_ID_GENERATORS, 3), "cookies": 5, "LAYOUT": 6, "INSTANCEID": 7}
_NUMBER_MAX = (1 << 31) - 1  # ZooKeeper counts with 32 bits
_TEXT_MAX = 4096
_encode_json = json.JSONEncoder(separators=(",", ":")).encode


class Head(NamedTuple):
    """The first line of a backup, which identifies the cluster.

    `order_ms` replaces `taken` in the order of a rotation. It is set only if the clock has gone back.
    `created_ms` is when the store created the node of the instance id, which differs in a restored copy.
    """

    taken: str
    root: str
    manager: ManagerType
    instance_id: str | None
    metadata_uri: str
    namespaces: tuple[str, ...] | None = None
    order_ms: int | None = None
    created_ms: int | None = None


class StoredNode(NamedTuple):
    """A node in a backup. `children_made` is set for the nodes that generate ledger ids."""

    path: str
    data: bytes
    version: int = 0
    children_made: int | None = None


class End(NamedTuple):
    """The last line of a backup, with the number of nodes and the checksum."""

    nodes: int
    sha256: str


def in_namespace(root: str, path: str) -> bool:
    """Return whether a node of a backup belongs to a stream namespace rather than to the cluster."""
    return not path.startswith(f"{root}/") and path not in (root, *rack_map.paths(root))


def order(root: str, path: str) -> tuple[int, list[str]]:
    """Return the sort key of a node: parents first, and cookies and the cluster's identity last."""
    if path in rack_map.paths(root):
        return 0, [] if path == rack_map.RACK_MAP_PATH else ["beside the root"]
    if in_namespace(root, path):
        return STREAMS, path.split("/")
    names = path[len(root) + 1 :].split("/") if path != root else []
    return (_LATER.get(names[0], 2) if names else 1), names


def generates_ledger_ids(root: str, manager: ManagerType, path: str) -> bool:
    """Return whether the sequence numbers of the node's children become ledger ids."""
    if manager is ManagerType.FLAT:
        return path == root
    names = path[len(root) + 1 :].split("/")
    return names == ["idgen"] or (names[0] == "idgen-long" and len(names) == 2)


def head_line(head: Head) -> bytes:
    return _line(
        {"format": FORMAT_WITH_STREAMS if head.namespaces else FORMAT}
        | {key: value for key, value in head._asdict().items() if value is not None or key not in _OPTIONAL}
        | {"manager": head.manager.value}
    )


def node_line(node: StoredNode, kind: str, name: str) -> bytes:
    found = {
        "path": node.path,
        "kind": kind,
        "name": name,
        "version": node.version,
        "data": base64.b64encode(node.data).decode(),
    }
    return _line(found if node.children_made is None else found | {"children_made": node.children_made})


def end_line(end: End) -> bytes:
    return _line(end._asdict())


def parse_head(line: bytes) -> Head:
    """Parse the first line of a backup. Raises CorruptDataError."""
    fields = _fields(line)
    if fields.get("format") not in (FORMAT, FORMAT_WITH_STREAMS):
        raise CorruptDataError(f"not a metadata backup: its first line does not contain {FORMAT}")
    try:
        instance_id, root = fields["instance_id"], _text(fields["root"])
        manager = ManagerType(_text(fields["manager"]))
        taken, uri = _text(fields["taken"]), _text(fields["metadata_uri"])
        listed = fields.get("namespaces")
        namespaces = None if listed is None else tuple(map(_text, listed))
        instance_id = None if instance_id is None else _text(instance_id)
        for key in _OPTIONAL:
            if type(fields.get(key)) not in (int, type(None)):
                raise TypeError(f"{key} is not an integer")
        head = Head(taken, root, manager, instance_id, uri, namespaces, *map(fields.get, _OPTIONAL))
    except (KeyError, TypeError, ValueError) as error:
        raise CorruptDataError(f"its first line has a missing or invalid field: {str(error)[:100]}") from None
    for path in (root, *(namespaces or ())):
        if not path.startswith("/") or path.endswith("/"):
            raise CorruptDataError(f"its first line has the invalid path {path[:100]!r}")
    return head


def parse_line(line: bytes) -> StoredNode | End:
    """Parse any line but the first. Raises CorruptDataError."""
    fields = _fields(line)
    try:
        if "path" not in fields:
            return End(_number(fields["nodes"]), _text(fields["sha256"]))
        made = fields.get("children_made")
        return StoredNode(
            _text(fields["path"]),
            base64.b64decode(fields["data"], validate=True),
            max(0, _number(fields.get("version", 0))),
            None if made is None else _id_counter(made),
        )
    except (KeyError, TypeError, ValueError) as error:
        raise CorruptDataError(f"a line has a missing or invalid field: {str(error)[:100]}") from None


def _text(value: object) -> str:
    if not isinstance(value, str) or len(value) > _TEXT_MAX:
        raise ValueError(f"expected a string of at most {_TEXT_MAX} characters")
    value.encode()  # raises for a lone surrogate
    return value


def _number(value: object) -> int:
    """Validate a ZooKeeper counter, which may be negative after an overflow."""
    if type(value) is not int or abs(value) > _NUMBER_MAX + 1:
        raise ValueError("expected a 32-bit integer")
    return value


def _id_counter(value: object) -> int:
    """Validate `children_made`. Some releases wrote a counter from 2**30 on as 2**31 less than its value."""
    number = _number(value)
    return number + (1 << 31) if number < 0 else number


def _fields(line: bytes) -> dict[str, Any]:
    if len(line) >= LINE_BYTES_MAX:
        raise CorruptDataError(f"a line is longer than {LINE_BYTES_MAX >> 20} MiB")
    try:
        fields = parse_json(line)
    except ValueError as error:
        raise CorruptDataError(f"a line is not valid JSON: {str(error)[:100]}") from None
    if not isinstance(fields, dict):
        raise CorruptDataError("a line is not a JSON object")
    return fields


def _line(value: object) -> bytes:
    return _encode_json(value).encode() + b"\n"
