"""Reads and writes ledger archives, which are tar files so that common tools can read them.

    bkctl-ledgers.json           {"format": "bkctl-ledgers-1"}
    42/metadata                  a closed ledger, in the format of upstream's `ledgermetadata -dumptofile`
    42/entries/0-4095            payloads, each after its length (4 bytes, big-endian), which is the input
                                 format of `ledger write --entry-per len`
    42/entries/4096-5000         and so on, up to the last entry
    43/metadata
    bkctl-ledgers-end.json       {"ledgers": 2}

The metadata of a ledger that was still open ends at its LAC, and has the custom metadata `bkctl.snapshot`.

The comment in each member's pax header is the SHA-256 of its content. An incomplete archive is named
FILE.part, and the next writer resumes it after its last complete member.
"""

import hashlib
import io
import json
import os
import re
import tarfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import BinaryIO, NamedTuple, cast

from bkctl.errors import BadInputError, ConflictError, CorruptDataError
from bkctl.formats import ledger_metadata, plain_tar
from bkctl.formats.bounded_json import parse_json
from bkctl.formats.frame import RESPONSE_BYTES_MAX
from bkctl.operations.files import FilePath, path_or_stream
from bkctl.operations.ledgers.framing import Framing, frame_entries
from bkctl.runtime.paths import path_exists
from bkctl.types import INVALID_ENTRY_ID, EntryId, LedgerId, LedgerMetadata

SNAPSHOT_KEY = "bkctl.snapshot"

_HEAD, _FORMAT = "bkctl-ledgers.json", "bkctl-ledgers-1"
_END = "bkctl-ledgers-end.json"  # needed because tarfile treats a corrupt header as the end of the archive
_CHECKSUM = "comment"  # the only standard pax keyword for arbitrary data
_METADATA = re.compile(r"([0-9]{1,19})/metadata")
_ENTRIES = re.compile(r"([0-9]{1,19})/entries/([0-9]{1,19})-([0-9]{1,19})")
_ENTRIES_BYTES_MAX = RESPONSE_BYTES_MAX + (5 << 20)  # a batch and the largest entry that a client can read
_OTHER_BYTES_MAX = 16 << 20
_HEAD_BYTES_MAX = 4096
_MEMBER_ENTRIES_MAX = 100_000  # ten times what an export writes
_LENGTH_BYTES = 4
_ID_MAX = (1 << 63) - 1
_ARCHIVE_PREFIX = b"././@PaxHeader\0"  # the first bytes of every archive that this module writes


class ArchivedLedger(NamedTuple):
    """Describes a ledger in an archive. `next_entry_id` is the first entry that the archive lacks so far."""

    ledger_id: LedgerId
    metadata: LedgerMetadata
    next_entry_id: EntryId

    @property
    def complete(self) -> bool:
        return self.next_entry_id > self.metadata.last_entry_id

    @property
    def is_snapshot(self) -> bool:
        """Whether the ledger was still open, so that it may have received more entries."""
        return SNAPSHOT_KEY in self.metadata.custom_metadata

    def is_copy_of(self, other: LedgerMetadata) -> bool:
        """Return whether `other` can be this ledger or an import of it, apart from its end."""
        return _origin(self.metadata) == _origin(other)

    def has_end_of(self, other: LedgerMetadata) -> bool:
        own = self.metadata
        return other.closed and (other.last_entry_id, other.length) == (own.last_entry_id, own.length)


def _origin(metadata: LedgerMetadata) -> tuple[object, ...]:
    custom = {key: value for key, value in metadata.custom_metadata.items() if not key.startswith("bkctl.")}
    return metadata.password or b"", metadata.ctime_ms, custom


class _Pipe:
    """Wraps a stream that may not be seekable, and counts its position for tarfile."""

    def __init__(self, stream: BinaryIO) -> None:
        self._stream = stream
        self._position = 0

    def tell(self) -> int:
        return self._position

    def write(self, data: bytes) -> int:
        self._stream.write(data)
        self._position += len(data)
        return len(data)


