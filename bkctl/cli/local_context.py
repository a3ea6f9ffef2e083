"""Selects a local cluster's context while the cluster runs, and restores the previous one afterwards."""

import os
from dataclasses import replace

from bkctl.cli import confirm
from bkctl.cli.options import global_options
from bkctl.config.contexts import (
    Context,
    Contexts,
    accept_cluster,
    edit_contexts,
    read_contexts,
    selection_of_parent,
)
from bkctl.config.instances import Replacement, known_cluster, record_replacement
from bkctl.errors import BkctlError, ConflictError, MetadataUnreachableError, NotFoundError
from bkctl.localcluster.state import ClusterState, directory_of, read_state
from bkctl.runtime.advice import Command, quote
from bkctl.runtime.paths import path_exists


def enter_context(uri: str) -> tuple[str, tuple[str, ...]]:
    """Select the local cluster's context. Return its name and the previous contexts, most recent first.

    Raises ConflictError if the name given with -C belongs to another cluster.
    """
    from bkctl.localcluster.tls import client_conf

    wanted = global_options().context
    with edit_contexts() as contexts:
        names = [wanted] if wanted else ["local", *(f"local-{number}" for number in range(2, 1000))]
        for name in names:
            other = contexts.by_name.get(name)
            if other is None or other.metadata_uri == uri or _gone(other):
                way_back = tuple(each for each in _context_history(contexts) if each != name)
                own = other if other is not None and other.metadata_uri == uri else Context(name, uri)
                kept_conf = own.client_conf if os.path.exists(own.client_conf) else ""
                contexts.add(replace(own, client_conf=client_conf(directory_of(uri)) or kept_conf))
                contexts.current = name
                return name, way_back
    raise ConflictError(f"context '{wanted}' names another cluster; choose another -C NAME")


def adopt_local_cluster(uri: str, instance_id: str) -> None:
    """Tie the contexts of a local store to the cluster that bkctl has just started in it."""
    for context in read_contexts().by_name.values():
        if context.metadata_uri == uri:
            known = known_cluster(context.name, uri)
            if known.metadata_uri == uri and known.instance_id not in ("", instance_id):
                record_replacement(known.instance_id, Replacement(uri, instance_id))  # for open shells
            accept_cluster(context.name, uri, instance_id)


def leave_context(state: ClusterState) -> None:
    """Restore the previous context after a cluster has stopped, and delete a temporary cluster's context."""
    with edit_contexts() as contexts:
        context = contexts.by_name.get(state.context or "")
        if context is None or context.metadata_uri != state.metadata_uri:
            return
        _go_back(contexts, context.name, state)
        if state.temporary:
            contexts.remove(context.name)


def report_previous_context(before: str | None) -> None:
    """Report the current context if it differs from `before`, which was current while the cluster ran."""
    current = read_contexts().current
    if current is not None and current != before:
        is_in_session = global_options().inherited or selection_of_parent()
        which = "commands outside this session" if is_in_session else "commands"
        confirm.note(f"{which} now work on '{current}' again")


def require_running(context: Context, *, leave: bool) -> None:
    """Raise MetadataUnreachableError if the current context's local cluster has stopped.

    With `leave`, the previous context becomes the current one. The command fails even then, because it may
    not be meant for that context.
    """
    state = _state(context)
    if state is None or _runs(state):
        return
    now = ""
    if leave:
        with edit_contexts() as contexts:
            _go_back(contexts, context.name, state)
            now = f"; commands now work on '{contexts.current}'" if contexts.current else ""
    directory = directory_of(context.metadata_uri)
    raise MetadataUnreachableError(
        f"the local cluster '{context.name}' is not running: start it with "
        f"`{Command('cluster up -d --dir', directory)}`, or read its metadata with"
        f" -C {quote(context.name)}{now}"
    )


def _go_back(contexts: Contexts, name: str, state: ClusterState) -> None:
    if contexts.current == name:
        contexts.current = next((each for each in state.way_back if _usable(contexts, each)), None)


def _context_history(contexts: Contexts) -> list[str]:
    """Return the current context, followed by its own predecessors if it belongs to a local cluster."""
    if contexts.current is None:
        return []
    state = _state(contexts.by_name[contexts.current])
    return [contexts.current, *(() if state is None else state.way_back)]


def _usable(contexts: Contexts, name: str) -> bool:
    if name not in contexts.by_name:
        return False
    state = _state(contexts.by_name[name])
    return state is None or _runs(state)


def _runs(state: ClusterState) -> bool:
    return state.running or any(process.running for process in state.processes())


def _state(context: Context) -> ClusterState | None:
    """Return the state of the context's cluster, or None if `cluster up` did not create it."""
    try:
        return read_state(directory_of(context.metadata_uri))
    except BkctlError, OSError:
        return None


def _gone(context: Context) -> bool:
    """Return whether the context refers to a local cluster whose directory no longer exists."""
    if not context.metadata_uri.endswith("/metadata.db"):  # a user's own store, whose volume may be unmounted
        return False
    try:
        return not path_exists(directory_of(context.metadata_uri))
    except NotFoundError:
        return False
