"""Reads and writes `cluster.json`, in which `bkctl cluster up` records its processes for later commands.

Each process is identified by its pid and start time, so that no signal reaches a process that reuses the pid.
"""

import json
import os
import shutil
import signal
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from bkctl.errors import CorruptDataError, NotFoundError
from bkctl.formats.bounded_json import parse_json
from bkctl.localcluster.process_table import find_process
from bkctl.runtime.advice import Command
from bkctl.runtime.files import replace_file

_FILE_NAME = "cluster.json"
_SUPERVISOR_TIMEOUT_S = 20.0  # longer than the supervisor waits for its bookies
_BOOKIE_TIMEOUT_S = 15.0


@dataclass(frozen=True, slots=True)
class ProcessIdentity:
    """A local process. `started` is its start time, in seconds since the epoch."""

    pid: int
    started: float

    @classmethod
    def of(cls, pid: int) -> "ProcessIdentity | None":
        """Identify the process with this pid, or return None if it has exited."""
        process = find_process(pid)
        return None if process is None else cls(pid, process.started)

    @property
    def running(self) -> bool:
        process = find_process(self.pid)
        # The kernel counts start times in ticks of 10 ms, from a boot time that it rounds.
        return process is not None and abs(process.started - self.started) < 1 and not process.is_zombie

    def send(self, signal_number: int) -> None:
        """Signal the process unless it has exited or its pid has been reused."""
        if self.running:
            try:
                os.kill(self.pid, signal_number)
            except ProcessLookupError:
                pass  # it has just exited


@dataclass(frozen=True, slots=True)
class BookieState:
    """One bookie, whose `process` is None if it is down. It keeps its port, which its cookie records."""

    bookie_id: str
    port: int
    process: ProcessIdentity | None = None


@dataclass(frozen=True, slots=True)
class ClusterState:
    """The contents of `cluster.json`.

    Attributes:
        supervisor: None if the cluster is down.
        temporary: Whether `cluster down` deletes the directory.
        way_back: The contexts that were current before this one, most recent first.
    """

    metadata_uri: str
    bookies: tuple[BookieState, ...]
    supervisor: ProcessIdentity | None = None
    ready: bool = False
    temporary: bool = False
    context: str | None = None
    way_back: tuple[str, ...] = ()

    @property
    def running(self) -> bool:
        return self.supervisor is not None and self.supervisor.running

    def processes(self) -> list[ProcessIdentity]:
        return [bookie.process for bookie in self.bookies if bookie.process is not None]


def state_path(directory: Path) -> Path:
    return directory / _FILE_NAME


def bookie_directory(directory: Path, number: int) -> Path:
    return directory / f"bookie-{number}"


def log_path(directory: Path, number: int) -> Path:
    return directory / f"bookie-{number}.log"


def directory_of(uri: str) -> Path:
    """Return the directory of a local cluster. Raises NotFoundError if the URI is not that of one."""
    if not uri.startswith("sqlite:///"):
        raise NotFoundError(f"{uri} is not a local cluster; specify its directory with --dir")
    return Path(uri.removeprefix("sqlite://").partition("?")[0]).parent


def write_state(directory: Path, state: ClusterState) -> None:
    replace_file(state_path(directory), json.dumps(asdict(state), indent=2) + "\n", sync=False)


def read_state(directory: Path) -> ClusterState:
    """Read the state. Raises NotFoundError if there is none, and CorruptDataError if it is malformed."""
    path = state_path(directory)
    try:
        content = parse_json(path.read_bytes())
        bookies = tuple(
            BookieState(str(b["bookie_id"]), int(b["port"]), _identity(b["process"]))
            for b in content.pop("bookies")
        )
        supervisor = _identity(content.pop("supervisor"))
        previous = content.pop("previous_context", None)  # written before 0.1.0
        way_back = tuple(map(str, content.pop("way_back", [previous] if previous else [])))
        return ClusterState(bookies=bookies, supervisor=supervisor, way_back=way_back, **content)
    except FileNotFoundError, NotADirectoryError:
        raise NotFoundError(
            f"no local cluster in {directory}; start one with '{Command('cluster up')}'"
        ) from None
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise CorruptDataError(f"cannot read {path}: {error!r}; stop its processes manually") from error


def _identity(content: dict[str, float] | None) -> ProcessIdentity | None:
    return None if content is None else ProcessIdentity(int(content["pid"]), float(content["started"]))


def stop_processes(processes: Sequence[ProcessIdentity], timeout_s: float) -> int:
    """Send SIGTERM, and SIGKILL after the timeout. Return how many processes were killed."""
    for process in processes:
        process.send(signal.SIGTERM)
    deadline = time.monotonic() + timeout_s
    alive = list(processes)
    while (alive := [process for process in alive if process.running]) and time.monotonic() < deadline:
        time.sleep(0.05)
    for process in alive:
        process.send(signal.SIGKILL)
    return len(alive)


def stop_cluster(state: ClusterState) -> int:
    """Stop the supervisor and any bookie that outlived it. Return how many processes had to be killed."""
    killed = stop_processes([] if state.supervisor is None else [state.supervisor], _SUPERVISOR_TIMEOUT_S)
    return killed + stop_processes(state.processes(), _BOOKIE_TIMEOUT_S)


def finish_shutdown(directory: Path, state: ClusterState) -> None:
    """Delete the directory of a temporary cluster, or record that the cluster is down."""
    if state.temporary:
        shutil.rmtree(directory, ignore_errors=True)
    else:
        bookies = tuple(replace(bookie, process=None) for bookie in state.bookies)
        write_state(directory, replace(state, bookies=bookies, supervisor=None, ready=False))
