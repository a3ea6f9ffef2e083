"""Abstract Unix sockets that serve only root and the user of this process. They exist only on Linux.

Source: unix(7), for abstract names and SO_PEERCRED.
"""

import asyncio
import os
import socket
import struct
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress

_CREDENTIALS = struct.Struct("iII")  # the process, its user and its group


def peer_of(writer: asyncio.StreamWriter) -> tuple[int, int]:
    """Return the peer's process id and user id."""
    option = socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size
    pid, uid, _ = _CREDENTIALS.unpack(writer.get_extra_info("socket").getsockopt(*option))
    return pid, uid


async def serve_own_user(
    name: str, respond: Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
) -> asyncio.Server:
    """Listen at an abstract name, and disconnect other users without a response. Raises OSError."""

    async def admit(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            if peer_of(writer)[1] in (0, os.geteuid()):
                await respond(reader, writer)

    return await asyncio.start_unix_server(admit, name)
