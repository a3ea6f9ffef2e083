"""The token with which an operator on a bookie's machine uses an admin service without tokens or a CA.

Such a service cannot verify the credentials that protect the rest of the cluster, such as a SASL password.
The bookie therefore gives a random token to root and to its own user, who can read its files anyway. Unlike a
loopback address, that excludes the machine's other users, and the clients of a local proxy.
"""

import asyncio
import hashlib
import logging
import re
import sys
from contextlib import closing, suppress

from bkctl.admin.local_socket import serve_own_user
from bkctl.runtime import running_time
from bkctl.types import Address

_TOKEN = re.compile(rb"[0-9a-f]{64}")
_RESPONSE_BYTES_MAX = 128

log = logging.getLogger(__name__)


def _name(service: Address) -> str:
    """Return the socket's name. It covers the host, so that no token goes to another machine's service."""
    return f"\0bkctl-admin-{hashlib.sha256(f'{service.host} {service.port}'.encode()).hexdigest()}"


async def offer_token(service: Address, token: str) -> asyncio.Server | None:
    """Serve the token of the admin service that is registered at `service`, if the system allows it."""

    async def respond(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(token.encode())

    if sys.platform == "linux":
        try:
            return await serve_own_user(_name(service), respond)
        except OSError as error:
            log.warning("local commands cannot use the admin service; set bkctl.adminTokens: %s", error)
    return None


async def request_token(service: Address, timeout_s: float) -> str:
    """Return the token of the admin service that is registered at `service`, or "" if it offers none."""
    with suppress(OSError):
        async with running_time.timeout(timeout_s):
            reader, writer = await asyncio.open_unix_connection(_name(service))
            with closing(writer):
                if _TOKEN.fullmatch(token := await reader.read(_RESPONSE_BYTES_MAX)):
                    return token.decode()
    return ""
