"""The entry format, which is the same on the wire and on disk: a 32-byte header, a digest, a payload.

    offset  size  field
    0       i64   ledger id
    8       i64   entry id
    16      i64   LAC of the writer when it sent the entry, -1 if none
    24      i64   length: payload bytes of the ledger up to and including this entry
    32      D     digest of header and payload: CRC32 8, MAC 20, CRC32C 4, DUMMY 0 bytes
    32+D          payload

A LAC packet (explicit LAC) consists of the ledger id, the LAC, and the digest of these 16 bytes.

`pack_block` is the client's hottest function, so it is a compiled loop for CRC digests.

Source: upstream DigestManager.
"""

import hashlib
import hmac
import zlib
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import accumulate, chain, count, repeat
from operator import eq
from struct import Struct
from typing import NamedTuple, cast

from bkctl.errors import DigestMatchError, IncorrectParameterError
from bkctl.formats.entry_batch import RawEntries, items_of, raw, total_size
from bkctl.formats.frame import FRAME_BYTES_MAX, LENGTH_BYTES
from bkctl.formats.request_v2 import ADD_ENTRY, ADD_PREFIX, READ_HEADER, RESPONSE, VERSION, pack_header
from bkctl.native import loop
from bkctl.types import DigestType, LedgerMetadata

HEADER = Struct(">qqqq")
LAC_HEADER = Struct(">qq")
LEDGER_LENGTH = slice(24, 32)  # the position of that field
HEADER_BYTES = 32
assert (HEADER.size, LAC_HEADER.size) == (HEADER_BYTES, 16)

_ADD_HEADER = pack_header(VERSION, ADD_ENTRY)

DIGEST_BYTES = {DigestType.CRC32: 8, DigestType.MAC: 20, DigestType.CRC32C: 4, DigestType.DUMMY: 0}

Payload = bytes | bytearray | memoryview
Crc = Callable[..., int]
"""Computes a checksum from data and, optionally, the checksum of the preceding data."""

_Opened = tuple[int, bytes, int, int]  # entry id, payload, LAC, length
_OpenOne = Callable[[int, int, object], _Opened | None]  # ledger id, entry id, entry
_Digests = Callable[[Iterable[bytes], Iterable[Payload]], Iterable[bytes]]  # of (header, payload) pairs


class EntryHeader(NamedTuple):
    """The header of an entry. `length` is the ledger's payload size up to and including this entry."""

    ledger_id: int
    entry_id: int
    lac: int
    length: int


class BatchVerdict(NamedTuple):
    """The positions of the invalid entries of a batch, and the highest LAC in the others, or -1."""

    invalid: list[int]
    lac: int


def read_header(body: bytes) -> EntryHeader:
    """Decode the header of an entry without verifying its digest.

    Raises:
        DigestMatchError: The entry is shorter than its header.
    """
    if len(body) < HEADER_BYTES:
        raise DigestMatchError(f"entry of {len(body)} bytes: shorter than its header")
    return EntryHeader._make(HEADER.unpack_from(body))


def master_key(password: bytes) -> bytes:
    """Derive the 20-byte key that proves to a bookie that a writer knows the ledger's password."""
    return hashlib.sha1(b"ledger" + password).digest()


def mac_key(password: bytes) -> bytes:
    """Derive the key for DigestType.MAC, which never leaves the client."""
    return hashlib.sha1(b"mac" + password).digest()


