"""Starts and supervises local bookie processes that share an SQLite metadata store in one directory.

    DIR/metadata.db          the metadata store
    DIR/bookie-N/            journal/ and ledgers/ of bookie N, counted from 1
    DIR/bookie-N.log         the output of bookie N
    DIR/cluster.json         the processes (bkctl.localcluster.state)
    DIR/control-PID/         the requests to the supervisor (bkctl.localcluster.control)
    DIR/bookie.conf          the security settings, if there are any (bkctl.localcluster.tls)

Each bookie runs in its own session, so Ctrl-C at the terminal reaches only the supervisor, which then stops
the bookies gracefully.
"""

import asyncio
import contextlib
import os
import random
import shutil
import signal
import socket
import time
from collections.abc import Callable
from pathlib import Path

from bkctl.config.bookie import BookieSettings
from bkctl.config.memory_budget import TOTAL_KEY, total_among
from bkctl.errors import BadInputError, BookieStartError, ConflictError, NotFoundError
from bkctl.localcluster.control import Action, serve_requests
from bkctl.localcluster.state import (
    BookieState,
    ClusterState,
    ProcessIdentity,
    bookie_directory,
    log_path,
    read_state,
)
from bkctl.localcluster.tls import bookie_conf
from bkctl.runtime import running_time
from bkctl.runtime.advice import Command
from bkctl.runtime.backoff import Backoff
from bkctl.runtime.files import create_private_directory, open_private
from bkctl.runtime.memory_limit import find_memory_limit
from bkctl.runtime.paths import path_exists
from bkctl.runtime.tasks import cancel, run_all
from bkctl.security.child_process import ChildProcess, child_bkctl

BOOKIES_MAX = 100
READY_TIMEOUT_S = 90.0
STOP_TIMEOUT_S = 15.0
_RESTART_DELAY_S_MIN = 0.5
_RESTART_DELAY_S_MAX = 30.0
_PROVEN_AFTER_S = 30.0  # a bookie that has run this long is restarted with the shortest delay
LOST_AFTER_S = 15  # long enough for a killed bookie to be restarted
_RESERVE_MIB = 170  # a bookie with the default settings accepts adds only if this much is free
_MIB_PER_BOOKIE = 24  # what its first start allocates, at least
_PORTS = range(10_000, 32_768)  # ephemeral ports start at 32768 on Linux and at 49152 elsewhere

Confine = Callable[[ChildProcess], ChildProcess]
"""Adapts a bookie's command and environment. The command chooses its process group, and gets no session."""


