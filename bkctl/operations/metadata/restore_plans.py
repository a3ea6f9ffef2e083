"""Plans and executes the restore of a backup file, in full or in part.

`restore` compares and writes the nodes. This module checks that the file fits the cluster, and repeats every
check when a plan is executed, because the file and the cluster may have changed in the meantime.
"""

from collections.abc import AsyncIterator, Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.factory import new_tree
from bkctl.client.settings import ClientSettings
from bkctl.errors import BadInputError, ConflictError, NoClusterError
from bkctl.formats import service_uri
from bkctl.formats.layout import layout_of
from bkctl.formats.metadata_backup import Head, StoredNode
from bkctl.metadata.cluster import read_instance_id, require_same_manager
from bkctl.metadata.identity import require_same_cluster
from bkctl.operations.metadata.backup import BackupSource
from bkctl.operations.metadata.backup_file import open_backup, warn_of_missing_ledgers
from bkctl.operations.metadata.nodes import RESTORABLE_KINDS
from bkctl.operations.metadata.recording import new_undo_log_tree, tree_session
from bkctl.operations.metadata.restore import (
    BackupContents,
    RestoreSelection,
    count_missing_nodes,
    require_namespaces_outside,
    restore_all,
    restore_part,
    scan_backup,
    with_streams_under,
)
from bkctl.operations.metadata.steps import RestoreStep
from bkctl.operations.progress import ProgressCallback, notify, report_step
from bkctl.runtime.change_scope import current_change
from bkctl.runtime.text import count_of
from bkctl.types import LedgerId


@dataclass(frozen=True, slots=True)
class RestorePlan:
    """Describes the restore of a whole backup into an empty cluster.

    Attributes:
        metadata_uri: The metadata service URI of the target.
        file: The backup file.
        streams_under: The path below which the stream namespaces are restored, or None for their old paths.
        taken: The time of the backup, in ISO 8601. Ledgers that were created later are lost.
        instance_id: The instance id that the restored cluster gets.
        nodes: The number of nodes in the backup.
        ledgers: The number of ledgers in the backup.
        unclosed_ledgers: The number of ledgers that were not closed. They are restored as IN_RECOVERY.
        cookies: The number of bookie cookies in the backup.
        streams: The number of streams in the backup.
        subscribers: The number of stream subscribers, which return to their saved positions.
        missing_nodes: The number of nodes to write. It is 0 if the backup is already restored.
        replaced_streams: The number of existing streams that the restore overwrites.
    """

    metadata_uri: str
    file: Path
    streams_under: str | None
    taken: str
    instance_id: str | None
    nodes: int
    ledgers: int
    unclosed_ledgers: int
    cookies: int
    streams: int
    subscribers: int
    missing_nodes: int
    replaced_streams: int
    _head: Head = field(repr=False)
    _settings: ClientSettings | None = field(repr=False)


@dataclass(frozen=True, slots=True)
class FullRestoreResult:
    """Reports the restore of a whole backup.

    Attributes:
        instance_id: The instance id of the restored cluster.
        restored_nodes: The number of nodes that were missing and have been written.
    """

    instance_id: str | None
    restored_nodes: int


@dataclass(frozen=True, slots=True)
class PartialRestorePlan:
    """Describes the restore of selected nodes of a backup into a running cluster.

    Attributes:
        file: The backup file.
        steps: What would happen to each selected node.
    """

    file: Path
    steps: tuple[RestoreStep, ...]
    _head: Head = field(repr=False)
    _selection: RestoreSelection = field(repr=False)


async def plan_restore(
    uri: str,
    file: Path,
    streams_under: str | None = None,
    settings: ClientSettings | None = None,
    progress: ProgressCallback | None = None,
) -> RestorePlan:
    """Verify the whole backup and compare it with the store, without writing anything."""
    backup = open_backup(file)
    head = backup.head
    if head.namespaces is None:
        _warn_of_old_format(progress, file)
    backup, contents, missing = await _check(uri, backup, streams_under, settings, progress)
    warn_of_missing_ledgers(progress, contents.problems)
    if missing and contents.unclosed:
        notify(
            progress,
            f"{count_of(contents.unclosed, 'ledger was', 'ledgers were')} open at the backup and will be "
            "restored as IN_RECOVERY: "
            "their writers cannot continue, and a recovery finds entries only on their bookies of that time",
        )
    return RestorePlan(
        metadata_uri=uri,
        file=file,
        streams_under=streams_under,
        taken=head.taken,
        instance_id=head.instance_id,
        nodes=contents.kinds.total(),
        ledgers=contents.kinds["ledger"],
        unclosed_ledgers=contents.unclosed,
        cookies=contents.kinds["cookie"],
        streams=contents.streams,
        subscribers=contents.kinds["subscriber"],
        missing_nodes=missing,
        replaced_streams=contents.replaced_streams,
        _head=head,
        _settings=settings,
    )


