"""Lists and classifies every file in a bookie's directories.

Source: upstream BookieShell's listfilesondisc, which mistakes RocksDB's logs for entry logs.
"""

import enum
import os
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from bkctl.errors import CorruptDataError
from bkctl.formats import bookie_history, entry_log, journal, scrub_state, small_files
from bkctl.formats.directory_label import LABEL_NAME
from bkctl.formats.directory_record import RECORD_NAME
from bkctl.formats.journal import GUARD_NAME
from bkctl.offline.cookies import VERSION_NAME
from bkctl.offline.directories import BookieDirectories
from bkctl.storage.sparse import space_of


class FileType(enum.StrEnum):
    """The purpose of a file in a bookie's directory."""

    JOURNAL = "journal"
    ENTRYLOG = "entrylog"
    INDEX = "index"
    COOKIE = "cookie"
    MARK = "mark"  # lastMark or lastId
    STATUS = "status"
    OTHER = "other"


@dataclass(frozen=True, slots=True)
class BookieFile:
    """One file of a bookie. `file_id` is the journal, entry log or ledger id in its name, if any.

    The size of an entry log excludes its holes.
    """

    path: Path
    type: FileType
    size_bytes: int
    file_id: int | None


_DATABASES = re.compile(r"metadata-cache|(ledgers|locations)(\.(TEMP|PREV|BACKUP)-.*)?")
_MARK = re.compile(r"lastMark(\.\d+)?(\.BACKUP-.*)?")
_COMPACTION = re.compile(r"([0-9a-f]{1,8})\.log(\.compacting|\.[0-9a-f]{1,8}\.compacted)")
_INDEX_FILE = re.compile(r"[0-9a-f]{1,2}/[0-9a-f]{1,2}/([0-9a-f]{1,16})\.idx(?:\.rloc)?")
_STATUS_NAMES = (
    small_files.BOOKIE_STATUS_NAME,
    "DIRTY",
    scrub_state.NAME,
    LABEL_NAME,
    RECORD_NAME,
    GUARD_NAME,
    *bookie_history.NAMES,
)


def bookie_files(directories: BookieDirectories) -> Iterator[BookieFile]:
    """Yield each directory's files, sorted by name, skipping those deleted meanwhile. Raises OSError."""
    for directory in directories.all_directories():
        for path in _files_below(directory):
            relative = path.relative_to(directory).as_posix()
            try:
                status = path.lstat()
            except FileNotFoundError:
                continue
            file_type, file_id = _type_and_id(relative)
            size_bytes = space_of(status) if file_type is FileType.ENTRYLOG else status.st_size
            yield BookieFile(path, file_type, size_bytes, file_id)


def _type_and_id(relative: str) -> tuple[FileType, int | None]:
    """Derive a file's type and id from its path relative to `current`."""
    top, _, below = relative.partition("/")
    if below:
        match = _INDEX_FILE.fullmatch(relative)
        if match:
            return FileType.INDEX, int(match[1], 16)
        return FileType.INDEX if _DATABASES.fullmatch(top) else FileType.OTHER, None
    try:
        journal_id = journal.parse_file_name(top)
    except CorruptDataError:
        return FileType.OTHER, None
    if journal_id is not None:
        return FileType.JOURNAL, journal_id
    log_id = entry_log.parse_file_name(top)
    if log_id is None and (match := _COMPACTION.fullmatch(top)):
        log_id = int(match[1], 16)
    if log_id is not None:
        return FileType.ENTRYLOG, log_id
    if top == VERSION_NAME:
        return FileType.COOKIE, None
    if _MARK.fullmatch(top) or top == small_files.LAST_ID_NAME:
        return FileType.MARK, None
    return FileType.STATUS if top in _STATUS_NAMES else FileType.OTHER, None


def _files_below(directory: Path) -> Iterator[Path]:
    """Yield all files below `directory`, without following symbolic links."""
    try:
        with os.scandir(directory) as found:
            entries = sorted(found, key=lambda entry: entry.name)
    except FileNotFoundError:
        return
    for entry in entries:
        if entry.name == small_files.LOST_AND_FOUND and entry.is_dir(follow_symlinks=False):
            continue
        if entry.is_dir(follow_symlinks=False):
            yield from _files_below(Path(entry.path))
        else:
            yield Path(entry.path)
