"""Decodes the Pulsar data in entries, for `bkctl ledger read --decode pulsar`."""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from bkctl.cli.commands.ledger.sinks import RowSink
from bkctl.cli.render import Column, Row
from bkctl.cli.shared.payload_columns import PAYLOAD_COLUMNS, preview
from bkctl.errors import BkctlError, CorruptDataError, RefusedError
from bkctl.pulsar import owners, topic_names
from bkctl.pulsar.compression import DecodeLimitError
from bkctl.pulsar.managed_ledgers import Position, decode_progress
from bkctl.pulsar.messages import StoredEntry, StoredMessage, decode_entry
from bkctl.pulsar.owners import Owner, owner_of
from bkctl.pulsar.schema_entries import TopicSchema, decode_schema
from bkctl.runtime.text import count_of
from bkctl.runtime.timestamps import iso_time
from bkctl.types import EntryId, LedgerId, LedgerMetadata

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.quorum.reads import Entry

_COLUMNS = [
    Column("entry_id"),
    Column("batch_index"),
    Column("kind"),
    Column("key", text=preview),
    *PAYLOAD_COLUMNS,
    Column("length"),
    Column("publish_time"),
    Column("properties"),
    Column("error"),
    *(
        Column(key, wide=True)
        for key in (
            "event_time", "producer", "sequence_id", "compression", "schema", "transaction", "deliver_at",
            "chunk", "moved_from", "replicated_from",
        )
    ),
]  # fmt: skip

Schemas = Mapping[int, TopicSchema]


async def pulsar_sink(
    client: "BookKeeper", metadata: LedgerMetadata, *, hexadecimal: bool, marked: bool
) -> "PulsarSink":
    """Return a sink for a ledger that Pulsar created, with the schemas of its topic."""
    owner = owner_of(metadata.custom_metadata) or Owner(owners.MANAGED_LEDGER)
    schemas = await _schemas(client, owner)
    return PulsarSink(owner, schemas, hexadecimal=hexadecimal, marked=marked)


async def _schemas(client: "BookKeeper", owner: Owner) -> Schemas:
    """Return the topic's schemas by version. If one is unreadable, its messages are shown without it."""
    from bkctl.pulsar.catalogue import Catalogue

    async def read(position: Position) -> TopicSchema | None:
        try:
            async with await client.open_ledger_no_recovery(LedgerId(position.ledger_id)) as reader:
                entry_id = EntryId(position.entry_id)
                (entry,) = await reader.read_unconfirmed(entry_id, entry_id)
            return decode_schema(entry.payload)
        except BkctlError:
            return None

    if owner.topic is None or owner.component not in (owners.MANAGED_LEDGER, owners.COMPACTED):
        return {}
    try:
        catalogue = await Catalogue.find(client.metadata.tree, client.metadata.root)
        versions = await catalogue.schemas(owner.topic)
    except BkctlError:
        return {}
    found = await asyncio.gather(*(read(position) for _, position in versions))
    return {
        version: schema for (version, _), schema in zip(versions, found, strict=True) if schema is not None
    }


class PulsarSink(RowSink):
    """Prints one row for each message, cursor position or schema."""

    def __init__(self, owner: Owner, schemas: Schemas, *, hexadecimal: bool, marked: bool) -> None:
        super().__init__(hexadecimal=hexadecimal, marked=marked, columns=_COLUMNS)
        self._owner = owner
        self._schemas = schemas
        self._over_limit: str | None = None  # describes the first entry that exceeded a decoding limit

    def write(self, entries: "Sequence[Entry]") -> None:
        for entry in entries:
            self._rows.write(self._of(entry))

    def end(self) -> None:
        """Finish the output. Raises RefusedError if it lacks the messages of an entry because of a limit."""
        super().end()
        if self._over_limit is not None:
            raise RefusedError(f"{self._over_limit}; use --raw to read its bytes")

    def _of(self, entry: "Entry") -> Iterator[Row]:
        common: dict[str, Any] = dict.fromkeys(column.key for column in _COLUMNS)
        common |= {"entry_id": entry.entry_id, "length": len(entry.payload)}
        if self._marked:
            common["confirmed"] = self.confirmed
        try:
            if self._owner.component == owners.SCHEMA:
                schema = decode_schema(entry.payload)
                yield common | {"kind": "schema", "schema": schema.type} | self._payload(schema.definition)
            elif self._owner.component == owners.MANAGED_LEDGER and self._owner.subscription is not None:
                yield common | {"kind": "position", "payload": _position_text(entry.payload)}
            elif self._owner.component == owners.DELAYED:
                yield common | {"kind": "delayed index"} | self._payload(entry.payload)
            elif topic_names.is_transaction_log(self._owner.topic or ""):
                yield common | {"kind": "transaction log"} | self._payload(entry.payload)
            else:
                yield from self._messages(entry.payload, common)
        except CorruptDataError as error:
            if isinstance(error, DecodeLimitError) and self._over_limit is None:
                self._over_limit = f"entry {entry.entry_id} was not decoded: {error}"
            yield common | self._payload(entry.payload) | {"error": str(error)}

    def _messages(self, data: bytes, common: Row) -> Iterator[Row]:
        stored = decode_entry(data, compacted=self._owner.component == owners.COMPACTED)
        schema = None if stored.schema_version is None else self._schemas.get(stored.schema_version)
        about = {**common, **_about(stored, schema)}
        for message in stored.messages():
            yield about | self._message(message, schema) | {"error": stored.closed}

    def _message(self, message: StoredMessage, schema: TopicSchema | None) -> dict[str, Any]:
        payload = message.payload
        row: dict[str, Any] = {
            "batch_index": message.batch_index,
            "key": message.key,
            "length": None if payload is None else len(payload),
            "properties": dict(message.properties),
            "event_time": None if message.event_time_ms is None else iso_time(message.event_time_ms),
            "sequence_id": message.sequence_id,
        }
        if payload is None:
            return row
        value = None if schema is None or self._hexadecimal else schema.value(payload)
        return row | (self._payload(payload) if value is None else {"payload": str(value)})


def _about(stored: StoredEntry, schema: TopicSchema | None) -> dict[str, Any]:
    """Return the fields that all messages of an entry share."""
    version = stored.schema_version
    return {
        "kind": "message" if stored.marker is None else stored.marker,
        "publish_time": iso_time(stored.publish_time_ms),
        "producer": stored.producer,
        "compression": stored.compression,
        "schema": None if version is None else f"version {version}" + (f": {schema.type}" if schema else ""),
        "transaction": stored.transaction,
        "deliver_at": None if stored.deliver_at_ms is None else iso_time(stored.deliver_at_ms),
        "chunk": None if stored.chunk is None else f"{stored.chunk[0] + 1} of {stored.chunk[1]}",
        "moved_from": None if stored.moved_from is None else str(stored.moved_from),
        "replicated_from": stored.replicated_from,
    }


def _position_text(data: bytes) -> str:
    progress = decode_progress(data, complete=False)
    more = [f"{count_of(progress.single_acks, 'entry')} behind it"] if progress.single_acks else []
    more += [f"{name}={number}" for name, number in progress.numbers.items()]
    return ", ".join([f"all up to {progress.position}", *more])
