"""Applies the library's check of the instance id to a command, and enforces the protection of contexts."""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from bkctl.cli.confirm import note
from bkctl.cli.options import GlobalOptions, global_options
from bkctl.config.contexts import Context, find_protection, read_contexts, select_context, selection_of_parent
from bkctl.config.instances import lineage_of, read_replacements
from bkctl.errors import BkctlError, RefusedError
from bkctl.formats.service_uri import is_same_address
from bkctl.metadata.identity import ClusterCheck


class CommandCheck(ClusterCheck):
    """The check of the cluster that the running command has selected."""

    def __init__(self, selected: Context, options: GlobalOptions) -> None:
        super().__init__(selected, stores=not options.dry_run)
        self._options = options

    def verify(self, found: str) -> None:
        options, selected = self._options, self.selected
        options.reached = found
        options.repeat_check = lambda: self.verify(found)
        super().verify(found)
        if options.changes_cluster and not (selected.pin.context or selected.pin.ignores_protection):
            require_unprotected(found, selected.metadata_uri)

    def warn(self, text: str) -> None:
        note(f"warning: {text}", despite_quiet=True)


def command_check(options: GlobalOptions, uri: str) -> CommandCheck | None:
    """Return the check for a session, or None if `uri` is a further store that the command has named."""
    target = options.target
    if target is None:
        return None
    if target.metadata_uri.lower().startswith("distributedlog"):  # `uri` is where its binding leads
        at_address = (each for each in options.resolved.values() if is_same_address(each.metadata_uri, uri))
        return CommandCheck(next(at_address, target), options)
    return CommandCheck(target, options) if target.metadata_uri.strip() == uri.strip() else None


def require_unprotected(instance_id: str, uri: str = "") -> None:
    """Raise RefusedError if a context protects a cluster that the command has reached without a context."""
    options, selected = global_options(), None
    with suppress(BkctlError, OSError):
        selected = select_context(None, options.context, None, options.inherited or selection_of_parent())
    try:
        protection = find_protection(instance_id, uri, selected)
    except (BkctlError, OSError) as error:  # a command without a context must not depend on these files
        note(f"warning: cannot check whether a context protects this cluster: {error}")
        return
    if protection is not None:
        raise RefusedError(
            f"this cluster is read-only here, because context '{protection.name}' protects it; nothing was"
            " changed; to change it, select a context that was added without --protect"
        )


def require_unprotected_directories(directories: Iterable[Path]) -> None:
    """Raise RefusedError if the cookie in a bookie's directory names a protected cluster."""
    from bkctl.offline.cookies import read_version

    for directory in directories:
        try:
            instance_id = read_version(directory)[0].instance_id
        except BkctlError, OSError:  # a directory without a cookie belongs to no known cluster
            continue
        if instance_id:
            require_unprotected(instance_id)


def reached_instance_id() -> str:
    """Return the id of the cluster that the command has reached, or else of the one it expects, or ""."""
    options = global_options()
    return options.reached or ("" if options.target is None else options.target.known_instance_id)


def expected_instance_ids() -> list[str]:
    """Return the ids of which the selected store should have one, or none if bkctl has deleted its cluster.

    A selection that knows no id, such as -u, expects the clusters of the contexts with its address.
    """
    target = global_options().target
    assert target is not None
    known = [target.known_instance_id]
    if not target.known_instance_id:
        with suppress(BkctlError, OSError):  # a command without a context must not depend on these files
            contexts = read_contexts().by_name.values()
            known = [
                each.known_instance_id
                for each in contexts
                if is_same_address(each.metadata_uri, target.metadata_uri)
            ]
    latest = [lineage_of(instance_id)[-1] for instance_id in known if instance_id]
    return latest if read_replacements().keys().isdisjoint(latest) else []
