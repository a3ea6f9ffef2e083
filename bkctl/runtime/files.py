"""Writes private files. The storage layer uses `Fs` instead, where the simulator injects faults."""

import os
from collections.abc import Callable
from pathlib import Path


def open_private(path: str | Path, flags: int) -> int:
    """Call `os.open` so that only its owner can read a new file. This is an `opener` for `open`."""
    return os.open(path, flags, 0o600)


def create_private_directory(path: Path) -> None:
    """Create a directory unless it exists. Unlike with `Path.mkdir`, its new parents are private too."""
    if not os.path.lexists(path.parent):
        create_private_directory(path.parent)
    path.mkdir(0o700, exist_ok=True)


def replace_file(
    path: Path,
    content: str | bytes,
    mode: int = 0o600,
    check: Callable[[Path], object] = lambda _: None,
    *,
    sync: bool = True,
) -> None:
    """Replace a file atomically. By default, only its owner can read it.

    `check` receives the path of the new file before the replacement, and may raise to prevent it.
    Without `sync`, a power failure may leave the file empty.
    """
    new = path.parent / f".{path.name}.{os.getpid()}.new"  # several processes may write at once
    new.unlink(missing_ok=True)
    try:
        with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
            file.write(content.encode() if isinstance(content, str) else content)
            if sync:
                file.flush()
                os.fsync(file.fileno())
        check(new)
        os.replace(new, path)
    finally:
        new.unlink(missing_ok=True)


def sync_directory(directory: Path) -> None:
    """Make the creation or renaming of a file in the directory durable."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
