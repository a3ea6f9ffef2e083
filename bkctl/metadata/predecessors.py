"""Records the clusters that were deleted to make way for this one.

A bookie's cookie still has the instance id of such a cluster. The record distinguishes its directories, which
no ledger needs, from those of a cluster that exists elsewhere.
"""

from urllib.parse import quote

from bkctl.metadata.api import MetadataTree
from bkctl.metadata.generations import timeline_path


async def record_predecessor(tree: MetadataTree, root: str, instance_id: str) -> None:
    """Record that the cluster at `root` replaces the deleted one with this instance id."""
    await tree.create_if_missing(_path(root, instance_id))


async def is_predecessor(tree: MetadataTree, root: str, instance_id: str) -> bool:
    """Return whether the cluster at `root` has replaced the one with this instance id."""
    return await tree.exists(_path(root, instance_id)) is not None


def _path(root: str, instance_id: str) -> str:
    return f"{timeline_path(root)}/predecessors/id-{quote(instance_id, safe='')}"