async def execute_restore(plan: RestorePlan, progress: ProgressCallback | None = None) -> FullRestoreResult:
    """Repeat the checks of the plan, and write the backup."""
    uri, settings = plan.metadata_uri, plan._settings
    backup, contents, missing = await _check(
        uri, _reopen(plan.file, plan._head), plan.streams_under, settings, progress
    )
    if contents.replaced_streams > plan.replaced_streams:
        raise ConflictError(
            f"the restore would now replace {count_of(contents.replaced_streams, 'stream')} instead of "
            f"{plan.replaced_streams:,}; nothing was changed, so plan it again"
        )
    if missing:
        tree = new_undo_log_tree(uri, settings, create=True, command=current_change(), progress=progress)
        async with tree_session(tree):
            await restore_all(tree, service_uri.parse(uri), backup, contents, progress)
    return FullRestoreResult(plan.instance_id, missing)


async def _check(
    uri: str,
    backup: BackupSource,
    streams_under: str | None,
    settings: ClientSettings | None,
    progress: ProgressCallback | None,
) -> tuple[BackupSource, BackupContents, int]:
    """Return the backup as it will be written, its summary, and the number of nodes that the store lacks."""
    if streams_under is not None:
        backup = with_streams_under(backup, streams_under)
    with _reported(backup, progress, "checking") as reported:
        contents = await scan_backup(reported)
    parsed = service_uri.parse(uri)
    if parsed.manager is not None:
        require_same_manager(layout_of(backup.head.manager), layout_of(parsed.manager), parsed.root)
    try:
        async with tree_session(new_tree(parsed, settings)) as tree:
            with _reported(backup, progress, "comparing") as reported:
                return backup, contents, await count_missing_nodes(tree, parsed, reported, contents)
    except NoClusterError:  # for example, the SQLite file does not exist yet
        require_namespaces_outside(backup, parsed.root)
        return backup, contents, contents.kinds.total()


@contextmanager
def _reported(backup: BackupSource, progress: ProgressCallback | None, step: str) -> Iterator[BackupSource]:
    """Yield the backup such that each pass over its nodes reports progress."""
    with report_step(progress, step, None) as update:

        async def nodes() -> AsyncIterator[StoredNode]:
            count = 0
            async for node in backup.nodes():
                count += 1
                update(count, count_of(count, "node"))
                yield node

        yield backup._replace(nodes=nodes)


def select_nodes(
    kinds: Collection[str], ledger_ids: Collection[LedgerId], streams: Collection[str]
) -> RestoreSelection:
    """Return the selection of a partial restore. Raises BadInputError if it is empty or a kind is unknown."""
    for kind in kinds:
        if kind not in RESTORABLE_KINDS:
            raise BadInputError(f"unknown kind '{kind}'; use one of {', '.join(RESTORABLE_KINDS)}")
    if not (kinds or ledger_ids or streams):
        raise BadInputError("a partial restore needs at least one kind of node, ledger or stream")
    return RestoreSelection(tuple(kinds), ledger_ids, tuple(streams))


async def plan_partial_restore(
    client: BookKeeper, file: Path, selection: RestoreSelection, progress: ProgressCallback | None = None
) -> PartialRestorePlan:
    """Check which of the selected nodes can be restored, without writing anything."""
    backup = open_backup(file)
    if backup.head.namespaces is None and (selection.streams or "stream" in selection.kinds):
        _warn_of_old_format(progress, file)
    steps = await _restore_selection(client, file, backup, selection, progress, apply=False)
    return PartialRestorePlan(file, steps, backup.head, selection)


async def execute_partial_restore(
    client: BookKeeper, plan: PartialRestorePlan, progress: ProgressCallback | None = None
) -> tuple[RestoreStep, ...]:
    """Check each selected node again, and restore it if that is still possible."""
    backup = _reopen(plan.file, plan._head)
    return await _restore_selection(client, plan.file, backup, plan._selection, progress, apply=True)


async def _restore_selection(
    client: BookKeeper,
    file: Path,
    backup: BackupSource,
    selection: RestoreSelection,
    progress: ProgressCallback | None,
    *,
    apply: bool,
) -> tuple[RestoreStep, ...]:
    here, saved = await read_instance_id(client.metadata.tree, client.metadata.root), backup.head.instance_id
    require_same_cluster(saved, here, str(file), "select that cluster")
    with report_step(progress, "nodes", None) as update:
        steps = await restore_part(
            client, backup, selection, apply=apply, progress=lambda done: update(done, f"{done:,}")
        )
    return tuple(steps)


def _reopen(file: Path, planned: Head) -> BackupSource:
    backup = open_backup(file)
    if backup.head != planned:
        raise ConflictError(f"{file} was replaced by another backup; nothing was changed, so plan it again")
    return backup


def _warn_of_old_format(progress: ProgressCallback | None, file: Path) -> None:
    notify(
        progress, f"warning: {file} has no streams, only their ledgers, because an earlier release wrote it"
    )
