"""Reads the entries of `ledger write` and `log write` from standard input or from files."""

import os
import sys
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path

from bkctl.errors import BadInputError
from bkctl.formats.frame import FRAME_BYTES_MAX
from bkctl.operations.ledgers.framing import EntrySplitter, Framing, LengthPrefixSplitter, LineSplitter
from bkctl.operations.ledgers.unterminated_lines import UnterminatedLines

_ADD_BYTES = 128  # the maximum overhead of an add request


@dataclass(frozen=True, slots=True)
class EntrySource:
    """Reads entries from stdin, split by `framing`, or from one file for each entry."""

    framing: Framing
    files: tuple[Path, ...]
    frame_bytes: int = FRAME_BYTES_MAX  # the largest frame that the bookies accept
    unterminated: UnterminatedLines = field(default_factory=UnterminatedLines)

    @property
    def entry_bytes_max(self) -> int:
        return self.frame_bytes - _ADD_BYTES

    async def batches(self) -> AsyncIterator[list[bytes]]:
        """Yield batches of payloads. Raises BadInputError for invalid framing or an oversized entry."""
        if self.framing is Framing.FILE:
            for path in self.files:
                yield [self._read_entry(path)]
            return
        from bkctl.operations.ledgers.appender import read_chunks

        cutter: EntrySplitter = LengthPrefixSplitter(self.entry_bytes_max)
        if self.framing is Framing.LINE:
            cutter = LineSplitter(self.entry_bytes_max, self.unterminated)
        async for chunk in read_chunks(sys.stdin.fileno()):
            if entries := cutter.feed(chunk):
                yield entries
        if entries := cutter.finish():
            yield entries

    def check_files(self) -> None:
        """Check the input files before a ledger is created. Raises BadInputError."""
        for path in self.files:
            try:
                size = path.stat().st_size
            except OSError as error:
                raise BadInputError(f"cannot read {path}: {error.strerror}") from error
            if path.is_dir() or not os.access(path, os.R_OK):
                raise BadInputError(
                    f"cannot read {path}: {'it is a directory' if path.is_dir() else 'denied'}"
                )
            self._check_size(path, size)

    def _read_entry(self, path: Path) -> bytes:
        try:
            with path.open("rb") as file:
                payload = file.read(self.entry_bytes_max + 1)
        except OSError as error:
            raise BadInputError(f"cannot read {path}: {error.strerror}") from error
        self._check_size(path, len(payload))
        return payload

    def _check_size(self, path: Path, size: int) -> None:
        if size > self.entry_bytes_max:
            raise BadInputError(
                f"{path} is larger than {self.entry_bytes_max} bytes, the maximum entry size; if the bookies"
                " accept larger frames, set --frame-bytes"
            )
