"""Downloads a released Apache BookKeeper, and runs its processes.

Maven downloads the jars into `.cache/interop`, where the drivers in `java/` are also compiled.
`BKCTL_INTEROP_PROFILE` selects an older release by its profile in pom.xml.
"""

import asyncio
import contextlib
import fcntl
import hashlib
import json
import os
import select
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import IO, Any

from bkctl.client.transport.pool import BookiePool
from bkctl.errors import BkctlError, NoNodeError
from bkctl.metadata.api import ANY_VERSION
from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId
from tests.support.bookie_process import numbered
from tests.support.child_site.local_network import installer_environment
from tests.support.polling import eventually
from tests.support.ports import free_port

_HERE = Path(__file__).parent
_CACHE = _HERE.parent.parent / ".cache" / "interop"
_START_S = 300.0  # allows for four JVMs starting at once on a busy machine
_DOWNLOADS_MAX = 5
# The bookies' ZooKeeper session is long, so that a stall does not remove a bookie during a test. A killed
# bookie stays registered for as long, or until `forget`.
SESSION_MS = 30_000
DB_STORAGE = "org.apache.bookkeeper.bookie.storage.ldb.DbLedgerStorage"
SORTED_STORAGE = "org.apache.bookkeeper.bookie.SortedLedgerStorage"
INTERLEAVED_STORAGE = "org.apache.bookkeeper.bookie.InterleavedLedgerStorage"
_PULSAR = _HERE.parent / "pulsar"
# The Pulsar releases whose brokers can be run, each with its POM.
BROKERS = {"4.2": "pom.xml", "5.0": "pom-5.0.xml"}
_JAVAC = ("javac", "-J-XX:TieredStopAtLevel=1", "--release", "25", "-proc:none")
_PULSAR_DRIVERS = tuple(
    f"-Dbookkeeper.metadata.{side.lower()}.drivers=org.apache.pulsar.metadata.bookkeeper.PulsarMetadata{side}Driver"
    for side in ("Bookie", "Client")
)
# From Java 25 on, Netty 4.2 avoids sun.misc.Unsafe by default, and the bookies of Apache BookKeeper 4.18.2
# then return corrupt entries under concurrent load.
ALLOW_UNSAFE = "--sun-misc-unsafe-memory-access=allow"
# The packages that bin/pulsar opens to the broker.
_OPENED = tuple(
    f"--add-opens={package}=ALL-UNNAMED"
    for package in (
        "java.base/java.lang", "java.base/java.nio", "java.base/java.util", "java.base/java.util.zip",
        "java.base/jdk.internal.misc", "java.base/jdk.internal.platform", "java.base/sun.net",
        "java.management/sun.management", "jdk.management/com.sun.management.internal",
    )
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Apache:
    """One release: its version, its class path with the compiled drivers, and its JVM options."""

    version: str
    class_path: str
    options: tuple[str, ...] = ()

    def java_version(self) -> str:
        told = subprocess.run(["java", "-version"], capture_output=True, text=True, timeout=60, check=True)
        return told.stderr.split('"')[1]

    def java(self, *arguments: str, heap_mib: int = 128) -> list[str]:
        """Return the command line of a JVM that starts quickly and uses little memory."""
        return [
            "java", f"-Xmx{heap_mib}m", "-XX:MaxDirectMemorySize=512m", "-XX:+UseSerialGC",
            "-XX:TieredStopAtLevel=1", "-Xshare:auto", "-Dorg.apache.logging.log4j.level=WARN",
            "-Dio.netty.tryReflectionSetAccessible=true", ALLOW_UNSAFE, *self.options,
            "-cp", self.class_path, *arguments,
        ]  # fmt: skip


def resolve() -> Apache:
    """Return the release under test, and download and compile it if it is not cached.

    Raises AssertionError with a one-line message if the JDK or Maven is missing.
    """
    profile = os.environ.get("BKCTL_INTEROP_PROFILE", "newest")
    options = [] if profile == "newest" else [f"-P{profile}"]
    home = _installed(profile, _HERE / "pom.xml", options, sorted((_HERE / "java").glob("*.java")))
    return Apache(_version(home), f"{home / 'classes'}:{home / 'lib'}/*")


def resolve_pulsar() -> Apache:
    """Return Pulsar's metadata driver, with the BookKeeper that it bundles. Raises like `resolve`."""
    home = _installed("pulsar", _HERE / "pulsar.xml")
    return Apache(_version(home), f"{home / 'lib'}/*", _PULSAR_DRIVERS)


def resolve_streams() -> Apache:
    """Return the newest Apache DistributedLog, or the previous one for an older profile; see `resolve`."""
    profile = os.environ.get("BKCTL_INTEROP_PROFILE", "newest")
    options = [] if profile == "newest" else ["-Pprevious"]
    sources = sorted((_HERE / "distributedlog").glob("*.java"))
    home = _installed(f"distributedlog-{profile}", _HERE / "distributedlog.xml", options, sources)
    return Apache(_version(home), f"{home / 'classes'}:{home / 'lib'}/*")


def resolve_broker(release: str = "4.2") -> Apache:
    """Return the broker and client of one of BROKERS, with their BookKeeper. Raises like `resolve`."""
    sources = sorted([*_PULSAR.glob("java/*.java"), *_PULSAR.glob(f"java-{release}/*.java")])
    log = f"-Dlog4j2.configurationFile={_PULSAR / 'log4j2.properties'}"
    home = _installed("pulsar-broker", _PULSAR / BROKERS[release], sources=sources)
    options = (*_PULSAR_DRIVERS, *_OPENED, log)
    return Apache(_version(home), f"{home / 'classes'}:{home / 'lib'}/*", options)


def resolve_test_suite() -> tuple[str, Path]:
    """Return the version of Apache BookKeeper's tests and the jars' directory. Raises like `resolve`."""
    jars = _installed("upstream", _HERE.parent / "upstream" / "pom.xml") / "lib"
    [tests] = jars.glob("bookkeeper-server-*-tests.jar")
    return tests.stem.removeprefix("bookkeeper-server-").removesuffix("-tests"), jars


def with_classes(release: Apache, name: str, sources: Sequence[Path]) -> Apache:
    """Return `release` with further sources on its class path, and compile them if they are not cached."""
    wanted = hashlib.sha256(b"".join([release.class_path.encode(), *map(Path.read_bytes, sources)]))
    classes = _CACHE / f"{name}-{wanted.hexdigest()[:16]}"
    with cache_lock():
        if not classes.exists():
            made = Path(f"{classes}.{os.getpid()}")
            _run(*_JAVAC, "-d", str(made), "-cp", release.class_path, *map(str, sources))
            made.rename(classes)
    return replace(release, class_path=f"{classes}:{release.class_path}")


def _version(home: Path) -> str:
    [server] = (home / "lib").glob("bookkeeper-server-*.jar")
    return server.stem.removeprefix("bookkeeper-server-")


def _installed(name: str, pom: Path, options: Sequence[str] = (), sources: Sequence[Path] = ()) -> Path:
    """Return a directory with the jars of `pom` in `lib`, and the compiled `sources` in `classes`."""
    missing = [tool for tool in ("java", "javac", "mvn") if shutil.which(tool) is None]
    assert not missing, f"missing: {', '.join(missing)}; install a JDK (25 or newer) and Maven"
    wanted = hashlib.sha256(b"".join(path.read_bytes() for path in (pom, *sources))).hexdigest()
    home = _CACHE / f"{name}-{wanted[:16]}"
    with cache_lock():
        if not home.exists():
            made = Path(f"{home}.{os.getpid()}")
            _download(pom, made / "lib", options)
            if sources:
                _run(*_JAVAC, "-d", str(made / "classes"), "-cp", str(made / "lib" / "*"), *map(str, sources))
            made.rename(home)
    return home


@contextlib.contextmanager
def cache_lock() -> Iterator[None]:
    """Lock the cache of jars and results, which parallel test workers share."""
    _CACHE.mkdir(parents=True, exist_ok=True)
    with open(_CACHE / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _download(pom: Path, to: Path, options: Sequence[str]) -> None:
    """Download up to 130 MB of jars. Maven caches them, so each attempt resumes the previous one."""
    for attempt in range(1, _DOWNLOADS_MAX + 1):
        shutil.rmtree(to, ignore_errors=True)  # Maven would keep a partially copied jar
        try:
            _run("mvn", "-q", "-B", "-U", "-f", str(pom), *options,
                 "dependency:copy-dependencies", f"-DoutputDirectory={to}",
                 environment=installer_environment())  # fmt: skip
            break
        except AssertionError:
            if attempt == _DOWNLOADS_MAX:
                raise
            time.sleep(5 * attempt)  # backs off before the next download


def _run(*command: str, environment: Mapping[str, str] | None = None) -> None:
    try:
        done = subprocess.run(
            command, env=environment, capture_output=True, text=True, timeout=600, check=False
        )
    except subprocess.TimeoutExpired as late:
        raise AssertionError(str(late)) from None
    assert done.returncode == 0, f"{command[0]} failed: {(done.stdout + done.stderr)[-2000:]}"


def forget(uri: str, name: str) -> None:
    """Delete the registration of a killed bookie, as the expiry of its session would."""

    async def delete() -> None:
        store = await MetadataStore.open(uri)
        try:
            for parent in ("available", "available/readonly"):
                with contextlib.suppress(NoNodeError):
                    await store.tree.delete(f"{store.root}/{parent}/{name}", ANY_VERSION)
        finally:
            await store.close()

    asyncio.run(delete())


async def answers(uri: str, name: str) -> bool:
    """Return whether the bookie is registered and responds to a request."""
    try:
        store = await MetadataStore.open(uri)
    except BkctlError:  # ZooKeeper can also stall on a busy machine
        return False
    pool = BookiePool(store.registration.locate, connect_timeout_ms=1000, read_timeout_ms=5000)
    try:
        await pool.channel(BookieId(name)).bookie_info()
    except BkctlError:
        return False
    finally:
        await pool.close()
        await store.close()
    return True


def ends_of_a_fenced_pipeline(write: int, ack: int) -> set[str]:
    """Return the exceptions that a Java writer may report if it is fenced with adds in flight.

    It treats any rejection beyond the ack quorum as a bookie failure (PendingAddOp.writeComplete,
    LedgerHandle.notifyWriteFailed). The ensemble change then finds either no replacement or a closed ledger
    (LedgerHandle.ensembleChangeLoop).
    """
    others = {"BKNotEnoughBookiesException", "BKLedgerClosedException"}
    return {"BKLedgerFencedException"} | (others if ack < write else set())


class JvmCrashError(Exception):
    """A JVM was terminated by a fatal error in its own code or in a native library."""


def _raise_if_crashed(name: str, exit_code: int | None, log: Path) -> None:
    if exit_code in (-signal.SIGABRT, -signal.SIGSEGV, -signal.SIGBUS):
        raise JvmCrashError(f"the JVM of {name} crashed with signal {-exit_code}\n{log.read_text()[-3000:]}")


class JavaProcess:
    """A JVM with a configuration file and a log. Subclasses define its main class and its readiness."""

    main = ""
    heap_mib = 192

    def __init__(self, apache: Apache, directory: Path, name: str, settings: Mapping[str, object]) -> None:
        self.name = name
        self.directory = directory
        self.log = directory / f"{name}.log"
        self.conf = directory / f"{name}.conf"
        self._apache = apache
        self._settings = dict(settings)
        self.prefix: Sequence[str] = ()  # a wrapper command
        self.process: subprocess.Popen[bytes] | None = None

    def write_conf(self) -> None:
        """Write the configuration file, for this process or for the Java shell."""
        self.directory.mkdir(parents=True, exist_ok=True)
        self.conf.write_text("".join(f"{key}={value}\n" for key, value in self._settings.items()))

    def start(self, *, wait: bool = True) -> None:
        assert self.process is None, f"{self.name} runs already"
        self.write_conf()
        command = self._apache.java(self.main, "-c", str(self.conf), heap_mib=self.heap_mib)
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen([*self.prefix, *command], stdout=log, stderr=log)
        if wait:
            self.wait_ready()

    def wait_ready(self) -> None:
        deadline = time.monotonic() + _START_S
        while not self.ready():
            assert self.process is not None
            code = self.process.poll()
            _raise_if_crashed(self.name, code, self.log)
            assert code is None, f"{self.name} ended with {code}:\n{self.log.read_text()[-3000:]}"
            assert time.monotonic() < deadline, f"{self.name} is not ready:\n{self.log.read_text()[-3000:]}"
            time.sleep(0.05)

    def ready(self) -> bool:
        raise AssertionError("a subclass says when it is ready")

    def kill(self) -> None:
        """Send SIGKILL, and wait for the process to exit."""
        self._end(signal.SIGKILL)

    def stop(self) -> int:
        """Send SIGTERM, and return the exit code."""
        return self._end(signal.SIGTERM)

    def _end(self, number: int) -> int:
        assert self.process is not None
        process, self.process = self.process, None
        with contextlib.suppress(ProcessLookupError):
            process.send_signal(number)
        return process.wait(timeout=60)


class JavaBookie(JavaProcess):
    """An Apache bookie with a fixed port, and the same directory layout as a `BookieProcess`."""

    main = "org.apache.bookkeeper.server.Main"

    def __init__(
        self,
        apache: Apache,
        uri: str,
        directory: Path,
        name: str,
        settings: Mapping[str, object] | None = None,
        *,
        storage: str = DB_STORAGE,
        journals: int = 1,
        ledgers: int = 1,
    ) -> None:
        self.port = free_port()
        self._uri = uri
        self.address = f"127.0.0.1:{self.port}"
        super().__init__(
            apache,
            directory,
            name,
            {
                "metadataServiceUri": uri,
                "bookieId": name,
                "bookiePort": self.port,
                "advertisedAddress": "127.0.0.1",
                "allowLoopback": "true",
                "zkTimeout": SESSION_MS,
                "journalDirectories": ",".join(map(str, numbered(directory, "journal", journals))),
                "ledgerDirectories": ",".join(map(str, numbered(directory, "ledgers", ledgers))),
                "ledgerStorageClass": storage,
                "diskUsageThreshold": "0.99",
                "diskUsageWarnThreshold": "0.98",
                "diskUsageLwmThreshold": "0.97",
                "journalPreAllocSizeMB": 4,
                "entryLogFilePreallocationEnabled": "false",
                "dbStorage_writeCacheMaxSizeMb": 32,
                "dbStorage_readAheadCacheMaxSizeMb": 16,
                "dbStorage_rocksDB_blockCacheSize": 8 << 20,
                "serverNumIOThreads": 2,
                "numAddWorkerThreads": 1,
                "numReadWorkerThreads": 2,
                "numJournalCallbackThreads": 1,
                "httpServerEnabled": "false",
                **(settings or {}),
            },
        )

    def ready(self) -> bool:
        """Return whether the bookie is registered and responds.

        Neither is sufficient alone. It listens but resets every connection until its journal is replayed, and
        a killed bookie stays registered for a while.
        """
        return asyncio.run(answers(self._uri, self.name))


class JavaAutoRecovery(JavaProcess):
    """Apache AutoRecovery (the auditor and a replication worker) in a separate process."""

    main = "org.apache.bookkeeper.replication.AutoRecoveryMain"

    def __init__(self, apache: Apache, uri: str, directory: Path, settings: Mapping[str, object]) -> None:
        port = free_port()  # it derives its id from `bookiePort`
        defaults = {
            "metadataServiceUri": uri,
            "bookiePort": port,
            "advertisedAddress": "127.0.0.1",
            "allowLoopback": "true",
            "httpServerEnabled": "false",
        }
        super().__init__(apache, directory, "autorecovery", defaults | dict(settings))

    def ready(self) -> bool:
        return True  # its progress shows only in the metadata


@contextlib.contextmanager
def running(processes: Sequence[Any]) -> Iterator[None]:
    """Start bookies of either kind concurrently, and afterwards kill those that are still running."""
    try:
        for process in processes:
            process.start(wait=False)
        for process in processes:
            process.wait_ready()
        yield
    finally:
        for process in processes:
            if process.process is not None:
                process.kill()


class JavaError(Exception):
    """An exception of the Java client, with its simple class name and BookKeeper's code, or 0."""

    def __init__(self, name: str, code: int, message: str) -> None:
        super().__init__(f"{name} ({code}): {message}")
        self.name = name
        self.code = code


class JavaDriver:
    """Controls `java/Driver.java`, which runs many Java clients in one process.

    `main` selects another program with the same request protocol.
    """

    def __init__(self, apache: Apache, log: Path, *options: str, main: str = "Driver") -> None:
        self._log = log
        with open(log, "ab") as errors:
            self.process = subprocess.Popen(
                apache.java(*options, main, heap_mib=512),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
            )

    def call(self, op: str, *, timeout_s: float = 300, **arguments: Any) -> Any:
        """Run one operation. Raises JavaError if the client throws, or AssertionError after a timeout."""
        request = json.dumps({"op": op, **arguments}).encode()
        _pipe(self.process.stdin).write(request + b"\n")
        _pipe(self.process.stdin).flush()
        answers = _pipe(self.process.stdout)
        ready, _, _ = select.select([answers], [], [], timeout_s)
        line = answers.readline() if ready else b""
        if ready and not line:
            _raise_if_crashed("the driver", self.process.wait(timeout_s), self._log)
        assert line, f"no answer to {op}:\n{self._log.read_text()[-3000:]}"
        answer = json.loads(line)
        if "error" in answer:
            raise JavaError(answer["error"], answer["code"], answer["message"])
        return answer["ok"]

    def client(self, name: str, uri: str, **settings: object) -> "JavaClient":
        """Connect a client with these settings, which use Java's keys.

        The timeouts are long by default. With Java's 5 s, the client would replace a bookie that merely
        stalls, and fail its ledgers if there is no spare.
        """
        patient = {"zkTimeout": SESSION_MS, "addEntryTimeoutSec": 60, "readEntryTimeoutSec": 60}
        self.call("connect", client=name, uri=uri, settings={"throttle": 0, **patient, **settings})
        return JavaClient(self, name)

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        _pipe(self.process.stdin).close()
        _pipe(self.process.stdout).close()


def _pipe(pipe: IO[bytes] | None) -> IO[bytes]:
    assert pipe is not None
    return pipe


class JavaClient:
    """One Java client; the operations and their arguments are those of `java/*.java`."""

    def __init__(self, driver: JavaDriver, name: str) -> None:
        self._driver = driver
        self.name = name

    def call(self, op: str, **arguments: Any) -> Any:
        """Run one operation, with handle names that are private to this client. Raises JavaError."""
        if "handle" in arguments:
            arguments["handle"] = f"{self.name}/{arguments['handle']}"
        return self._driver.call(op, client=self.name, **arguments)

    def wait_bookies(self, count: int) -> None:
        """Wait until the client can place a ledger on `count` bookies.

        It learns of a new bookie shortly after the registration. Until then it cannot use that bookie as a
        replacement, so a writer whose bookie dies would fail.
        """

        def enough() -> bool:
            try:
                self.call("create", handle="wide", ensemble=count, write=count, ack=count)
            except JavaError as error:
                if error.name != "BKNotEnoughBookiesException":
                    raise
                return False
            return True

        self.call("bookies")  # refreshes their addresses
        eventually(enough, f"the Java client uses {count} bookies")

    def close(self) -> None:
        self.call("disconnect")
