"""Passes requests to stop, kill, start or add a bookie to the supervisor of a local cluster.

Only the supervisor signals bookies, and only its own children, so no request can reach another process. It
also has to know which bookies must stay down. Requests are files, because the path of a cluster may be too
long for a Unix socket.

    DIR/control-PID/            exists while the supervisor with that pid accepts requests
    DIR/control-PID/ID.request  an action, and the number of its bookie
    DIR/control-PID/ID.response "ok" or "failed", and a message
"""

import asyncio
import contextlib
import enum
import os
import shutil
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

from bkctl.errors import BkctlError, BookieStartError, ConflictError, NotFoundError
from bkctl.localcluster.state import ClusterState, ProcessIdentity
from bkctl.runtime.advice import Command
from bkctl.runtime.files import replace_file
from bkctl.runtime.paths import is_directory, path_exists

_POLL_S = 0.1


class Action(enum.StrEnum):
    """What the supervisor does with a bookie."""

    STOP = "stop"
    KILL = "kill"
    START = "start"
    ADD = "add"


Handler = Callable[[Action, int], Awaitable[str]]
"""Applies an action to the bookie with a number, and describes the result. It may raise BkctlError."""


def bookie_number(state: ClusterState, name: str) -> int:
    """Return the number of the bookie with this number, id or port. Raises NotFoundError."""
    numbered = list(enumerate(state.bookies, 1))
    for number, bookie in numbered:
        if name in (str(number), f"bookie-{number}", bookie.bookie_id, str(bookie.port)):
            return number
    known = ", ".join(f"{number} ({bookie.bookie_id})" for number, bookie in numbered)
    raise NotFoundError(f"the local cluster has no bookie '{name}'; its bookies are {known}")


def start_command(directory: Path) -> Command:
    """Return the command that starts the cluster in `directory` again."""
    return Command("cluster up -d --dir", directory)


def require_supervisor(directory: Path, state: ClusterState) -> ProcessIdentity:
    """Return the cluster's supervisor. Raises ConflictError unless it accepts requests."""
    supervisor = state.supervisor
    if supervisor is None or not supervisor.running:
        if any(process.running for process in state.processes()):
            raise ConflictError(
                "the bookies of the local cluster have no supervisor; stop them with "
                f"'{Command('cluster down --dir', directory)}', and start a cluster with "
                f"'{Command('cluster up')}'"
            )
        raise ConflictError(f"the local cluster is not running; start it: {start_command(directory)}")
    inbox = _inbox(directory, supervisor.pid)
    if not state.ready or not is_directory(inbox):
        raise ConflictError(
            "the local cluster is still starting, or was started by an older bkctl; try again, or restart it"
        )
    return supervisor


async def send_request(directory: Path, state: ClusterState, action: Action, number: int = 0) -> str:
    """Have the supervisor apply an action, and return its description of the result.

    Raises ConflictError if no supervisor accepts the request, and BookieStartError if the action fails.
    """
    supervisor = require_supervisor(directory, state)
    inbox = _inbox(directory, supervisor.pid)
    request = inbox / f"{time.time_ns()}-{os.getpid()}.request"
    response = request.with_suffix(".response")
    replace_file(request, f"{action} {number}", sync=False)
    try:
        while not path_exists(response):
            if not (supervisor.running and is_directory(inbox)):
                raise ConflictError("the local cluster stopped before it completed the request")
            await asyncio.sleep(_POLL_S)
        result, _, message = response.read_text().partition(" ")
    finally:
        request.unlink(missing_ok=True)
        response.unlink(missing_ok=True)
    if result != "ok":
        raise BookieStartError(message, 1)
    return message


@contextlib.contextmanager
def accepting_requests(directory: Path) -> Iterator[Path]:
    """Create the directory for the requests to this process, and remove those of earlier supervisors."""
    for stale in directory.glob("control-[0-9]*"):
        if stale.name.removeprefix("control-").isdecimal():
            shutil.rmtree(stale, ignore_errors=True)
    inbox = _inbox(directory, os.getpid())
    inbox.mkdir(0o700)
    try:
        yield inbox
    finally:
        shutil.rmtree(inbox, ignore_errors=True)


async def serve_requests(inbox: Path, handle: Handler) -> None:
    """Handle the requests in `inbox` one at a time, until cancelled."""
    while True:
        for request in sorted(inbox.glob("*.request")):
            with contextlib.suppress(OSError):  # the sender has withdrawn it
                text = request.read_bytes().decode(errors="replace")
                request.unlink()
                replace_file(request.with_suffix(".response"), await _respond(text, handle), sync=False)
        await asyncio.sleep(_POLL_S)


async def _respond(request: str, handle: Handler) -> str:
    word, _, digits = request.partition(" ")
    try:
        action, number = Action(word), int(digits)
    except ValueError:
        return "failed the local cluster does not know this request; restart it with this version of bkctl"
    try:
        return f"ok {await handle(action, number)}"
    except (BkctlError, OSError) as error:
        return f"failed {error}"


def _inbox(directory: Path, pid: int) -> Path:
    return directory / f"control-{pid}"