class ArchiveWriter:
    """Writes an archive to a new file or to a stream."""

    def __init__(self, destination: FilePath | BinaryIO) -> None:
        """Start or resume the archive. Raises ConflictError if the file exists, or BadInputError."""
        target = path_or_stream(destination)
        self._path = target if isinstance(target, Path) else None
        self.existing: dict[LedgerId, ArchivedLedger] = {}  # the ledgers that an interrupted export wrote
        if isinstance(target, Path):
            if path_exists(target):
                raise ConflictError(f"{target} exists; name a new file")
            self._file = self._open(target.with_name(f"{target.name}.part"))
            self._tar = tarfile.TarFile(fileobj=self._file, mode="w")
        else:
            self._tar = tarfile.TarFile(fileobj=cast(BinaryIO, _Pipe(target)), mode="w")
        self._count = len(self.existing)
        if not self.existing:
            self._add(_HEAD, json.dumps({"format": _FORMAT}).encode() + b"\n")

    def _open(self, part: Path) -> BinaryIO:
        """Open the partial file, and truncate it after its last complete member."""
        try:
            file = os.fdopen(os.open(part, os.O_RDWR | os.O_CREAT, 0o600), "r+b")
        except OSError as error:
            raise BadInputError(f"cannot write {part}: {error.strerror}") from error
        whole = 0
        if not _ARCHIVE_PREFIX.startswith(file.read(len(_ARCHIVE_PREFIX))):
            file.close()
            raise BadInputError(f"{part} is not a partial ledger archive; delete it")
        file.seek(0)
        for found, end in _complete_members(file):
            self.existing[found.ledger_id], whole = found, end
        file.truncate(whole)
        file.seek(whole)
        return file

    def begin(self, ledger_id: LedgerId, metadata: LedgerMetadata) -> None:
        self._add(f"{ledger_id}/metadata", ledger_metadata.encode(metadata))
        self._count += 1

    def add(self, ledger_id: LedgerId, first: EntryId, payloads: Sequence[bytes]) -> None:
        self._add(
            f"{ledger_id}/entries/{first}-{first + len(payloads) - 1}", frame_entries(payloads, Framing.LEN)
        )

    def _add(self, name: str, data: bytes) -> None:
        member = tarfile.TarInfo(name)
        member.size, member.mode, member.mtime = len(data), 0o600, int(time.time())
        member.pax_headers = {_CHECKSUM: hashlib.sha256(data).hexdigest()}
        self._tar.addfile(member, io.BytesIO(data))

    def finish(self) -> None:
        """Write the end marker, sync the file, and give it its final name."""
        self._add(_END, _end_marker(self._count))
        self._tar.close()
        if self._path is not None:
            self._file.flush()
            os.fsync(self._file.fileno())
            self._file.close()
            os.replace(self._path.with_name(f"{self._path.name}.part"), self._path)

    def leave(self) -> None:
        """Close the partial file, which stays so that the export can be resumed."""
        if self._path is not None:
            self._file.close()


def _complete_members(file: BinaryIO) -> Iterator[tuple[ArchivedLedger, int]]:
    """Yield, for each complete member, the state of its ledger and the offset at which the member ends."""
    state: ArchivedLedger | None = None
    with suppress(CorruptDataError):
        while True:
            name, data = _next_member(file)
            if name == _END:
                return
            if name != _HEAD:
                state = _advance(state, name, data)
                yield state, file.tell()


def read_archive(source: FilePath | BinaryIO) -> Iterator[tuple[ArchivedLedger, list[bytes]]]:
    """Yield each ledger, first with no payloads and then with each batch of them.

    Raises BadInputError if the file cannot be opened, and CorruptDataError if it is incomplete or corrupt.
    """
    with ExitStack() as stack:
        if isinstance(source, str | os.PathLike):
            name = os.fspath(source)
            try:
                file: BinaryIO = stack.enter_context(open(name, "rb"))
            except OSError as error:
                raise BadInputError(f"cannot read {name}: {error.strerror}") from error
        else:
            name, file = "-", source
        try:
            yield from _read_ledgers(file)
        except CorruptDataError as error:
            raise CorruptDataError(f"{name}: {error}") from error


