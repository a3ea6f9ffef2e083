"""Decodes journal and entry log records, which consist of a length, two ids and a body."""

from collections.abc import Iterator
from typing import Any

from bkctl.cli.render import Row
from bkctl.cli.shared.offline_files import PayloadForm, entry_cells
from bkctl.errors import CorruptDataError
from bkctl.formats import entry_log, journal
from bkctl.formats.entry_log import ENTRY_BYTES_MIN, ENTRY_HEAD, SIZE_BYTES
from bkctl.offline.digests import KnownDigests

_META = {kind.value: kind.name.lower() for kind in journal.RecordKind if kind.value < -1}


def decode_records(data: bytes, payload: PayloadForm | None) -> Iterator[Row]:
    """Yield a row for each record, and ignore trailing zeros. Raises CorruptDataError."""
    known, at = KnownDigests(), 0
    while data[at:].strip(b"\0"):
        if len(data) - at < ENTRY_HEAD.size:
            raise CorruptDataError(f"{len(data) - at} bytes at {at} are too few for a record")
        size, ledger_id, entry_id = ENTRY_HEAD.unpack_from(data, at)
        end = at + SIZE_BYTES + size
        if size < ENTRY_BYTES_MIN or end > len(data):
            raise CorruptDataError(
                f"the record at {at} has {size} bytes, and {len(data) - at - SIZE_BYTES} follow"
            )
        body = data[at + SIZE_BYTES : end]
        yield {
            "kind": "record",
            "bytes": SIZE_BYTES + size,
            "fields": {"position": at, **_fields(ledger_id, entry_id, body, known, payload)},
        }
        at = end


def _fields(
    ledger_id: int, entry_id: int, body: bytes, known: KnownDigests, payload: PayloadForm | None
) -> dict[str, Any]:
    if (ledger_id, entry_id) == entry_log.MAP_IDS:
        pairs = entry_log.MAP_PAIR.iter_unpack(body[ENTRY_BYTES_MIN + 4 :])
        return {"record": "ledgers_map", "ledger_bytes": {str(ledger): size for ledger, size in pairs}}
    ids = {"ledger_id": ledger_id}
    if entry_id < 0:
        return {"record": _META.get(entry_id, "unknown"), **ids, "value_bytes": len(body) - ENTRY_BYTES_MIN}
    cells = entry_cells(ledger_id, entry_id, body, known, payload)
    return {"record": "entry", **ids, "entry_id": entry_id, **cells}
