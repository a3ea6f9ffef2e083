"""Parses the frames of ZooKeeper's client protocol for proxies. A frame includes its length prefix."""

import asyncio
import io
from collections.abc import Callable, Sequence
from typing import NamedTuple

_GET, _LIST, _MULTI, _MULTI_READ = 4, 8, 14, 22
_FAILED = -1  # replaces the operation code, also in the header that ends a transaction
_WITH_PATH = {
    1: "create", 15: "create", 2: "delete", 3: "exists", _GET: "get", 5: "set", _LIST: "list", 12: "list",
    9: "sync", 13: "check",
}  # fmt: skip
_WITHOUT_PATH = {11: "ping", -11: "close"}
_REQUEST_BODY, _RESPONSE_BODY = 12, 20
_PART_HEADER_BYTES, _STAT_BYTES, _STAT_DATA_LENGTH = 9, 68, 52


class Request(NamedTuple):
    """A parsed request. A transaction is represented by its first operation."""

    operation: str
    path: str


async def read_frame(reader: asyncio.StreamReader) -> bytes:
    """Read a frame. Raises IncompleteReadError if the connection has ended."""
    head = await reader.readexactly(4)
    return head + await reader.readexactly(int.from_bytes(head))


def xid_of(frame: bytes) -> int:
    """Return the id that a request shares with its response."""
    return _integer(frame, 4)


def is_transaction(request: bytes) -> bool:
    return _integer(request, 8) in (_MULTI, _MULTI_READ)


def has_failed(response: bytes, of_transaction: bool = False) -> bool:
    return bool(_integer(response, 16)) or (of_transaction and _integer(response, _RESPONSE_BODY) == _FAILED)


def parse_request(request: bytes) -> Request:
    body = io.BytesIO(request[_REQUEST_BODY:])
    code = _integer(body.read(_PART_HEADER_BYTES)) if is_transaction(request) else _integer(request, 8)
    if code in _WITH_PATH:
        return Request(_WITH_PATH[code], _read_buffer(body).decode())
    return Request(_WITHOUT_PATH.get(code, str(code)), "")


def replace_data(request: bytes, response: bytes, replace: Callable[[str, bytes], bytes]) -> bytes:
    """Return a response in which the data of each node, unless it is empty, is `replace(path, data)`."""
    if has_failed(response) or not (paths := _read_paths(request)):
        return response
    body, parts = io.BytesIO(response[_RESPONSE_BODY:]), [response[4:_RESPONSE_BODY]]
    for path in paths:
        code = _GET
        if is_transaction(request):
            parts.append(header := body.read(_PART_HEADER_BYTES))
            code = _integer(header)
        number = body.read(4)  # the size of the data, the number of children, or an error code
        if code == _GET:
            data, stat = body.read(max(0, _integer(number))), bytearray(body.read(_STAT_BYTES))
            if data:
                data = replace(path, data)
                number = stat[_STAT_DATA_LENGTH : _STAT_DATA_LENGTH + 4] = len(data).to_bytes(4)
            parts += [number, data, stat]
        elif code == _LIST:
            parts += [number, *(_with_length(_read_buffer(body)) for _ in range(_integer(number)))]
        else:
            parts.append(number)
    return _with_length(b"".join(parts) + body.read())


def _read_paths(request: bytes) -> Sequence[str]:
    """Return the paths of a request whose response can contain data."""
    code, body, paths = _integer(request, 8), io.BytesIO(request[_REQUEST_BODY:]), []
    if code == _GET:
        return [_read_buffer(body).decode()]
    while code == _MULTI_READ and _integer(body.read(_PART_HEADER_BYTES)) in (_GET, _LIST):
        paths.append(_read_buffer(body).decode())
        body.read(1)  # whether to watch
    return paths


def _integer(data: bytes, offset: int = 0) -> int:
    return int.from_bytes(data[offset : offset + 4], signed=True)


def _read_buffer(body: io.BytesIO) -> bytes:
    return body.read(_integer(body.read(4)))


def _with_length(data: bytes) -> bytes:
    return len(data).to_bytes(4) + data
