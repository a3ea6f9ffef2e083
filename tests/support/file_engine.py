"""A substitute for RocksDB, because opening a real database costs more than the rest of a bookie's start."""

import pickle
import struct
from collections.abc import Sequence
from itertools import chain
from pathlib import Path
from typing import Any


class FileEngine:
    """Implements `Engine` with a dictionary, and a log of its changes in the database's directory.

    An index therefore follows its volume if a test copies, swaps or deletes that.
    """

    def __init__(self, path: Path) -> None:
        self.sequence = 0
        self._values: dict[bytes, bytes] = {}
        path.mkdir(exist_ok=True)
        self._log = (path / "CURRENT").open("a+b")  # a bookie recognizes an index by this file
        self._log.seek(0)
        while self._log.peek(1):
            self._apply(pickle.load(self._log))

    def is_read_only(self) -> bool:
        return False

    def estimate_keys(self) -> int:
        return len(self._values)

    def has_range_deletions(self) -> bool:
        return False

    def close(self) -> None:
        self._log.close()
        del self._values  # later reads must fail, as they do in RocksDB

    def get(self, keys: list[bytes]) -> list[bytes | None]:
        return [*map(self._values.get, keys)]

    def last_key(self, first: bytes, end: bytes) -> bytes | None:
        return max(self._keys(first, end), default=None)

    def scan(
        self, first: bytes, end: bytes | None, count_max: int
    ) -> tuple[list[tuple[bytes, bytes]], bytes | None]:
        keys = self._keys(first, end)
        return [(key, self._values[key]) for key in keys[:count_max]], min(keys[count_max:], default=None)

    def scan_keys(self, first: bytes, end: bytes | None, count_max: int) -> tuple[bytes, bytes | None]:
        pairs, following = self.scan(first, end, count_max)
        return b"".join(key for key, _ in pairs), following

    def scan_packed(self, first: bytes, end: bytes | None, count_max: int) -> bytes:
        return b"".join(chain.from_iterable(self.scan(first, end, count_max)[0]))

    def scan_ranges(self, ranges: Sequence[tuple[bytes, bytes, int]]) -> list[bytes]:
        return [self.scan_packed(*each) for each in ranges]

    def put(self, key: bytes, value: bytes) -> None:
        self.write([("put", key, value)])

    def delete(self, key: bytes) -> None:
        self.write([("delete", key)])

    def put_packed(self, records: bytes, key_bytes: int, value_bytes: int) -> None:
        self.write([("put", *pair) for pair in struct.iter_unpack(f"{key_bytes}s{value_bytes}s", records)])

    def write(self, operations: Sequence[Any]) -> None:
        pickle.dump(operations, self._log)
        self._log.flush()
        self._apply(operations)

    def sync(self) -> None:
        """Do nothing, because every change is already in the file."""

    def _apply(self, operations: Sequence[Any]) -> None:
        self.sequence += len(operations)
        for operation in operations:
            match operation:
                case "put", key, value:
                    self._values[key] = value
                case "delete", key:
                    self._values.pop(key, None)
                case "delete_range", first, end:
                    for key in self._keys(first, end):
                        del self._values[key]

    def _keys(self, first: bytes, end: bytes | None) -> list[bytes]:
        return sorted(key for key in self._values if first <= key and (end is None or key < end))
