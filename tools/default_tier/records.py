"""Stores one measurement for each test, in one append-only file for each worker."""

import marshal
import os
import zlib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

DIRECTORY = Path(".cache/default-tier")


class Records(Mapping[str, Any]):
    """The measurements of one kind, by test. They stay compressed, because all branches need gigabytes."""

    def __init__(self, kind: str) -> None:
        self._directory = DIRECTORY / kind
        self._directory.mkdir(parents=True, exist_ok=True)
        self._compressed: dict[str, bytes] = {}
        for path in self._directory.iterdir():
            with path.open("rb") as log, suppress(EOFError):  # a kill may also truncate the last record
                while True:
                    test, value = marshal.load(log)
                    self._compressed[test] = value

    def append(self, test: str, value: Any) -> None:
        """Store a measurement, which later instances will see."""
        with (self._directory / str(os.getpid())).open("ab") as log:
            marshal.dump((test, zlib.compress(marshal.dumps(value), 1)), log)

    def __getitem__(self, test: str) -> Any:
        return marshal.loads(zlib.decompress(self._compressed[test]))

    def __iter__(self) -> Iterator[str]:
        return iter(self._compressed)

    def __len__(self) -> int:
        return len(self._compressed)
