"""Authorization: identities, permissions, and the permissions file (`bkctl.rightsFile`).

    # Each line has a name and its permissions. Anything that no line grants is denied.
    producer: read, write, recover
    bookkeeper/*@EXAMPLE.COM: read, write, recover    # `*` matches any characters
    role operators: all                               # every identity with this role
    anonymous: read                                   # unauthenticated clients

An identity has the permissions of all lines that match it. The file is reloaded when it changes. If the new
content is invalid, the previous permissions stay in effect.
"""

import difflib
import enum
import logging
import os
import re
import stat
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

from bkctl.errors import BadInputError, UnauthorizedAccessError
from bkctl.runtime import text as user_text
from bkctl.runtime.advice import quote
from bkctl.runtime.text import count_of
from bkctl.security.reloading_file import ReloadingFile

log = logging.getLogger(__name__)

_BYTES_MAX = 1 << 20
_ERRORS_SHOWN_MAX = 5
_ERRORS_MAX = 100  # parsing stops there, because each error costs a search for a suggestion
_LINE_END = re.compile(r"\r\n|\r|\n")
_COMMENT = re.compile(r"(?:^|\s)#.*")
_ROLE = re.compile(r"role\s+(.+)")


class Permission(enum.Flag):
    """An action that an identity may perform. The member names are the keywords of the permissions file."""

    READ = enum.auto()
    """Read entries, and information about ledgers and bookies."""
    WRITE = enum.auto()
    """Add entries as the writer of a ledger."""
    RECOVER = enum.auto()
    """Fence a ledger, determine its end, and copy entries that other clients wrote."""
    DELETE = enum.auto()
    """Delete ledgers."""
    ADMINISTER = enum.auto()
    """Change the state of bookies and clusters."""

    @property
    def word(self) -> str:
        """The permission's keyword in the permissions file."""
        return (self.name or "").lower()


NO_PERMISSIONS = Permission(0)
ALL_PERMISSIONS = ~NO_PERMISSIONS
_WORDS = {permission.word: permission for permission in Permission} | {"all": ALL_PERMISSIONS}


@dataclass(frozen=True, slots=True)
class Identity:
    """The identity of a peer. `name` is a user name, a Kerberos principal or a certificate's common name."""

    name: str
    roles: tuple[str, ...] = ()

    def __str__(self) -> str:
        name = user_text.one_line(self.name)
        return f"{name} ({user_text.one_line(', '.join(self.roles))})" if self.roles else name


ANONYMOUS = Identity("anonymous")
"""The identity of an unauthenticated peer. The wildcard `*` does not match it."""


@dataclass(frozen=True, slots=True)
class Rule:
    """One line of the permissions file: a pattern for a name or a role, and the permissions it grants."""

    name: re.Pattern[str]
    is_role: bool
    permissions: Permission

    def fits(self, identity: Identity) -> bool:
        """Return whether the rule applies to an identity."""
        if self.is_role:
            return any(self.name.fullmatch(role) for role in identity.roles)
        if identity == ANONYMOUS:
            return self.name.pattern == identity.name
        return self.name.fullmatch(identity.name) is not None


def permissions_of(identity: Identity, lines: tuple[Rule, ...]) -> Permission:
    """Return the union of the permissions that the matching rules grant."""
    found = NO_PERMISSIONS
    for line in lines:
        if line.fits(identity):
            found |= line.permissions
    return found


