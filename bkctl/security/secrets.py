"""Reads secrets from a file, an environment variable or an interactive prompt.

Settings and contexts store only the source of a secret, so that the secret appears neither in them nor in the
process list. A source has one of these forms:

    /etc/bookkeeper/password    a file; a warning is logged if it is world-readable
    env:NAME                    an environment variable
    prompt                      an interactive prompt, shown once
"""

import json
import logging
import os
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import lru_cache
from pathlib import Path

from bkctl.errors import BadInputError
from bkctl.runtime import text as user_text
from bkctl.runtime.advice import quote

PROMPT = "prompt"
_ENV = "env:"
_INLINE = "given:"
_BYTES_MAX = 4096

_PROMPTED_VARIABLE = "BKCTL_TYPED"  # the environment variable that passes prompted secrets to subprocesses

_prompted: dict[str, str] = {}  # prompted secrets, keyed by their cluster and description
_cluster = ""
_may_prompt = ContextVar("may prompt", default=True)
_inline: list[str] = []

log = logging.getLogger(__name__)


def source_of(secret: str, source: str) -> str:
    """Return `source`, or a synthetic source for an inline `secret`, which some Java settings contain."""
    if not secret or source:
        return source
    if secret not in _inline:
        _inline.append(secret)
    return f"{_INLINE}{_inline.index(secret)}"


def read_secret(source: str, what: str, *, may_be_empty: bool = False) -> str:
    """Read a secret from its source. Raises BadInputError.

    `what` describes the secret in prompts and messages, for example "the password of alice".
    """
    if source == PROMPT:
        return _prompt(what)
    if source.startswith(_INLINE):
        return _inline[int(source.removeprefix(_INLINE))]
    if source.startswith(_ENV):
        name = source.removeprefix(_ENV)
        found = os.environ.get(name)
        if found is None or not (found or may_be_empty):
            raise BadInputError(
                f"{what}: the environment variable {name} is not set; set it, or specify a file"
            )
        return found
    text = _read_secret_file(Path(source), what)
    if not text and not may_be_empty:
        raise BadInputError(f"{what}: {source} is empty")
    return text


def read_token(source: str, service: str = "admin services", key: str = "bkctl.adminToken") -> str:
    """Return the token that the setting `key` names, stripped of white space. Raises BadInputError."""
    what = f"the token for {service}"
    token = read_secret(source, what).strip()
    if not token or not all("!" <= character <= "~" for character in token):
        raise BadInputError(f"{what}: {key} must name a source that contains only the token itself")
    return token


def _read_secret_file(path: Path, what: str) -> str:
    """Return the text of a file without its trailing newline. Raises BadInputError."""
    if not path.is_absolute() and not os.path.exists(path):  # it may be the secret, so do not quote it
        raise BadInputError(
            f"{what}: the configured file does not exist; the setting accepts a file, env:NAME or prompt, "
            "never the secret itself"
        )
    return read_private(path, what, _BYTES_MAX).removesuffix("\n").removesuffix("\r")


def read_private(path: Path, what: str, bytes_max: int) -> str:
    """Return the text of a file with secrets, and warn if it is exposed. Raises BadInputError."""
    try:
        with path.open("rb") as file:
            data = file.read(bytes_max + 1)
        if data:
            warn_if_exposed(path, what)
        if len(data) > bytes_max:
            raise BadInputError(f"{what}: {path} is longer than {bytes_max:,} bytes; is this the right file?")
        return user_text.decode(data)
    except OSError as error:
        raise BadInputError(f"{what}: cannot read {path}: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise BadInputError(f"{what}: {path} is not a text file: {error.reason}") from error


def warn_if_exposed(path: Path, content: str = "passwords") -> None:
    """Warn if every user may read or change a file with secrets.

    It is not an error, because Java accepts such files and Kubernetes mounts secrets with mode 0644.
    """
    with suppress(OSError):
        if (mode := path.stat().st_mode) & (stat.S_IROTH | stat.S_IWOTH):
            access = "read" if mode & stat.S_IROTH else "change"
            warn_once(f"{path} has {content}, and every user may {access} it; run: chmod o-rwx {quote(path)}")


@lru_cache(maxsize=256)
def warn_once(message: str) -> None:
    """Log a warning about a file or a setting once, although several clients of a process read it."""
    log.warning("%s", message)


def prompted_secrets_environment() -> dict[str, str]:
    """Return the environment variables that pass prompted secrets on, so that subprocesses need no prompt."""
    return {_PROMPTED_VARIABLE: json.dumps(_prompted)} if _prompted else {}


def prompt_for_cluster(metadata_uri: str) -> None:
    """Assign the following prompts to a cluster, so that a shell never sends its secrets to another one."""
    global _cluster
    _cluster = metadata_uri


@contextmanager
def without_prompts() -> Iterator[None]:
    """Raise BadInputError instead of prompting for a secret, in a block whose work is optional."""
    token = _may_prompt.set(False)
    try:
        yield
    finally:
        _may_prompt.reset(token)


def _prompt(what: str) -> str:
    key = _cluster + what
    if key not in _prompted and _PROMPTED_VARIABLE in os.environ:
        _prompted.update(json.loads(os.environ[_PROMPTED_VARIABLE]))
    if key not in _prompted:
        if not (_may_prompt.get() and sys.stdin.isatty()):
            raise BadInputError(f"{what}: cannot prompt without a terminal; specify a file or env:NAME")
        from getpass import getpass

        try:
            _prompted[key] = getpass(user_text.one_line(f"{what[:1].upper()}{what[1:]}: "))
        except EOFError:
            raise BadInputError(f"{what}: no input was entered") from None
    return _prompted[key]
