"""Starts, stops and restarts bookies of either implementation with their default settings.

There are two exceptions. Old journals are deleted (journalMaxBackups=0), because they would fill the disk.
Apache bookies enable their HTTP server, because only that can trigger a garbage collection.
"""

import asyncio
import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import psutil

from benchmarks.measurements.budget import synced
from benchmarks.peers.cells import GROUP_WAIT, JAVA_SETTINGS, KIB, Contender
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import BkctlError
from bkctl.formats.bookie_identity import BookieTarget
from bkctl.metadata.store import MetadataStore
from bkctl.types import Address, BookieId
from tests.interop.apache import ALLOW_UNSAFE, Apache, JavaProcess
from tests.support.bookie_process import NO_AUTORECOVERY, BookieProcess, bkctl
from tests.support.certificates import Authority
from tests.support.polling import eventually
from tests.support.ports import free_port

BOOKIES = 3
_START_S = 120.0
_SPACE_BYTES = 40 << 30

# The JVM options of bin/common.sh for bookies and tools. Clients get the tools' maximum memory.
_OPEN = [
    "--add-opens",
    "java.base/java.nio=ALL-UNNAMED",
    "--add-opens",
    "java.base/jdk.internal.misc=ALL-UNNAMED",
]
_OPEN += [
    "--add-opens",
    "java.base/java.io=ALL-UNNAMED",
    "--add-opens",
    "java.base/java.util.zip=ALL-UNNAMED",
]
_OPEN += ["-Dio.netty.leakDetectionLevel=disabled", "-Dio.netty.tryReflectionSetAccessible=true"]
_G1 = ["-XX:+UseG1GC", "-XX:MaxGCPauseMillis=10"]
BOOKIE_MEMORY = ["-Xms1g", "-Xmx1g", "-XX:MaxDirectMemorySize=2g"]
SERVER_GC = ["-XX:+ParallelRefProcEnabled", "-XX:+DisableExplicitGC"]
TOOL_MEMORY = ["-Xms256M", "-Xmx512M"]
CLIENT_MEMORY = ["-Xms512M", "-Xmx1g", "-XX:MaxDirectMemorySize=1g"]
_QUIET = ["-Dorg.apache.logging.log4j.level=WARN"]


def java(memory: list[str], class_path: str, *arguments: str) -> list[str]:
    """Return a Java command line with the options that operators use."""
    return ["java", *memory, *_G1, *_OPEN, ALLOW_UNSAFE, *_QUIET, "-cp", class_path, *arguments]


class DefaultJavaBookie(JavaProcess):
    """An Apache bookie with default settings except for `settings`, which keeps its port across restarts."""

    main = "org.apache.bookkeeper.server.Main"
    memory = BOOKIE_MEMORY

    def __init__(
        self, apache: Apache, uri: str, directory: Path, name: str, settings: dict[str, object]
    ) -> None:
        self.port = free_port()
        own = {
            "metadataServiceUri": uri,
            "bookiePort": self.port,
            "bookieId": name,
            "advertisedAddress": "127.0.0.1",
            "allowLoopback": "true",
            "journalDirectories": directory / "journal",
            "ledgerDirectories": directory / "ledgers",
            "journalMaxBackups": 0,
            "httpServerEnabled": "true",
            "httpServerClass": "org.apache.bookkeeper.http.vertx.VertxHttpServer",
            "httpServerHost": "127.0.0.1",
            "httpServerPort": free_port(),
        }
        super().__init__(apache, directory, name, own | settings)

    def fit_into(self, mib: int) -> None:
        """Size the JVM and the caches for a container with this much memory."""
        heap_mib, direct_mib = mib * 3 // 16, mib * 9 // 16
        self.memory = [f"-Xms{heap_mib}m", f"-Xmx{heap_mib}m", f"-XX:MaxDirectMemorySize={direct_mib}m"]
        self._settings |= {
            "dbStorage_writeCacheMaxSizeMb": mib // 4,
            "dbStorage_readAheadCacheMaxSizeMb": mib // 8,
            "dbStorage_rocksDB_blockCacheSize": (mib << 20) // 32,
            "readBufferSizeBytes": 4096,  # the default needs a system call for every 512 bytes
        }

    def start(self, *, wait: bool = True) -> None:
        assert self.process is None, f"{self.name} runs already"
        self.write_conf()
        command = java(self.memory + SERVER_GC, self._apache.class_path, self.main, "-c", str(self.conf))
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen([*self.prefix, *command], stdout=log, stderr=log)
        if wait:
            self.wait_ready()

    def ready(self) -> bool:
        return asyncio.run(_answers(self.name, self.port))


