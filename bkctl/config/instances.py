"""Remembers the instance id of each context, and the clusters that bkctl has deleted or replaced.

`$XDG_CONFIG_HOME/bkctl/instances.json` maps the name of a context to a `KnownCluster`. It is separate from
`contexts.json`, which may be shared or read-only, and in which earlier releases would report unknown keys.

`$XDG_STATE_HOME/bkctl/replacements.json` maps the instance id of a deleted cluster to a `Replacement`.
"""

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from bkctl.config.json_file import locked, read_object, write_object
from bkctl.errors import CorruptDataError
from bkctl.runtime.user_directories import user_directory

_REPLACEMENTS_MAX = 200


class KnownCluster(NamedTuple):
    """The cluster of a context.

    Attributes:
        metadata_uri: The URI that the context had when the id was stored.
        instance_id: Empty until the cluster has been reached.
        enforced: False until the first use, if the context is from an earlier release or its URI was edited.
    """

    metadata_uri: str = ""
    instance_id: str = ""
    enforced: bool = False


class Replacement(NamedTuple):
    """Where bkctl has deleted a cluster, and the id of the one that it has created there since, or ""."""

    metadata_uri: str = ""
    instance_id: str = ""


@dataclass(slots=True)
class Pin:
    """The cluster that a selection must reach. All commands of a shell or of `top` share one pin.

    Attributes:
        instance_id: If it is empty, the first cluster that is reached sets it.
        context: The name of the context that stores the id, if there is one.
        ignores_protection: A bookie runs the command, so the contexts of its user do not apply.
    """

    instance_id: str = ""
    context: str = ""
    ignores_protection: bool = False


def instances_path() -> Path:
    return user_directory("config") / "instances.json"


def known_cluster(name: str, metadata_uri: str) -> KnownCluster:
    """Return the cluster of a context. Its id is not enforced if an editor has changed the context's URI."""
    known = _read(instances_path(), KnownCluster).get(name, KnownCluster(metadata_uri))
    if known.metadata_uri != metadata_uri:
        return known._replace(enforced=False)
    # Version 0.7.0 stored the id of an earlier release's context without enforcing it.
    return known._replace(enforced=known.enforced or bool(known.instance_id))


def edit_known_clusters() -> contextlib.AbstractContextManager[dict[str, KnownCluster]]:
    """Yield the clusters by the names of their contexts, and then save them."""
    return _edit(instances_path(), KnownCluster)


def read_replacements() -> dict[str, Replacement]:
    """Return the replacements, oldest first. If the file is unreadable, no new cluster is accepted."""
    try:
        return _read(_replacements_path(), Replacement)
    except CorruptDataError, OSError:
        return {}


def record_replacement(instance_id: str, replacement: Replacement | None) -> None:
    """Record what has become of a cluster. None means that it exists."""
    with _edit(_replacements_path(), Replacement) as replacements:
        replacements.pop(instance_id, None)
        if replacement is not None:
            replacements[instance_id] = replacement
        for oldest in list(replacements)[:-_REPLACEMENTS_MAX]:
            del replacements[oldest]


def lineage_of(instance_id: str) -> list[str]:
    """Return an instance id, followed by those of the clusters that have replaced it one after another."""
    replacements, lineage = read_replacements(), []
    while instance_id and instance_id not in lineage:
        lineage.append(instance_id)
        instance_id = replacements.get(instance_id, Replacement()).instance_id
    return lineage


def _replacements_path() -> Path:
    return user_directory("state") / "replacements.json"


def _read[Entry: (KnownCluster, Replacement)](path: Path, kind: type[Entry]) -> dict[str, Entry]:
    entries = {}
    try:
        for key, values in read_object(path).items():
            for name, default in kind._field_defaults.items():
                if not isinstance(values, dict) or type(values.get(name)) is not type(default):
                    raise ValueError(f"'{key[:80]}' has no valid '{name}'")
            entries[key] = kind._make(values[name] for name in kind._fields)
    except ValueError as error:
        raise CorruptDataError(f"cannot read {path}: {error}; correct or remove the file") from error
    return entries


@contextlib.contextmanager
def _edit[Entry: (KnownCluster, Replacement)](path: Path, kind: type[Entry]) -> Iterator[dict[str, Entry]]:
    with locked(path):
        before = _read(path, kind)
        entries = dict(before)
        yield entries
        if entries != before:
            write_object(path, {key: entry._asdict() for key, entry in entries.items()})
