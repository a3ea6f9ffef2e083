"""Reads and writes the user's contexts, which are named clusters.

`$XDG_CONFIG_HOME/bkctl/contexts.json` is readable only by its owner and contains
`{"current": NAME or null, "contexts": {NAME: {"metadata_uri": URI, "read_only": false}}}`. A context may also
have a "client_conf". Shell completion reads the file while the user waits, so this module imports little.
"""

import contextlib
import fcntl
import json
import os
import re
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from bkctl.errors import BadInputError, BkctlError, CorruptDataError, NotFoundError
from bkctl.formats.bounded_json import parse_json
from bkctl.runtime.files import replace_file
from bkctl.runtime.user_directories import user_directory

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")


@dataclass(frozen=True, slots=True)
class Context:
    """A named cluster. `client_conf` is a file with Java client settings, for connections to bookies."""

    name: str
    metadata_uri: str
    read_only: bool = False
    client_conf: str = ""
    fallback_conf: str = ""  # a second client file for one invocation; never stored
    bookie_conf: str = ""  # the bookie's configuration that provides credentials; never stored


@dataclass(slots=True)
class Contexts:
    """All contexts. `current` is a name in `by_name`, or None."""

    current: str | None = None
    by_name: dict[str, Context] = field(default_factory=dict)

    def get(self, name: str) -> Context:
        """Return the context with this name. Raises NotFoundError if there is none."""
        if name not in self.by_name:
            known = ", ".join(self.by_name)
            hint = f"available: {known}" if known else f"create it with: bkctl context add {name} URI"
            raise NotFoundError(f"no context '{name}'; {hint}")
        return self.by_name[name]

    def add(self, context: Context) -> None:
        if not _NAME.fullmatch(context.name):
            raise BadInputError(f"invalid context name '{context.name}'; use letters, digits, '.', '_', '-'")
        self.by_name[context.name] = context

    def remove(self, name: str) -> None:
        self.get(name)
        del self.by_name[name]
        if self.current == name:
            self.current = None


def contexts_path() -> Path:
    return user_directory("config") / "contexts.json"


def read_contexts() -> Contexts:
    """Read the contexts file. Raises CorruptDataError if it is malformed."""
    path = contexts_path()
    try:
        data = path.read_bytes()
        if not data.strip(b"\0 \t\r\n"):  # a full disk or a crash can leave the file like this
            return Contexts()
        content = parse_json(data)
    except FileNotFoundError:
        return Contexts()
    except ValueError as error:
        raise CorruptDataError(f"cannot read the contexts, {path}: {error}") from error
    return _parsed(content, path)


def _parsed(content: Any, path: Path) -> Contexts:
    try:
        contexts = {
            str(name): Context(
                str(name),
                str(values["metadata_uri"]),
                bool(values.get("read_only", False)),
                str(values.get("client_conf", "")),
            )
            for name, values in content["contexts"].items()
        }
        current = content.get("current")
    except (KeyError, TypeError, AttributeError) as error:
        raise CorruptDataError(f"cannot read the contexts, {path}: {error!r} missing or wrong") from error
    return Contexts(current if current in contexts else None, contexts)


def select_context(uri: str | None, name: str | None, bookie_conf: Path | None = None) -> Context:
    """Select the cluster from -u, -C, -c, the BKCTL variables, the current context or BOOKIE_CONF, in order.

    Raises BadInputError if none of them names a cluster.
    """
    if uri is None and name is None and bookie_conf is not None:
        return _context_of_bookie(bookie_conf)
    if uri is None and name is None:
        uri, name = os.environ.get("BKCTL_METADATA_URI"), os.environ.get("BKCTL_CONTEXT")
    client_conf = os.environ.get("BKCTL_CLIENT_CONF", "")
    if uri:
        return Context("", uri, client_conf=client_conf)
    contexts = read_contexts()
    name = name or contexts.current
    if name is None:
        if (file := os.environ.get("BOOKIE_CONF")) and (uri := _configured_uri(Path(file))):
            return Context("", uri, client_conf=client_conf, bookie_conf=file)
        known = ", ".join(contexts.by_name)
        how = (
            f"choose a context: bkctl context use NAME ({known})"
            if known
            else "start one: bkctl cluster up -d"
        )
        raise BadInputError(f"no cluster specified; use -u URI or -c FILE, set BKCTL_METADATA_URI, or {how}")
    found = contexts.get(name)
    return found if found.client_conf else replace(found, client_conf=client_conf)


def _context_of_bookie(conf: Path) -> Context:
    """Return a bookie's cluster. If that is selected anyway, its client file and read-only flag apply too."""
    if not (uri := _configured_uri(conf)):
        return replace(select_context(None, None), bookie_conf=str(conf))
    with contextlib.suppress(BkctlError, OSError):
        if (selected := select_context(None, None)).metadata_uri == uri:
            return replace(selected, name="", bookie_conf=str(conf))
    return replace(select_context(uri, None), bookie_conf=str(conf))


def _configured_uri(conf: Path) -> str:
    from bkctl.config.bookie import load_bookie_settings

    return load_bookie_settings(conf, {}).metadata_uri


def _stored(context: Context) -> dict[str, Any]:
    stored: dict[str, Any] = {"metadata_uri": context.metadata_uri, "read_only": context.read_only}
    return stored | ({"client_conf": context.client_conf} if context.client_conf else {})


@contextlib.contextmanager
def edit_contexts() -> Iterator[Contexts]:
    """Yield the contexts for modification and then save them, under a lock that excludes other processes."""
    path = contexts_path()
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        contexts = read_contexts()
        yield contexts
        content = {
            "current": contexts.current,
            "contexts": {context.name: _stored(context) for context in contexts.by_name.values()},
        }
        replace_file(path, json.dumps(content, indent=2) + "\n")
