"""Reads the metadata store's clock, which a store reveals only as the creation time of a node."""

from contextlib import suppress

from bkctl.errors import MetadataAccessError, MetadataMigrationError, NodeExistsError
from bkctl.metadata.api import MetadataTree
from bkctl.runtime.timestamps import now_ms


async def store_time_ms(tree: MetadataTree, parent: str) -> int:
    """Return the time on the store's clock, or on this host's if the session may not write below `parent`.

    It leaves no node behind, and can be repeated after any failure. Raises NoNodeError if `parent` does not
    exist, and MetadataStoreError.
    """
    path, stat = f"{parent}/bkctl-clock", None
    try:
        while stat is None:
            with suppress(NodeExistsError):  # the time of another attempt's node may be long past
                await tree.create(path, ephemeral=True)
                stat = await tree.exists(path)
            await tree.delete_if_exists(path)
    except MetadataAccessError, MetadataMigrationError:
        return now_ms()
    return stat.ctime_ms
