"""Finds completions and the cluster's health in subprocesses.

A slow cluster therefore never delays a key. A thread could not do this, because the credentials and the event
loop of the shell's process belong to the command that is running.
"""

import json
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from bkctl.cli import dynamic_completion
from bkctl.cli.commands.repl.session import Session
from bkctl.cli.dynamic_completion import Value
from bkctl.cli.exit_codes import ExitCode
from bkctl.runtime.text import format_span
from bkctl.security.child_process import child_bkctl

_VALUES_S = 10.0  # how long completions are reused if this shell has changed nothing
_LOOKUP_S = 5.0
_HEALTH_S = 30.0
_RECHECK_S = 20.0  # longer than a check, so that its result is shown
_RECHECKS_MAX = 3  # so that a forgotten shell does not keep loading an unhealthy cluster
_UNKNOWN = "health unknown"
_STATES: dict[int, str] = {
    ExitCode.DONE: "healthy",
    ExitCode.DEGRADED: "degraded",
    ExitCode.UNHEALTHY: "unhealthy",
    ExitCode.UNREACHABLE: "unreachable",
}


@dataclass(frozen=True, slots=True)
class _Check:
    """A run of `bkctl health`, and the number of the session's changes at its start."""

    process: "subprocess.Popen[bytes]"
    changes: int
    started_s: float
    codes: set[str] = field(default_factory=set)  # of the problems that are not muted


class Background:
    """Runs the subprocesses of one session. `on_health` is called on another thread."""

    def __init__(self, session: Session, on_health: Callable[[], None]) -> None:
        self._session = session
        self._on_health = on_health
        self._values: dict[str, tuple[int, float, list[Value]]] = {}
        self._check: _Check | None = None
        self._rechecks = 0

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
        words = [dynamic_completion.FRESH_COMMAND, kind]
        with suppress(OSError), self._start(words) as process:
            try:
                lines = process.communicate(timeout=_LOOKUP_S)[0].decode(errors="replace").splitlines()
            except subprocess.TimeoutExpired:
                process.kill()
            else:
                return [(value, about) for value, _, about in (line.partition("\t") for line in lines)]
        return []

    def health(self) -> tuple[str, str]:
        """Return the result of the latest check, and its age if that is worth mentioning."""
        if self._check is None:
            return _UNKNOWN, ""
        if (code := self._check.process.returncode) is None:
            return "checking …", ""
        age_s = time.monotonic() - self._check.started_s
        state = (
            "no bookie reachable"
            if "NO_BOOKIE_REACHABLE" in self._check.codes
            else _STATES.get(code, _UNKNOWN)
        )
        return state, f" {format_span(age_s // 60 * 60_000)} ago" if age_s >= 60 else ""

    def check_health(self) -> None:
        """Replace the last check if it may be out of date."""
        check, changes = self._check, self._session.changes
        if check is not None and check.changes == changes and time.monotonic() - check.started_s < _HEALTH_S:
            return
        self._rechecks = 0
        self._start_check()

    def recheck_problem(self) -> None:
        """Repeat a check that did not find the cluster healthy, because the cause may have passed."""
        check = self._check
        if check is None or check.process.returncode in (None, ExitCode.DONE):
            return
        if self._rechecks < _RECHECKS_MAX and time.monotonic() - check.started_s >= _RECHECK_S:
            self._rechecks += 1
            self._start_check()

    def _start_check(self) -> None:
        self.close()
        mode = "--read-migrated" if self._session.options.read_migrated else "--read-only"
        with suppress(OSError):
            process = self._start([mode, "health", "--timeout", "10s", "-o", "jsonl"])
            self._check = _Check(process, self._session.changes, time.monotonic())
            threading.Thread(target=self._await_health, args=(self._check,), daemon=True).start()

    def _await_health(self, check: _Check) -> None:
        with check.process, suppress(ValueError):  # a killed check may leave half a line
            rows = map(json.loads, check.process.stdout or ())
            check.codes.update(row["code"] for row in rows if not row["muted"])
        self._on_health()

    def _start(self, words: Sequence[str]) -> "subprocess.Popen[bytes]":
        child = child_bkctl(words, self._session.cluster.selection)
        return subprocess.Popen(
            child.arguments,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env=child.environment,
            start_new_session=True,  # it must neither get Ctrl-C nor prompt on the terminal
        )

    def close(self) -> None:
        if self._check is not None:
            self._check.process.kill()
            self._check.process.wait()
            self._check = None
