"""Decodes the entries of any Pulsar ledger into rows: messages, cursor positions or schemas."""

import asyncio
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from bkctl.errors import BkctlError
from bkctl.pulsar import owners, topic_names
from bkctl.pulsar.managed_ledgers import Position, decode_progress
from bkctl.pulsar.messages import StoredEntry, StoredMessage, decode_entry
from bkctl.pulsar.owners import Owner, owner_of
from bkctl.pulsar.schema_entries import TopicSchema, decode_schema
from bkctl.runtime.text import count_of
from bkctl.runtime.timestamps import iso_time
from bkctl.types import EntryId, LedgerId, LedgerMetadata

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper

Schemas = Mapping[int, TopicSchema]


class EntryDecoder:
    """Decodes the entries of one ledger.

    The `payload` of a row is bytes, or text if a schema or the ledger's purpose defines its meaning. A
    message without a payload has no such field.
    """

    def __init__(self, owner: Owner, schemas: Schemas, *, typed: bool = True) -> None:
        """Create a decoder. Without `typed`, the payloads of messages stay bytes despite their schema."""
        self._owner = owner
        self._schemas = schemas
        self._typed = typed

    @classmethod
    async def of(
        cls, client: "BookKeeper", metadata: LedgerMetadata, *, typed: bool = True
    ) -> "EntryDecoder":
        """Return the decoder for a ledger that Pulsar created, with the schemas of its topic."""
        owner = owner_of(metadata.custom_metadata) or Owner(owners.MANAGED_LEDGER)
        return cls(owner, await _schemas(client, owner), typed=typed)

    def rows(self, data: bytes) -> Iterator[dict[str, Any]]:
        """Yield the rows of an entry. Raises CorruptDataError, possibly after some rows."""
        if self._owner.component == owners.SCHEMA:
            schema = decode_schema(data)
            yield {"kind": "schema", "schema": schema.type, "payload": schema.definition}
        elif self._owner.component == owners.MANAGED_LEDGER and self._owner.subscription is not None:
            yield {"kind": "position", "payload": _position_text(data)}
        elif self._owner.component == owners.DELAYED:
            yield {"kind": "delayed index", "payload": data}
        elif topic_names.is_transaction_log(self._owner.topic or ""):
            yield {"kind": "transaction log", "payload": data}
        else:
            yield from self._messages(data)

    def _messages(self, data: bytes) -> Iterator[dict[str, Any]]:
        stored = decode_entry(data, compacted=self._owner.component == owners.COMPACTED)
        schema = None if stored.schema_version is None else self._schemas.get(stored.schema_version)
        about = _about(stored, schema)
        for message in stored.messages():
            yield about | _message(message, schema if self._typed else None) | {"error": stored.closed}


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


def _message(message: StoredMessage, schema: TopicSchema | None) -> dict[str, Any]:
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
    value = None if schema is None else schema.value(payload)
    return row | {"payload": payload if value is None else str(value)}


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
