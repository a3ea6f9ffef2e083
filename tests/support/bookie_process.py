"""Runs a real bookie process on the loopback interface. Tests get theirs from `cluster.Cluster`."""

import contextlib
import os
import select
import signal
import sqlite3
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

import psutil

from bkctl.formats import service_uri
from tests.support.forking.process import COMMAND, run_bkctl, start_bkctl
from tests.support.polling import eventually
from tests.support.timeouts import bookie_timeouts

READY_S_MAX = 300.0  # allows for a busy machine; an early exit is noticed at once
NO_AUTORECOVERY = "autoRecoveryDaemonEnabled=false"  # it would repair what a test has broken, and costs CPU
NO_RECOVERY_DELAY = "lostBookieRecoveryDelay=0"  # for the tests that run autorecovery

unexpected_exits: list[str] = []
"""The names of the processes that had already exited with an error when a test stopped or killed them."""


def bkctl(*arguments: str, stdin: bytes = b"", timeout_s: float = 180) -> subprocess.CompletedProcess[bytes]:
    """Run one bkctl command to completion."""
    return run_bkctl(arguments, input=stdin, capture_output=True, timeout=timeout_s, check=False)


def numbered(directory: Path, name: str, count: int) -> list[Path]:
    """Return `count` paths in `directory`, named `name`, `name-2` and so on."""
    return [directory / (name if n == 1 else f"{name}-{n}") for n in range(1, count + 1)]


class BookieProcess:
    """A bookie process and its directory. By default, each restart uses a new port."""

    def __init__(
        self,
        uri: str,
        directory: Path,
        name: str,
        settings: Sequence[str] = (),
        *,
        journals: int = 1,
        ledgers: int = 1,
        address: str = "127.0.0.1",
        port: int = 0,
        prefix: Sequence[str] = (),
        log: Path | None = None,
        small: bool = True,
    ) -> None:
        """Prepare the command line without starting the bookie.

        `prefix` is a wrapper command for the bookie. `log` defaults to a file in `directory`. Unless it
        is `small`, the bookie has the default sizes of its files and caches. It runs autorecovery only if
        `settings` enable it.
        """
        self.name = name
        self._uri = uri
        self.directory = directory
        self.log = log or directory / "bookie.log"
        self.prefix = prefix
        self.program: Sequence[str] = COMMAND  # the command that receives bkctl's arguments
        self.verb: Sequence[str] = ("bookie", "start")
        self.arguments = [
            "-u", uri, "-p", str(port), "--bookie-id", name,
            "--advertised-address", address, "--set", "allowLoopback=true",
        ]  # fmt: skip
        for journal in numbered(directory, "journal", journals):
            self.arguments += ["-j", str(journal)]
        for ledger_directory in numbered(directory, "ledgers", ledgers):
            self.arguments += ["-l", str(ledger_directory)]
        sizes = (
            "journalPreAllocSizeMB=4",
            "dbStorage_writeCacheMaxSizeMb=64",
            "bkctl.reserveFileBytes=65536",
        )
        shared = (*(sizes if small else ()), NO_AUTORECOVERY, NO_RECOVERY_DELAY, *bookie_timeouts(uri))
        for setting in (*shared, *settings):
            self.arguments += ["--set", setting]
        self.process: subprocess.Popen[bytes] | None = None
        self.address = ""
        self._index_processes: set[psutil.Process] = set()
        self._held: set[psutil.Process] = set()

    def start(self, *, wait: bool = True) -> None:
        assert self.process is None, f"{self.name} runs already"
        self.directory.mkdir(parents=True, exist_ok=True)
        program, arguments = [*self.prefix, *self.program], [*self.verb, *self.arguments]
        with open(self.log, "ab") as log:
            if program == COMMAND:
                self.process = start_bkctl(arguments, stdout=subprocess.PIPE, stderr=log)
            else:
                self.process = subprocess.Popen([*program, *arguments], stdout=subprocess.PIPE, stderr=log)
        if wait:
            self.wait_ready()

    def wait_ready(self, timeout_s: float = READY_S_MAX) -> None:
        assert self.process is not None
        assert self.process.stdout is not None
        ready, _, _ = select.select([self.process.stdout], [], [], timeout_s)
        line = self.process.stdout.readline().decode() if ready else ""
        if not line.startswith("ready "):
            reason = f"it exited with {self.process.wait()}" if ready and not line else repr(line)
            raise AssertionError(f"{self.name} is not ready: {reason}\n{self.log.read_text()[-2000:]}")
        self.address = line.partition(" at ")[2].strip()
        self._index_processes = index_processes(self.process.pid)

    def signal(self, number: int) -> None:
        """Send a signal to the bookie. SIGCONT also resumes the index processes that `hold` has stopped."""
        assert self.process is not None
        if number == signal.SIGCONT:
            self._resume_index_processes()
        if number == signal.SIGSTOP:
            suspend_client(self.process.pid, self._uri)
        else:
            self.process.send_signal(number)

    def hold(self) -> None:
        """Suspend the bookie and its index processes, so that none of its files changes until SIGCONT."""
        assert self.process is not None
        self.signal(signal.SIGSTOP)
        self._held = index_processes(self.process.pid)
        for child in self._held:
            _suspend(child.pid)

    def _resume_index_processes(self) -> None:
        while self._held:
            with contextlib.suppress(psutil.NoSuchProcess):
                self._held.pop().resume()

    def kill(self) -> None:
        """Send SIGKILL, and wait for the process to exit."""
        self._end(signal.SIGKILL)

    def stop(self) -> int:
        """Send SIGTERM, and return the exit code."""
        return self._end(signal.SIGTERM)

    def _end(self, number: int) -> int:
        assert self.process is not None
        process, self.process = self.process, None
        if process.poll():
            unexpected_exits.append(self.name)
        self._index_processes |= index_processes(process.pid)
        self._resume_index_processes()
        with contextlib.suppress(ProcessLookupError):
            process.send_signal(number)
        code = process.wait(timeout=READY_S_MAX)
        assert process.stdout is not None
        process.stdout.close()
        eventually(lambda: not any(map(_holds_files, self._index_processes)), "its index processes exit")
        return code