class Digester:
    """Packs and verifies the entries of one ledger, using its digest type and password."""

    def __init__(self, digest_type: DigestType, password: bytes) -> None:
        self.digest_type = digest_type
        self.digest_bytes = DIGEST_BYTES[digest_type]
        self.master_key = master_key(password)
        self._digests = _digests_of(digest_type, password)
        self._crc = crc_of(digest_type)
        self._payload_offset = HEADER_BYTES + self.digest_bytes
        self.open_one: _OpenOne = self._open_one
        """Like `open_entry`, but returns (entry id, payload, LAC, length), or None for invalid input."""
        if self._crc is not None:
            self.open_one = partial(open_checked, self._crc, self.digest_bytes)
        self._prefix = _ADD_HEADER.to_bytes(4) + self.master_key  # follows the length in each add frame
        self.packing = None if self._crc is None else (self._crc, self.digest_bytes, self._prefix)
        """The leading arguments of `pack_checked`, or None if the digest is not a CRC."""

    @classmethod
    def of(cls, metadata: LedgerMetadata, password: bytes | None = None) -> "Digester":
        """Create the digester of an existing ledger. If `password` is None, use the stored one.

        Metadata format 1 stores neither a digest type nor a password. Such ledgers use CRC32.
        """
        known = metadata.password if password is None else password
        return cls(metadata.digest_type or DigestType.CRC32, known or b"")

    def payload_bytes_max(self, frame_bytes_max: int = FRAME_BYTES_MAX) -> int:
        """Return the size of the largest payload whose v2 add fits into a frame."""
        return frame_bytes_max - ADD_PREFIX.size - self._payload_offset

    def pack_adds(
        self,
        ledger_id: int,
        first_entry_id: int,
        lac: int,
        length: int,
        payloads: Sequence[Payload],
        *,
        flags: int = 0,
        frame_bytes_max: int = FRAME_BYTES_MAX,
    ) -> tuple[list[Payload], int]:
        """Pack consecutive entries as v2 add frames.

        `length` is the ledger's length before the first entry. For `flags`, see `request_v2`.

        Returns:
            The frames as a list of parts to join, four per entry, and the ledger's new length.

        Raises:
            IncorrectParameterError: An id is negative, an id or length exceeds 64 bits, or a frame is too
                large.
        """
        sizes = list(map(len, payloads))
        headers, length = self._headers(ledger_id, first_entry_id, lac, length, sizes)
        self._check_sizes(sizes, frame_bytes_max)
        prefix_of = {size: self._add_prefix(size, flags) for size in set(sizes)}
        digests = self._digests(headers, payloads)
        quads = zip(map(prefix_of.__getitem__, sizes), headers, digests, payloads, strict=True)
        return list(chain.from_iterable(quads)), length

    def pack_block(
        self,
        ledger_id: int,
        first_entry_id: int,
        lac: int,
        length: int,
        payloads: Sequence[bytes],
        *,
        frame_bytes_max: int = FRAME_BYTES_MAX,
    ) -> tuple[bytes, int]:
        """Return the joined frames of normal adds, and the ledger's new length; see `pack_adds`."""
        if self.packing is None:
            parts, length = self.pack_adds(
                ledger_id, first_entry_id, lac, length, payloads, frame_bytes_max=frame_bytes_max
            )
            return b"".join(parts), length
        sizes = list(map(len, payloads))
        _check_headers(ledger_id, first_entry_id, lac, length, sizes)
        self._check_sizes(sizes, frame_bytes_max)
        return pack_checked(*self.packing, ledger_id, first_entry_id, lac, length, list(payloads))

    def _check_sizes(self, sizes: list[int], frame_bytes_max: int) -> None:
        size_max = self.payload_bytes_max(frame_bytes_max)
        if sizes and (size := max(sizes)) > size_max:
            raise IncorrectParameterError(f"entry of {size} bytes: at most {size_max} fit a frame")

    def _add_prefix(self, payload_bytes: int, flags: int) -> bytes:
        frame_bytes = self._payload_offset + ADD_PREFIX.size - LENGTH_BYTES + payload_bytes
        return ADD_PREFIX.pack(frame_bytes, _ADD_HEADER | flags, self.master_key)

    def _headers(
        self, ledger_id: int, first_entry_id: int, lac: int, length: int, sizes: list[int]
    ) -> tuple[list[bytes], int]:
        _check_headers(ledger_id, first_entry_id, lac, length, sizes)
        lengths = list(accumulate(sizes, initial=length))
        columns = (repeat(ledger_id), count(first_entry_id), repeat(lac), lengths[1:])
        return list(map(HEADER.pack, *columns, strict=False)), lengths[-1]

    def open_entry(self, body: bytes, ledger_id: int, entry_id: int) -> bytes:
        """Verify an entry's digest, ledger id and entry id, in this order, and return its payload.

        Raises:
            DigestMatchError: The entry is too short, corrupt, or not the expected one. Try another replica.
        """
        header = self._verify(body, ledger_id)
        if header.entry_id != entry_id:
            raise DigestMatchError(f"ledger {ledger_id} entry {entry_id}: got entry {header.entry_id}")
        return body[self._payload_offset :]

    def opener[Kind: tuple[object, ...]](
        self, kind: type[Kind], ledger_id: int
    ) -> Callable[[int, bytes], Kind | None]:
        """Return a function that verifies a raw v2 read response, given the entry id and the frame.

        It returns the result of `open_one` as a `kind`, or None if the bytes are not exactly one such
        response.
        """
        if self._crc is not None:
            return partial(open_response, kind, self._crc, self.digest_bytes, ledger_id)

        def opened(entry_id: int, frame: bytes) -> Kind | None:
            good = frame.startswith(_response_head(len(frame), ledger_id, entry_id))
            found = self._open_one(ledger_id, entry_id, frame[RESPONSE.size :]) if good else None
            return None if found is None else tuple.__new__(kind, found)

        return opened

    def _open_one(self, ledger_id: int, entry_id: int, body: object) -> _Opened | None:
        if not isinstance(body, bytes) or self.verify_batch(ledger_id, (entry_id,), (body,)).invalid:
            return None
        return entry_id, body[self._payload_offset :], *read_header(body)[2:]

    def verify_batch(
        self, ledger_id: int, entry_ids: Sequence[int], entries: Sequence[object]
    ) -> BatchVerdict:
        """Verify the digests and ids of many entries without copying them. Anything but bytes is invalid."""
        return BatchVerdict(
            *verify_batch(self._digest, self.digest_bytes, ledger_id, entry_ids, raw(entries))
        )

    def unpack[Kind: tuple[object, ...]](self, kind: type[Kind], verified: Sequence[bytes]) -> list[Kind]:
        """Return the result of `open_one` for each verified entry, as a tuple of this type."""
        return cast("list[Kind]", unpack_batch(kind, self._payload_offset, raw(verified)))

    def payloads(self, verified: Sequence[bytes]) -> list[bytes]:
        """Return the payload of each verified entry."""
        return cast("list[bytes]", unpack_batch(None, self._payload_offset, raw(verified)))

    def payload_bytes(self, verified: Sequence[bytes]) -> int:
        """Return the total size of the payloads of verified entries."""
        return total_size(verified) - len(verified) * self._payload_offset

    def error_of[Error: Exception](
        self, response: bytes | Error, ledger_id: int, entry_id: int
    ) -> DigestMatchError | Error:
        """Return why `verify_batch` has found a response invalid, which may itself be an error."""
        if not isinstance(response, bytes):
            return response
        try:
            self.open_entry(response, ledger_id, entry_id)
        except DigestMatchError as error:
            return error
        raise AssertionError(f"ledger {ledger_id} entry {entry_id} is valid")

    def _digest(self, header: bytes, payload: bytes) -> bytes:
        (digest,) = self._digests([header], [payload])
        return digest

    def open_last_entry(self, body: bytes, ledger_id: int) -> EntryHeader:
        """Verify the digest and ledger id of a bookie's last entry, whatever its id, and return its header.

        Raises:
            DigestMatchError: The entry is too short, is corrupt, or belongs to another ledger.
        """
        return self._verify(body, ledger_id)

    def _verify(self, body: bytes, ledger_id: int) -> EntryHeader:
        offset = self._payload_offset
        if len(body) < offset:
            raise DigestMatchError(
                f"ledger {ledger_id}: entry of {len(body)} bytes, at least {offset} expected"
            )
        header = read_header(body)
        if self._digest(body[:HEADER_BYTES], body[offset:]) != body[HEADER_BYTES:offset]:
            raise DigestMatchError(
                f"ledger {ledger_id} entry {header.entry_id}: {self.digest_type.name} digest does not match"
            )
        if header.ledger_id != ledger_id:
            raise DigestMatchError(f"ledger {ledger_id}: got an entry of ledger {header.ledger_id}")
        return header

    def pack_lac(self, ledger_id: int, lac: int) -> bytes:
        """Return the LAC packet that announces `lac` as confirmed."""
        header = LAC_HEADER.pack(ledger_id, lac)
        return header + self._digest(header, b"")

    def open_lac(self, body: bytes, ledger_id: int) -> int:
        """Verify the digest and ledger id of a LAC packet, and return its LAC.

        Raises:
            DigestMatchError: The packet is too short, is corrupt, or belongs to another ledger.
        """
        end = LAC_HEADER.size + self.digest_bytes
        if len(body) < end:
            raise DigestMatchError(f"ledger {ledger_id}: LAC packet of {len(body)} bytes, {end} expected")
        header = body[: LAC_HEADER.size]
        if self._digest(header, b"") != body[LAC_HEADER.size : end]:
            raise DigestMatchError(f"ledger {ledger_id}: digest of the LAC packet does not match")
        packet_ledger_id, lac = LAC_HEADER.unpack(header)
        if packet_ledger_id != ledger_id:
            raise DigestMatchError(f"ledger {ledger_id}: got the LAC of ledger {packet_ledger_id}")
        return int(lac)


