"""Reads the identity of a cluster as an output row."""

from typing import Any

from bkctl.cli.context import metadata_store


async def identity_row(uri: str) -> dict[str, Any]:
    """Return `instance_id` (None if the cluster has none), `layout` and `metadata_uri`."""
    from bkctl.metadata.cluster import read_instance_id

    async with metadata_store(uri) as store:
        return {
            "instance_id": await read_instance_id(store.tree, store.root),
            "layout": store.layout.manager.value,
            "metadata_uri": store.uri.text,
        }
