"""Reads and writes the user's contexts, which are named clusters, and selects a cluster.

`$XDG_CONFIG_HOME/bkctl/contexts.json` is readable only by its owner and contains
`{"current": NAME or null, "contexts": {NAME: {"metadata_uri": URI, "read_only": false}}}`. A context may also
have a "client_conf" and a "proxy_url". Shell completion reads the file while the user waits, so this module
imports little.
"""

import contextlib
import json
import os
import re
from collections.abc import Iterator, Mapping
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

from bkctl.config.instances import KnownCluster, Pin, edit_known_clusters, known_cluster, lineage_of
from bkctl.config.json_file import find_mistakes, intended_key, locked, read_object, write_object
from bkctl.errors import BadInputError, BkctlError, CorruptDataError, NotFoundError
from bkctl.runtime.advice import Command
from bkctl.runtime.text import UNUSABLE, is_usable
from bkctl.runtime.user_directories import user_directory

URI_VARIABLE = "BKCTL_METADATA_URI"
NAME_VARIABLE = "BKCTL_CONTEXT"
PROXY_VARIABLE = "BKCTL_PROXY_URL"
NO_PROXY = "none"  # instead of a URL, it overrides the proxy of a context or of the variable
INHERITED_VARIABLE = "BKCTL_INHERITED"  # the selection of a parent process, as JSON
PIN_VARIABLE = "BKCTL_INHERITED_PIN"  # separate, because earlier releases reject unknown keys in the above
CHOICE_VARIABLE = "BKCTL_CHOICE_FILE"  # holds the name of the context that a script has selected itself

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
_FILE_KEYS: dict[str, type] = {"current": str, "contexts": dict}
_CONTEXT_KEYS: dict[str, type] = {
    "metadata_uri": str,
    "read_only": bool,
    "client_conf": str,
    "proxy_url": str,
}


@dataclass(frozen=True, slots=True)
class Context:
    """A cluster with its credentials. Only the first four attributes and `proxy_url` are stored.

    Attributes:
        name: Empty if the cluster comes from a URI or from a bookie's configuration.
        client_conf: A file with Java client settings, for connections to bookies.
        fallback_conf: A second client file for one invocation.
        bookie_conf: The bookie's configuration that provides credentials.
        is_default: No option and no BKCTL variable names the cluster.
        failed_selection: Why a more specific selection named no cluster. Commands then reject this one.
        warnings: The mistakes in the contexts file that concern this cluster.
        pin: The instance id that sessions must find. Copies of a context share it.
        proxy_url: The SOCKS5 proxy for all connections. It may contain a password.
    """

    name: str
    metadata_uri: str
    read_only: bool = False
    client_conf: str = ""
    fallback_conf: str = ""
    bookie_conf: str = ""
    is_default: bool = False
    failed_selection: str = ""
    warnings: tuple[str, ...] = ()
    pin: Pin = field(default_factory=Pin, compare=False)
    proxy_url: str = field(default="", repr=False)

    def with_proxy(self, url: str | None) -> "Context":
        """Return this context with another proxy, if `url` names one or is NO_PROXY."""
        return replace(self, proxy_url="" if url == NO_PROXY else url) if url else self

    @property
    def known_instance_id(self) -> str:
        """The id of the cluster as far as it is known without a connection, or ""."""
        if self.pin.instance_id or not (name := self.pin.context or self.name):
            return self.pin.instance_id
        return known_cluster(name, self.metadata_uri).instance_id

    @property
    def label(self) -> str:
        return self.name or self.metadata_uri


Selection = Context | BkctlError
"""The cluster that a shell or `top` passes to its commands, or the error for those that need a cluster."""


@dataclass(slots=True)
class Contexts:
    """All contexts. `current` is a name in `by_name`, or None. `warnings` concern the whole file."""

    current: str | None = None
    by_name: dict[str, Context] = field(default_factory=dict)
    warnings: tuple[str, ...] = ()
    failed_selection: str = ""  # set if the file's current context does not exist

    def get(self, name: str) -> Context:
        """Return the context with this name. Raises NotFoundError if there is none."""
        if name not in self.by_name:
            known = ", ".join(self.by_name)
            hint = (
                f"available: {known}" if known else f"create it with: {Command('context add', name, 'URI')}"
            )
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
    return _parsed(_read_document(path), path)


