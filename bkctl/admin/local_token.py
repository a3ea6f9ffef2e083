"""The token with which an operator on a bookie's machine uses an admin service without tokens or a CA.

Such a service cannot verify the credentials that protect the rest of the cluster, such as a SASL password.
The bookie therefore gives a random token to root and to its own user, who can read its files anyway. Unlike a
loopback address, that excludes the machine's other users, and the clients of a local proxy.
"""

import asyncio
import logging
import sys

from bkctl.admin.endpoint import token_socket_name
from bkctl.admin.local_socket import serve_own_user
from bkctl.types import Address

log = logging.getLogger(__name__)


async def offer_token(service: Address, token: str) -> asyncio.Server | None:
    """Serve the token of the admin service that is registered at `service`, if the system allows it."""

    async def respond(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(token.encode())

    if sys.platform == "linux":
        try:
            return await serve_own_user(token_socket_name(service), respond)
        except OSError as error:
            log.warning("local commands cannot use the admin service; set bkctl.adminTokens: %s", error)
    return None
