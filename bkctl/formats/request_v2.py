"""Version 2 of the bookie protocol and its predecessors 0 and 1, which use fixed binary packets.

Every packet starts with an i32 header that holds the version (bits 31..24), opcode (23..16) and flags
(15..0). In version 0, the whole header is the opcode. All numbers are big-endian. The offsets in a frame body
are:

    add            4 master key (20)   24 the entry, to the end
    read           4 ledger id i64     12 entry id i64, -1: the last one    20 master key if fencing
    batch read     4 ledger id i64     12 first entry id i64                20 request id i64
                   28 count max i32    32 bytes max i64                     40 master key if fencing
    striped batch  as a batch read     40 period u32                        44 mask u64
    auth           4 protobuf AuthMessage, both directions
    response       4 rc i32            8 ledger id i64                      16 entry id i64
                   read: 24 the entry    batch read: 24 request id i64, then per entry i32 size, entry

The striped batch read is an extension of bkctl. It selects the entries by an `IdPattern`, and cannot fence. A
bookie that supports it sets STRIPED in a successful response. Other bookies ignore the flag and the pattern.

The structs below include the frame's length field, for the hot paths of the client and the server. `encode`
returns a whole frame, whereas the decode functions take a frame body.

Source: upstream BookieProtocol, BookieProtoEncoding.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from struct import Struct, error

from bkctl.errors import CorruptDataError
from bkctl.formats.entry_batch import EntryBatch, IdPattern
from bkctl.formats.frame import LENGTH_BYTES, pack_frame
from bkctl.native import loop

# The values below are part of the wire protocol and must not change.
VERSION = 2
VERSIONS = (0, 1, 2)  # other versions are decoded, and rejected with EBADVERSION

ADD_ENTRY = 1
READ_ENTRY = 2
AUTH = 3
BATCH_READ_ENTRY = 7

FENCING = 0x0001  # a read fences the ledger; the master key follows
RECOVERY_ADD = 0x0002  # accepted even if the ledger is fenced
HIGH_PRIORITY = 0x0004
STRIPED = 0x4000

MASTER_KEY_BYTES = 20

HEADER = Struct(">I")
ADD_PREFIX = Struct(">iI20s")  # frame length, header, master key; then the entry
_ADD_IDS = Struct(f">{ADD_PREFIX.size}xqq")
READ_REQUEST = Struct(">iIqq")  # frame length, header, ledger id, entry id
BATCH_READ_REQUEST = Struct(">iIqqqiq")  # ... request id, count max, bytes max
RESPONSE = Struct(">iIiqq")  # frame length, header, rc, ledger id, entry id
BATCH_READ_RESPONSE = Struct(">iIiqqq")  # ... request id; then per entry ENTRY_SIZE, entry
ID_PATTERN = Struct(">IQ")
ENTRY_SIZE = Struct(">i")
assert (ADD_PREFIX.size, READ_REQUEST.size, BATCH_READ_REQUEST.size) == (28, 24, 44)
assert (RESPONSE.size, BATCH_READ_RESPONSE.size) == (28, 36)

ENTRY_IDS_BYTES = 16  # a response needs both ids; an add without LAC and length gets EBADREQ


def pack_header(version: int, opcode: int, flags: int = 0) -> int:
    """Return the packet header as an integer."""
    return opcode if version == 0 else version << 24 | opcode << 16 | flags


def unpack_header(header: int) -> tuple[int, int, int]:
    """Split a packet header into (version, opcode, flags)."""
    version = header >> 24
    return (0, header, 0) if version == 0 else (version, header >> 16 & 0xFF, header & 0xFFFF)


READ_HEADER = pack_header(VERSION, READ_ENTRY)


@dataclass(frozen=True, slots=True)
class AddRequest:
    """An add request. `body` is the entry, whose first 16 bytes are the ids under which it is stored."""

    flags: int
    master_key: bytes  # 20 bytes
    body: bytes
    version: int = VERSION

    def encode(self) -> bytes:
        header = pack_header(self.version, ADD_ENTRY, self.flags)
        length = ADD_PREFIX.size - LENGTH_BYTES + len(self.body)
        return ADD_PREFIX.pack(length, header, self.master_key) + self.body


@dataclass(frozen=True, slots=True)
class ReadRequest:
    """A read request. From version 2 on, `master_key` is present if and only if FENCING is set."""

    flags: int
    ledger_id: int
    entry_id: int
    master_key: bytes | None = None
    version: int = VERSION

    def encode(self) -> bytes:
        key = self.master_key or b""
        header = pack_header(self.version, READ_ENTRY, self.flags)
        length = READ_REQUEST.size - LENGTH_BYTES + len(key)
        return READ_REQUEST.pack(length, header, self.ledger_id, self.entry_id) + key


@dataclass(frozen=True, slots=True)
class BatchReadRequest:
    """A request for up to `count_max` entries (unlimited if <= 0) and `bytes_max` bytes from `entry_id`.

    A `pattern` needs the flag STRIPED, and excludes a `master_key`.
    """

    flags: int
    ledger_id: int
    entry_id: int
    request_id: int
    count_max: int
    bytes_max: int
    master_key: bytes | None = None
    version: int = VERSION
    pattern: IdPattern | None = None

    def encode(self) -> bytes:
        tail = (self.master_key or b"") if self.pattern is None else ID_PATTERN.pack(*self.pattern)
        head = BATCH_READ_REQUEST.pack(
            BATCH_READ_REQUEST.size - LENGTH_BYTES + len(tail),
            pack_header(self.version, BATCH_READ_ENTRY, self.flags),
            self.ledger_id,
            self.entry_id,
            self.request_id,
            self.count_max,
            self.bytes_max,
        )
        return head + tail


@dataclass(frozen=True, slots=True)
class AuthPacket:
    """One authentication step, in either direction. A response cannot express a failure."""

    plugin_name: str
    payload: bytes
    version: int = VERSION

    def encode(self) -> bytes:
        from bkctl.formats.pb.wire_pb2 import AuthMessage

        message = AuthMessage(authPluginName=self.plugin_name, payload=self.payload)
        return pack_frame(HEADER.pack(pack_header(self.version, AUTH)) + message.SerializeToString())


@dataclass(frozen=True, slots=True)
class AddResponse:
    """The response to an add."""

    rc: int
    ledger_id: int
    entry_id: int
    version: int = VERSION

    def encode(self) -> bytes:
        header = pack_header(self.version, ADD_ENTRY)
        return RESPONSE.pack(RESPONSE.size - LENGTH_BYTES, header, self.rc, self.ledger_id, self.entry_id)


@dataclass(frozen=True, slots=True)
class ReadResponse:
    """The response to a read. `entry_id` echoes the request, even -1. `entry` is empty unless rc is 0."""

    rc: int
    ledger_id: int
    entry_id: int
    entry: bytes = b""
    version: int = VERSION

    def encode(self) -> bytes:
        header = pack_header(self.version, READ_ENTRY)
        length = RESPONSE.size - LENGTH_BYTES + len(self.entry)
        return RESPONSE.pack(length, header, self.rc, self.ledger_id, self.entry_id) + self.entry


@dataclass(frozen=True, slots=True)
class BatchReadResponse:
    """The response to a batch read.

    `records` holds consecutive entries from `entry_id` on, each prefixed with its size as on disk. It is
    empty unless rc is 0. If `striped`, the entries follow the request's pattern instead.
    """

    rc: int
    ledger_id: int
    entry_id: int
    request_id: int
    records: bytes = b""
    version: int = VERSION
    striped: bool = False

    def encode(self) -> bytes:
        return self.encode_head(len(self.records)) + self.records

    def encode_head(self, records_bytes: int) -> bytes:
        """Return the part of the frame that precedes `records_bytes` bytes of records."""
        return BATCH_READ_RESPONSE.pack(
            BATCH_READ_RESPONSE.size - LENGTH_BYTES + records_bytes,
            pack_header(self.version, BATCH_READ_ENTRY, STRIPED if self.striped else 0),
            self.rc,
            self.ledger_id,
            self.entry_id,
            self.request_id,
        )


Request = AddRequest | ReadRequest | BatchReadRequest | AuthPacket
Response = AddResponse | ReadResponse | BatchReadResponse | AuthPacket


def decode_request(body: bytes) -> Request:
    """Decode a request. Versions above 2 are decoded like version 2, so the caller must check `version`.

    Raises:
        CorruptDataError: The opcode is unknown or the body is too short. The connection must be closed.
    """
    try:
        version, opcode, flags = unpack_header(*HEADER.unpack_from(body))
        if opcode == ADD_ENTRY:
            entry = body[HEADER.size + MASTER_KEY_BYTES :]
            if len(entry) < ENTRY_IDS_BYTES:
                raise CorruptDataError(f"v2 add of {len(body)} bytes: no ledger and entry id")
            return AddRequest(flags, body[HEADER.size : HEADER.size + MASTER_KEY_BYTES], entry, version)
        if opcode == READ_ENTRY:
            ledger_id, entry_id = _READ_BODY.unpack_from(body)
            return ReadRequest(
                flags, ledger_id, entry_id, _fence_key(body, 20, version, flags), version=version
            )
        if opcode == BATCH_READ_ENTRY:
            ledger_id, entry_id, request_id, count_max, bytes_max = _BATCH_READ_BODY.unpack_from(body)
            key = _fence_key(body, 40, version, flags)
            return BatchReadRequest(
                flags,
                ledger_id,
                entry_id,
                request_id,
                count_max,
                bytes_max,
                key,
                version,
                _pattern(body, flags),
            )
        if opcode == AUTH:
            return _decode_auth(body, version)
    except error as failure:
        raise CorruptDataError(f"v2 request of {len(body)} bytes: {failure}") from failure
    raise CorruptDataError(f"v2 request with unknown opcode {opcode}")


def decode_response(body: bytes) -> Response:
    """Decode a response.

    Raises:
        CorruptDataError: The opcode is unknown or the body is too short.
    """
    try:
        version, opcode, flags = unpack_header(*HEADER.unpack_from(body))
        if opcode == AUTH:
            return _decode_auth(body, version)
        if opcode == ADD_ENTRY:
            rc, ledger_id, entry_id = _RESPONSE_BODY.unpack_from(body)
            return AddResponse(rc, ledger_id, entry_id, version)
        if opcode == READ_ENTRY:
            rc, ledger_id, entry_id = _RESPONSE_BODY.unpack_from(body)
            return ReadResponse(rc, ledger_id, entry_id, body[_RESPONSE_BODY.size :], version)
        if opcode == BATCH_READ_ENTRY:
            rc, ledger_id, entry_id, request_id = _BATCH_RESPONSE_BODY.unpack_from(body)
            records = body[_BATCH_RESPONSE_BODY.size :]
            return BatchReadResponse(
                rc, ledger_id, entry_id, request_id, records, version, bool(flags & STRIPED)
            )
    except error as failure:
        raise CorruptDataError(f"v2 response of {len(body)} bytes: {failure}") from failure
    raise CorruptDataError(f"v2 response with unknown opcode {opcode}")


_READ_BODY = Struct(">4xqq")
_BATCH_READ_BODY = Struct(">4xqqqiq")
_RESPONSE_BODY = Struct(">4xiqq")
_BATCH_RESPONSE_BODY = Struct(">4xiqqq")


def _fence_key(body: bytes, offset: int, version: int, flags: int) -> bytes | None:
    if not flags & FENCING or version < 2:
        return None
    key = body[offset : offset + MASTER_KEY_BYTES]
    if len(key) < MASTER_KEY_BYTES:
        raise CorruptDataError(f"v2 fencing request with {len(key)} of {MASTER_KEY_BYTES} master key bytes")
    return key


def _pattern(body: bytes, flags: int) -> IdPattern | None:
    if flags & (STRIPED | FENCING) != STRIPED or len(body) < _BATCH_READ_BODY.size + ID_PATTERN.size:
        return None
    pattern = IdPattern._make(ID_PATTERN.unpack_from(body, _BATCH_READ_BODY.size))
    if not pattern.is_valid:
        raise CorruptDataError(f"v2 batch read with period {pattern.period} and mask {pattern.mask:#x}")
    return pattern


def pack_records(entries: Iterable[bytes]) -> bytes:
    """Concatenate entries, prefixing each with its size."""
    size = ENTRY_SIZE.pack
    return b"".join([part for entry in entries for part in (size(len(entry)), entry)])


def unpack_records(records: bytes | memoryview) -> list[bytes]:
    """Split size-prefixed records into entries.

    Raises:
        CorruptDataError: The sizes do not add up to the length of `records`.
    """
    return [*EntryBatch(records)]


def first_records(records: bytes, count: int) -> bytes:
    """Return the first `count` size-prefixed records."""
    offset = 0
    for _ in range(count):
        offset += LENGTH_BYTES + int.from_bytes(records[offset : offset + LENGTH_BYTES])
    return records[:offset]


def _decode_auth(body: bytes, version: int) -> AuthPacket:
    from google.protobuf.message import DecodeError

    from bkctl.formats.pb.wire_pb2 import AuthMessage

    try:
        message = AuthMessage.FromString(body[HEADER.size :])
    except DecodeError as failure:
        raise CorruptDataError(f"v2 auth: {failure}") from failure
    # The protobuf runtime returns bytes for a string that is not UTF-8.
    if not message.IsInitialized() or not isinstance(message.authPluginName, str):
        raise CorruptDataError("v2 auth: plugin name or payload is missing or malformed")
    return AuthPacket(message.authPluginName, message.payload, version)


def frames_in(block: bytes) -> Iterator[tuple[int, int]]:
    """Yield the start and end offset of every add frame in a block."""
    start = 0
    while start < len(block):
        end = start + LENGTH_BYTES + int.from_bytes(block[start : start + LENGTH_BYTES])
        yield start, end
        start = end


@loop
def cut_adds(block: bytes | bytearray, start: int, bytes_max: int) -> tuple[int, int, int, int]:
    """Find the add frames from `start` on that fit into `bytes_max`, but at least one.

    Returns their end, the size of the largest one, and the ledger id and entry id of the last one. A frame
    ends with the block at the latest, and its ids are -1 if it is too short to have any.

    Raises:
        ValueError: `start` is outside the block.
    """
    if not 0 <= start <= len(block):
        raise ValueError("cut_adds: invalid offset")
    last, end, largest = start, start, 0
    while end < len(block):
        size = min(LENGTH_BYTES + int.from_bytes(block[end : end + LENGTH_BYTES]), len(block) - end)
        if end > start and end + size - start > bytes_max:
            break
        last, end, largest = end, end + size, max(largest, size)
    ledger_id, entry_id = _ADD_IDS.unpack_from(block, last) if end - last >= _ADD_IDS.size else (-1, -1)
    return end, largest, ledger_id, entry_id


@loop
def split_stripes(
    block: bytes, first_entry_id: int, ensemble_size: int, write_quorum_size: int
) -> list[bytes]:
    """Return the frames of each stripe, for a block of consecutive entries.

    A striped ledger has one stripe for each ensemble position, which is empty if the block has no entry for
    it. Any other ledger has a single stripe, which all bookies receive.

    Raises:
        ValueError: The id or the sizes are invalid, or a block that must be split ends within a frame.
    """
    if first_entry_id < 0 or not 1 <= write_quorum_size <= ensemble_size:
        raise ValueError("split_stripes: invalid entry id or quorum")
    if ensemble_size == write_quorum_size:
        return [block]
    stripes: list[list[bytes]] = [[] for _ in range(ensemble_size)]
    for entry_id, (start, end) in enumerate(frames_in(block), first_entry_id):
        if end > len(block):
            raise ValueError("split_stripes: incomplete frame")
        frame = block[start:end]
        for replica in range(write_quorum_size):
            stripes[(entry_id + replica) % ensemble_size].append(frame)
    return [b"".join(frames) for frames in stripes]
