"""Reads the entries of `ledger write` and `log write` from standard input or from files."""

import os
import sys
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from bkctl.cli.confirm import note
from bkctl.cli.standard_input import STDIN, claim_stdin, is_script_on_stdin
from bkctl.errors import BadInputError
from bkctl.formats.frame import FRAME_BYTES_MAX
from bkctl.operations.ledgers.framing import EntrySplitter, Framing, LengthPrefixSplitter, LineSplitter
from bkctl.operations.ledgers.unterminated_lines import UnterminatedLines
from bkctl.runtime.advice import Command, quote
from bkctl.runtime.paths import is_directory

_ADD_BYTES = 128  # the maximum overhead of an add request


def how_to_write(words: Sequence[str], command: Command) -> str:
    """Return advice for a user who has passed the text or the file to write as arguments of `command`."""
    if os.path.isfile(words[0]):
        return (
            f"to write the lines of a file: {command} < {quote(words[0])}; whole files need --entry-per file"
        )
    return f"to write a line: echo {quote(' '.join(words)[:100])} | {command}"


@dataclass(frozen=True, slots=True)
class EntrySource:
    """Reads entries from stdin, split by `framing`, or from one file for each entry."""

    framing: Framing
    files: tuple[str, ...]  # `-` is stdin
    frame_bytes: int = FRAME_BYTES_MAX  # the largest frame that the bookies accept
    unterminated: UnterminatedLines = field(default_factory=UnterminatedLines)

    @property
    def entry_bytes_max(self) -> int:
        return self.frame_bytes - _ADD_BYTES

    async def batches(self) -> AsyncIterator[list[bytes]]:
        """Yield batches of payloads. Raises BadInputError for invalid framing or an oversized entry."""
        if self.framing is Framing.FILE:
            for name in self.files:
                yield [await self._read_stdin() if name == STDIN else self._read_entry(Path(name))]
            return
        cutter: EntrySplitter = LengthPrefixSplitter(self.entry_bytes_max)
        if self.framing is Framing.LINE:
            cutter = LineSplitter(self.entry_bytes_max, self.unterminated)
        async for chunk in self._chunks():
            if entries := cutter.feed(chunk):
                yield entries
        if entries := cutter.finish():
            yield entries

    def _chunks(self) -> AsyncIterator[bytes]:
        from bkctl.operations.ledgers.appender import read_chunks

        if sys.stdin.isatty():
            note(f"reading {'lines ' * (self.framing is Framing.LINE)}from the terminal until Ctrl-D")
        return read_chunks(sys.stdin.fileno())

    async def _read_stdin(self) -> bytes:
        payload = bytearray()
        async for chunk in self._chunks():
            payload += chunk
            self._check_size("stdin", len(payload))
        return bytes(payload)

    def check_input(self) -> None:
        """Check the input before a ledger is created. Raises BadInputError."""
        if self.files.count(STDIN) > 1:
            raise BadInputError("only one file can be -, because stdin can be read only once")
        if STDIN in self.files or not self.files:
            if is_script_on_stdin():
                raise BadInputError("stdin is the script itself; give the payloads with < FILE or a pipe")
            claim_stdin("the payloads")
        for path in (Path(name) for name in self.files if name != STDIN):
            try:
                size = path.stat().st_size
            except OSError as error:
                raise BadInputError(f"cannot read {path}: {error.strerror}") from error
            if is_directory(path) or not os.access(path, os.R_OK):
                raise BadInputError(
                    f"cannot read {path}: {'it is a directory' if is_directory(path) else 'denied'}"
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

    def _check_size(self, path: Path | str, size: int) -> None:
        if size > self.entry_bytes_max:
            raise BadInputError(
                f"{path} is larger than {self.entry_bytes_max} bytes, the maximum entry size; if the bookies"
                " accept larger frames, set --frame-bytes"
            )
