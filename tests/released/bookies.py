"""Runs the bookies of a stored release as real processes, each with its `NAME.conf`."""

import os
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path

from tests.support.forking.process import start_bkctl

PATIENCE_S = 60
STANDALONE = "standalone"  # the bookie with this name writes its own configuration
_STANDALONE_OPTIONS = [
    "--standalone",
    "--set=bookiePort=0",
    "--set=journalPreAllocSizeMB=1",
    "--set=bkctl.reserveFileBytes=4096",
    "--set=diskUsageThreshold=0.999",
    "--set=diskUsageWarnThreshold=0.999",
]


class Bookies:
    """The bookies listen on ephemeral loopback ports, and their names are their ids."""

    def __init__(self, store: Path, uri: str = "") -> None:
        self._store = store
        self._uri = uri or f"sqlite://{store}/metadata.db"
        self._environment = environment_of(store)
        self._running: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, *names: str, options: Sequence[str] = ()) -> None:
        for name in names:
            own = _STANDALONE_OPTIONS if name == STANDALONE else ["-c", f"{name}.conf", "-u", self._uri]
            command = ["bookie", "start", *own, *options]
            with open(self._store / f"{name}.out", "ab") as log:
                self._running[name] = start_bkctl(
                    command, cwd=self._store, stdout=subprocess.PIPE, stderr=log, env=self._environment
                )
        for name in names:
            stdout = self._running[name].stdout
            assert stdout is not None
            line = stdout.readline()
            assert line.startswith(b"ready "), (name, line, (self._store / f"{name}.out").read_text())

    def end(self, *names: str, number: int = signal.SIGTERM) -> None:
        for name in names:
            self._running[name].send_signal(number)
        for name in names:
            process = self._running.pop(name)
            code = process.wait(PATIENCE_S)
            assert process.stdout is not None
            process.stdout.close()
            assert code == (0 if number == signal.SIGTERM else -number), (name, code)

    def end_all(self) -> None:
        self.end(*self._running, number=signal.SIGKILL)


def environment_of(store: Path) -> dict[str, str]:
    """Return an environment in which commands use only the store's user files."""
    own = {"XDG_CONFIG_HOME": str(store / "user"), "XDG_STATE_HOME": str(store / "user")}
    # The cookie of the standalone bookie has absolute paths, which must be valid in every copy of the store.
    own["XDG_DATA_HOME"] = "/proc/self/cwd/data"
    return {key: value for key, value in os.environ.items() if not key.startswith("BKCTL_")} | own