class LocalBookie:
    """One bookie process, which can be restarted after it exits."""

    def __init__(
        self,
        number: int,
        directory: Path,
        port: int,
        metadata_uri: str,
        lost_after_s: int | None,
        confine: Confine | None,
    ) -> None:
        self.number = number
        self.port = port
        self.bookie_id = f"127.0.0.1:{port}"
        self.log_path = log_path(directory, number)
        self._data = bookie_directory(directory, number)
        self._conf = bookie_conf(directory)
        self._metadata_uri = metadata_uri
        self._lost_after_s = lost_after_s
        self._confine = confine
        self._process: asyncio.subprocess.Process | None = None
        self._drain: asyncio.Task[None] | None = None

    @property
    def pid(self) -> int | None:
        return None if self._process is None or self._process.returncode is not None else self._process.pid

    @property
    def ledger_directory(self) -> Path:
        return self._data / "ledgers"

    @property
    def is_formatted(self) -> bool:
        return path_exists(self.ledger_directory / "current" / "VERSION")

    @property
    def was_started(self) -> bool:
        return self._process is not None

    def state(self) -> BookieState:
        identity = None if self.pid is None else ProcessIdentity.of(self.pid)
        return BookieState(self.bookie_id, self.port, identity)

    def _words(self, count: int) -> list[str]:
        settings = ["allowLoopback=true", "bkctl.refuseStrangers=true", "bkctl.sharedDisk=true"]
        if self._lost_after_s is None:
            settings.append("autoRecoveryDaemonEnabled=false")
        else:
            settings.append(f"lostBookieRecoveryDelay={self._lost_after_s}")
        defaults = BookieSettings(autorecovery=self._lost_after_s is not None, tls=bool(self._conf))
        if total_bytes := total_among(count, defaults, find_memory_limit()):
            settings.append(f"{TOTAL_KEY}={total_bytes}")
        return [
            *("bookie", "start"),
            *(("-c", str(self._conf)) if self._conf else ()),
            *("--port", str(self.port), "--advertised-address", "127.0.0.1"),
            *("--journal", str(self._data / "journal"), "--ledgers", str(self.ledger_directory)),
            *("--metadata-uri", self._metadata_uri),
            *(word for setting in settings for word in ("--set", setting)),
        ]

    async def start(self, count: int) -> float:
        """Start one of `count` bookies, wait until it is ready, and return the seconds that this took.

        Raises BookieStartError if it exits or is not ready in time.
        """
        create_private_directory(self._data)
        began = time.monotonic()
        child = child_bkctl(self._words(count), None)
        if self._confine is not None:
            child = self._confine(child)
        with open(self.log_path, "ab", opener=open_private) as log:
            self._process = await asyncio.create_subprocess_exec(
                *child.arguments,
                env=child.environment,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
                start_new_session=self._confine is None,
            )
        try:
            async with running_time.timeout(READY_TIMEOUT_S):
                await self._ready()
        except TimeoutError:
            await self.stop()
            raise BookieStartError(
                f"bookie {self.bookie_id} was not ready after {READY_TIMEOUT_S:g} s; see {self.log_path}", 1
            ) from None
        except asyncio.CancelledError:
            self.signal(signal.SIGKILL)
            raise
        self._drain = asyncio.create_task(self._copy_output())
        return time.monotonic() - began

    async def _ready(self) -> None:
        assert self._process is not None
        assert self._process.stdout is not None
        while line := await self._process.stdout.readline():
            if line.startswith(b"ready "):
                return
        code = await self._process.wait()
        raise BookieStartError(
            f"bookie {self.bookie_id} did not start ({describe_exit(code)}): {self._last_words()}", 1
        )

    def _last_words(self) -> str:
        with contextlib.suppress(OSError):
            lines = self.log_path.read_bytes()[-4096:].decode(errors="replace").split("\n")
            for line in reversed(lines):
                if line.strip():
                    return line.strip()
        return f"see {self.log_path}"

    async def _copy_output(self) -> None:
        """Copy the rest of the bookie's stdout to its log."""
        assert self._process is not None
        assert self._process.stdout is not None
        with open(self.log_path, "ab", buffering=0, opener=open_private) as log:
            while line := await self._process.stdout.readline():
                log.write(line)

    async def wait(self) -> int:
        """Wait until the bookie exits and return its status, which is negative for a signal."""
        assert self._process is not None, "not started"
        return await self._process.wait()

    def signal(self, number: int) -> None:
        if self.pid is not None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    async def stop(self) -> bool:
        """Send SIGTERM, and SIGKILL after STOP_TIMEOUT_S. Return whether the bookie stopped gracefully."""
        if self._process is None:
            return True
        self.signal(signal.SIGTERM)
        willing = True
        try:
            async with running_time.timeout(STOP_TIMEOUT_S):
                await self._process.wait()
        except TimeoutError:
            willing = False
            self.signal(signal.SIGKILL)
            await self._process.wait()
        if self._drain is not None and not self._drain.cancelled():  # as it is after an interrupted stop
            await self._drain
        return willing


