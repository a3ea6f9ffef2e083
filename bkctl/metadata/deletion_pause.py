"""The node that keeps all bookies of a cluster from deleting ledgers and moved replicas.

It is empty, and exists from `gc pause --deletions` until `gc resume --deletions`. A bookie reads it in the
final check of each deletion. Apache BookKeeper ignores it.
"""

from contextlib import suppress

from bkctl.errors import NodeExistsError, NoNodeError
from bkctl.metadata.api import ANY_VERSION, MetadataTree


def deletion_pause_path(root: str) -> str:
    return f"{root}/underreplication/bkctl/deletions-paused"


async def are_deletions_paused(tree: MetadataTree, root: str) -> bool:
    """Return whether deletions are paused. Raises MetadataStoreError."""
    return await tree.exists(deletion_pause_path(root)) is not None


async def set_deletions_paused(tree: MetadataTree, root: str, paused: bool) -> bool:
    """Pause or resume deletions, and return whether that was a change. Raises MetadataStoreError."""
    if paused:
        with suppress(NodeExistsError):
            await tree.create(deletion_pause_path(root), parents=True)
            return True
    else:
        with suppress(NoNodeError):
            await tree.delete(deletion_pause_path(root), ANY_VERSION)
            return True
    return False