class DefaultBookie(BookieProcess):
    """A bkctl bookie with default settings, which keeps its port across restarts.

    Like the Apache bookie with which it is compared, it runs no autorecovery.
    """

    def __init__(self, uri: str, directory: Path, name: str, settings: Mapping[str, object] = {}) -> None:
        self.port = free_port()
        super().__init__(uri, directory, name, port=self.port)
        self.arguments = [
            "-u", uri, "-p", str(self.port), "--bookie-id", name, "--advertised-address", "127.0.0.1",
            "--set", "allowLoopback=true", "--set", "journalMaxBackups=0", "--set", NO_AUTORECOVERY,
            "-j", str(directory / "journal"), "-l", str(directory / "ledgers"),
        ]  # fmt: skip
        for key, value in settings.items():
            self.arguments += ["--set", f"{key}={value}"]


async def _answers(name: str, port: int) -> bool:
    """Return whether the bookie responds to a request, regardless of its registration."""

    async def resolve(_bookie_id: BookieId) -> BookieTarget:
        return BookieTarget(Address("127.0.0.1", port))

    pool = BookiePool(resolve, connect_timeout_ms=1000, read_timeout_ms=5000)
    try:
        await pool.channel(BookieId(name)).bookie_info()
    except BkctlError:
        return False
    finally:
        await pool.close()
    return True


Bookie = DefaultJavaBookie | DefaultBookie