def _check_headers(ledger_id: int, first_entry_id: int, lac: int, length: int, sizes: list[int]) -> None:
    """Raise IncorrectParameterError unless the headers of consecutive entries can hold these values."""
    last_entry_id, new_length = first_entry_id + len(sizes) - 1, length + sum(sizes)
    is_negative = ledger_id < 0 or first_entry_id < 0 or length < 0 or lac < -1
    if is_negative or max(ledger_id, last_entry_id, lac, new_length) >= 1 << 63:
        raise IncorrectParameterError(
            f"ledger {ledger_id} entries {first_entry_id}..{last_entry_id}, LAC {lac}, "
            f"length {new_length}: LAC must be -1..2^63-1, the others 0..2^63-1"
        )


def keyless_digests(bodies: Sequence[bytes]) -> list[DigestType | None]:
    """Return the CRC type that matches each entry, or None if it uses another digest or is corrupt."""
    found = [DigestType.CRC32C if fits else None for fits in _fit(DigestType.CRC32C, bodies)]
    others = [at for at, digest_type in enumerate(found) if digest_type is None]
    for at, fits in zip(others, _fit(DigestType.CRC32, [bodies[at] for at in others]), strict=True):
        if fits:
            found[at] = DigestType.CRC32
    return found


def _fit(digest_type: DigestType, bodies: Sequence[bytes]) -> Iterable[bool]:
    end = HEADER_BYTES + DIGEST_BYTES[digest_type]
    headers, payloads = [body[:HEADER_BYTES] for body in bodies], [body[end:] for body in bodies]
    digests = _digests_of(digest_type, b"")(headers, payloads)
    return map(eq, digests, [body[HEADER_BYTES:end] for body in bodies], strict=True)


