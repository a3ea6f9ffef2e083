"""Stores the cookies of bookies in the metadata tree.

Source: upstream ZKRegistrationManager, AdminCommand.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from bkctl.errors import CorruptDataError
from bkctl.metadata.api import ANY_VERSION, MetadataTree
from bkctl.metadata.bookie_nodes import list_bookies
from bkctl.metadata.scan import read_nodes
from bkctl.types import BookieId, Versioned

if TYPE_CHECKING:  # commands that only list cookies need not import the format
    from bkctl.formats.cookie import Cookie


class CookieManager:
    """Reads and writes cookies.

    Every coroutine may raise MetadataStoreError. If the response to a write is lost, the caller must read
    again.
    """

    def __init__(self, tree: MetadataTree, root: str) -> None:
        self._tree = tree
        self._root = root

    async def read(self, bookie_id: BookieId) -> "Versioned[Cookie] | None":
        """Return a bookie's cookie, or None if it has none. Raises CorruptDataError."""
        stored = await self.read_bytes(bookie_id)
        return None if stored is None else Versioned(self.decode(bookie_id, stored.value), stored.version)

    def decode(self, bookie_id: BookieId, data: bytes) -> "Cookie":
        """Decode the stored bytes of a bookie's cookie. Raises CorruptDataError."""
        from bkctl.formats import cookie as cookie_format

        try:
            return cookie_format.decode(data)
        except CorruptDataError as exc:
            raise CorruptDataError(f"{self._path(bookie_id)}: {exc}") from exc

    async def read_bytes(self, bookie_id: BookieId) -> Versioned[bytes] | None:
        """Return the stored bytes of a cookie without decoding them, or None if there is no cookie."""
        node = await self._tree.get_if_exists(self._path(bookie_id))
        if node is None:
            return None
        return Versioned(node.data, node.stat.version)

    async def read_many(self, bookie_ids: Iterable[BookieId]) -> dict[BookieId, Versioned[bytes]]:
        """Return the stored bytes of the cookies that exist."""
        wanted = [*bookie_ids]
        nodes = zip(wanted, await read_nodes(self._tree, map(self._path, wanted)), strict=True)
        return {each: Versioned(node.data, node.stat.version) for each, node in nodes if node is not None}

    async def create(self, bookie_id: BookieId, cookie: "Cookie") -> None:
        """Store a new cookie. Raises NodeExistsError."""
        from bkctl.formats import cookie as cookie_format

        await self.create_bytes(bookie_id, cookie_format.encode(cookie))

    async def create_bytes(self, bookie_id: BookieId, data: bytes) -> None:
        """Store a new cookie from the result of `read_bytes`. Raises NodeExistsError."""
        await self._tree.create(self._path(bookie_id), data, parents=True)

    async def update(self, bookie_id: BookieId, cookie: "Cookie", version: int) -> "Versioned[Cookie]":
        """Replace a cookie by compare-and-set; ANY_VERSION overwrites.

        Raises NoNodeError or BadVersionError.
        """
        from bkctl.formats import cookie as cookie_format

        stat = await self._tree.set(self._path(bookie_id), cookie_format.encode(cookie), version)
        return Versioned(cookie, stat.version)

    async def delete(self, bookie_id: BookieId, version: int = ANY_VERSION) -> None:
        """Delete a cookie. Raises NoNodeError or BadVersionError."""
        await self._tree.delete(self._path(bookie_id), version)

    async def list(self) -> list[BookieId]:
        """Return the sorted ids of the bookies that have a cookie.

        Raises NoClusterError or CorruptDataError.
        """
        return await list_bookies(self._tree, self._root, "cookies")

    def _path(self, bookie_id: BookieId) -> str:
        return f"{self._root}/cookies/{bookie_id}"
