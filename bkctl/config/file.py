"""Reads a bookie's configuration file, and the files that it includes."""

import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path

from bkctl.errors import BadInputError
from bkctl.formats import properties
from bkctl.runtime import text as user_text
from bkctl.runtime.files import replace_file
from bkctl.runtime.paths import path_exists
from bkctl.runtime.text import path_problem

ALIASES = {"journalDirectory": "journalDirectories"}  # the alias is read if the key is not set

_BYTES_MAX = 16 << 20
_FILES_MAX = 100  # including all included files


@dataclass
class ConfigValues:
    """The assignments in a configuration file and its includes.

    `assignments` maps each key to its (value, origin) pairs in file order, with `${…}` references unresolved.
    """

    assignments: dict[str, list[tuple[str, str]]] = field(default_factory=dict)
    last: dict[str, str] = field(default_factory=dict)  # last values in the top-level file; see migration
    kept: dict[str, str] = field(default_factory=dict)  # literal values that override the assignments
    depths: dict[str, int] = field(default_factory=dict)  # each file's include depth; 0 for the top level

    def depth(self, origin: str) -> int:
        """Return the include depth of an assignment's file."""
        return self.depths[origin.rpartition(":")[0]]

    def ignored_line(self, key: str) -> tuple[str, str] | None:
        """Return the first assignment that loses to an earlier one, unless an including file overrides it."""
        lines = self.assignments[key]
        first, where = next((line for line in lines if line[0]), lines[0])
        ignored = (line for line in lines if line[0] != first and self.depth(line[1]) <= self.depth(where))
        return next(ignored, None)

    def place(self, key: str) -> str:
        """Return the origin (file and line) of the last assignment to `key` or its alias."""
        aliases = [old for old, new in ALIASES.items() if new == key]
        return next(assigned[-1][1] for name in (key, *aliases) if (assigned := self.assignments.get(name)))

    def text(self, key: str, *, whole: bool = False) -> tuple[str, str]:
        """Return the resolved value of `key` and its origin, or ("", "") if it is not set.

        With `whole`, all values of the key are joined into a list. Raises BadInputError as
        `properties.Resolver`.
        """
        if key in self.kept:
            return self.kept[key], self.place(key)
        assigned = [each for each in self.assignments.get(key, ()) if each[0]]
        if not assigned:
            return "", self.assignments.get(key, [("", "")])[0][1]
        return self.resolved(assigned[: None if whole else 1]), assigned[0][1]

    def resolved(self, assigned: Iterable[tuple[str, str]]) -> str:
        """Resolve the `${…}` references in (value, origin) pairs, and join them. Raises BadInputError."""
        resolver = properties.Resolver(
            lambda key: [value for value, _ in self.assignments.get(key, ())], os.environ
        )
        parts = []
        for text, where in assigned:
            try:
                parts.append(resolver.resolve(text))
            except BadInputError as error:
                raise BadInputError(f"{where}: {error}") from error
        return ",".join(parts)

    def refers_to(self, key: str) -> bool:
        """Return whether the value of any key refers to `key`. The assignments must be complete."""
        return key in self._referenced_keys

    @cached_property
    def _referenced_keys(self) -> set[str]:
        values = (value for assigned in self.assignments.values() for value, _ in assigned)
        return {key for value in values for key in properties.referenced_keys(value)}


def read(path: Path) -> ConfigValues:
    """Read a file and its includes. Raises BadInputError if one is unreadable or they exceed the limits."""
    found = ConfigValues()
    files = 1

    def read_one(file: Path, where: str, depth: int = 0) -> Iterator[tuple[str, str, str]]:
        nonlocal files
        found.depths.setdefault(str(file), depth)
        for key, value, line in _parsed(file, where):
            here = f"{file}:{line}"
            if file is path:
                found.last[ALIASES.get(key, key)] = value
            if key.lower() not in properties.INCLUDES:
                yield key, value, here
                continue
            yield key.lower(), value, here
            files += 1
            if files > _FILES_MAX:
                raise BadInputError(
                    f"{here}: more than {_FILES_MAX} files are included; do they include each other?"
                )
            included = file.parent / found.resolved([(value, here)])
            if key.lower() == "include" or _may_exist(included):
                yield from read_one(included, here, depth + 1)

    for key, value, where in read_one(path, "configuration"):
        found.assignments.setdefault(key, []).append((value, where))
    return found


def _may_exist(file: Path) -> bool:
    try:
        return path_exists(file)
    except OSError:  # reading the file reports the reason
        return True


def read_data(file: Path, where: str = "configuration") -> bytes:
    """Return the bytes of one text file. Raises BadInputError if it is unreadable or too large."""
    if problem := path_problem(str(file)):
        raise BadInputError(f"{where}: the path {str(file)[:200]!r} {problem}")
    try:
        with open(file, "rb") as opened:
            data = opened.read(_BYTES_MAX + 1)
        user_text.decode(data)
    except (OSError, UnicodeDecodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        raise BadInputError(f"{where}: {file}: {reason}; give a readable file with -c") from error
    if len(data) > _BYTES_MAX:
        raise BadInputError(f"{where}: {file} is larger than {_BYTES_MAX >> 20} MiB")
    return data


def set_values(
    file: Path, values: Mapping[str, str], check: Callable[[Path], object] = lambda _: None
) -> None:
    """Set keys in a file, or create it. Its other lines, its encoding and a symbolic link to it are kept.

    `check` is that of `replace_file`. Raises BadInputError and OSError.
    """
    data, mode = (read_data(file), file.stat().st_mode & 0o777) if path_exists(file) else (b"", 0o600)
    text = user_text.decode(data)
    try:
        for key, value in values.items():
            text = properties.with_value(text, key, value)
        new = user_text.encode_as(text, data)
    except (BadInputError, UnicodeEncodeError) as error:
        raise BadInputError(f"cannot change {file}: {error}") from error
    replace_file(file.resolve(), new, mode, check)


def _parsed(file: Path, where: str) -> list[properties.Property]:
    text = user_text.decode(read_data(file, where))
    try:
        return properties.parse(text)
    except BadInputError as error:
        raise BadInputError(f"{file}: {error}") from error
