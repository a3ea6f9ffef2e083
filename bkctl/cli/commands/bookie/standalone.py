"""Decides whether `bkctl bookie start` runs the standalone bookie, and explains how to use that bookie.

Invariants:
- The standalone bookie never takes the place of a cluster, an identity or a directory that the user has
  specified, and its context never replaces a selected one.
- It starts while the default directories hold data only if the user has chosen it.
"""

import os

from bkctl.cli.confirm import note
from bkctl.cli.context import resolve_context
from bkctl.cli.local_context import adopt_local_cluster
from bkctl.cli.options import global_options
from bkctl.config.bookie import BookieSettings
from bkctl.config.contexts import Context, edit_contexts
from bkctl.errors import BadInputError, BkctlError
from bkctl.localcluster.standalone import Standalone, used_directories
from bkctl.runtime.advice import Command

_CONTEXT = "standalone"
_OWN_KEYS = frozenset((
    "metadataServiceUri", "zkServers", "zkLedgersRootPath", "journalDirectory", "journalDirectories",
    "ledgerDirectories", "indexDirectories", "bookieId", "advertisedAddress", "listeningInterface",
    "useHostNameAsBookieID",
))  # fmt: skip


def choose_standalone(*, requested: bool, configured: bool, settings: list[str]) -> Standalone | None:
    """Return the standalone bookie if the command should run it, and otherwise None.

    Args:
        requested: Whether --standalone was given.
        configured: Whether an option specifies a configuration file, a directory or an identity.
        settings: The values of --set.

    Raises:
        BadInputError: The options contradict each other, or it is unclear which bookie the user means.
    """
    configured = configured or any(pair.partition("=")[0].strip() in _OWN_KEYS for pair in settings)
    if configured and not requested:
        return None
    options, standalone, selected = global_options(), Standalone.of_user(), _selected_cluster()
    other = selected if selected is not None and selected.metadata_uri != standalone.metadata_uri else None
    if requested:
        if configured or (other is not None and (options.metadata_uri or options.context)):
            raise BadInputError(
                "--standalone has its own metadata store, directories, id and address; omit it, or omit the"
                " options that specify them"
            )
    elif other is not None:
        return None
    elif selected is None and os.environ.get("BOOKIE_CONF"):
        raise BadInputError(
            'BOOKIE_CONF is set, but this command does not read it; start that bookie with -c "$BOOKIE_CONF",'
            " or a separate one with --standalone"
        )
    elif selected is None and (used := used_directories(BookieSettings())):
        raise BadInputError(
            f"{used[0]} holds the data of a bookie, but no cluster is specified; start that bookie with"
            " -u URI, or a separate one with --standalone"
        )
    return standalone


def _selected_cluster() -> Context | None:
    try:
        context = resolve_context(global_options())
        return None if context.bookie_conf else context
    except BadInputError:  # none is specified
        return None


def announce_standalone(standalone: Standalone, instance_id: str) -> None:
    """Make the bookie's cluster available as a context, and print how to use it."""
    option = _add_context(standalone.metadata_uri, instance_id)
    note(f"standalone bookie: its data and settings are in {standalone.directory}; stop it with Ctrl-C")
    note("to use it, run in another terminal:")
    note(f"    seq 3 | {Command('ledger write', *option)}")
    note(f"    {Command('ledger read 0', *option)}  # use the id that the write printed")


def _add_context(uri: str, instance_id: str) -> tuple[str, str]:
    """Add the context, and select it if no cluster is selected. Return the option that commands need."""
    by_uri = "-u", uri
    overridden = os.environ.get("BKCTL_METADATA_URI") or os.environ.get("BKCTL_CONTEXT")
    try:
        with edit_contexts() as contexts:
            if contexts.by_name.setdefault(_CONTEXT, Context(_CONTEXT, uri)).metadata_uri != uri:
                return by_uri
            selects = contexts.current is None and not overridden
            if selects:
                contexts.current = _CONTEXT
        if instance_id:
            adopt_local_cluster(uri, instance_id)
    except (BkctlError, OSError) as error:  # the bookie works without a context
        note(f"warning: cannot add the context '{_CONTEXT}': {error}")
        return by_uri
    if selects:
        note(f"commands now work on '{_CONTEXT}'")
    return "-C", _CONTEXT