def index_processes(pid: int) -> set[psutil.Process]:
    """Return the running index processes of the bookie with this pid."""
    found = set()
    with contextlib.suppress(psutil.NoSuchProcess):
        for child in psutil.Process(pid).children():
            with contextlib.suppress(psutil.NoSuchProcess):
                if "rocksdb.worker" in " ".join(child.cmdline()):
                    found.add(child)
    return found


def suspend_client(pid: int, uri: str) -> None:
    """Suspend a process that uses the metadata store at `uri`, without blocking the store's other clients."""
    with _write_lock(uri):
        _suspend(pid)


@contextlib.contextmanager
def _write_lock(uri: str) -> Iterator[None]:
    """Hold a SQLite store's write lock, because a bookie that is suspended with it blocks all writers."""
    if not uri.startswith("sqlite:"):
        yield
        return
    with contextlib.closing(sqlite3.connect(service_uri.parse(uri).path, timeout=READY_S_MAX)) as store:
        store.execute("BEGIN IMMEDIATE")
        yield


def _suspend(pid: int) -> None:
    """Send SIGSTOP, and wait until every thread has stopped or exited, which lets pending writes finish."""
    os.kill(pid, signal.SIGSTOP)

    def has_stopped() -> bool:
        stats = Path(f"/proc/{pid}/task").glob("*/stat")
        try:
            return all(stat.read_text().rpartition(")")[2].split()[0] in "TZ" for stat in stats)
        except FileNotFoundError, ProcessLookupError:  # a thread has just exited
            return False

    eventually(has_stopped, f"process {pid} has stopped")


def _holds_files(process: psutil.Process) -> bool:
    try:
        return process.is_running() and (
            process.status() != psutil.STATUS_ZOMBIE or process.num_threads() > 1
        )
    except psutil.NoSuchProcess:
        return False