def _digests_of(digest_type: DigestType, password: bytes) -> _Digests:
    """Return a function that lazily computes the digests of (header, payload) pairs."""
    if digest_type is DigestType.CRC32C:
        from bkctl.runtime.crc import crc32c

        pack_crc32c = Struct(">I").pack
        return lambda headers, payloads: map(
            pack_crc32c, map(crc32c, payloads, map(crc32c, headers), strict=True)
        )
    if digest_type is DigestType.CRC32:
        pack_crc32 = Struct(">Q").pack
        return lambda headers, payloads: map(
            pack_crc32, map(zlib.crc32, payloads, map(zlib.crc32, headers), strict=True)
        )
    if digest_type is DigestType.MAC:
        key = mac_key(password)
        return lambda headers, payloads: (
            hmac.digest(key, header + payload, "sha1")
            for header, payload in zip(headers, payloads, strict=True)
        )
    return lambda headers, payloads: (b"" for _ in headers)


def crc_of(digest_type: DigestType) -> Crc | None:
    """Return the checksum function of a digest type, or None if it is not a CRC."""
    if digest_type is DigestType.CRC32C:
        from bkctl.runtime.crc import crc32c

        return crc32c
    return zlib.crc32 if digest_type is DigestType.CRC32 else None


@loop
def pack_checked(
    crc: Crc,
    digest_bytes: int,
    prefix: bytes,
    ledger_id: int,
    first_entry_id: int,
    lac: int,
    length: int,
    payloads: list[bytes],
) -> tuple[bytes, int]:
    """Implement `Digester.pack_block` for CRC digests.

    `prefix` is the packet header and the master key. The compiled loop calls `crc` only for a CRC32.
    """
    parts: list[bytes] = []
    for entry_id, payload in enumerate(payloads, first_entry_id):
        length += len(payload)
        header = HEADER.pack(ledger_id, entry_id, lac, length)
        digest = crc(payload, crc(header)).to_bytes(digest_bytes)
        frame_bytes = len(prefix) + HEADER_BYTES + digest_bytes + len(payload)
        parts += frame_bytes.to_bytes(LENGTH_BYTES), prefix, header, digest, payload
    return b"".join(parts), length


