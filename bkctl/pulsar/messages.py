"""Decodes Pulsar messages from the entries of a topic's ledgers.

    0x0E02, length (4), BrokerEntryMetadata      only if the broker adds it
    0x0E01, CRC32C (4) of the remaining bytes    only if the producer sent it
    length (4), MessageMetadata
    payload, compressed and then encrypted

A batch payload contains, for each message, a length (4), a SingleMessageMetadata and the message's payload.
An entry of a compacted ledger is prefixed with its original position: length (4), MessageIdData, length (4).

Source: Pulsar PulsarApi.proto, Commands, RawMessageImpl.
"""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from bkctl.errors import CorruptDataError
from bkctl.formats import message
from bkctl.formats.message import Field, Kind, Message, Schema
from bkctl.pulsar.compression import Compression, DecodeLimitError, decompress
from bkctl.pulsar.managed_ledgers import Position

UNCOMPRESSED_BYTES_MAX = 64 << 20  # per payload; brokers limit only the compressed size
BATCH_MESSAGES_MAX = 1_000_000  # a producer's default is 1,000

_BROKER_METADATA = b"\x0e\x02"
_CHECKSUM = b"\x0e\x01"
_MARKERS = {
    10: "snapshot request", 11: "snapshot response", 12: "snapshot", 13: "subscription update",
    21: "transaction committed", 22: "transaction aborted",
}  # fmt: skip

_PROPERTY = Schema(Field(1, "key", Kind.STRING), Field(2, "value", Kind.STRING))
_ENCRYPTION_KEY = Schema(Field(1, "key", Kind.STRING))
_METADATA = Schema(
    Field(1, "producer", Kind.STRING, required=True),
    Field(2, "sequenceId", Kind.INT64, required=True),
    Field(3, "publishTime", Kind.INT64, required=True),
    Field(4, "properties", Kind.MESSAGE, repeated=True, schema=_PROPERTY),
    Field(5, "replicatedFrom", Kind.STRING),
    Field(6, "key", Kind.STRING),
    Field(8, "compression", Kind.INT32),
    Field(9, "uncompressedSize", Kind.INT32),
    Field(11, "messagesInBatch", Kind.INT32),
    Field(12, "eventTime", Kind.INT64),
    Field(13, "encryptionKeys", Kind.MESSAGE, repeated=True, schema=_ENCRYPTION_KEY),
    Field(16, "schemaVersion", Kind.BYTES),
    Field(19, "deliverAt", Kind.INT64),
    Field(20, "marker", Kind.INT32),
    Field(22, "transactionLow", Kind.INT64),
    Field(23, "transactionHigh", Kind.INT64),
    Field(25, "isNull", Kind.INT32),
    Field(27, "chunks", Kind.INT32),
    Field(29, "chunk", Kind.INT32),
    Field(31, "keptInBatch", Kind.INT32, repeated=True),  # set by compaction; the payload has only these
)
_SINGLE_METADATA = Schema(
    Field(1, "properties", Kind.MESSAGE, repeated=True, schema=_PROPERTY),
    Field(2, "key", Kind.STRING),
    Field(3, "payloadSize", Kind.INT32, required=True),
    Field(4, "isCompactedOut", Kind.INT32),
    Field(5, "eventTime", Kind.INT64),
    Field(8, "sequenceId", Kind.INT64),
    Field(9, "isNull", Kind.INT32),
)
_MESSAGE_ID = Schema(
    Field(1, "ledgerId", Kind.INT64, required=True), Field(2, "entryId", Kind.INT64, required=True)
)


class StoredMessage(NamedTuple):
    """One message. Times are in ms since 1970.

    `payload` is None if the message has none, and `batch_index` is None if the entry is not a batch.
    """

    payload: bytes | None
    key: str | None
    properties: Mapping[str, str]
    event_time_ms: int | None
    sequence_id: int
    batch_index: int | None = None


