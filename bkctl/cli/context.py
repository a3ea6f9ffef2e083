"""Selects the cluster that a command works on, and opens sessions with it."""

import contextlib
import functools
import os
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from bkctl.cli.audit import note_change, note_cluster
from bkctl.cli.confirm import note
from bkctl.cli.options import GlobalOptions, command_line, global_options
from bkctl.cli.traits import assert_declared
from bkctl.config.contexts import Context, select_context
from bkctl.errors import RefusedError

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.config.bookie import BookieSettings
    from bkctl.metadata.api import MetadataTree
    from bkctl.metadata.store import MetadataStore
    from bkctl.operations.admin import BookKeeperAdmin


def resolve_context(options: GlobalOptions) -> Context:
    """Select the cluster as `select_context` does, and apply the global options to it.

    The name is empty if the cluster comes from a URI. Raises BadInputError if none is specified.
    """
    context = select_context(options.metadata_uri, options.context, options.bookie_conf)
    if context.name and context.client_conf and (options.context or os.environ.get("BKCTL_CONTEXT")):
        context = replace(context, fallback_conf=options.client_conf)
    elif options.client_conf:
        context = replace(context, client_conf=options.client_conf, fallback_conf=context.client_conf)
    return replace(context, read_only=context.read_only or options.read_only)


def report_current_context(name: str, previous: str | None) -> None:
    """Report which context is now selected, and how to return to the `previous` one."""
    if variable := next((v for v in ("BKCTL_METADATA_URI", "BKCTL_CONTEXT") if os.environ.get(v)), ""):
        note(f"'{name}' is selected, but {variable} overrides it; to use the context: unset {variable}")
        return
    back = f"; to go back: bkctl context use {previous}" if previous and previous != name else ""
    note(f"commands now work on '{name}'{back}")


@functools.cache
def _note_once(text: str) -> None:
    note(text)


def _chosen() -> Context:
    """Select the cluster, and configure this command's clients for it."""
    options = global_options()
    context = resolve_context(options)
    configure_client_security(context)
    if context.client_conf and not options.client_conf:  # the shell's -conf is a bookie's file
        from bkctl.client.config_check import warnings_of
        from bkctl.config.security import read_client_conf

        for warning in warnings_of(read_client_conf(context.client_conf)):
            _note_once(f"warning: {context.client_conf}: {warning}")
    named = options.metadata_uri or options.context or os.environ.get("BKCTL_CONTEXT")
    if context.name and not named and context.metadata_uri.startswith("sqlite:"):
        from bkctl.cli.local_context import require_running

        require_running(context)
    return context


def configure_client_security(context: Context, own: "BookieSettings | None" = None) -> None:
    """Configure the clients of this command from the bookie's settings `own` and the context's client files.

    Raises BadInputError if a file or a setting is invalid.
    """
    from bkctl.client.factory import configure_process

    if own is None and context.bookie_conf:
        from bkctl.config.bookie import load_bookie_settings

        own = load_bookie_settings(Path(context.bookie_conf), {})
    files = [file for file in (context.client_conf, context.fallback_conf) if file]
    if files:
        from bkctl.config.security import read_client_conf

        configure_process(own, *map(read_client_conf, files))
    else:
        configure_process(own)


def metadata_uri() -> str:
    """Return the metadata URI of the cluster to read."""
    return _chosen().metadata_uri


def metadata_uri_to_change(*, stored: bool = True) -> str:
    """Return the metadata URI of the cluster to change. `stored` is False if only its bookies change.

    Raises RefusedError if the cluster is read-only for this invocation, and MetadataUnreachableError if the
    store is not writable. The command therefore fails before it prompts or does part of its work.
    """
    assert_declared("--read-only")
    context = _chosen()
    if context.read_only:
        raise RefusedError(
            f"cluster '{context.name or context.metadata_uri}' is read-only here; nothing was changed"
        )
    if stored:  # the store then refuses to open during a Pulsar metadata migration
        global_options().changes_metadata = True
    if stored and context.metadata_uri.lower().startswith("sqlite:"):
        from bkctl.formats import service_uri
        from bkctl.metadata.drivers.sqlite_database import require_writable

        require_writable(Path(service_uri.parse(context.metadata_uri).path))
    note_cluster(context.metadata_uri)
    note_change()
    return context.metadata_uri


@contextlib.asynccontextmanager
async def metadata_tree(
    uri: str,
    *,
    create: bool = False,
    recorded: bool = True,
    rollback_hint: str | None = None,
) -> "AsyncIterator[MetadataTree]":
    """Yield the unopened tree of a store that need not contain a cluster, and close it afterwards.

    Changes and deletions are first written to the undo log.

    Args:
        recorded: False if the command changes only what it created. Otherwise a probe that runs every ten
            seconds would displace the records of real changes.
        rollback_hint: What to do instead of `undo apply`, for commands that also change files.
    """
    from bkctl.cli.operation_events import show_notice
    from bkctl.operations.metadata.recording import new_undo_log_tree

    note_cluster(uri)
    tree = new_undo_log_tree(
        uri, create=create, command=command_line(), rollback_hint=rollback_hint, progress=show_notice
    )
    try:
        yield tree if recorded else tree.wrapped
    finally:
        await tree.close()


@contextlib.asynccontextmanager
async def metadata_store(
    uri: str,
    *,
    create: bool = False,
    recorded: bool = True,
    rollback_hint: str | None = None,
) -> "AsyncIterator[MetadataStore]":
    """Open a session with a cluster's metadata store. The arguments are those of `metadata_tree`."""
    from bkctl.client.factory import open_store

    async with metadata_tree(uri, create=create, recorded=recorded, rollback_hint=rollback_hint) as tree:
        store = await open_store(uri, create=create, tree=tree)
        try:
            yield store
        finally:
            await store.close()


@contextlib.asynccontextmanager
async def client_to_change(uri: str) -> "AsyncIterator[BookKeeper]":
    """Open a client whose metadata changes are written to the undo log."""
    from bkctl.client.bookkeeper import client_over

    async with metadata_store(uri) as store, client_over(store) as client:
        yield client


@contextlib.asynccontextmanager
async def open_admin(uri: str) -> "AsyncIterator[BookKeeperAdmin]":
    """Open an admin whose undo records are labelled with this command line."""
    from bkctl.operations.admin import BookKeeperAdmin

    async with metadata_store(uri) as store, BookKeeperAdmin.from_store(store) as admin:
        yield admin
