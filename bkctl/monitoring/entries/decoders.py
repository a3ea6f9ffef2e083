"""Splits entries into the records that the browser lists, as `ledger read` and `log read` do."""

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from bkctl.errors import CorruptDataError
from bkctl.formats.log_record import CONTROL, END_OF_STREAM, StoredRecord, open_entry
from bkctl.formats.log_segment import LogSegment
from bkctl.monitoring.entries.api import Record
from bkctl.pulsar.entry_rows import EntryDecoder
from bkctl.streams.segments import user_records_of

Decode = Callable[[bytes], Iterator[Record]]

_NO_FACTS: Mapping[str, str] = {}
_ENVELOPE_VERSION = b"\x01"


def decode_plain(payload: bytes) -> Iterator[Record]:
    """Yield an entry as it is, unless it contains the records of a stream.

    The metadata of a stream's ledger does not identify it. The lengths in the entry do, because they all
    have to match its size.
    """
    try:
        records = open_entry(payload) if payload.startswith(_ENVELOPE_VERSION) else []
    except CorruptDataError:
        records = []
    if records:
        yield from map(_stream_record, records)
    else:
        yield Record(0, payload, _NO_FACTS)


def segment_decoder(segment: LogSegment) -> Decode:
    """Return a decoder for the user records of a stream's segment."""

    def decode(payload: bytes) -> Iterator[Record]:
        try:
            records = open_entry(payload, enveloped=segment.enveloped)
        except CorruptDataError as error:
            yield Record(0, payload, _NO_FACTS, error=str(error))
        else:
            yield from map(_stream_record, user_records_of(records))

    return decode


def pulsar_decoder(decoder: EntryDecoder) -> Decode:
    """Return a decoder for a Pulsar ledger. After an error, it yields the entry's bytes."""

    def decode(payload: bytes) -> Iterator[Record]:
        slot = 0
        try:
            for row in decoder.rows(payload):
                slot = row.get("batch_index") or 0
                yield _pulsar_record(slot, row)
                slot += 1
        except CorruptDataError as error:
            yield Record(slot, payload, _NO_FACTS, error=str(error))

    return decode


def _stream_record(record: StoredRecord) -> Record:
    kind = "control" if record.flags & CONTROL else "end" if record.flags & END_OF_STREAM else ""
    return Record(record.slot, record.payload, {"txid": str(record.txid)}, kind or str(record.txid))


def _pulsar_record(slot: int, row: dict[str, Any]) -> Record:
    payload, error, kind = row.pop("payload", None), row.pop("error", None), row.pop("kind")
    properties = row.pop("properties", {})
    row.pop("length", None)
    facts = {name.replace("_", " "): str(value) for name, value in row.items() if value is not None}
    facts |= {f"property {name}": value for name, value in properties.items()}
    note = row.get("key") or ("" if kind == "message" else kind)
    return Record(slot, payload.encode() if isinstance(payload, str) else payload, facts, note, error or "")