class LocalCluster:
    """Runs the bookies of a local cluster, and passes a line for each important event to `report`.

    Autorecovery re-replicates the ledgers of a bookie that is down for `lost_after_s`. None disables it.
    """

    def __init__(
        self,
        directory: Path,
        ports: list[int],
        report: Callable[[str], None],
        *,
        lost_after_s: int | None,
        confine: Confine | None = None,
    ) -> None:
        self.directory = directory
        self.metadata_uri = f"sqlite://{directory / 'metadata.db'}"
        self._lost_after_s = lost_after_s
        self._confine = confine
        self._report = report
        self.bookies = [self._new_bookie(number, port) for number, port in enumerate(ports, 1)]

    def _new_bookie(self, number: int, port: int) -> LocalBookie:
        return LocalBookie(number, self.directory, port, self.metadata_uri, self._lost_after_s, self._confine)

    def _require_space(self) -> None:
        """Raise BadInputError if a new cluster would be read-only. An existing one can still be read."""
        needed_mib = _RESERVE_MIB + _MIB_PER_BOOKIE * len(self.bookies)
        free_mib = shutil.disk_usage(self.directory).free >> 20
        if free_mib < needed_mib and not path_exists(self.directory / "metadata.db"):
            raise BadInputError(
                f"a local cluster needs {needed_mib:,} MiB in {self.directory}, but only {free_mib:,} MiB are"
                " free; free some space, or use another disk, for example through TMPDIR"
            )

    async def prepare(self) -> set[str]:
        """Check the free space, create a missing metadata store, and return the bookies with a cookie."""
        from bkctl.client.factory import open_store

        self._require_space()
        store = await open_store(self.metadata_uri, create=True)
        try:
            return set(await store.cookies.list())
        finally:
            await store.close()

    async def start(self) -> None:
        """Start the bookies. Raises BookieStartError, and leaves running those that have started."""
        with_cookie = await self.prepare()
        starting = []
        for bookie in self.bookies:
            # Without any cookie the store is the likelier cause, which the bookies report themselves.
            if with_cookie and bookie.bookie_id not in with_cookie and bookie.is_formatted:
                self._report(f"bookie {bookie.bookie_id} was decommissioned, and is not started")
            else:
                starting.append(bookie)
        await run_all(map(self._start, starting))

    async def _start(self, bookie: LocalBookie) -> None:
        took_s = await bookie.start(len(self.bookies))
        self._report(f"bookie {bookie.bookie_id} ready after {took_s:.1f} s (pid {bookie.pid})")

    async def supervise(self, changed: Callable[[], None], inbox: Path) -> None:
        """Restart bookies that exit, and handle the requests in `inbox`, until cancelled.

        `changed` is called when a bookie is added, and when a process starts or exits.
        """
        async with asyncio.TaskGroup() as tasks:
            restarters = {
                bookie: tasks.create_task(self._supervise(bookie, changed))
                for bookie in self.bookies
                if bookie.was_started
            }

            async def handle(action: Action, number: int) -> str:
                bookie = self._add_bookie() if action is Action.ADD else self._bookie(number)
                name = f"bookie {bookie.number} ({bookie.bookie_id})"
                if action is Action.START and bookie.pid is not None:
                    return f"{name} is already running"
                await cancel([restarters.pop(bookie, None)])
                try:
                    if action in (Action.STOP, Action.KILL):
                        text = f"{name} {await _take_down(bookie, kill=action is Action.KILL)}"
                        self._report(text)
                        return text
                    changed()  # the port of a new bookie must be recorded before its cookie is
                    await self._start(bookie)
                    restarters[bookie] = tasks.create_task(self._supervise(bookie, changed))
                    return f"{name} is ready"
                finally:
                    changed()

            await serve_requests(inbox, handle)

    def _bookie(self, number: int) -> LocalBookie:
        if not 1 <= number <= len(self.bookies):
            raise NotFoundError(f"the local cluster has no bookie {number}")
        return self.bookies[number - 1]

    def _add_bookie(self) -> LocalBookie:
        if len(self.bookies) >= BOOKIES_MAX:
            raise BadInputError(f"a local cluster has at most {BOOKIES_MAX} bookies")
        taken = {bookie.port for bookie in self.bookies}  # that of a stopped bookie appears to be free
        port = next(each for each in free_ports(len(taken) + 1) if each not in taken)
        self.bookies.append(self._new_bookie(len(self.bookies) + 1, port))
        return self.bookies[-1]

    async def _supervise(self, bookie: LocalBookie, changed: Callable[[], None]) -> None:
        backoff = Backoff(_RESTART_DELAY_S_MIN, _RESTART_DELAY_S_MAX)
        while True:
            began = time.monotonic()
            code = await bookie.wait()
            changed()
            if time.monotonic() - began > _PROVEN_AFTER_S:
                backoff.reset()
            delay_s = backoff.take()
            self._report(
                f"bookie {bookie.bookie_id} exited ({describe_exit(code)}); restarting it in {delay_s:g} s"
            )
            await asyncio.sleep(delay_s)
            with contextlib.suppress(BookieStartError):  # the next iteration reports the exit
                await self._start(bookie)
                changed()

    async def stop(self) -> None:
        """Stop all bookies gracefully, and kill those that do not stop in time."""
        willing = await asyncio.gather(*(bookie.stop() for bookie in self.bookies))
        for bookie, by_itself in zip(self.bookies, willing, strict=True):
            if not by_itself:
                self._report(
                    f"bookie {bookie.bookie_id} did not stop within {STOP_TIMEOUT_S:g} s and was killed"
                )

    def kill(self) -> None:
        """Kill all bookies, which is safe because of their journals."""
        for bookie in self.bookies:
            bookie.signal(signal.SIGKILL)


