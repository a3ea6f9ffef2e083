"""Finds a bookie's directories that the operating system may empty."""

import os

from bkctl.config.bookie import BookieSettings, directories_by_key

_TEMPORARY = ("/tmp/", "/var/tmp/", "/dev/shm/", "/run/")
_MOUNTED_DISKS = "/run/media/"

TEMPORARY_RISK = "may be emptied by a reboot or a cleanup job"


def temporary_directories(settings: BookieSettings) -> dict[str, str]:
    """Return the first temporary directory of each directory setting that has one, by key."""
    listed = directories_by_key(settings)
    return {key: path for key, paths in listed.items() if (path := next(filter(_is_temporary, paths), ""))}


def _is_temporary(directory: str) -> bool:
    paths = f"{os.path.abspath(directory)}/", f"{os.path.realpath(directory)}/"
    return any(path.startswith(_TEMPORARY) and not path.startswith(_MOUNTED_DISKS) for path in paths)
