"""The local socket through which a service manager requests a reload. It exists only on Linux.

A unit's user has no admin token, and the admin service may be disabled. A signal could not report an invalid
file, and SIGHUP would end an earlier release. The socket accepts only root and the process's own user, who
could also restart it. A request is one byte, and the response is a JSON object.
"""

import asyncio
import json
import logging
import os
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from dataclasses import asdict
from functools import partial

from bkctl.admin.local_socket import peer_of, serve_own_user
from bkctl.config.reload import ConfigReload, SettingChange
from bkctl.errors import (
    BadInputError,
    BookieHandleNotAvailableError,
    NotFoundError,
    RefusedError,
    UnauthorizedAccessError,
)
from bkctl.runtime.advice import Command

log = logging.getLogger(__name__)

_RELOAD, _DRY_RUN = b"r", b"d"
_TIMEOUT_S = 30

_Reload = Callable[..., Awaitable[ConfigReload]]


def _address(pid: int) -> str:
    """Return an abstract name. Containers can share a network, and still have the same process ids."""
    return f"\0bkctl-reload-{os.stat('/proc/self/ns/pid').st_ino}-{pid}"


@asynccontextmanager
async def serve_reloads(reload: _Reload) -> AsyncIterator[None]:
    """Pass requests to `Reloader.reload` while the block runs, if the socket can be opened."""
    server = None
    if sys.platform == "linux":
        try:
            server = await serve_own_user(_address(os.getpid()), partial(_respond, reload))
        except OSError as error:
            log.warning("'%s' cannot reach this process: %s", Command("bookie config reload --pid"), error)
    try:
        yield
    finally:
        if server is not None:
            server.close()


async def _respond(reload: _Reload, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    async with asyncio.timeout(_TIMEOUT_S):
        if (request := await reader.read(1)) not in (_RELOAD, _DRY_RUN):
            return
        try:
            response = asdict(await reload(dry_run=request == _DRY_RUN))
        except (BadInputError, RefusedError) as error:
            response = {"error": str(error), "is_invalid": isinstance(error, BadInputError)}
        writer.write(json.dumps(response).encode())


async def request_reload(pid: int, *, dry_run: bool = False) -> ConfigReload:
    """Make a process on this machine reload its file.

    Raises:
        BadInputError, RefusedError: As `Reloader.reload`.
        NotFoundError: The process has no such socket.
        UnauthorizedAccessError: It belongs to another user.
        BookieHandleNotAvailableError: It does not respond.
    """
    missing = NotFoundError(
        f"process {pid} accepts no reload: it is not a ready bookie or autorecovery process on Linux;"
        " if it is in a container, run this command there; Apache BookKeeper and bkctl up to 0.6.0 need a"
        " restart instead"
    )
    try:
        reader, writer = await asyncio.open_unix_connection(_address(pid))
    except OSError as error:
        raise missing from error
    with closing(writer):
        peer, uid = peer_of(writer)
        if peer != pid:
            raise missing
        if os.geteuid() not in (0, uid):
            raise UnauthorizedAccessError(f"process {pid} belongs to another user; use that user, or root")
        writer.write(_DRY_RUN if dry_run else _RELOAD)
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                response = json.loads(await reader.read())
        except (OSError, ValueError) as error:
            raise BookieHandleNotAvailableError(f"process {pid} does not respond; see its log") from error
    if "error" in response:
        kind = BadInputError if response["is_invalid"] else RefusedError
        raise kind(f"process {pid}: {response['error']}")
    changes = [SettingChange(**each) for each in response["changes"]]
    return ConfigReload(response["file"], changes, response["warnings"])
