"""Keeps a process on its own directories, even if their paths lead elsewhere.

A path leads to another disk after an unmount, which can happen between any check and the access that follows.
A pinned directory is therefore held open, and its files are named by paths below `/proc/self/fd/N`, which the
kernel resolves from that descriptor. Unlike a `dir_fd`, such a path works with every call and every library.

A system without these paths, such as macOS, uses the ordinary ones, and so has no such protection.
"""

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from bkctl.storage.rocksdb.descriptors import LOOKUP_ONLY, path_of_descriptor

Locate = Callable[[Path], AbstractContextManager[Path]]
"""The type of `Fs.locate`. `nullcontext` serves a process that pins nothing."""


@dataclass(slots=True)
class _Pin:
    """An open directory. Its last user closes it, because its number could otherwise be reused too early."""

    fd: int
    path: Path
    users: int = 1


class PinnedDirectories:
    """Implements `pin`, `unpin` and `locate` of `Fs`. Any thread may use it."""

    def __init__(self) -> None:
        self._pins: dict[Path, _Pin] = {}
        self._lock = threading.RLock()  # a finalizer may end a `locate` of the thread that it interrupts

    def __del__(self) -> None:
        for directory in list(self._pins):
            self.unpin(directory)

    def pin(self, directory: Path) -> None:
        fd = os.open(directory, LOOKUP_ONLY)
        self._replace(directory, _Pin(fd, Path(path_of_descriptor(fd) or directory)))

    def unpin(self, directory: Path) -> None:
        self._replace(directory, None)

    def _replace(self, directory: Path, pin: _Pin | None) -> None:
        with self._lock:
            former = self._pins.pop(directory, None)
            if pin is not None:
                self._pins[directory] = pin
        if former is not None:
            self._release(former)

    def _release(self, pin: _Pin) -> None:
        with self._lock:
            pin.users -= 1
            is_unused = not pin.users
        if is_unused:
            with suppress(OSError):  # nothing was written through it
                os.close(pin.fd)

    @contextmanager
    def locate(self, path: Path) -> Iterator[Path]:
        found = self._acquire(path)
        if found is None:
            yield path
            return
        directory, pin = found
        try:
            yield pin.path.joinpath(*path.parts[len(directory.parts) :])
        except OSError as error:
            _restore_names(error, pin.path, directory)
            raise
        finally:
            self._release(pin)

    def _acquire(self, path: Path) -> tuple[Path, _Pin] | None:
        """Return the innermost pinned directory that contains this path, and keep it open."""
        with self._lock:
            for directory in (path, *path.parents) if self._pins else ():
                if (pin := self._pins.get(directory)) is not None:
                    pin.users += 1
                    return directory, pin
        return None


def _restore_names(error: OSError, located: Path, directory: Path) -> None:
    """Put the configured path into an error, because an operator needs to know which disk has failed."""
    for attribute in ("filename", "filename2"):
        name = getattr(error, attribute)
        if isinstance(name, str | Path) and Path(name).is_relative_to(located):
            setattr(error, attribute, str(directory / Path(name).relative_to(located)))
