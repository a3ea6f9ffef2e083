"""Runs `bkctl` command lines in processes that exit before a chosen step, as after `kill -9`.

`python -m tests.unit.cli.killed_commands` loads all commands once, and forks a process for each command line.
A step is a change of the metadata store, or of a file below the directory that is watched.
Writes to the history of events are no steps, because their number depends on how long a command takes.
"""

import gc
import importlib
import json
import os
import pkgutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

ENDED = 137  # as a shell tells of SIGKILL
_MADE = {"os.mkdir", "os.symlink"}
_CHANGED = {"os.remove", "os.rename", "os.rmdir", "os.link", "os.truncate"}
_WRITES = os.O_WRONLY | os.O_RDWR


class Ended(NamedTuple):
    """`steps`: what it did; of one that was ended early, up to there."""

    code: int
    steps: list[str]
    out: str
    err: str


class Commands:
    """Command lines on the files below `directory`. Metadata stores are in `*.db`."""

    def __init__(self, directory: Path, variables: Mapping[str, str]) -> None:
        self._directory, self._variables = directory, variables
        self._process: subprocess.Popen[str] | None = None

    def run(self, *words: str, steps: int | None = None) -> Ended:
        """Run a command, and kill it after this number of `steps`, if one is given."""
        if self._process is None:  # it takes seconds to start, and most tests kill nothing
            self._process = subprocess.Popen(
                [sys.executable, "-m", __name__, str(self._directory)],
                stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
                env={**os.environ, **self._variables},
            )  # fmt: skip
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(json.dumps([words, steps]) + "\n")
        self._process.stdin.flush()
        return Ended(*json.loads(self._process.stdout.readline()))

    def close(self) -> None:
        if self._process is not None:
            self._process.communicate("", timeout=60)


class _Steps:
    """Notes each step of this process, and ends it before the one after `last`."""

    def __init__(self, directory: str, last: int | None, told: int) -> None:
        self._directory, self._last, self._told = directory, last, told
        self._count = 0

    def count(self, what: str) -> None:
        if self._count == self._last:
            os._exit(ENDED)
        self._count += 1
        os.write(self._told, what.encode() + b"\n")

    def watch(self) -> None:
        from bkctl.metadata.drivers.sqlite_database import Database

        write = Database.write

        @contextmanager
        def counted(database: Database) -> Iterator[Any]:
            with write(database) as connection:
                (newest,) = connection.execute("SELECT max(seq) FROM change").fetchone()
                yield connection
                found = connection.execute(
                    "SELECT kind, path FROM change WHERE seq > ?", (newest,)
                ).fetchall()
                if found and not any("/timeline/events" in path for _, path in found):
                    self.count(" ".join(word for change in found for word in change))  # not committed yet

        Database.write = counted  # type: ignore[method-assign]
        os.fsync = lambda _: None  # what a killed process wrote is there all the same
        sys.addaudithook(self._on_event)

    def _on_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event in _MADE | _CHANGED:
            path = arguments[-1] if event == "os.symlink" else arguments[0]
            parent = os.path.dirname(os.path.abspath(path))
            if os.path.lexists(path) == (event in _CHANGED) and os.path.exists(parent):  # else it fails
                self._on_change(event.removeprefix("os."), path)
        elif event == "open" and isinstance(arguments[2], int) and arguments[2] & _WRITES:
            path, _, flags = arguments
            if self._on_change("open", path) and flags & (os.O_TRUNC | os.O_CREAT):
                if self._count == self._last:  # it is open, and nothing is written yet
                    self._last = None
                    os.open(path, flags, 0o600)
                    os._exit(ENDED)
                self.count(f"write {self._name(path)}")

    def _on_change(self, what: str, path: Any) -> bool:
        name = self._name(path)
        if name is None:
            return False
        self.count(f"{what} {name}")
        return True

    def _name(self, path: Any) -> str | None:
        """Below the directory; None: it is elsewhere, or the store's own."""
        if isinstance(path, int):
            return None
        full = os.path.abspath(os.fsdecode(path))
        if not full.startswith(self._directory + "/") or ".db" in full:
            return None
        return full.removeprefix(self._directory + "/")


def _load() -> None:
    """All that commands load when they need it, so that no process loads it again."""
    for name in (
        "autorecovery",
        "cli",
        "client",
        "inspection",
        "metadata",
        "offline",
        "operations",
        "replicas",
        "streams",
    ):
        package = importlib.import_module(f"bkctl.{name}")
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            importlib.import_module(module.name)


def _run(words: Sequence[str], last: int | None, directory: str, files: Sequence[int]) -> None:
    """In the process that ends."""
    from bkctl.__main__ import main

    for number, file in enumerate(files[:2], 1):
        os.dup2(file, number)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    steps = _Steps(directory, last, files[2])
    steps.watch()
    sys.argv = ["bkctl", *words]
    try:
        code = main(words)
    except SystemExit as end:
        code = int(end.code or 0)
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
    os._exit(code)


def _serve(directory: str) -> None:
    _load()
    gc.disable()  # else each process copies all pages with objects
    gc.freeze()
    answers = os.fdopen(os.dup(1), "w")
    for line in sys.stdin:
        words, last = json.loads(line)
        files = [_nameless_file() for _ in ("out", "err", "steps")]
        child = os.fork()
        if not child:
            try:
                _run(words, last, directory, files)
            except BaseException:
                import traceback

                os.write(files[1], traceback.format_exc().encode())
            os._exit(1)
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        out, err, steps = (_all_of(file) for file in files)
        answers.write(json.dumps([code, steps.splitlines(), out, err]) + "\n")
        answers.flush()


def _nameless_file() -> int:
    with tempfile.TemporaryFile() as file:
        return os.dup(file.fileno())


def _all_of(file: int) -> str:
    with open(file, "rb") as opened:
        opened.seek(0)
        return opened.read().decode(errors="replace")


if __name__ == "__main__":
    _serve(sys.argv[1])
