"""Splits a byte stream into entries and joins them again, for `ledger write` and `ledger read --raw`.

    line   Each payload is followed by a newline, which is not part of the entry. Text after the last newline
           is also an entry. A line that is too long becomes several entries (see `unterminated_lines`).
    len    Each payload follows its length (4 bytes, big-endian), and may contain any bytes.
    none   Payloads are concatenated. This is only an output format.

This module does no I/O. It leaves the work for each entry to Python's built-in functions where possible.
"""

import enum
from collections.abc import Sequence
from itertools import chain
from struct import Struct
from typing import TYPE_CHECKING, Protocol

from bkctl.errors import BadInputError

if TYPE_CHECKING:
    from bkctl.operations.ledgers.unterminated_lines import UnterminatedLines

_LENGTH = Struct(">I")


class Framing(enum.StrEnum):
    """The ways in which entries are delimited."""

    LINE = "line"
    LEN = "len"
    NONE = "none"
    FILE = "file"  # each file is one entry; only an input format


class EntrySplitter(Protocol):
    """Splits a stream into entries. `feed` and `finish` raise BadInputError for invalid input."""

    def feed(self, chunk: bytes) -> list[bytes]:
        """Return the entries that `chunk` completes."""
        ...

    def finish(self) -> list[bytes]:
        """Return the remaining entries at the end of the stream."""
        ...


class LineSplitter:
    """Splits a stream at newlines, and adds the entries that no newline follows to `unended`."""

    def __init__(self, entry_bytes_max: int, unended: "UnterminatedLines") -> None:
        self._entry_bytes_max = entry_bytes_max
        self._unended = unended
        self._entries = 0
        self._parts: list[bytes] = []  # the pieces of the incomplete line
        self._part_bytes = 0

    def feed(self, chunk: bytes) -> list[bytes]:
        lines = chunk.split(b"\n")
        if len(lines) > 1:
            lines[0] = b"".join([*self._parts, lines[0]])
            self._parts, self._part_bytes = [], 0
        rest = lines.pop()
        if rest:
            self._parts.append(rest)
            self._part_bytes += len(rest)
        if lines and max(map(len, lines)) > self._entry_bytes_max:
            whole, lines = lines, []
            for line in whole:
                lines += self._pieces(line, len(lines))
        if self._part_bytes > self._entry_bytes_max:
            *pieces, rest = self._pieces(b"".join(self._parts), len(lines))
            lines += pieces
            self._parts, self._part_bytes = [rest], len(rest)
        self._entries += len(lines)
        return lines

    def finish(self) -> list[bytes]:
        if not self._parts:
            return []
        self._unended.add(self._entries)
        return [b"".join(self._parts)]

    def _pieces(self, line: bytes, before: int) -> list[bytes]:
        """Split a long line into entries. `before` is the number of earlier entries in this chunk."""
        size = self._entry_bytes_max
        pieces = [line[start : start + size] for start in range(0, len(line), size)] or [line]
        self._unended.add(self._entries + before, len(pieces) - 1)
        return pieces


class LengthPrefixSplitter:
    """Splits a stream of length-prefixed payloads."""

    def __init__(self, entry_bytes_max: int) -> None:
        self._entry_bytes_max = entry_bytes_max
        self._rest = bytearray()

    def feed(self, chunk: bytes) -> list[bytes]:
        buffer = self._rest
        buffer += chunk
        entries = []
        start, end = 0, len(buffer)
        while end - start >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(buffer, start)
            if length > self._entry_bytes_max:
                raise BadInputError(
                    f"a frame announces {length} bytes; an entry holds at most {self._entry_bytes_max}. "
                    "Is the input framed by 4-byte big-endian lengths?"
                )
            if end - start - _LENGTH.size < length:
                break
            start += _LENGTH.size
            entries.append(bytes(buffer[start : start + length]))
            start += length
        del buffer[:start]
        return entries

    def finish(self) -> list[bytes]:
        if self._rest:
            raise BadInputError(
                f"the input ends within a frame, {len(self._rest)} bytes after the last complete one"
            )
        return []


def frame_lines(payloads: Sequence[bytes], first: int, unended: "UnterminatedLines") -> bytes:
    """Join the entries from id `first` on as lines, with no newline after those in `unended`."""
    if not unended.any_of(first, first + len(payloads) - 1):
        return frame_entries(payloads, Framing.LINE)
    ends = [b"" if entry_id in unended else b"\n" for entry_id in range(first, first + len(payloads))]
    return b"".join(chain.from_iterable(zip(payloads, ends, strict=True)))


def frame_entries(payloads: Sequence[bytes], framing: Framing) -> bytes:
    """Join payloads in the format that the splitters read."""
    if framing is Framing.LINE:
        return b"\n".join([*payloads, b""])
    if framing is Framing.LEN:
        parts = [b""] * (2 * len(payloads))
        parts[::2] = map(_LENGTH.pack, map(len, payloads))
        parts[1::2] = payloads
        return b"".join(parts)
    assert framing is Framing.NONE, framing
    return b"".join(payloads)