def _read_document(path: Path) -> dict[str, Any]:
    try:
        return read_object(path) or {"current": None, "contexts": {}}
    except ValueError as error:
        raise _malformed(path, str(error)) from error


def _malformed(path: Path, reason: str) -> CorruptDataError:
    return CorruptDataError(f"cannot read the contexts, {path}: {reason}; correct or remove the file")


def _parsed(document: dict[str, Any], path: Path) -> Contexts:
    if not isinstance(document.get("contexts"), dict):
        raise _malformed(path, "it has no object 'contexts'")
    by_name = {name: _parsed_context(name, values, path) for name, values in document["contexts"].items()}
    warnings = tuple(find_mistakes(document, _FILE_KEYS, str(path)))
    current = document.get("current") or None
    if current is None or (isinstance(current, str) and current in by_name):
        return Contexts(current, by_name, warnings)
    return Contexts(None, by_name, warnings, f"the current context '{current}' is not defined in {path}")


def _parsed_context(name: str, values: Any, path: Path) -> Context:
    if not isinstance(values, dict) or "metadata_uri" not in values:
        raise _malformed(path, f"context '{name}' has no 'metadata_uri'")
    if not all(is_usable(str(text)) for text in (name, *values.values())):
        raise _malformed(path, f"context '{name}' {UNUSABLE}")
    # A misspelt flag protects the cluster too, because a warning would come too late for a deletion.
    read_only = any(value for key, value in values.items() if intended_key(key, _CONTEXT_KEYS) == "read_only")
    warnings = tuple(find_mistakes(values, _CONTEXT_KEYS, f"{path}, context '{name}'"))
    client_conf = os.path.expanduser(str(values.get("client_conf") or ""))
    proxy_url = str(values.get("proxy_url") or "")
    return Context(
        name, str(values["metadata_uri"]), read_only, client_conf, warnings=warnings, proxy_url=proxy_url
    )


def select_context(
    uri: str | None, name: str | None, bookie_conf: Path | None = None, inherited: Selection | None = None
) -> Context:
    """Select the cluster.

    The order is -u, -C, -c, `inherited`, the BKCTL variables, the current context and BOOKIE_CONF. An option
    that names the inherited cluster selects that value, even if the files have changed since.

    Raises BadInputError if none of them names a cluster, and NotFoundError for an unknown context.
    """
    if isinstance(inherited, Context) and _is_named(inherited, uri, name, bookie_conf):
        return replace(inherited, is_default=False, failed_selection="")
    if uri:
        return context_at(uri)
    if name:
        return _stored_context(read_contexts(), name)
    if bookie_conf is not None and (configured := _configured_uri(bookie_conf)):
        return replace(context_of_uri(configured, inherited), name="", bookie_conf=str(bookie_conf))
    context = _unless_empty(_without_options(inherited), {"-u": uri, "-C": name})
    return context if bookie_conf is None else replace(context, bookie_conf=str(bookie_conf))


def context_of_uri(uri: str, inherited: Selection | None) -> Context:
    """Return a bookie's cluster. If that is selected anyway, its client file and read-only flag apply too."""
    with contextlib.suppress(BkctlError, OSError):
        if (selected := _without_options(inherited)).metadata_uri == uri:
            return replace(selected, is_default=False, failed_selection="")
    return context_at(uri)


def _is_named(context: Context, uri: str | None, name: str | None, bookie_conf: Path | None) -> bool:
    if uri:
        return uri == context.metadata_uri
    if name:
        return name == context.name
    return bookie_conf == Path(context.bookie_conf) and bool(context.bookie_conf) and not context.is_default


def _without_options(inherited: Selection | None) -> Context:
    if isinstance(inherited, BkctlError):
        raise inherited.with_traceback(None)
    if inherited is not None:
        return inherited
    uri, name = os.environ.get(URI_VARIABLE), os.environ.get(NAME_VARIABLE)
    if uri or name:
        return select_context(uri, name)
    context = replace(_default_context(), is_default=True)
    return _unless_empty(context, {URI_VARIABLE: uri, NAME_VARIABLE: name})


