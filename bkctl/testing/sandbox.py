"""Separates a temporary cluster from the user's settings and from other clusters."""

import os
import shutil
import socket
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from bkctl.errors import BadInputError
from bkctl.localcluster.standalone import require_plain_path
from bkctl.security.child_process import ChildProcess
from bkctl.testing import reaper

_REAPER = (sys.executable, "-I", "-S", reaper.__file__)
_HIDDEN_PREFIXES = ("BKCTL_", "BOOKIE_CONF", "NOTIFY_SOCKET", "WATCHDOG_")
_KEPT_VARIABLES = ("BKCTL_LOG_LEVEL", "BKCTL_NATIVE")
_ADVICE = "set TMPDIR to another directory"


class Sandbox:
    """Owns a directory, ports and a process group, none of which outlive this process."""

    def __init__(self, port_count: int) -> None:
        """Acquire the resources. Raises BadInputError if the temporary directory is unusable."""
        with ExitStack() as resources:
            self.directory = _new_directory()
            resources.callback(shutil.rmtree, self.directory, ignore_errors=True)
            self.ports = [_reserve_port(resources) for _ in range(port_count)]
            leader = subprocess.Popen(
                [*_REAPER, "watch", str(os.getpid()), self.directory],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                process_group=0,  # so that Ctrl-C, for example in a debugger, does not stop the bookies
            )
            self._group = resources.enter_context(leader).pid
            resources.callback(reaper.destroy, self._group, str(self.directory))
            self._resources = resources.pop_all()

    def confine(self, child: ChildProcess) -> ChildProcess:
        """Return how to start `child` in the process group, and without the user's settings and state."""
        environment = {
            name: value
            for name, value in child.environment.items()
            if name in _KEPT_VARIABLES or not name.startswith(_HIDDEN_PREFIXES)
        }
        for kind in ("cache", "config", "data", "state"):
            environment[f"XDG_{kind.upper()}_HOME"] = str(self.directory / kind)
        return ChildProcess([*_REAPER, "join", str(self._group), *child.arguments], environment)

    def close(self) -> None:
        """Kill the processes, delete the directory and release the ports. This blocks, and is idempotent."""
        self._resources.close()


def _new_directory() -> Path:
    try:
        parent = Path(tempfile.gettempdir()).absolute()
        require_plain_path(parent, _ADVICE)
        return Path(tempfile.mkdtemp(prefix="bkctl-testing-", dir=parent))
    except OSError as error:
        raise BadInputError(f"cannot create a temporary directory: {error}; {_ADVICE}") from error


def _reserve_port(resources: ExitStack) -> int:
    """Bind a free port without listening, so that Linux does not assign it again while its bookie is down.

    The bookie can still listen on it, because both sockets set SO_REUSEADDR.
    """
    holder = resources.enter_context(socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    return int(holder.getsockname()[1])
