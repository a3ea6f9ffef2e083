"""Selects the cluster that a command works on, and opens sessions with it."""

import contextlib
import functools
import os
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import click

from bkctl.cli.audit import note_change, note_cluster
from bkctl.cli.confirm import note, require_target_writable
from bkctl.cli.option_warnings import reject_input
from bkctl.cli.options import GlobalOptions, command_line, global_options
from bkctl.cli.traits import assert_declared, traits_of
from bkctl.config.contexts import (
    PROXY_VARIABLE,
    Context,
    Selection,
    context_of_uri,
    record_choice,
    select_context,
    selection_of_parent,
)
from bkctl.runtime.advice import Command

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.config.bookie import BookieSettings
    from bkctl.metadata.api import MetadataTree
    from bkctl.metadata.store import MetadataStore
    from bkctl.operations.admin import BookKeeperAdmin


def resolve_context(options: GlobalOptions) -> Context:
    """Return the command's cluster, with the global options applied to it.

    `select_context` runs only once, so that another process cannot redirect a running command.

    Raises:
        BadInputError: No cluster is specified.
        click.UsageError: Options name different clusters, or a more specific selection names none.
    """
    key = _selecting_options(options)
    if key not in options.resolved:
        options.resolved[key] = _checked(select_context(*key, inherited_selection(options)), options)
    context = options.resolved[key].with_proxy(options.proxy_url)
    if context.name and context.client_conf and not context.is_default:
        context = replace(context, fallback_conf=options.client_conf)
    elif options.client_conf:
        context = replace(context, client_conf=options.client_conf, fallback_conf=context.client_conf)
    options.selected = context
    options.target = replace(context, read_only=context.read_only or options.read_only)
    return options.target


def inherited_selection(options: GlobalOptions) -> Selection | None:
    """Return the cluster of the shell or of the parent process that runs this command, if there is one."""
    return options.inherited or selection_of_parent()


def use_configured_uri(options: GlobalOptions, uri: str) -> Context:
    """Declare that the command works on the cluster that a bookie's settings name, and return it."""
    options.target = context_of_uri(uri, inherited_selection(options)).with_proxy(options.proxy_url)
    options.selected = options.target
    use_proxy_of(options.target)
    return options.target


def select_configured_uri(options: GlobalOptions, uri: str) -> None:
    """Select a bookie's cluster like -u, but with the protection and the instance id of its context."""
    configured = use_configured_uri(options, uri)
    options.metadata_uri = uri
    options.read_only |= configured.read_only
    resolve_context(options)
    key = _selecting_options(options)
    options.resolved[key] = replace(options.resolved[key], pin=configured.pin, proxy_url=configured.proxy_url)


def _selecting_options(options: GlobalOptions) -> tuple[str | None, str | None, Path | None]:
    return options.metadata_uri, options.context, options.bookie_conf


def _checked(context: Context, options: GlobalOptions) -> Context:
    """Report the mistakes in a selection, and reject it if it is not the cluster that it appears to be."""
    running = click.get_current_context(silent=True)
    if running is None:
        return context
    for warning in context.warnings:
        note(f"warning: {warning}")
    selecting = {"-u": options.metadata_uri, "-C": options.context}
    if "conf" not in running.params:  # otherwise -c also describes the local bookie
        selecting["-c"] = None if options.bookie_conf is None else str(options.bookie_conf)
    given = [option for option, value in selecting.items() if value]
    if len(given) > 1 and not options.given.isdisjoint({"--context", "--conf"}):
        _require_one_cluster(context, given, options)
    failed = context.failed_selection
    if given == ["-c"] and context.is_default:
        failed = f"{options.bookie_conf} has no metadataServiceUri"
    if failed:
        reject_input(f"{failed}; name the cluster with -C NAME or -u URI")
    return replace(context, warnings=())


def _require_one_cluster(context: Context, given: list[str], options: GlobalOptions) -> None:
    """Reject the options that the first of those `given` overrides, if they name another metadata store."""
    from bkctl.formats.service_uri import is_same_address

    for option in given[1:]:
        name, conf = (options.context, None) if option == "-C" else (None, options.bookie_conf)
        other = select_context(None, name, conf, context)  # a file without a cluster yields `context`
        if not is_same_address(other.metadata_uri, context.metadata_uri):
            reject_input(f"{given[0]} and {option} name different clusters; leave out one of them")


def announce_current_context(name: str, previous: str | None) -> None:
    """Apply a new current context to a running script, and report how to return to the `previous` one."""
    if global_options().inherited is None and record_choice(name) and selection_of_parent() is not None:
        note(f"the rest of this script, and commands outside its session, now work on '{name}'")
        return
    if inherited_selection(global_options()) is not None:
        note(f"commands outside this session now work on '{name}'")
        return
    if variable := next((v for v in ("BKCTL_METADATA_URI", "BKCTL_CONTEXT") if os.environ.get(v)), ""):
        note(f"'{name}' is selected, but {variable} overrides it; to use the context: unset {variable}")
        return
    back = f"; to go back: {Command('context use', previous)}" if previous and previous != name else ""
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
        from bkctl.client.config_check import warnings_of_file

        for warning in warnings_of_file(context.client_conf):
            _note_once(f"warning: {context.client_conf}: {warning}")
    if context.name and context.is_default and context.metadata_uri.startswith("sqlite:"):
        from bkctl.cli.local_context import require_running

        # A change that is repeated after this error must not reach the next context.
        changes = traits_of(click.get_current_context().command).changes
        require_running(context, leave=not changes and inherited_selection(options) is None)
    return context


def use_proxy_of(context: Context) -> None:
    """Make all connections of this command use the proxy of `context`. Raises BadInputError."""
    from bkctl.security.credentials import parse_proxy, set_process_proxy

    is_variable = context.proxy_url == os.environ.get(PROXY_VARIABLE)
    origin = PROXY_VARIABLE if is_variable else f"the proxy_url of the context '{context.label}'"
    set_process_proxy(parse_proxy(context.proxy_url, origin))
    if context.proxy_url and (running := click.get_current_context(silent=True)) is not None:
        running.find_root().call_on_close(lambda: set_process_proxy(None))


@contextlib.contextmanager
def _proxy_variable(url: str) -> Iterator[None]:
    previous = os.environ.get(PROXY_VARIABLE)
    os.environ[PROXY_VARIABLE] = url
    try:
        yield
    finally:
        if previous is None:
            del os.environ[PROXY_VARIABLE]
        else:
            os.environ[PROXY_VARIABLE] = previous


def extend_proxy_to_session() -> None:
    """Make --proxy-url the default for the clusters that a shell or `top` selects later."""
    if url := global_options().proxy_url:
        click.get_current_context().with_resource(_proxy_variable(url))


def configure_client_security(context: Context, own: "BookieSettings | None" = None) -> None:
    """Configure the clients of this command from the bookie's settings `own` and the context's client files.

    Raises BadInputError if a file or a setting is invalid.
    """
    from bkctl.client.factory import configure_process
    from bkctl.security.secrets import prompt_for_cluster

    use_proxy_of(context)
    prompt_for_cluster(context.metadata_uri)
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
    require_target_writable()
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
