"""Formats a payload as lines of text, indented JSON or a hex dump. Control characters are escaped."""

import json
import re
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import overload

from rich.cells import chop_cells

from bkctl.runtime.text import format_bytes, one_line

FORMS = ("text", "json", "hex")
TEXT_BYTES_MAX = 128 * 1024  # of a larger payload, only the hex dump shows the rest

_JSON_BYTES_MAX = 1 << 20
_LINES_MAX = 5_000
_DEPTH_MAX = 20  # deeper levels are not indented further
_JSON_TOKEN = re.compile(r'"(?:[^"\\]|\\.)*+"|\{\s*\}|\[\s*\]|[{}\[\],:]|[^\s{}\[\],:"]+')
_PRINTABLE = bytes(byte if 32 <= byte < 127 else ord(".") for byte in range(256))


def best_form(payload: bytes) -> str:
    """Return the most readable of `FORMS` for a payload."""
    if payload.lstrip()[:1] in (b"{", b"[") and _is_json(payload):
        return "json"
    try:
        payload.decode()
    except UnicodeDecodeError:
        return "hex"
    return "text"


def payload_lines(payload: bytes, form: str, width: int) -> Sequence[str]:
    """Return the lines of a payload in one of `FORMS`. What is not valid JSON is shown as text."""
    if form == "hex":
        return _HexDump(payload, width)
    notes = []
    if form == "json" and _is_json(payload):
        lines = _json_lines(payload.decode())
    else:
        if form == "json":
            notes.append("(not JSON, or too large to indent)")
        lines = iter(payload[:TEXT_BYTES_MAX].decode(errors="backslashreplace").split("\n"))
    pieces = (piece for line in lines for piece in chop_cells(one_line(line), max(width, 2)) or [""])
    shown = list(islice(pieces, _LINES_MAX + 1))
    is_whole = len(shown) <= _LINES_MAX and (len(payload) <= TEXT_BYTES_MAX or (form == "json" and not notes))
    ending = [] if is_whole else [f"… the hex dump shows all {format_bytes(len(payload))}"]
    return [*notes, *shown[:_LINES_MAX], *ending]


def _is_json(payload: bytes) -> bool:
    if len(payload) > _JSON_BYTES_MAX:
        return False
    try:
        json.loads(payload.decode(), parse_int=str, parse_float=str)
    except ValueError, RecursionError:
        return False
    return True


def _json_lines(text: str) -> Iterator[str]:
    """Indent valid JSON. Its tokens are kept, because parsing would round numbers and drop repeated keys."""
    depth, line = 0, ""
    for token in map(re.Match.group, _JSON_TOKEN.finditer(text)):
        if token in ("}", "]"):
            yield line
            depth, line = depth - 1, ""
        line = (line or "  " * min(depth, _DEPTH_MAX)) + (": " if token == ":" else token)
        if token in ("{", "[", ","):
            yield line
            depth, line = depth + (token != ","), ""
    yield line


class _HexDump(Sequence[str]):
    """Computes each line when it is indexed, so that any size of payload costs the same."""

    def __init__(self, payload: bytes, width: int) -> None:
        self._payload = payload
        self._per_line = next((count for count in (32, 16, 8) if 11 + 4 * count <= width), 4)

    def __len__(self) -> int:
        return -(-len(self._payload) // self._per_line)

    @overload
    def __getitem__(self, index: int) -> str: ...
    @overload
    def __getitem__(self, index: slice) -> Sequence[str]: ...
    def __getitem__(self, index: int | slice) -> str | Sequence[str]:
        if isinstance(index, slice):
            return [self[each] for each in range(len(self))[index]]
        offset = range(len(self))[index] * self._per_line
        piece = self._payload[offset : offset + self._per_line]
        return f"{offset:08x}  {piece.hex(' '):<{3 * self._per_line}} {piece.translate(_PRINTABLE).decode()}"
