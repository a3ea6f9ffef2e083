"""Finds a bookie's cookie in its configuration or in the metadata store."""

from typing import TYPE_CHECKING

from bkctl.cli.confirm import note
from bkctl.cli.context import metadata_store
from bkctl.errors import CorruptDataError, MetadataStoreError
from bkctl.types import BookieId

if TYPE_CHECKING:
    from bkctl.offline.cookies import CookieSource


async def fetch_cookie(uri: str, text: str) -> "tuple[CookieSource | None, str | None]":
    """Return the stored cookie and the cluster's instance id, or (None, None) if the store is unavailable."""
    from bkctl.formats import bookie_id as bookie_id_format
    from bkctl.metadata.cluster import read_instance_id
    from bkctl.offline.cookies import CookieSource

    bookie_id: BookieId = bookie_id_format.parse(text)
    if not uri:
        note("no metadata store is named: compared without it; give -u URI, or metadataServiceUri")
        return None, None
    try:
        async with metadata_store(uri) as store:
            instance_id = await read_instance_id(store.tree, store.root)
            try:
                cookie = await store.cookies.read(bookie_id)
            except CorruptDataError as error:
                return CookieSource(problem=f"cannot be read: {error}"), instance_id
            if cookie is None:
                return CookieSource(problem="no cookie", absent=True), instance_id
            return CookieSource(cookie.value), instance_id
    except MetadataStoreError as error:
        note(f"compared without the metadata store: {error}")
        return None, None
