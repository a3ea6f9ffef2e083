"""Deletes the data or the cookie files of a stopped bookie on this machine."""

from collections.abc import Callable, Sequence
from pathlib import Path

from bkctl.offline.erase import check_erasable, erase
from bkctl.offline.repair.preconditions import locked
from bkctl.runtime.paths import is_directory, path_exists


def erase_directories(directories: Sequence[str], confirm: Callable[[list[str]], None]) -> list[str]:
    """Empty those of a bookie's directories that exist, and return them.

    `confirm` receives them once they are checked and locked, so that no bookie can start during a prompt. If
    it raises an exception, nothing is deleted.
    """
    existing = [directory for directory in directories if path_exists(Path(directory))]
    paths = [*map(Path, existing)]
    check_erasable(paths)
    currents = [current for path in paths if is_directory(current := path / "current")]
    with locked(currents, databases=currents):
        confirm(existing)
        erase(paths)
    return existing


def delete_cookie_files(files: Sequence[Path]) -> None:
    """Delete a bookie's VERSION files. Raises RefusedError if a process uses one of their directories."""
    with locked([file.parent for file in files]):
        for file in files:
            file.unlink()