def parse(text: str, where: str) -> tuple[Rule, ...]:
    """Parse a permissions file. Raises BadInputError, which lists the errors with their line numbers."""
    lines: list[Rule] = []
    errors: list[str] = []
    first: dict[str, int] = {}  # the line on which each name first appears
    for number, raw in enumerate(_LINE_END.split(text), 1):
        content = _COMMENT.sub("", raw).strip()
        if not content:
            continue
        name, colon, words = content.rpartition(":")
        name = " ".join(name.split())
        found = list(islice(_line_errors(name, colon, words), _ERRORS_MAX))
        if name and first.setdefault(name, number) != number:
            found.append(f"{name} already has permissions in line {first[name]}; merge the two lines")
        errors += [f"{where}:{number}: {user_text.one_line(message)}" for message in found]
        if not found:
            lines.append(_line(name, words))
        if len(errors) >= _ERRORS_MAX:
            raise BadInputError("; ".join([*errors[:_ERRORS_SHOWN_MAX], "and many more errors"]))
    if not lines and not errors:
        errors = [f"{where}: the file grants no permissions; add lines such as 'alice: read, write'"]
    if errors:
        more = len(errors) - _ERRORS_SHOWN_MAX
        raise BadInputError(
            "; ".join(errors[:_ERRORS_SHOWN_MAX])
            + (f"; and {count_of(more, 'more error')}" if more > 0 else "")
        )
    return tuple(lines)


def _line(name: str, words: str) -> Rule:
    role = _ROLE.fullmatch(name)
    permissions = NO_PERMISSIONS
    for word in _split(words):
        permissions |= _WORDS[word]
    first, *others = map(re.escape, (role[1] if role else name).split("*"))
    # The earliest occurrence of an inner part is always right, so the match need not backtrack into it.
    pattern = (
        first + "".join(f"(?>.*?{part})" for part in others[:-1]) + (f".*{others[-1]}" if others else "")
    )
    return Rule(re.compile(pattern, re.DOTALL), role is not None, permissions)


def _split(words: str) -> list[str]:
    return words.lower().replace(",", " ").split()


def _line_errors(name: str, colon: str, words: str) -> Iterator[str]:
    if not colon or not name:
        yield "expected 'NAME: PERMISSION, PERMISSION'"
        return
    if not _split(words):
        yield f"{name} has no permissions; specify one of {', '.join(_WORDS)}, or remove the line"
    for word in _split(words):
        if word not in _WORDS:
            near = difflib.get_close_matches(word, _WORDS, n=1)
            hint = f"did you mean {near[0]}?" if near else f"choose from {', '.join(_WORDS)}"
            yield f"unknown permission '{word}'; {hint}"


def read(path: Path) -> tuple[Rule, ...]:
    """Read a permissions file. Raises BadInputError if it is unreadable or invalid."""
    try:
        with path.open("rb") as file:
            if os.fstat(file.fileno()).st_mode & stat.S_IWOTH:
                raise BadInputError(
                    f"every user may grant permissions in {path}; run: chmod o-w {quote(path)}"
                )
            data = file.read(_BYTES_MAX + 1)
        if len(data) > _BYTES_MAX:
            raise BadInputError(f"{path}: larger than {_BYTES_MAX >> 20} MiB; is this a permissions file?")
        return parse(user_text.decode(data), str(path))
    except OSError as error:
        raise BadInputError(f"{path}: cannot read the permissions file: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise BadInputError(f"{path}: cannot read the permissions file: {error}") from error


class PermissionsFile:
    """The permissions from a file, which `refresh` reloads.

    Raises BadInputError if it is initially invalid.
    """

    def __init__(self, path: Path) -> None:
        self._file = ReloadingFile(path, read)
        self._previous = self._file.content

    def refresh(self) -> bool:
        """Reload the file if it has changed.

        Return whether the rules differ from those at the previous call.
        """
        self._file.refresh()
        before, self._previous = self._previous, self._file.content
        return before != self._previous

    def of(self, identity: Identity) -> Permission:
        """Return the permissions of an identity."""
        return permissions_of(identity, self._file.content)

    def require(self, identity: Identity, permission: Permission) -> None:
        """Raise UnauthorizedAccessError unless the identity has the permission."""
        if permission not in self.of(identity):
            raise UnauthorizedAccessError(f"{denial_message(identity, permission)}; {PERMISSIONS_HINT}")


PERMISSIONS_HINT = "permissions are granted in the bookie's bkctl.rightsFile"


def denial_message(identity: Identity, permission: Permission) -> str:
    """Return the message about a missing permission, for the client and for the log."""
    return f"{identity} has no permission to {permission.word}"
