"""Creates a cluster, also at a root where an earlier cluster has left streams behind."""

import os
from contextlib import suppress
from pathlib import Path

from bkctl.client.factory import new_tree
from bkctl.errors import MetadataUnreachableError, NoClusterError
from bkctl.formats import service_uri
from bkctl.formats.layout import DEFAULT_LAYOUT, layout_of
from bkctl.formats.ledger_path import ManagerType
from bkctl.formats.service_uri import ServiceUri
from bkctl.metadata.api import MetadataTree
from bkctl.metadata.cluster import init_cluster
from bkctl.metadata.generations import Generations
from bkctl.metadata.predecessors import record_predecessor
from bkctl.operations.metadata.recording import tree_session
from bkctl.operations.metadata.undo_records import list_undo_records
from bkctl.runtime.paths import is_directory
from bkctl.streams.owners import stream_owners


async def create_cluster(metadata_uri: str) -> bool:
    """Create the metadata of a cluster unless it exists, and return whether it was created."""
    uri = service_uri.parse(metadata_uri)
    layout = DEFAULT_LAYOUT if uri.manager is None else layout_of(uri.manager)
    async with tree_session(new_tree(uri, create=True)) as tree:
        if created := (await init_cluster(tree, uri.root, layout)).created:
            await record_predecessors(tree, uri)
            await skip_ledger_ids_of_streams(tree, uri.root, layout.manager)
    return created


async def check_store(metadata_uri: str) -> None:
    """Raise the error of `create_cluster` for an invalid URI or an unreachable store, and create nothing."""
    uri = service_uri.parse(metadata_uri)
    if uri.driver is service_uri.Driver.SQLITE and not is_directory(Path(uri.path).parent):
        raise MetadataUnreachableError(f"cannot create {uri.path}, because its directory does not exist")
    with suppress(NoClusterError):
        async with tree_session(new_tree(uri, create=False)):
            pass


async def skip_ledger_ids_of_streams(tree: MetadataTree, root: str, manager: ManagerType) -> None:
    """Move the id counter past the ledgers of existing streams.

    Otherwise, deleting or truncating such a stream would delete a new ledger that has the same id.
    """
    ledger_ids = await stream_owners(tree, root)
    await Generations(tree, root, manager).skip_ledger_ids(max(ledger_ids, default=-1) + 1)


def removed_instance_ids(metadata_uri: str) -> set[str]:
    """Return the instance ids of the clusters whose deletion at this URI is in the undo log."""
    return {
        record.instance_id
        for record in list_undo_records()
        if record.instance_id and record.metadata_uri == metadata_uri
        if record.backup and os.path.exists(record.backup)  # a rejected removal deletes its backup
    }


async def record_predecessors(tree: MetadataTree, uri: ServiceUri) -> None:
    """Record in a new cluster which ones it replaces, so that their bookies can be formatted on any host."""
    for instance_id in sorted(removed_instance_ids(uri.text)):
        await record_predecessor(tree, uri.root, instance_id)