def _response_head(frame_bytes: int, ledger_id: int, entry_id: int) -> bytes:
    """Return the prefix of a successful read response of this size."""
    return RESPONSE.pack(frame_bytes - LENGTH_BYTES, READ_HEADER, 0, ledger_id, entry_id)


@loop
def open_response[Kind: tuple[object, ...]](
    kind: type[Kind], crc: Crc, digest_bytes: int, ledger_id: int, entry_id: int, frame: bytes
) -> Kind | None:
    """Implement `Digester.opener` for CRC digests."""
    if not frame.startswith(_response_head(len(frame), ledger_id, entry_id)):
        return None
    found = open_checked(crc, digest_bytes, ledger_id, entry_id, frame[RESPONSE.size :])
    return None if found is None else tuple.__new__(kind, found)


@loop
def open_checked(crc: Crc, digest_bytes: int, ledger_id: int, entry_id: int, body: object) -> _Opened | None:
    """Implement `Digester.open_one` for CRC digests."""
    offset = HEADER_BYTES + digest_bytes
    if not isinstance(body, bytes) or len(body) < offset:
        return None
    found_ledger_id, found_entry_id, lac, length = HEADER.unpack_from(body)
    payload = body[offset:]
    digest = crc(payload, crc(body[:HEADER_BYTES])).to_bytes(digest_bytes)
    if digest != body[HEADER_BYTES:offset] or found_ledger_id != ledger_id or found_entry_id != entry_id:
        return None
    return entry_id, payload, lac, length


@loop
def verify_batch(
    digest_of: Callable[[bytes, bytes], bytes],
    digest_bytes: int,
    ledger_id: int,
    entry_ids: Sequence[int],
    entries: RawEntries,
) -> tuple[list[int], int]:
    """Implement `Digester.verify_batch`.

    `digest_of` takes a header and a payload. The compiled loop calls it only for a MAC.
    """
    offset, invalid, lac = HEADER_BYTES + digest_bytes, [], -1
    bodies = chain(items_of(entries), repeat(None))
    for position, (entry_id, body) in enumerate(zip(entry_ids, bodies, strict=False)):
        if (
            isinstance(body, bytes)
            and len(body) >= offset
            and read_header(body)[:2] == (ledger_id, entry_id)
            and digest_of(body[:HEADER_BYTES], body[offset:]) == body[HEADER_BYTES:offset]
        ):
            lac = max(lac, read_header(body).lac)
        else:
            invalid.append(position)
    return invalid, lac


@loop
def unpack_batch[Kind: tuple[object, ...]](
    kind: type[Kind] | None, offset: int, entries: RawEntries
) -> list[Kind | bytes]:
    """Implement `Digester.unpack`, or `Digester.payloads` if `kind` is None. Raises ValueError."""
    found: list[Kind | bytes] = []
    for body in items_of(entries):
        if not isinstance(body, bytes) or not HEADER_BYTES <= offset <= len(body):
            raise ValueError("unpack_batch: expected verified entries")
        _, entry_id, lac, length = HEADER.unpack_from(body)
        payload = body[offset:]
        found.append(payload if kind is None else tuple.__new__(kind, (entry_id, payload, lac, length)))
    return found
