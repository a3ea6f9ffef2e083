"""Closes an asyncio server without leaking a connection that arrives at that moment."""

import asyncio

_ACCEPT_S = 1e-6


async def stop_accepting(server: asyncio.Server) -> None:
    """Close `server`. On return, the protocol of every accepted connection has its transport.

    asyncio accepts a socket in one iteration of the event loop, and attaches it to the server in the next.
    If the server is closed in between, nothing closes the socket, and its client waits for a response.
    """
    try:
        await asyncio.sleep(_ACCEPT_S)  # a timer resumes after the attachment, and before the next accept
    finally:
        server.close()
    await asyncio.sleep(0)
