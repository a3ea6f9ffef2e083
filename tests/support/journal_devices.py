"""Records and failing devices for the tests of the compiled journal."""

import os
from pathlib import Path
from typing import Any

from bkctl.storage.fs import NativeFs


def record(entry_id: int, size: int = 100) -> bytes:
    body = b"".join(number.to_bytes(8) for number in (7, entry_id, 0, 0)) + bytes([entry_id % 256]) * size
    return len(body).to_bytes(4) + body


class Device(NativeFs):
    """The journal's files are this device. Only its groups are written there."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.fd = -1

    def open(self, path: Path, flags: int) -> int:
        self.fd = super().open(Path(self.name), os.O_RDWR)
        return self.fd

    def write(self, fd: int, data: Any, offset: int) -> None: ...

    def fsync(self, fd: int) -> None: ...

    def allocate(self, fd: int, offset: int, size_bytes: int) -> None: ...
