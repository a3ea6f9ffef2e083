"""Decodes the nodes of the metadata store for output."""

import base64
from typing import Any

from bkctl.cli.shared.ledger_rows import ledger_row, text_or_base64
from bkctl.errors import CorruptDataError
from bkctl.operations.metadata.nodes import NodeSubject, parse_node
from bkctl.runtime.addresses import authority
from bkctl.runtime.timestamps import iso_time
from bkctl.types import LedgerId


def decode_node(subject: NodeSubject, data: bytes) -> Any:
    """Decode a node into JSON-compatible values, without passwords. Raises CorruptDataError."""
    if not data:
        return None
    value = parse_node(subject, data)
    match subject.kind:
        case "ledger":
            return ledger_row(LedgerId(int(subject.name)), value, as_stored=True)
        case "cookie":
            return {
                "journal_directories": value.journal_dirs,
                "ledger_directories": value.ledger_dirs,
                "index_directories": value.index_dirs,
                "instance_id": value.instance_id,
            }
        case "bookie":
            endpoints = {e.id: f"{e.protocol}://{authority(e.host, e.port)}" for e in value.endpoints}
            return {"endpoints": endpoints, "properties": dict(value.properties)}
        case "racks":
            return value
        case "mark":
            since = None if value.ctime_ms is None else iso_time(value.ctime_ms)
            return {"missing": list(value.replicas), "since": since}
        case "lock":
            return {"holder": value}
        case "check":
            return {"ended": iso_time(value)}
        case "segment":
            return {
                "segment": value.number,
                "ledger_id": value.ledger_id,
                "records": value.records if value.completed else None,
                "truncation": value.truncation.name.lower(),
            }
        case "subscriber":
            return {"position": str(value)}
    return text_or_base64(data)


def stored_text(data: bytes) -> str:
    return base64.b64encode(data).decode()


def decode_node_or_error(subject: NodeSubject, data: bytes) -> Any:
    """Decode a node, or return the error and the bytes if the node is corrupt."""
    try:
        return decode_node(subject, data)
    except CorruptDataError as error:
        return {"damage": str(error), "data": stored_text(data)}