def _read_ledgers(file: BinaryIO) -> Iterator[tuple[ArchivedLedger, list[bytes]]]:
    _check_head(*_next_member(file))
    state: ArchivedLedger | None = None
    count = 0
    while True:
        name, data = _next_member(file)
        if name == _END and (state is None or state.complete):
            if data != _end_marker(count):
                raise CorruptDataError("a ledger is missing from the archive")
            file.read(tarfile.RECORDSIZE * 2)  # consume the padding, or the writer of a pipe fails
            return
        before, state = state, _advance(state, name, data)
        if before is None or state.next_entry_id == INVALID_ENTRY_ID + 1:
            count += 1
            yield state, []
        else:
            yield state, _split_payloads(name, data, state.next_entry_id - before.next_entry_id)


def _end_marker(ledger_count: int) -> bytes:
    return json.dumps({"ledgers": ledger_count}).encode() + b"\n"


def _check_head(name: str, data: bytes) -> None:
    try:
        found = parse_json(data)["format"] if name == _HEAD and len(data) <= _HEAD_BYTES_MAX else None
    except ValueError, KeyError, TypeError:
        found = None
    if found != _FORMAT:
        raise CorruptDataError("not a ledger archive, or in a format that this version cannot read")


def _next_member(file: BinaryIO) -> tuple[str, bytes]:
    """Return the name and content of the next member. Raises CorruptDataError if its checksum differs."""
    name, size, pax = plain_tar.read_member(file.read)
    limit = _ENTRIES_BYTES_MAX if _ENTRIES.fullmatch(name) else _OTHER_BYTES_MAX
    if size > limit:
        raise CorruptDataError(f"{name[:100]!r} claims {size} bytes; the limit is {limit}")
    data = plain_tar.read_content(file.read, size)
    if hashlib.sha256(data).hexdigest().encode() != pax.get(_CHECKSUM.encode()):
        raise CorruptDataError(f"{name[:100]!r}: checksum mismatch")
    return name, data


def _advance(state: ArchivedLedger | None, name: str, data: bytes) -> ArchivedLedger:
    """Return the state after this member. Raises CorruptDataError if the member is out of order."""
    if found := _METADATA.fullmatch(name):
        if (state is None or state.complete) and int(found[1]) <= _ID_MAX:
            metadata = ledger_metadata.decode(data)
            if metadata.closed:
                return ArchivedLedger(LedgerId(int(found[1])), metadata, EntryId(INVALID_ENTRY_ID + 1))
    elif (found := _ENTRIES.fullmatch(name)) and state is not None:
        ledger_id, first, last = map(int, found.groups())
        follows = (ledger_id, first) == (state.ledger_id, state.next_entry_id)
        if follows and first <= last <= state.metadata.last_entry_id:
            return state._replace(next_entry_id=EntryId(last + 1))
    raise CorruptDataError(f"{name[:100]!r} is out of order")


def _split_payloads(name: str, data: bytes, count: int) -> list[bytes]:
    """Split a member into the `count` entries that its name announces. Raises CorruptDataError."""
    if count > _MEMBER_ENTRIES_MAX:
        raise CorruptDataError(f"{name!r} claims {count} entries; the limit is {_MEMBER_ENTRIES_MAX}")
    payloads: list[bytes] = []
    end = 0
    while end < len(data) and len(payloads) < count:
        start = end + _LENGTH_BYTES
        end = start + int.from_bytes(data[end:start], "big")
        payloads.append(data[start:end])
    if (len(payloads), end) != (count, len(data)):
        raise CorruptDataError(f"{name!r} does not consist of {count} entries")
    return payloads
