"""Measures the space that a bookie's own files take."""

import os
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import suppress

from bkctl.storage.sparse import space_of

FileSizes = dict[tuple[int, int], int]
"""The sizes of files, by device and inode."""


def measure_files(directory: str, is_counted: Callable[[str], bool] = lambda _name: True) -> FileSizes:
    """Return the sizes of the files below a directory, without holes of logs or symbolic links. Blocks."""
    return {
        (each.st_dev, each.st_ino): space_of(each) if name.endswith(".log") else each.st_size
        for name, each in _named_files(directory, is_counted)
    }


def stat_files(directory: str, is_counted: Callable[[str], bool]) -> Iterator[os.stat_result]:
    """Yield the status of the files that `measure_files` counts. Blocks."""
    return (status for _, status in _named_files(directory, is_counted))


def _named_files(directory: str, is_counted: Callable[[str], bool]) -> Iterator[tuple[str, os.stat_result]]:
    for parent, _, names in os.walk(directory):
        for name in filter(is_counted, names):
            with suppress(FileNotFoundError):  # the bookie has just deleted it
                yield name, os.lstat(os.path.join(parent, name))


def bytes_on_devices(devices: Container[int], directories: Iterable[FileSizes]) -> int:
    """Add up the files on these devices. A journal file that is linked as an entry log counts once."""
    distinct = {file: size for sizes in directories for file, size in sizes.items()}
    return sum(size for (device, _), size in distinct.items() if device in devices)
