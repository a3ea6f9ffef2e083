"""Starts bkctl processes for the Java tests by forking, because the tests need about two thousand of them.

java/BkctlProcess.java connects to a Unix socket and sends the line `KIND CONFIGURATION_FILE`. It receives the
pid and then the stdout of the process. The connection closes when the process exits.
"""

import asyncio
import contextlib
import os
import signal
import socketserver
import sys
from pathlib import Path

from bkctl.__main__ import main
from bkctl.autorecovery.auditor.auditor import Auditor
from bkctl.autorecovery.worker.replication_worker import ReplicationWorker

# Some tests run an auditor without a worker, or a worker without an auditor. bkctl has no setting for that.
_DISABLED = {"auditor": ReplicationWorker, "worker": Auditor}


async def _idle(_self: object) -> None:
    await asyncio.Event().wait()


class _Handler(socketserver.StreamRequestHandler):
    server: "Launcher"

    def handle(self) -> None:
        """Run the requested command in the forked process."""
        kind, _, conf = self.rfile.readline().decode().strip().partition(" ")
        self.server.socket.close()
        sys.stdout = self.connection.makefile("w")
        os.dup2(self.server.log, sys.stderr.fileno())
        print(os.getpid(), flush=True)
        if kind in _DISABLED:
            _DISABLED[kind].run = _idle
        os.nice = lambda _increment: 0  # at its low priority, autorecovery would miss the tests' deadlines
        code = main(["bookie" if kind == "bookie" else "autorecovery", "start", "-c", conf])
        print(f"exit code {code}", flush=True)
        os._exit(code)


class Launcher(socketserver.ForkingMixIn, socketserver.UnixStreamServer):
    """Serves the socket `path` during calls of `poll`. The processes log to the file descriptor `log`."""

    timeout = 0.5
    max_children = 1000

    def __init__(self, path: Path, log: int) -> None:
        super().__init__(str(path), _Handler)
        self.log = log

    def poll(self) -> None:
        """Wait briefly for a request, and start its process."""
        self.handle_request()
        self.collect_children()

    def server_close(self) -> None:
        for pid in self.active_children or ():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        super().server_close()
