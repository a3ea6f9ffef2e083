"""Forks a bkctl process for each connection of a proxy, until its stdin closes.

    python -m tests.support.forking.server LISTENING_DESCRIPTOR

Each connection gets a supervisor, which is the parent of the bkctl process. The supervisor responds with the
pid and later the exit code, delivers the proxy's signals, and kills the process if the proxy is killed.
"""

import atexit
import gc
import importlib
import marshal
import os
import pkgutil
import select
import signal
import socket
import sys
import tempfile
import threading
from contextlib import suppress
from typing import NoReturn

import bkctl
from bkctl.__main__ import main
from tests.support.forking.proxy import NOT_FORKED, inherited_state

_RARELY_USED = (
    "bkctl.tui",
    "bkctl.bench",
    "bkctl.testing",
    "bkctl.security.kerberos",
    "bkctl.native.",
    "bkctl.cli.commands.top",
    "bkctl.cli.commands.repl",
)
_REQUEST_BYTES_MAX = 1 << 18


def preload() -> None:
    """Import bkctl and its dependencies, so that forked processes do not."""
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # numpy's threads would not survive a fork
    gc.disable()
    for module in pkgutil.walk_packages(bkctl.__path__, "bkctl."):
        if not module.name.startswith(_RARELY_USED):
            importlib.import_module(module.name)
    importlib.import_module("uvloop")
    gc.freeze()
    gc.enable()


def _fork_supervisors(listener: socket.socket) -> socket.socket:
    """Accept connections, and return in a new process for each of them."""
    while sys.stdin not in select.select([listener, sys.stdin], [], [])[0]:
        connection, _ = listener.accept()
        if os.fork() == 0:
            listener.close()
            return connection
        connection.close()
        with suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass
    os._exit(0)


def _deliver_signals(connection: socket.socket, pid: int) -> None:
    with suppress(ProcessLookupError):
        with suppress(ConnectionError):
            while number := connection.recv(32):
                os.kill(pid, int(number))
        os.kill(pid, signal.SIGKILL)


def _supervise(connection: socket.socket, pid: int) -> None:
    with suppress(ConnectionError):
        connection.send(b"%d" % pid)
    threading.Thread(target=_deliver_signals, args=(connection, pid), daemon=True).start()
    _, status = os.waitpid(pid, 0)
    with suppress(ConnectionError):
        connection.send(b"%d" % os.waitstatus_to_exitcode(status))


def _adopt_streams(descriptors: list[int]) -> None:
    """Make the proxy's streams those of this process, with the buffering that Python would choose."""
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        os.dup2(descriptors[number], number)
        os.close(descriptors[number])
        old = getattr(sys, name)
        mode = "r" if name == "stdin" else "w"
        buffering = 1 if name == "stderr" else -1
        stream = open(number, mode, buffering, old.encoding, old.errors, "\n", closefd=False)  # noqa: SIM115
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)


def _serve(listener: socket.socket) -> None:
    """Serve the proxies, and return in each new process that is to run bkctl."""
    own_state, own_variables = inherited_state(), set(os.environ)
    preload()
    set_by_imports = {name: os.environ[name] for name in os.environ.keys() - own_variables}

    connection = _fork_supervisors(listener)
    request, streams, _, _ = socket.recv_fds(connection, _REQUEST_BYTES_MAX, 3)
    state, arguments, environment, directory, umask = marshal.loads(request)
    if state != own_state:
        connection.send(b"%d" % NOT_FORKED)
        os._exit(0)
    if pid := os.fork():
        for descriptor in streams:
            os.close(descriptor)
        _supervise(connection, pid)
        os._exit(0)

    connection.close()
    _adopt_streams(streams)
    os.chdir(directory)
    os.umask(umask)
    os.environ.clear()
    os.environ.update(set_by_imports | environment)
    tempfile.tempdir = None
    sys.argv = ["bkctl", *arguments]


def _exit(code: int) -> NoReturn:
    """Exit like the interpreter, but without freeing the preloaded modules, which costs more than a command.

    The interpreter's own shutdown still runs if a daemon thread or unwritten output could make it fail.
    """
    threading._shutdown()
    atexit._run_exitfuncs()
    if threading.active_count() == 1:
        with suppress(OSError, ValueError):
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(code)
    sys.exit(code)


if __name__ == "__main__":
    _serve(socket.socket(fileno=int(sys.argv[1])))
    os.nice = lambda _increment: 0  # at its low priority, autorecovery would starve on a busy machine
    _exit(main())
