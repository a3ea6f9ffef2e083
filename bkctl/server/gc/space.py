"""Measures a directory's files, and divides each file system into the kinds of data on it."""

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from bkctl.formats.disk_parts import DiskUse
from bkctl.formats.entry_log import file_name
from bkctl.server.disk_monitor import DirectoryReport, DirectoryRole
from bkctl.server.gc.outlook import Outlook
from bkctl.server.gc.pressure import Disk, file_systems
from bkctl.server.gc.survey import Survey
from bkctl.server.own_files import measure_files
from bkctl.storage.fs import Fs
from bkctl.storage.index import ENTRY_LOG_METADATA_NAME, LEDGERS_NAME, LOCATIONS_NAME
from bkctl.storage.sparse import space_of

_UNFINISHED = ".compacting"
_SAME_TIME_S = 60.0  # the compactions of several directories that start this close together count as one


@dataclass(frozen=True, slots=True)
class FileBytes:
    """The space of the files of a ledger directory and its index.

    Attributes:
        logs: The entry logs, including `in_journals`.
        in_journals: The entries in journal files that double as entry logs.
        unfinished: The output of a compaction that has not ended.
        metadata_cache: The part of the index that is always in the ledger directory.
    """

    logs: int = 0
    in_journals: int = 0
    unfinished: int = 0
    metadata_cache: int = 0
    index: int = 0


@dataclass(frozen=True, slots=True)
class DirectorySpace:
    """What is known about a ledger directory, by its configured paths. `survey` is None before the first."""

    path: str
    index_path: str
    files: FileBytes
    survey: Survey | None
    outlook: Outlook


def measure(fs: Fs, current: Path, index_current: Path, in_journals: Mapping[int, int]) -> FileBytes:
    """Measure a directory. `in_journals` is `JournalLogs.entry_bytes`. Blocks, and skips unreadable files."""
    with fs.locate(current) as located, fs.locate(index_current) as located_index:
        return _measure(located, located_index, in_journals)


def _measure(current: Path, index_current: Path, in_journals: Mapping[int, int]) -> FileBytes:
    linked = {file_name(log_id) for log_id in in_journals}
    sizes: dict[str, int] = {}
    with suppress(OSError):
        for name in os.listdir(current):
            if name.endswith((".log", _UNFINISHED)) and name not in linked:
                with suppress(FileNotFoundError):  # the bookie has just deleted it
                    sizes[name] = space_of(os.stat(current / name))
    unfinished = [name for name in sizes if name.endswith(_UNFINISHED)]
    for name in unfinished:  # at its end, a compaction links the output under its final name
        sizes.pop(name.removesuffix(_UNFINISHED), None)
    unfinished_bytes = sum(sizes.pop(name) for name in unfinished)
    return FileBytes(
        sum(sizes.values()) + sum(in_journals.values()),
        sum(in_journals.values()),
        unfinished_bytes,
        _bytes_below(current / ENTRY_LOG_METADATA_NAME),
        _bytes_below(index_current / LEDGERS_NAME) + _bytes_below(index_current / LOCATIONS_NAME),
    )


def _bytes_below(directory: Path) -> int:
    with suppress(OSError):
        return sum(measure_files(str(directory)).values())
    return 0


def disk_uses(
    reports: Sequence[DirectoryReport], disks: Mapping[str, Disk], directories: Sequence[DirectorySpace]
) -> tuple[DiskUse, ...]:
    """Divide each file system that could be measured."""
    return tuple(_use(group, disks[group[0].path], directories) for group in file_systems(reports))


def _use(reports: Sequence[DirectoryReport], disk: Disk, directories: Sequence[DirectorySpace]) -> DiskUse:
    paths = tuple(dict.fromkeys(report.path for report in reports))
    ledger_paths = {report.path for report in reports if report.role is DirectoryRole.LEDGERS}
    here = [each for each in directories if each.path in ledger_paths]
    surveys = [each.survey for each in here if each.survey is not None]
    unassigned = disk.total_bytes

    def take(size_bytes: int) -> int:
        """Assign bytes. The figures are from different moments, and must not exceed the disk."""
        nonlocal unassigned
        taken = max(0, min(size_bytes, unassigned))
        unassigned -= taken
        return taken

    journal_files = sum(report.journal_bytes for report in reports)
    journal = take(journal_files - sum(each.files.in_journals for each in here))
    indexes = sum(each.files.index for each in directories if each.index_path in paths)
    index = take(indexes + sum(each.files.metadata_cache for each in here))
    moved = take(sum(survey.moved_bytes for survey in surveys))
    retained = take(sum(survey.retained_bytes for survey in surveys))
    dead = take(sum(survey.garbage_bytes for survey in surveys))
    live = take(sum(each.files.logs for each in here) - moved - retained - dead)
    garbage = dead + take(sum(each.files.unfinished for each in here))
    # The free space is from the last disk check, and the bookie's files may have grown since then.
    free = take(disk.usable_bytes)
    due = [(each.outlook.due_s, each.outlook.due_bytes) for each in here if each.outlook.due_s is not None]
    due_s = min(due)[0] if due else None
    due_bytes = sum(size_bytes for its_s, size_bytes in due if its_s <= (due_s or 0) + _SAME_TIME_S)
    obstacle = next(filter(None, (each.outlook.obstacle for each in here)), None)
    return DiskUse(
        paths,
        disk.total_bytes,
        free,
        live,
        garbage,
        moved,
        retained,
        journal,
        index,
        other_bytes=unassigned,
        pressure=disk.pressure,
        examined=len(surveys) == len(here),
        due_bytes=min(due_bytes, garbage),
        due_in_ms=None if due_s is None else round(due_s * 1000),
        obstacle=obstacle.kind if obstacle else None,
        obstacle_text=obstacle.text if obstacle else None,
        sufficient_settings=obstacle.settings if obstacle else {},
    )
