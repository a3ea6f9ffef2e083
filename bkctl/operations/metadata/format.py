"""Deletes all metadata of a cluster after saving a backup, and optionally starts a new cluster in its place.

Source: upstream BookKeeperAdmin.format and nukeExistingCluster. Unlike upstream, the undo log keeps a backup.
An interrupted removal can be planned and executed again, even if it has already deleted the instance id.
"""

from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from bkctl.client.factory import new_tree
from bkctl.errors import NotRecordedError, RefusedError
from bkctl.formats import service_uri
from bkctl.formats.layout import DEFAULT_LAYOUT, Layout, layout_of
from bkctl.formats.ledger_path import ManagerType, is_ledger_child
from bkctl.formats.service_uri import ServiceUri
from bkctl.metadata.api import MetadataTree
from bkctl.metadata.cluster import (
    format_cluster,
    nuke_cluster,
    read_instance_id,
    read_layout,
    require_no_live_bookies,
)
from bkctl.metadata.flat_store import read_outline
from bkctl.metadata.tree_walk import TreeWalk
from bkctl.operations.metadata.backup_file import save_backup
from bkctl.operations.metadata.identity import require_same_instance
from bkctl.operations.metadata.new_cluster import record_predecessors, skip_ledger_ids_of_streams
from bkctl.operations.metadata.nodes import classify_node
from bkctl.operations.metadata.recording import tree_session
from bkctl.operations.metadata.undo_log import UndoLogWriter, create_undo_directory, record_name
from bkctl.operations.metadata.undo_records import list_undo_records
from bkctl.operations.progress import ProgressCallback, report_step
from bkctl.runtime.change_scope import current_change
from bkctl.runtime.tasks import together
from bkctl.runtime.text import count_of
from bkctl.runtime.timestamps import now_ms
from bkctl.streams.owners import StreamOwner, stream_owners

if TYPE_CHECKING:
    from bkctl.client.settings import ClientSettings


@dataclass(frozen=True, slots=True)
class ClusterRemovalPlan:
    """Describes what `nuke` or `format` would delete.

    Attributes:
        metadata_uri: The metadata service URI of the cluster.
        root: The path of the cluster in the metadata store.
        instance_id: The instance id of the cluster, or None if it has none.
        ledgers: The number of ledgers, whose entries become unreachable.
        cookies: The number of bookie cookies.
        stream_segments: The stream and segment of each ledger that belongs to a stream.
    """

    metadata_uri: str
    root: str
    instance_id: str | None
    ledgers: int
    cookies: int
    stream_segments: tuple[StreamOwner, ...] = field(repr=False)
    _settings: "ClientSettings | None" = field(repr=False)


@dataclass(frozen=True, slots=True)
class ClusterRemovalResult:
    """Reports the removal of a cluster's metadata.

    Attributes:
        ledgers: The number of deleted ledgers.
        cookies: The number of deleted bookie cookies.
        backup: The backup that was taken before the removal. `restore` brings the cluster back from it.
        instance_id: The instance id of the new cluster after `format`, or None after `nuke`.
    """

    ledgers: int
    cookies: int
    backup: Path
    instance_id: str | None


async def plan_removal(
    metadata_uri: str, settings: "ClientSettings | None" = None, progress: ProgressCallback | None = None
) -> ClusterRemovalPlan:
    """Count what the cluster contains. Raises RefusedError if bookies are registered, or NoClusterError."""
    uri = service_uri.parse(metadata_uri)
    async with tree_session(new_tree(uri, settings)) as tree:
        _, layout, instance_id = await together(
            require_no_live_bookies(tree, uri.root), _layout(tree, uri), _instance_id(tree, uri)
        )
        kinds, owners = await together(
            _count_nodes(tree, uri.root, layout.manager, progress), stream_owners(tree, uri.root)
        )
    return ClusterRemovalPlan(
        uri.text, uri.root, instance_id, kinds["ledger"], kinds["cookie"], tuple(owners.values()), settings
    )


async def _count_nodes(
    tree: MetadataTree, root: str, manager: ManagerType, progress: ProgressCallback | None
) -> Counter[str]:
    """Count the ledgers and the cookies by their names, because only the backup needs to read them."""
    kinds = Counter[str]()

    def count(parent: str, names: list[str]) -> list[str]:
        if parent == root:
            names = [name for name in names if name == "cookies" or is_ledger_child(manager, name)]
        found = {path: classify_node(root, manager, path).kind for path in (f"{parent}/{n}" for n in names)}
        kinds.update(found.values())
        update(kinds.total(), count_of(kinds.total(), "node"))
        return [path for path, kind in found.items() if kind not in ("ledger", "cookie")]

    with report_step(progress, "counting", None) as update:
        outline = await read_outline(tree, root) if tree.is_flat else None
        async for _ in TreeWalk(tree, count, outline).nodes([root]):
            pass
    return kinds


async def execute_removal(
    plan: ClusterRemovalPlan, progress: ProgressCallback | None, *, initialise: bool
) -> ClusterRemovalResult:
    """Save a backup and delete the cluster. `initialise` creates a new one."""
    uri, file = service_uri.parse(plan.metadata_uri), _backup_file()
    # The backup covers every node, and recording each of them as well would cost one sync per node.
    async with tree_session(new_tree(uri, plan._settings)) as tree:
        require_same_instance(plan.instance_id, await _instance_id(tree, uri))
        record = UndoLogWriter(uri.text, tree, uri.root, command=current_change())
        try:
            layout = await _layout(tree, uri)
            saved = await save_backup(tree, uri, layout.manager, file, progress)
            await record.keep_backup(str(file))
            instance_id = None
            if initialise:
                new_layout = layout if uri.manager is None else layout_of(uri.manager)
                instance_id = await format_cluster(tree, uri.root, new_layout)
                await skip_ledger_ids_of_streams(tree, uri.root, new_layout.manager)
                await record_predecessors(tree, uri)
            else:
                await nuke_cluster(tree, uri.root, force=True)
        except RefusedError:  # nothing was deleted
            file.unlink(missing_ok=True)
            raise
        finally:
            record.close()
    return ClusterRemovalResult(saved.ledgers, saved.cookies, file, instance_id)


async def _instance_id(tree: MetadataTree, uri: ServiceUri) -> str | None:
    """Return the instance id, from the undo log if an interrupted removal has already deleted it."""
    if instance_id := await read_instance_id(tree, uri.root):
        return instance_id
    removals = (
        each for each in reversed(list_undo_records()) if each.backup and each.metadata_uri == uri.text
    )
    return next((removal.instance_id for removal in removals), None)


async def _layout(tree: MetadataTree, uri: ServiceUri) -> Layout:
    """Return the stored layout, or that of the URI if an interrupted removal has already deleted it."""
    wanted = DEFAULT_LAYOUT if uri.manager is None else layout_of(uri.manager)
    return await read_layout(tree, uri.root) or wanted


def _backup_file() -> Path:
    try:
        directory = create_undo_directory()
    except OSError as error:
        raise NotRecordedError(
            f"nothing was deleted: the metadata cannot be saved first: {error.strerror}; set XDG_STATE_HOME"
        ) from error
    return directory / f"{record_name(now_ms())}.metadata.gz"
