"""Finds completions and the cluster's health in subprocesses.

A slow cluster therefore never delays a key. A thread could not do this, because the credentials and the event
loop of the shell's process belong to the command that is running.
"""

import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

from bkctl.cli import dynamic_completion
from bkctl.cli.commands.repl.session import Session
from bkctl.cli.dynamic_completion import Value
from bkctl.cli.exit_codes import ExitCode
from bkctl.runtime.text import format_span

_VALUES_S = 10.0  # how long completions are reused if this shell has changed nothing
_LOOKUP_S = 5.0
_HEALTH_S = 30.0
_STATES: dict[int, str] = {
    ExitCode.DONE: "healthy",
    ExitCode.DEGRADED: "degraded",
    ExitCode.UNHEALTHY: "unhealthy",
    ExitCode.UNREACHABLE: "unreachable",
}


class Background:
    """Runs the subprocesses of one session. `on_health` is called on another thread."""

    def __init__(self, session: Session, on_health: Callable[[], None]) -> None:
        self._session = session
        self._on_health = on_health
        self._values: dict[str, tuple[int, float, list[Value]]] = {}
        self._check: subprocess.Popen[bytes] | None = None
        self._checked: tuple[str, int, float] = "", -1, 0.0  # the cluster, the changes and the start time
        self._health: tuple[str, str, float] | None = None  # the cluster, its state and the time

    def values(self, kind: str) -> list[Value]:
        """Return the ids of a kind, such as `ledgers`. This may block for seconds."""
        if (known := self.known_values(kind)) is None:
            changes, known = self._session.changes, self._look_up(kind)
            self._values[kind] = changes, time.monotonic(), known
        return known

    def known_values(self, kind: str) -> list[Value] | None:
        """Return the ids of a kind if they have been looked up recently, without blocking."""
        changes, taken_s, values = self._values.get(kind, (-1, 0.0, []))
        return values if changes == self._session.changes and time.monotonic() - taken_s < _VALUES_S else None

    def _look_up(self, kind: str) -> list[Value]:
        words = [dynamic_completion.FRESH_COMMAND, kind, *self._session.cluster_words]
        with suppress(OSError), self._start(words, subprocess.PIPE) as process:
            try:
                lines = process.communicate(timeout=_LOOKUP_S)[0].decode(errors="replace").splitlines()
            except subprocess.TimeoutExpired:
                process.kill()
            else:
                return [(value, about) for value, _, about in (line.partition("\t") for line in lines)]
        return []

    def health(self, cluster: str) -> tuple[str, str]:
        """Return the last known state of a cluster, and its age if that is worth mentioning."""
        if self._health is None or self._health[0] != cluster:
            return "checking …", ""
        _, state, taken_s = self._health
        age_s = time.monotonic() - taken_s
        return state, f" {format_span(age_s // 60 * 60_000)} ago" if age_s >= 60 else ""

    def check_health(self, cluster: str) -> None:
        """Start a check if the last one may be out of date. An idle shell causes no load on the cluster."""
        before, changes, started_s = self._checked
        is_running = self._check is not None and self._check.poll() is None
        is_recent = changes == self._session.changes and time.monotonic() - started_s < _HEALTH_S
        if before == cluster and (is_running or is_recent):
            return
        self.close()
        self._checked = cluster, self._session.changes, time.monotonic()
        with suppress(OSError):
            words = [*self._session.cluster_words, "--read-only", "health", "--timeout", "10s"]
            self._check = self._start(words, subprocess.DEVNULL)
            threading.Thread(target=self._await_health, args=(self._check, cluster), daemon=True).start()

    def _await_health(self, process: "subprocess.Popen[bytes]", cluster: str) -> None:
        if (code := process.wait()) >= 0:
            self._health = cluster, _STATES.get(code, "health unknown"), time.monotonic()
            self._on_health()

    def _start(self, words: Sequence[str], stdout: int) -> "subprocess.Popen[bytes]":
        return subprocess.Popen(
            [sys.executable, "-m", "bkctl", *words],
            stdin=subprocess.DEVNULL,
            stdout=stdout,
            stderr=subprocess.DEVNULL,
            env=self._session.own_environment(),
            start_new_session=True,  # it must neither get Ctrl-C nor prompt on the terminal
        )

    def close(self) -> None:
        if self._check is not None:
            self._check.kill()
            self._check.wait()
