"""Keeps a new bookie out of the default directories, which are below /tmp.

They are the defaults only so that a bookie that already has its data there still starts.
"""

from pathlib import Path

from bkctl.config.bookie import BookieSettings, directories_by_key
from bkctl.config.likely_mistakes import directory_mistake
from bkctl.errors import BadInputError
from bkctl.runtime.paths import is_directory

DEFAULT_LIMIT = "a default directory below /tmp applies only if it already holds a bookie's data"


def missing_directory_keys(settings: BookieSettings) -> list[str]:
    """Return the keys that must be set, because their default directory has no cookie. Blocks."""
    return [
        key
        for key, names in directories_by_key(settings).items()
        if key not in settings.origins and not all(map(may_have_cookie, names))
    ]


def require_directories(settings: BookieSettings, otherwise: str = "") -> None:
    """Raise BadInputError if a default directory has no cookie, or a new one seems mistyped. Blocks.

    `otherwise` is further advice for the first case.
    """
    if keys := missing_directory_keys(settings):
        advice = f"set {' and '.join(keys)} to permanent storage, because {DEFAULT_LIMIT}"
        raise BadInputError(f"{advice}; {otherwise}" if otherwise else advice)
    for key, names in directories_by_key(settings).items():
        for name in names:
            if (mistake := directory_mistake(name)) and not (
                may_have_cookie(name) or is_directory(Path(name))
            ):
                raise BadInputError(f"{key}: {mistake}; if that name is intended, create the directory first")


def may_have_cookie(name: str) -> bool:
    """Return False if a directory certainly has no cookie. Blocks."""
    for version in (Path(name, "current", "VERSION"), Path(name, "VERSION")):  # the latter in old layouts
        try:
            version.stat()
        except FileNotFoundError, NotADirectoryError:
            continue
        except OSError:  # a failed disk or a missing permission, which other checks report
            pass
        return True
    return False
