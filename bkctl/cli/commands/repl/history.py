"""The file with the lines that were entered in interactive shells."""

import os
import re
from contextlib import suppress
from pathlib import Path

from bkctl.runtime.files import create_private_directory, replace_file
from bkctl.runtime.user_directories import user_directory

LINES_MAX = 10_000

_BYTES_MAX = 4 << 20
# A secret as the value of a setting, a variable or an option, or in a URI. A file that holds one is harmless.
_SECRET = re.compile(
    r"""(?:passw(?:or)?d|secret|token|credential)(?![\w.-]{0,200}file)[\w.-]{0,200}=(?!env:|prompt\b)"""
    r"""|(?<!\S)--?(?:passw(?:or)?d|secret|token)(?!\S*file)\S*\s|://[^\s/@:]++:[^\s/@]++@|authorization:""",
    re.IGNORECASE,
)


def history_path() -> Path:
    return user_directory("state") / "history"


def is_private(line: str) -> bool:
    """Return whether a line must not be remembered. As in bash, a leading space requests that."""
    return line.startswith(" ") or _SECRET.search(line) is not None


def read_history() -> list[str]:
    """Return the newest lines, oldest first. A file that has grown too long is shortened."""
    path = history_path()
    try:
        with path.open("rb") as file:
            start = file.seek(max(os.fstat(file.fileno()).st_size - _BYTES_MAX, 0))
            lines = file.read(_BYTES_MAX).decode(errors="replace").splitlines()[bool(start) :]
    except OSError:
        return []
    kept = [line for line in lines if line and not is_private(line)][-LINES_MAX:]
    if start or len(lines) > 2 * LINES_MAX:
        with suppress(OSError):
            replace_file(path.resolve(), "".join(f"{line}\n" for line in kept), sync=False)
    return kept


def append_history(line: str) -> None:
    """Append a line at once, so that neither another shell nor a crash loses it."""
    path = history_path()
    with suppress(OSError):  # the shell is useful without a history
        create_private_directory(path.parent)
        with open(path, "ab", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
            file.write(f"{line}\n".encode(errors="replace"))
