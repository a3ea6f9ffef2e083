"""Opens the Oxia driver on the test double."""

from contextlib import asynccontextmanager

from bkctl.metadata.drivers.oxia import OxiaTree


@asynccontextmanager
async def opened(server, timeout_ms=60_000, address=None):
    """Yield an open tree of the default namespace, which connects to `address` or else to the first node."""
    tree = OxiaTree(address or server.address, "default", session_timeout_ms=timeout_ms)
    try:
        await tree.open()
        yield tree
    finally:
        await tree.close()
