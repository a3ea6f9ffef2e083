"""Renders ledger metadata as rows."""

import base64
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import typer

from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.operation_events import show_notice
from bkctl.cli.render import Column, Row
from bkctl.filters.conditions import UNKNOWN, Field
from bkctl.filters.values import ValueType
from bkctl.operations.ledgers.scan import SkipReport
from bkctl.pulsar.owners import Owner, describe_owner, owner_of
from bkctl.runtime.text import format_bytes
from bkctl.runtime.timestamps import iso_time
from bkctl.types import IMPORTING, STATE_NAMES, LedgerId, LedgerMetadata, state_name

if TYPE_CHECKING:
    from bkctl.streams.owners import StreamOwner


class _FinalValueColumn(Column):
    """Shows on a terminal that a value is unknown until the ledger is closed, and not that it is empty."""

    def plain_cell(self, row: Row) -> str:
        is_unknown = row.get(self.key) is None and row.get("state") in ("OPEN", "IN_RECOVERY", IMPORTING)
        return UNKNOWN if is_unknown else super().plain_cell(row)


_SEGMENT_COUNT: Field[Row] = Field(
    ("segment_count",), lambda row: len(row.get("segments") or ()), ValueType.NUMBER
)

LEDGER_COLUMNS = [
    Column("ledger_id"),
    Column("state", words=STATE_NAMES),
    Column("ensemble_size"),
    Column("write_quorum_size"),
    Column("ack_quorum_size"),
    _FinalValueColumn("last_entry_id"),
    _FinalValueColumn("length", text=format_bytes),
    Column("ctime"),
    Column("digest_type", wide=True),
    Column("format_version", wide=True),
    Column("custom_metadata", wide=True),
    Column(
        "segments",
        wide=True,
        text=lambda segments: "; ".join(map(_segment_text, segments)),
        derived=(_SEGMENT_COUNT,),
    ),
    Column("owner"),
    Column("component", wide=True),
    Column("topic", wide=True),
    Column("subscription", wide=True),
]
STREAM_COLUMNS = [Column(key, wide=True) for key in ("stream", "namespace", "stream_segment", "subscribers")]


def _segment_text(segment: dict[str, Any]) -> str:
    return f"{segment['first_entry_id']}: {', '.join(segment['ensemble'])}"


def quorums_text(row: Mapping[str, Any]) -> str:
    """Return the E/Qw/Qa of a row, such as 3/3/2."""
    return f"{row['ensemble_size']}/{row['write_quorum_size']}/{row['ack_quorum_size']}"


def ledger_row(ledger_id: LedgerId, metadata: LedgerMetadata, *, as_stored: bool = False) -> dict[str, Any]:
    """Return the row of a ledger, without its password. Its end and length are None until it is closed.

    With `as_stored`, an unfinished import has the state and the end that its node has.
    """
    state = metadata.state.name if as_stored else state_name(metadata)
    closed = state == "CLOSED"
    return {
        "ledger_id": ledger_id,
        "state": state,
        "ensemble_size": metadata.ensemble_size,
        "write_quorum_size": metadata.write_quorum_size,
        "ack_quorum_size": metadata.ack_quorum_size,
        "digest_type": None if metadata.digest_type is None else metadata.digest_type.name,
        "last_entry_id": metadata.last_entry_id if closed else None,
        "length": metadata.length if closed else None,
        "ctime": _ctime(metadata),
        "format_version": metadata.format_version,
        "custom_metadata": {key: text_or_base64(value) for key, value in metadata.custom_metadata.items()},
        "segments": [
            {"first_entry_id": segment.first_entry_id, "ensemble": list(segment.ensemble)}
            for segment in metadata.segments
        ],
    } | owner_fields(metadata)


def brief_ledger_row(
    ledger_id: LedgerId, metadata: LedgerMetadata, stream: "StreamOwner | None"
) -> dict[str, Any]:
    """Return only the fields that the default table shows, which takes a third of the time."""
    state = state_name(metadata)
    closed = state == "CLOSED"
    return {
        "ledger_id": ledger_id,
        "state": state,
        "ensemble_size": metadata.ensemble_size,
        "write_quorum_size": metadata.write_quorum_size,
        "ack_quorum_size": metadata.ack_quorum_size,
        "last_entry_id": metadata.last_entry_id if closed else None,
        "length": metadata.length if closed else None,
        "ctime": _ctime(metadata),
        "owner": describe_owner(metadata.custom_metadata) if stream is None else stream.text,
    }


def _ctime(metadata: LedgerMetadata) -> str | None:
    ctime_ms = metadata.created_ms if metadata.ctime_ms is None else metadata.ctime_ms
    return None if ctime_ms is None else iso_time(ctime_ms)


def owner_fields(metadata: LedgerMetadata) -> dict[str, str | None]:
    """Return the fields that describe a ledger's owner. Only Pulsar's ledgers have a topic."""
    owner = owner_of(metadata.custom_metadata)
    fields = dict.fromkeys(Owner._fields) if owner is None else owner._asdict()
    return {"owner": describe_owner(metadata.custom_metadata), **fields}


def with_stream(row: Mapping[str, Any], stream: "StreamOwner | None") -> dict[str, Any]:
    """Add the fields of STREAM_COLUMNS to the row of a ledger. A stream replaces the row's `owner`."""
    if stream is None:
        return {**row, "stream": None, "namespace": None, "stream_segment": None, "subscribers": None}
    owner = {"owner": stream.text} if "owner" in row else {}
    return {
        **row,
        **owner,
        "stream": stream.stream,
        "namespace": stream.namespace,
        "stream_segment": stream.segment,
        "subscribers": list(stream.subscribers),
    }


def text_or_base64(value: bytes) -> str:
    """Return the value as text if it is valid UTF-8, and otherwise as `base64:…`."""
    try:
        return value.decode()
    except UnicodeDecodeError:
        return "base64:" + base64.b64encode(value).decode()


class SkippedLedgers(SkipReport):
    """Prints what a listing skips, and chooses the exit code."""

    def __init__(self) -> None:
        super().__init__(show_notice)

    def end(self) -> None:
        """Exit with 9 if anything was skipped."""
        self.finish()
        if self.count:
            raise typer.Exit(ExitCode.PARTIAL)