def _default_context() -> Context:
    contexts = read_contexts()
    if contexts.current is not None:
        return _stored_context(contexts, contexts.current)
    failed = contexts.failed_selection
    if (file := os.environ.get("BOOKIE_CONF")) and (uri := _configured_uri(Path(file))):
        return replace(context_at(uri), bookie_conf=file, failed_selection=failed, warnings=contexts.warnings)
    known = ", ".join(contexts.by_name)
    how = (
        f"choose a context: {Command('context use NAME')} ({known})"
        if known
        else f"start one: {Command('cluster up -d')}"
    )
    mistakes = "".join(f" ({each})" for each in (failed, *contexts.warnings) if each)
    raise BadInputError(
        f"no cluster specified{mistakes}; use -u URI or -c FILE, set {URI_VARIABLE}, or {how}"
    )


def _unless_empty(context: Context, skipped: Mapping[str, str | None]) -> Context:
    """Mark `context` as a fallback if one of the `skipped` options or variables is set, but empty."""
    empty = [source for source, value in skipped.items() if value == ""]
    return replace(context, failed_selection=f"{empty[0]} is empty") if empty else context


def context_at(uri: str) -> Context:
    """Return a cluster without a name, with the client file and the proxy of the environment."""
    context = Context("", uri, client_conf=os.environ.get("BKCTL_CLIENT_CONF", ""))
    return context.with_proxy(os.environ.get(PROXY_VARIABLE))


def _stored_context(contexts: Contexts, name: str) -> Context:
    found = contexts.get(name)
    found = found.with_proxy(found.proxy_url or os.environ.get(PROXY_VARIABLE))
    client_conf = found.client_conf or os.environ.get("BKCTL_CLIENT_CONF", "")
    known = known_cluster(name, found.metadata_uri)
    pin = Pin(known.instance_id if known.enforced else "", name)
    return replace(found, client_conf=client_conf, warnings=contexts.warnings + found.warnings, pin=pin)


def accept_cluster(name: str, uri: str, instance_id: str) -> None:
    """Tie a context to a cluster, or with an empty id, to the first one that it reaches."""
    with edit_known_clusters() as clusters:
        clusters[name] = KnownCluster(uri, instance_id, enforced=True)


def contexts_of_cluster(instance_id: str) -> list[Context]:
    """Return the contexts that belong to a cluster, whatever their addresses."""
    contexts = read_contexts().by_name.values()
    return [context for context in contexts if instance_id in lineage_of(context.known_instance_id)]


def find_protection(instance_id: str, uri: str, selected: Context | None) -> Context | None:
    """Return the context that forbids changes to a cluster that was reached through `uri` or its files.

    If the cluster also has an unprotected context, selecting that or giving its exact URI permits changes.
    """
    unidentified = (each for each in read_contexts().by_name.values() if not each.known_instance_id)
    contexts = contexts_of_cluster(instance_id) + [each for each in unidentified if each.metadata_uri == uri]
    names = [] if selected is None else [selected.name]
    uris = [uri] if selected is None else [uri, "" if selected.name else selected.metadata_uri]
    if any(each.name in names or each.metadata_uri in uris for each in contexts if not each.read_only):
        return None
    return next((each for each in contexts if each.read_only), None)


def environment_with(selection: Selection) -> dict[str, str]:
    """Return this process's environment, changed so that bkctl inherits `selection`."""
    environment = {
        key: value
        for key, value in os.environ.items()
        if key not in (URI_VARIABLE, NAME_VARIABLE, CHOICE_VARIABLE, PIN_VARIABLE)
    }
    if isinstance(selection, BkctlError):
        return environment | {INHERITED_VARIABLE: json.dumps(str(selection))}
    values = asdict(selection)
    environment[PIN_VARIABLE] = json.dumps(values.pop("pin"))
    del values["warnings"]  # this process has reported them
    if not selection.proxy_url:  # earlier releases reject the key
        del values["proxy_url"]
    for key in ("client_conf", "fallback_conf", "bookie_conf"):  # a script may change its directory
        if values[key]:
            values[key] = os.path.abspath(values[key])
    return environment | _public_variables(selection) | {INHERITED_VARIABLE: json.dumps(values)}


