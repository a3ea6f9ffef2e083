"""The messages between a bookie and its index processes: a size, followed by a marshalled value.

Both ends run the same interpreter, and no other process has the pipes.
"""

import marshal
import os
from typing import Any

_SIZE_BYTES = 8
_READ_BYTES = 65536
_MARSHAL_VERSION = 2  # later versions track repeated objects, which is slower


def send(fd: int, value: Any) -> None:
    """Send a value of built-in types. Raises OSError."""
    body = marshal.dumps(value, _MARSHAL_VERSION)
    message = len(body).to_bytes(_SIZE_BYTES) + body
    sent = os.write(fd, message)
    while sent < len(message):
        sent += os.write(fd, memoryview(message)[sent:])


def receive(fd: int) -> Any:
    """Receive the only message in flight. Raises EOFError or OSError if the other process has exited."""
    head = _read(fd, _READ_BYTES)
    while len(head) < _SIZE_BYTES:
        head += _read(fd, _READ_BYTES)
    parts = [head[_SIZE_BYTES:]]
    missing = int.from_bytes(head[:_SIZE_BYTES]) - len(parts[0])
    while missing:
        parts.append(_read(fd, missing))
        missing -= len(parts[-1])
    return marshal.loads(b"".join(parts))


def _read(fd: int, bytes_max: int) -> bytes:
    if data := os.read(fd, bytes_max):
        return data
    raise EOFError
