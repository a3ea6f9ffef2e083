"""Reads and rewrites the JSON files that a user may edit by hand."""

import fcntl
import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from bkctl.formats.bounded_json import parse_json
from bkctl.runtime.files import create_private_directory, open_private, replace_file
from bkctl.runtime.text import decode, format_bytes

_BYTES_MAX = 1 << 20
_TYPE_NAMES = {
    bool: "true or false",
    int: "a whole number",
    str: "a string",
    list: "a list",
    dict: "an object",
}


def read_object(path: Path) -> dict[str, Any]:
    """Return the object in a file. It is empty if the file is missing or blank.

    Raises OSError, and ValueError with the reason if the file is malformed.
    """
    try:
        with path.open("rb") as file:
            data = file.read(_BYTES_MAX + 1)
    except FileNotFoundError, NotADirectoryError:
        return {}
    if len(data) > _BYTES_MAX:
        raise ValueError(f"it is larger than {format_bytes(_BYTES_MAX)}")
    text = decode(data)
    if not text.strip("\0 \t\r\n"):  # a full disk or a crash can leave the file like this
        return {}
    # The parser itself recognizes UTF-16 and UTF-32 without a byte-order mark.
    document = parse_json(data if "\0" in text else text, unique_keys=True)
    if not isinstance(document, dict):
        raise ValueError("it does not contain a JSON object")
    return document


def write_object(path: Path, document: Mapping[str, Any], *, sync: bool = True) -> None:
    """Replace a file, or the target of a symbolic link. Raises OSError."""
    replace_file(path.resolve(), json.dumps(document, indent=2) + "\n", sync=sync)


@contextmanager
def locked(path: Path) -> Iterator[None]:
    """Exclude other processes that edit this file, and create its directory. Raises OSError."""
    create_private_directory(path.parent)
    with open(path.with_suffix(".lock"), "w", opener=open_private) as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def find_mistakes(document: Mapping[str, Any], types: Mapping[str, type], place: str) -> Iterator[str]:
    """Yield a message for each key that is not in `types`, or whose value is neither null nor of its type."""
    for key, value in document.items():
        if key not in types:
            meant = intended_key(key, types)
            hint = f"did you mean '{meant}'?" if meant else f"the keys are {', '.join(types)}"
            yield f"{place}: unknown key '{key[:80]}'; {hint}"
        elif value is not None and type(value) is not types[key]:
            yield f"{place}: '{key}' must be {_TYPE_NAMES[types[key]]}"


def intended_key(key: str, types: Mapping[str, type]) -> str | None:
    """Return the key of `types` that `key` is, or is probably a misspelling of."""
    if key in types:
        return key
    import difflib

    return next(iter(difflib.get_close_matches(key.lower(), types, n=1, cutoff=0.8)), None)