async def _take_down(bookie: LocalBookie, *, kill: bool) -> str:
    """Stop or kill a bookie, wait until it has exited, and describe what happened."""
    was_running = bookie.pid is not None
    if kill:
        bookie.signal(signal.SIGKILL)
    is_graceful = await bookie.stop()
    if not was_running:
        return "is already stopped"
    if kill:
        return "was killed"
    return "has stopped" if is_graceful else f"did not stop within {STOP_TIMEOUT_S:g} s and was killed"


def describe_exit(code: int) -> str:
    """Describe an exit status; negative ones are signals."""
    if code >= 0:
        return f"exit code {code}"
    try:
        return signal.Signals(-code).name
    except ValueError:
        return f"signal {-code}"


def free_ports(count: int) -> list[int]:
    """Find TCP ports that are currently free on the loopback interface.

    Ephemeral ports are excluded, because a connection or another bookie's admin service could take such a
    port before its bookie starts or restarts. Raises BadInputError if too few ports are free.
    """
    found: list[int] = []
    for port in random.sample(_PORTS, len(_PORTS)):
        if len(found) == count:
            return found
        with contextlib.suppress(OSError), socket.socket() as sock:
            sock.bind(("127.0.0.1", port))
            found.append(port)
    raise BadInputError(f"fewer than {count} ports are free on this machine")


def ports_from(base_port: int, count: int) -> list[int]:
    """Return `count` consecutive ports from `base_port`. Raises BadInputError if they are out of range."""
    if not 0 < base_port <= 65536 - count:
        raise BadInputError(f"{count} ports starting at {base_port} do not fit into the range 1-65535")
    return list(range(base_port, base_port + count))


def plan_cluster(
    directory: Path, count: int | None, base_port: int | None, *, temporary: bool
) -> ClusterState:
    """Plan a cluster with the directory's existing bookies, and with new ones up to `count`.

    Raises ConflictError if the cluster is running, and BadInputError if `count` is below the existing number.
    """
    create_private_directory(directory)
    known: tuple[BookieState, ...] = ()
    try:
        old = read_state(directory)
        down = Command("cluster down --dir", directory)
        if old.running:
            raise ConflictError(f"the cluster in {directory} is running; stop it with '{down}'")
        if any(process.running for process in old.processes()):
            raise ConflictError(f"bookies of {directory} are still running; stop them with '{down}'")
        known = old.bookies
    except NotFoundError:
        pass
    count = count or len(known) or 3
    if count < len(known):
        raise BadInputError(f"{directory} has {len(known)} bookies with data; start all of them")
    if base_port is not None and known:
        raise BadInputError(f"the bookies of {directory} already have ports; omit --base-port")
    ports = [bookie.port for bookie in known]
    missing = count - len(ports)
    ports += ports_from(base_port, missing) if base_port is not None else free_ports(missing)
    bookies = tuple(BookieState(f"127.0.0.1:{port}", port) for port in ports)
    uri = f"sqlite://{directory / 'metadata.db'}"
    return ClusterState(uri, bookies, temporary=temporary)
