"""Distinguishes a wrong working directory from a lost disk.

Relative data directories are resolved in the working directory, and the cookie contains them as written. The
launchers of Apache BookKeeper and Pulsar first change to the installation's directory, whereas bkctl runs
wherever the operator is. Every command that draws a conclusion from missing data asks `find_unused` first.

Source: upstream bin/bookkeeper.
"""

import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from bkctl.config.bookie import BookieSettings, all_directories
from bkctl.config.default_directories import may_have_cookie
from bkctl.errors import CorruptDataError
from bkctl.formats import cookie as cookie_format

HOME_VARIABLE = "BK_HOME"  # the installation's directory, as the launchers name it


@dataclass(frozen=True, slots=True)
class UnusedDirectories:
    """The relative directories of a bookie, none of which has a cookie below the working directory.

    Attributes:
        names: The directories as configured.
        home: Another directory, below which they have this bookie's cookie.
        expected_here: `BK_HOME` names the working directory. Empty directories prove nothing, because
            a mistaken start elsewhere leaves them too.
        other_id: Another bookie whose data is in them, or "".
    """

    names: tuple[str, ...]
    working_directory: Path
    home: Path | None
    expected_here: bool
    other_id: str = ""

    def may_be_elsewhere(self, *, known: bool) -> bool:
        """Return whether the bookie may have data below another directory. It is `known` by its cookie."""
        return self.home is not None or (known and not self.expected_here)

    @property
    def detail(self) -> str:
        found = f"the data of {self.other_id}" if self.other_id else "no bookie data"
        return (
            f"found {found} in {self._below(self.working_directory)}: relative directories are resolved in"
            " the working directory"
        )

    @property
    def fix(self) -> str:
        if self.home is None:
            return "if the bookie has run in another directory, run the command there"
        return f"the data is in {self._below(self.home)}, so run the command in {self.home}"

    def __str__(self) -> str:
        return f"{self.detail}; {self.fix}"

    def _below(self, directory: Path) -> str:
        return ", ".join(str(directory / name) for name in self.names)


def find_unused(
    settings: BookieSettings,
    bookie_id: str = "",
    names: Iterable[str] | None = None,
    *,
    own_only: bool = False,
) -> UnusedDirectories | None:
    """Return the relative directories, unless there are none or one shows that a bookie ran here. Blocks.

    Args:
        bookie_id: Data of other bookies is ignored, because several may share a configuration file.
        names: The directories to check instead of all, because a failed disk may not respond.
        own_only: Another bookie's cookie is no sign of the right directory. A command that deletes needs
            this, whereas the others then report how the cookies differ.
    """
    listed = all_directories(settings) if names is None else names
    relative = tuple(name for name in listed if not os.path.isabs(name))
    owners = (_read_owner(Path(name)) for name in relative if own_only)
    other_id = next((owner for owner in owners if owner and not _is_same(owner, settings, bookie_id)), "")
    if not relative or (not other_id and any(map(may_have_cookie, relative))):
        return None
    here = Path.cwd()
    homes = (
        home
        for home in _possible_homes(settings)
        if any(_is_same(_read_owner(home / name), settings, bookie_id) for name in relative)
    )
    launched = os.environ.get(HOME_VARIABLE)
    expected = bool(launched and Path(launched).resolve() == here)
    return UnusedDirectories(relative, here, next(homes, None), expected and not other_id, other_id)


def _possible_homes(settings: BookieSettings) -> Iterator[Path]:
    """Yield the installation's directory, in which the file is usually in `conf`, and the file's own."""
    if file := settings.source.file:
        for each in (Path(os.path.abspath(file)), file.resolve()):
            yield from (each.parent.parent, each.parent)
    if launched := os.environ.get(HOME_VARIABLE):
        yield Path(launched).absolute()


def _read_owner(directory: Path) -> str:
    """Return the bookie id in a directory's cookie, or "" if that cannot be read."""
    with suppress(OSError, CorruptDataError), (directory / "current" / "VERSION").open("rb") as file:
        return cookie_format.decode(file.read(cookie_format.MAX_COOKIE_BYTES + 1)).bookie_id
    return ""


def _is_same(owner: str, settings: BookieSettings, bookie_id: str) -> bool:
    """Return whether the owner of a cookie is the bookie. Without a `bookie_id`, any owner is."""
    if not owner or not bookie_id:
        return bool(owner)
    if settings.bookie_id or settings.advertised_address:
        return owner == bookie_id
    # A detected host is taken from the cookie, so it may differ where the cookie was not found.
    return owner.rpartition(":")[2] == bookie_id.rpartition(":")[2]
