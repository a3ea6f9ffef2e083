"""Starts bkctl through the fork server if the current test has one, and otherwise in a new interpreter."""

import os
import shlex
import signal
import socket
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from tests.support.forking import proxy

COMMAND = [sys.executable, "-m", "bkctl"]
"""The command that always starts a new interpreter."""


class ForkServer:
    """Owns a server process, which starts at its first use, and a program `bkctl` in `directory`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._environment = dict(os.environ)  # before any test has changed it
        self._process: subprocess.Popen[bytes] | None = None
        # A path through a descriptor stays within the 107 bytes of a socket's address, whatever TMPDIR is.
        self._descriptor = os.open(directory, os.O_DIRECTORY)
        self._address = f"/proc/{os.getpid()}/fd/{self._descriptor}/socket"
        self.command = [sys.executable, "-I", "-S", proxy.__file__, self._address]
        (directory / "bkctl").write_text(f'#!/bin/sh\nexec {shlex.join(self.command)} "$@"\n')
        (directory / "bkctl").chmod(0o755)

    def ensure_started(self) -> None:
        if self._process is not None:
            return
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
            listener.bind(self._address)
            listener.listen()
            self._process = subprocess.Popen(
                [sys.executable, "-m", "tests.support.forking.server", str(listener.fileno())],
                cwd=Path(__file__).parents[3],
                env=self._environment | {"PYTEST_CURRENT_TEST": __name__},  # for `make coverage`
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                pass_fds=[listener.fileno()],
                start_new_session=True,  # Ctrl-C reaches the forked processes through their proxies
            )

    def close(self) -> None:
        if self._process is not None:
            self._process.communicate()
        os.close(self._descriptor)


server: ForkServer | None = None
"""The server of the current test, which `tests.support.isolation` selects."""


class ForkedProcess:
    """A `Popen` whose pid and signals are those of the forked process. All else belongs to its proxy."""

    def __init__(self, command: Sequence[str], **options: Any) -> None:
        reading, writing = os.pipe()
        with open(reading, "rb") as pid, open(writing, "wb") as own_end:
            options["env"] = {**options.get("env", os.environ), proxy.PID_DESCRIPTOR: str(writing)}
            self._proxy = subprocess.Popen(command, pass_fds=[writing], **options)
            own_end.close()
            self.pid = int(pid.read())

    def __getattr__(self, name: str) -> Any:
        return getattr(self._proxy, name)

    def __enter__(self) -> "ForkedProcess":
        return self

    def __exit__(self, *error: Any) -> None:
        self._proxy.__exit__(*error)

    def send_signal(self, number: int) -> None:
        if self._proxy.poll() is None:
            with suppress(ProcessLookupError):  # the proxy is about to exit too
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def _command() -> list[str]:
    if server is None:
        return COMMAND
    server.ensure_started()
    return server.command


def run_bkctl(arguments: Sequence[str], **options: Any) -> subprocess.CompletedProcess[Any]:
    """Run a command to completion, with the options of `subprocess.run`."""
    return subprocess.run([*_command(), *arguments], **options)


def start_bkctl(arguments: Sequence[str], **options: Any) -> subprocess.Popen[Any] | ForkedProcess:
    """Start a command, with the options of `subprocess.Popen`."""
    start = subprocess.Popen if server is None else ForkedProcess
    return start([*_command(), *arguments], **options)


def path_with_bkctl() -> str:
    """Return a PATH on which shell scripts find `bkctl` and its `python`."""
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    if server is None:
        return path
    server.ensure_started()
    return f"{server.directory}:{path}"