@dataclass(frozen=True, slots=True)
class World:
    """The bookies of one contender, below `home`. `client` has the settings of the Java client."""

    uri: str
    home: Path
    bookies: tuple[Bookie, ...]
    client: Mapping[str, str] = field(default_factory=dict)

    def processes(self) -> list[tuple[BookieId, psutil.Process | None]]:
        found: list[tuple[BookieId, psutil.Process | None]] = []
        for bookie in self.bookies:
            assert bookie.process is not None, f"{bookie.name} does not run"
            assert bookie.process.poll() is None, f"{bookie.name} ended with {bookie.process.returncode}"
            found.append((BookieId(bookie.name), psutil.Process(bookie.process.pid)))
        return found

    def start(self, *bookies: Bookie) -> float:
        """Start the bookies and wait for their registration. Return the seconds until all of them
        responded.
        """
        began = time.monotonic()
        for bookie in bookies:
            bookie.start(wait=False)
        for bookie in bookies:
            until_it_answers(bookie)
        took = time.monotonic() - began
        names = {bookie.name for bookie in self.bookies if bookie.process is not None}
        eventually(lambda: names <= asyncio.run(registered(self.uri)), "the bookies are registered", 60)
        return took

    def restart(self) -> None:
        """Shut all bookies down, and start them again."""
        for bookie in self.bookies:
            bookie.stop()
        self.start(*self.bookies)

    def evict_files(self) -> None:
        """Evict the bookies' files, and no others, from the page cache."""
        for directory, _, names in os.walk(self.home):
            for name in names:
                with contextlib.suppress(FileNotFoundError):  # a bookie has just deleted it
                    if (path := Path(directory, name)).is_file():
                        with path.open("rb") as file:
                            os.fdatasync(file)  # the kernel keeps dirty pages
                            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def disk_read_bytes(self) -> int:
        """Return the bytes that the bookies' main processes have read from block devices."""
        return sum(process.io_counters().read_bytes for _, process in self.processes() if process)

    def collect_garbage(self) -> None:
        """Free the disk space of deleted ledgers.

        Otherwise faster loads would penalize later ones, because a virtual disk may accept a few GB at full
        speed and then stall for seconds until space is freed.
        """
        words = ["-u", self.uri, "gc", "run", "--all", "--force", "--wait"]
        command = [sys.executable, "-m", "bkctl", *words]
        done = subprocess.run(command, env=self.environment(), capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"no garbage collection: {' '.join((done.stdout + done.stderr).split())}"
        os.sync()

    def environment(self) -> dict[str, str]:
        """Return the environment for commands that connect to these bookies."""
        if not self.client:
            return dict(os.environ)
        conf = self.home / "client.conf"
        conf.write_text("".join(f"{key}={value}\n" for key, value in self.client.items()))
        return {**os.environ, "BKCTL_CLIENT_CONF": str(conf)}


async def registered(uri: str) -> set[str]:
    """Return the registered bookies, writable or read-only."""
    store = await MetadataStore.open(uri)
    try:
        return {*await store.registration.writable(), *await store.registration.readonly()}
    finally:
        await store.close()


def until_it_answers(bookie: Bookie) -> None:
    deadline = time.monotonic() + _START_S
    while not asyncio.run(_answers(bookie.name, bookie.port)):
        assert bookie.process is not None
        code = bookie.process.poll()
        assert code is None, f"{bookie.name} ended with {code}: {bookie.log.read_text()[-2000:]}"
        assert time.monotonic() < deadline, f"{bookie.name} does not answer: {bookie.log.read_text()[-2000:]}"
        time.sleep(0.02)


@contextlib.contextmanager
def world(
    contender: Contender,
    apache: Apache,
    uri: str,
    below: Path,
    program: Sequence[str] = (),
    count: int = BOOKIES,
) -> Iterator[World]:
    """Yield a new cluster at `uri` with stopped bookies. Afterwards only its logs remain in `below`.

    `program` is the command that runs bkctl's bookies, if they come from a particular checkout.
    """
    made = bkctl("cluster", "init", "-u", uri)
    assert made.returncode == 0, made.stderr
    home = Path(tempfile.mkdtemp(prefix="bkctl-bench-", dir=below))
    names = [f"bookie-{n}" for n in range(1, count + 1)]
    bookies: tuple[Bookie, ...]
    keys = Authority().write_pem(home / "keys") if contender.tls else {}
    if contender.bookies == "bkctl":
        bookies = tuple(DefaultBookie(uri, home / name, name, GROUP_WAIT | keys) for name in names)
        for bookie in bookies:
            bookie.program = program or bookie.program
    else:
        settings = JAVA_SETTINGS[contender.bookies] | keys
        bookies = tuple(DefaultJavaBookie(apache, uri, home / name, name, settings) for name in names)
    try:
        yield World(uri, home, bookies, keys)
    finally:
        for bookie in bookies:
            if bookie.process is not None:
                bookie.kill()
            if bookie.log.exists():
                logs = below / "logs"
                logs.mkdir(exist_ok=True)
                shutil.copy(bookie.log, logs / f"{contender.name}-{bookie.name}.log")
        shutil.rmtree(home, ignore_errors=True)


def require_space(home: Path) -> None:
    """Raise AssertionError if the disk of `home` is too small for one phase of a campaign."""
    free = shutil.disk_usage(home).free
    assert free >= _SPACE_BYTES, f"{home}: {free >> 30} GiB are free, a run takes up to {_SPACE_BYTES >> 30}"


def disk_mb_per_s(home: Path) -> float:
    """Return the total rate of three writers that sync every MiB, which is an upper bound for bookies."""
    paths = [home / f"disk-{number}" for number in range(BOOKIES)]
    with ThreadPoolExecutor(BOOKIES) as pool:
        return sum(KIB / us for us in pool.map(lambda path: synced(path, 1 << 20), paths))


def timed(command: list[str]) -> dict[str, Any]:
    """Run a command to completion, and return its elapsed time and CPU time."""
    began = time.monotonic()
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
    seconds = time.monotonic() - began
    assert process.returncode == 0, f"{command[0]} ... {command[-1]} ended with {process.returncode}"
    return {
        "seconds": round(seconds, 3),
        "cpu_s": round(usage.ru_utime + usage.ru_stime, 3),
    }