@contextlib.contextmanager
def script_environment(selection: Selection) -> Iterator[dict[str, str]]:
    """Yield `environment_with(selection)` for a user's script.

    Unless the cluster was named explicitly, the script's own `context use` or `cluster up` must apply to its
    later commands. That choice is kept in a file, because another terminal can change the current context.
    """
    if isinstance(selection, Context) and not selection.is_default:
        yield environment_with(selection)
        return
    import tempfile

    descriptor, path = tempfile.mkstemp(prefix="bkctl-choice-")
    os.close(descriptor)
    try:
        yield environment_with(selection) | {CHOICE_VARIABLE: path}
    finally:
        Path(path).unlink(missing_ok=True)


def record_choice(name: str) -> bool:
    """Select a context for the rest of the script of `script_environment`. Return False outside of one."""
    path = os.environ.get(CHOICE_VARIABLE)
    if not path or not os.path.exists(path):
        return False
    Path(path).write_text(name, encoding="utf-8")
    return True


def _recorded_choice() -> Selection | None:
    if not (path := os.environ.get(CHOICE_VARIABLE)):
        return None
    try:
        name = Path(path).read_text(encoding="utf-8")
    except OSError:
        return BadInputError("the command that started this script has ended; use -C NAME or -u URI")
    try:
        return replace(select_context(None, name), is_default=True) if name else None
    except BkctlError as error:
        return error


def selection_of_parent() -> Selection | None:
    """Return what `environment_with` has exported, unless a script has selected another cluster since."""
    if not (text := os.environ.get(INHERITED_VARIABLE)):
        return None
    try:
        values = json.loads(text)
        pin = Pin(**json.loads(os.environ.get(PIN_VARIABLE, "{}")))
        selection: Selection = (
            BadInputError(values) if isinstance(values, str) else Context(**values, pin=pin)
        )
    except ValueError, TypeError:
        return BadInputError(f"{INHERITED_VARIABLE} was not set by this version of bkctl; unset it")
    variables = {key: os.environ[key] for key in (URI_VARIABLE, NAME_VARIABLE) if key in os.environ}
    exported = _public_variables(selection) if isinstance(selection, Context) else {}
    if variables == exported:
        return _recorded_choice() or selection
    if URI_VARIABLE in exported and variables.get(URI_VARIABLE) == exported[URI_VARIABLE]:
        # The script has added a context, which the exported URI must not override.
        return select_context(None, variables[NAME_VARIABLE], None, selection)
    return None


def _public_variables(context: Context) -> dict[str, str]:
    return {NAME_VARIABLE: context.name} if context.name else {URI_VARIABLE: context.metadata_uri}


def _configured_uri(conf: Path) -> str:
    from bkctl.config.bookie import load_bookie_settings

    return load_bookie_settings(conf, {}).metadata_uri


@contextlib.contextmanager
def edit_contexts() -> Iterator[Contexts]:
    """Yield the contexts for modification and then save them, under a lock that excludes other processes.

    Whatever the caller does not change stays in the file, including unknown keys.
    """
    path = contexts_path()
    with locked(path):
        document = _read_document(path)
        before, contexts = _parsed(document, path), _parsed(document, path)
        yield contexts
        if contexts.current != before.current:
            document["current"] = contexts.current
        entries = document["contexts"]
        for name in before.by_name.keys() - contexts.by_name.keys():
            del entries[name]
            with edit_known_clusters() as clusters:
                clusters.pop(name, None)
        for name, context in contexts.by_name.items():
            if context != before.by_name.get(name):
                entries[name] = _stored(context, entries.get(name, {}))
        if contexts != before:
            write_object(path, document)


def _stored(context: Context, previous: Mapping[str, Any]) -> dict[str, Any]:
    stored: dict[str, Any] = {"metadata_uri": context.metadata_uri, "read_only": context.read_only}
    if context.client_conf:
        stored["client_conf"] = context.client_conf
    if context.proxy_url:
        stored["proxy_url"] = context.proxy_url
    return stored | {key: value for key, value in previous.items() if key not in _CONTEXT_KEYS}
