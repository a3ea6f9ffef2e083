"""The file format of `bkctl top --record`: a header line, followed by one JSON snapshot per line.

    {"apiVersion":"bkctl/v1","kind":"TopRecording"}
    {"taken_ms":…,"bookies":[…],…}

Each line is written and flushed as a whole. The reader ignores an incomplete last line, which a killed
recorder may leave, and accepts a complete last line without a newline.
"""

import codecs
import json
import os
import shutil
import tempfile
from array import array
from pathlib import Path
from typing import Any, BinaryIO

from bkctl.errors import BadInputError, CorruptDataError
from bkctl.formats.bounded_json import parse_json
from bkctl.monitoring.serialization import from_document, to_document
from bkctl.monitoring.snapshot import Snapshot
from bkctl.runtime.files import open_private

LINE_BYTES_MAX = 64 * 1024 * 1024
SNAPSHOTS_MAX = 1_000_000

_HEADER = {"apiVersion": "bkctl/v1", "kind": "TopRecording"}
_encode = json.JSONEncoder(separators=(",", ":")).encode


class Recorder:
    """Writes snapshots to a new file. Raises BadInputError if the file exists, or OSError."""

    def __init__(self, path: Path) -> None:
        self.path = path
        try:
            self._file = open(path, "x", encoding="utf-8", opener=open_private)  # noqa: SIM115  # until `close`
        except FileExistsError:
            raise BadInputError(f"{path} exists; specify a new file, or remove it") from None
        self._write(_HEADER)

    def record(self, snapshot: Snapshot) -> None:
        self._write(to_document(snapshot))

    def close(self) -> None:
        self._file.close()

    def _write(self, document: Any) -> None:
        self._file.write(_encode(document) + "\n")
        self._file.flush()


def _opened(path: Path) -> BinaryIO:
    """Open a recording, and convert it to UTF-8 if an editor has saved it as UTF-16."""
    file = path.open("rb")
    if file.read(2) not in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE):
        file.seek(0)
        return file
    file.seek(0)
    converted = tempfile.TemporaryFile()  # noqa: SIM115  # stays open as long as the recording
    try:
        with file:
            shutil.copyfileobj(codecs.getreader("utf-16")(file), codecs.getwriter("utf-8")(converted))
    except UnicodeError as error:
        converted.close()
        raise BadInputError(f"{path} is not a recording of 'top --record': {error}") from None
    converted.seek(0)
    return converted


def _is_json(line: bytes) -> bool:
    try:
        parse_json(line)
    except ValueError:
        return False
    return True


class Recording:
    """Provides random access to the snapshots in a file, and loads only one at a time.

    Raises BadInputError if the file is not a recording or contains no snapshot.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self._file = _opened(path)
        self._offsets = array("q")
        try:
            self._index()
        except BaseException:
            self._file.close()
            raise

    def __len__(self) -> int:
        return len(self._offsets)

    def snapshot(self, index: int) -> Snapshot:
        """Load the snapshot at `index`. Raises CorruptDataError if its line is corrupt."""
        self._file.seek(self._offsets[index])
        try:
            return from_document(Snapshot, parse_json(self._file.readline()))
        except (ValueError, OverflowError, CorruptDataError) as error:
            raise CorruptDataError(f"{self.path}, snapshot {index + 1}: {error}") from error

    def close(self) -> None:
        self._file.close()

    def _index(self) -> None:
        header = self._file.readline(1024)
        try:
            kind = parse_json(header)["kind"]
        except ValueError, TypeError, KeyError:
            kind = None
        if kind != _HEADER["kind"]:
            raise BadInputError(f"{self.path} is not a recording of 'top --record'")
        size = os.fstat(self._file.fileno()).st_size
        offset = self._file.tell()
        while offset < size and len(self._offsets) < SNAPSHOTS_MAX:
            line = self._file.readline(LINE_BYTES_MAX)
            if not line.endswith(b"\n"):
                if len(line) == LINE_BYTES_MAX:
                    raise BadInputError(f"{self.path}: a line is longer than {LINE_BYTES_MAX} bytes")
                if not _is_json(line):
                    break  # the recorder was killed here
            if not line.isspace():
                self._offsets.append(offset)
            offset += len(line)
        if not self._offsets:
            raise BadInputError(f"{self.path} has no snapshot")