class StoredEntry(NamedTuple):
    """One entry of a topic, which holds a single message or a batch.

    Attributes:
        encrypted_with: the names of the keys, one of which is needed to decrypt the payload.
        marker: the marker type, if the broker wrote the entry for its own use.
        chunk: the index and count, if the message spans several entries. Its chunks are compressed together.
        moved_from: the original position of a compacted message.
    """

    producer: str
    publish_time_ms: int
    compression: str
    encrypted_with: tuple[str, ...]
    schema_version: int | None
    deliver_at_ms: int | None
    transaction: str | None
    marker: str | None
    replicated_from: str | None
    chunk: tuple[int, int] | None
    moved_from: Position | None
    metadata: Message
    body: bytes

    @property
    def closed(self) -> str | None:
        """Why `messages` cannot decode the payload, or None if it can."""
        if self.encrypted_with:
            return f"encrypted with {', '.join(self.encrypted_with)}"
        if self.chunk is not None and self.compression != "NONE":
            return "one of several chunks that were compressed together"
        return None

    def messages(self) -> Iterator[StoredMessage]:
        """Yield the entry's messages, with no payload if it cannot be decoded (see `closed`).

        Raises CorruptDataError, or DecodeLimitError if the entry exceeds a limit of the decoder.
        """
        fields, payload = self.metadata, self.body
        kind = fields.get("compression", 0)
        if (count := fields.get("messagesInBatch", 1)) > BATCH_MESSAGES_MAX:
            raise DecodeLimitError(f"its batch has {count} messages, and the limit is {BATCH_MESSAGES_MAX}")
        if self.closed is None and kind != Compression.NONE:
            payload = decompress(kind, payload, fields.get("uncompressedSize", 0), UNCOMPRESSED_BYTES_MAX)
        if "messagesInBatch" not in fields or self.closed is not None:
            has_none = self.closed is not None or bool(fields.get("isNull"))
            yield _stored(fields, None if has_none else payload, fields["sequenceId"], None)
            return
        offset = 0
        for index in fields["keptInBatch"] or range(fields["messagesInBatch"]):
            own, offset = _framed(payload, offset)
            single = message.decode(_SINGLE_METADATA, own)
            size = single["payloadSize"]
            if not 0 <= size <= len(payload) - offset:
                raise CorruptDataError(f"message {index} of the batch is truncated")
            if not single.get("isCompactedOut"):
                has_none = bool(single.get("isNull"))
                sequence_id = single.get("sequenceId", fields["sequenceId"] + index)
                yield _stored(
                    single, None if has_none else payload[offset : offset + size], sequence_id, index
                )
            offset += size


def decode_entry(data: bytes, *, compacted: bool = False) -> StoredEntry:
    """Decode an entry. Set `compacted` for an entry of a compacted ledger. Raises CorruptDataError."""
    moved_from = None
    if compacted:
        own, offset = _framed(data, 0)
        message_id = message.decode(_MESSAGE_ID, own)
        moved_from = Position(message_id["ledgerId"], message_id["entryId"])
        data, _ = _framed(data, offset)
    if data.startswith(_BROKER_METADATA):
        _, offset = _framed(data, len(_BROKER_METADATA))
        data = data[offset:]
    if data.startswith(_CHECKSUM):
        data = _checked(data)
    own, offset = _framed(data, 0)
    fields = message.decode(_METADATA, own)
    chunks = fields.get("chunks", 0)
    version = fields.get("schemaVersion")
    marker = fields.get("marker")
    kind = fields.get("compression", 0)
    return StoredEntry(
        producer=fields["producer"],
        publish_time_ms=fields["publishTime"],
        compression=Compression(kind).name if kind in list(Compression) else str(kind),
        encrypted_with=tuple(item.get("key", "") for item in fields["encryptionKeys"]),
        schema_version=int.from_bytes(version, "big") if version else None,
        deliver_at_ms=fields.get("deliverAt"),
        transaction=f"({fields['transactionHigh']},{fields['transactionLow']})"
        if "transactionHigh" in fields and "transactionLow" in fields
        else None,
        marker=None if marker is None else _MARKERS.get(marker, str(marker)),
        replicated_from=fields.get("replicatedFrom"),
        chunk=(fields.get("chunk", 0), chunks) if chunks > 1 else None,
        moved_from=moved_from,
        metadata=fields,
        body=data[offset:],
    )


def _stored(fields: Message, payload: bytes | None, sequence_id: int, index: int | None) -> StoredMessage:
    properties = {item.get("key", ""): item.get("value", "") for item in fields["properties"]}
    return StoredMessage(
        payload, fields.get("key"), properties, fields.get("eventTime") or None, sequence_id, index
    )


def _framed(data: bytes, offset: int) -> tuple[bytes, int]:
    """Return the length-prefixed bytes at `offset`, and the offset after them. Raises CorruptDataError."""
    start = offset + 4
    end = start + int.from_bytes(data[offset:start], "big")
    if not start <= end <= len(data):
        raise CorruptDataError("not a Pulsar message: a length field exceeds the entry")
    return data[start:end], end


def _checked(data: bytes) -> bytes:
    """Verify the checksum and return the bytes that it covers. Raises CorruptDataError."""
    from bkctl.runtime.crc import crc32c

    start = len(_CHECKSUM) + 4
    if crc32c(data[start:]) != int.from_bytes(data[len(_CHECKSUM) : start], "big"):
        raise CorruptDataError("the producer's checksum does not match")
    return data[start:]
