"""Prepares a new cluster at a root where an earlier cluster has left streams behind."""

from bkctl.formats.ledger_path import ManagerType
from bkctl.metadata.api import MetadataTree
from bkctl.metadata.generations import Generations
from bkctl.streams.owners import stream_owners


async def skip_ledger_ids_of_streams(tree: MetadataTree, root: str, manager: ManagerType) -> None:
    """Move the id counter past the ledgers of existing streams.

    Otherwise, deleting or truncating such a stream would delete a new ledger that has the same id.
    """
    ledger_ids = await stream_owners(tree, root)
    await Generations(tree, root, manager).skip_ledger_ids(max(ledger_ids, default=-1) + 1)
