"""Runs bkctl commands as real processes, with signals and pipes."""

import contextlib
import json
import os
import re
import signal
import subprocess
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import psutil

from tests.support.forking.process import COMMAND as COMMAND
from tests.support.forking.process import run_bkctl, start_bkctl

COMMAND_TIMEOUT_S = 60.0


@dataclass(frozen=True, slots=True)
class CommandLine:
    """Runs `bkctl` with private configuration and temporary directories."""

    config: Path
    temporary: Path
    started: list["subprocess.Popen[bytes]"] = field(default_factory=list)

    @classmethod
    def below(cls, directory: Path) -> "CommandLine":
        temporary = directory / "tmp"
        temporary.mkdir()
        return cls(directory / "config", temporary)

    @property
    def environment(self) -> dict[str, str]:
        own = {
            "XDG_CONFIG_HOME": str(self.config),
            "XDG_STATE_HOME": str(self.config / "state"),
            "TMPDIR": str(self.temporary),
        }
        return {key: value for key, value in os.environ.items() if not key.startswith("BKCTL_")} | own

    def run(self, *arguments: str, stdin: bytes = b"") -> "subprocess.CompletedProcess[bytes]":
        return run_bkctl(
            arguments,
            input=stdin,
            capture_output=True,
            env=self.environment,
            timeout=2 * COMMAND_TIMEOUT_S,
            check=False,
        )

    def items(self, *arguments: str, stdin: bytes = b"") -> list[dict[str, Any]]:
        """Run a command with `-o json`, assert that it succeeds, and return its items."""
        result = self.run(*arguments, "-o", "json", stdin=stdin)
        assert result.returncode == 0, result.stderr.decode()
        return json.loads(result.stdout)["items"]  # type: ignore[no-any-return]

    def start(self, *arguments: str, **settings: Any) -> "subprocess.Popen[bytes]":
        settings = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE} | settings
        process = start_bkctl(arguments, env=self.environment, **settings)
        self.started.append(process)
        return process

    def end_all(self) -> None:
        """Kill the processes from `start` that a failed test left running, and their children."""
        for process in self.started:
            if process.poll() is None:
                kill(children(process.pid))
                process.kill()
            for stream in (process.stdin, process.stdout, process.stderr):
                with contextlib.suppress(BrokenPipeError):
                    if stream is not None:
                        stream.close()
            process.wait()
        self.started.clear()

    def left_behind(self) -> list[str]:
        """Return bkctl's remaining temporary files and directories."""
        return [name for name in os.listdir(self.temporary) if name.startswith("bkctl")]


def children(pid: int) -> list[psutil.Process]:
    return psutil.Process(pid).children()


def gone(processes: list[psutil.Process]) -> bool:
    def lives(process: psutil.Process) -> bool:
        try:
            return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:  # it exited between the two calls
            return False

    return not any(map(lives, processes))


def has_begun(process: "subprocess.Popen[bytes]") -> bool:
    """Return whether a command has installed its SIGTERM handler, which it does after its imports."""
    (caught,) = re.findall(r"(?m)^SigCgt:\s*(\w+)$", Path(f"/proc/{process.pid}/status").read_text())
    return bool(int(caught, 16) >> (signal.SIGTERM - 1) & 1)


def kill(processes: list[psutil.Process]) -> None:
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.kill()


def said(err: bytes) -> bytes:
    """Return stderr without the note about unsent replicas, which a busy machine can cause."""
    lines = err.splitlines(keepends=True)
    return b"".join(line for line in lines if b"missing replicas could not be sent: " not in line)


def interrupted(process: "subprocess.Popen[bytes]", number: int = signal.SIGINT) -> tuple[int, bytes, bytes]:
    """Signal a process, and return its exit status, stdout and stderr."""
    process.send_signal(number)
    out, err = process.communicate(timeout=COMMAND_TIMEOUT_S)
    return process.returncode, out, err
