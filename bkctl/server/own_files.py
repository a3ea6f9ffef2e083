"""Measures the space that a bookie's own files take."""

import os
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import suppress

FileSizes = dict[tuple[int, int], int]
"""The sizes of files, by device and inode."""


def measure_files(directory: str, is_counted: Callable[[str], bool] = lambda _name: True) -> FileSizes:
    """Return the sizes of the files below a directory, without following symbolic links. Blocks."""
    return {(each.st_dev, each.st_ino): each.st_size for each in stat_files(directory, is_counted)}


def stat_files(directory: str, is_counted: Callable[[str], bool]) -> Iterator[os.stat_result]:
    """Yield the status of the files that `measure_files` counts. Blocks."""
    for parent, _, names in os.walk(directory):
        for name in filter(is_counted, names):
            with suppress(FileNotFoundError):  # the bookie has just deleted it
                yield os.lstat(os.path.join(parent, name))


def bytes_on_devices(devices: Container[int], directories: Iterable[FileSizes]) -> int:
    """Add up the files on these devices. A journal file that is linked as an entry log counts once."""
    distinct = {file: size for sizes in directories for file, size in sizes.items()}
    return sum(size for (device, _), size in distinct.items() if device in devices)
