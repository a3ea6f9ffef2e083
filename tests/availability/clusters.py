"""Runs a cluster for each kind of bookie. They share ZooKeeper, so that its faults hit both at once."""

import asyncio
import contextlib
import socket
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

from bkctl.metadata.store import MetadataStore
from tests.availability.results import APACHE, BKCTL
from tests.interop.apache import (
    SESSION_MS,
    Apache,
    JavaBookie,
    JavaDriver,
    answers,
    resolve,
    resolve_broker,
    running,
    with_classes,
)
from tests.support.bookie_process import READY_S_MAX, BookieProcess, bkctl
from tests.support.forking.process import COMMAND
from tests.support.link import Link
from tests.support.ports import free_port
from tests.support.zookeeper_ensemble import ZooKeeperEnsemble
from tests.support.zookeeper_server import ZooKeeperServer

Bookie = BookieProcess | JavaBookie

POLL_S = 0.5
# With these limits, a pause of 10 s causes no election.
_ENSEMBLE_SETTINGS = {"tickTime": "2000", "initLimit": "15", "syncLimit": "10"}


@dataclass(frozen=True)
class Workload:
    """The number of actors of each kind. Idle and empty ones act once during the fault, and once after it."""

    busy_writers: int = 0
    idle_writers: int = 0
    empty_writers: int = 0
    readers: int = 0
    busy_topics: int = 0
    idle_topics: int = 0
    empty_topics: int = 0
    messages: int = 10  # with which a topic starts; nine tenths of them are acknowledged
    proxied: bool = False


def concurrently(action: Callable[[Any], Any], items: Iterable[Any]) -> list[Any]:
    """Apply `action` to each item on its own thread, and return the results."""
    items = list(items)
    with ThreadPoolExecutor(len(items)) as pool:
        return list(pool.map(action, items))


@dataclass(frozen=True)
class Side:
    """Three bookies of one kind with their ports, and the JVM of their clients."""

    name: str
    uri: str
    bookies: dict[Bookie, int]
    driver: JavaDriver

    def start_bookie(self, bookie: Bookie) -> None:
        """Wait until a bookie serves requests. Like a supervisor, start it whenever it is not running."""
        deadline = time.monotonic() + READY_S_MAX
        while not (_is_listening(self.bookies[bookie]) and asyncio.run(answers(self.uri, bookie.name))):
            assert time.monotonic() < deadline, f"a bookie does not start; see {bookie.log}"
            if bookie.process is not None and bookie.process.poll() is not None:
                bookie.kill()
            if bookie.process is None:
                bookie.start(wait=False)
            time.sleep(POLL_S)

    def wait_registered(self, count: int) -> None:
        deadline = time.monotonic() + READY_S_MAX
        while asyncio.run(self._count_registered()) != count:
            assert time.monotonic() < deadline, f"timed out waiting for {count} registered bookies"
            time.sleep(POLL_S)

    async def _count_registered(self) -> int:
        """Return the number of bookies that are registered as writable."""
        store = await MetadataStore.open(self.uri)
        try:
            names, _ = await store.tree.children(f"{store.root}/available")
            return len(set(names) - {"readonly"})
        finally:
            await store.close()


@dataclass(frozen=True)
class Clusters:
    """The sides of a comparison, and what they share."""

    sides: list[Side]
    zookeepers: list[ZooKeeperServer]
    store_link: Link  # between the bookies and ZooKeeper
    bookie_link: Link  # between the clients of a proxied workload and the bookies

    @property
    def bookies(self) -> list[Bookie]:
        return [bookie for side in self.sides for bookie in side.bookies]

    def start_bookies(self) -> None:
        """Start the bookies that are not running, and wait until all serve requests."""
        concurrently(lambda side: concurrently(side.start_bookie, side.bookies), self.sides)

    def wait_registered(self, count: int) -> None:
        for side in self.sides:
            side.wait_registered(count)

    def start_workload(self, workload: Workload) -> None:
        hosts = ",".join(server.hosts for server in self.zookeepers)

        def prepare(side: Side) -> None:
            side.driver.call("prepare", uri=side.uri, store=f"zk:{hosts}/{side.name}", **asdict(workload))

        concurrently(prepare, self.sides)
        self.call("start")

    def call(self, operation: str) -> dict[str, Any]:
        """Run an operation of `AvailabilityDriver` on all sides at once, and return each side's result."""
        return dict(concurrently(lambda side: (side.name, side.driver.call(operation)), self.sides))


@contextlib.contextmanager
def running_clusters(
    home: Path, *, replicated: bool, names: Sequence[str] = (APACHE, BKCTL), program: Sequence[str] = COMMAND
) -> Iterator[Clusters]:
    """Run the named sides below `home`. `program` is the command of bkctl's bookies.

    If `replicated`, ZooKeeper has three servers, which the bookies reach through proxies.
    """
    apache = resolve()
    clients = with_classes(
        resolve_broker(), "availability", sorted(Path(__file__).parent.glob("java/*.java"))
    )
    with contextlib.ExitStack() as stack:
        zookeepers = stack.enter_context(_running_zookeepers(apache, home, replicated))
        store_link = stack.enter_context(Link())
        bookie_link = stack.enter_context(Link())
        hosts = [server.hosts for server in zookeepers]
        bookies_hosts = (
            [store_link.relay(server.port).address for server in zookeepers] if replicated else hosts
        )
        if APACHE in names:
            apache = _with_class_archive(apache, _new_cluster(hosts, "archive"), home / "archive")

        def new_bookie(name: str, number: int, port: int) -> Bookie:
            # The id is the proxy's address, to which a client connects if its address resolver is disabled.
            place = _uri(bookies_hosts, name), home / f"{name}-{number}", bookie_link.relay(port).address
            if name == APACHE:
                return JavaBookie(apache, *place, {"bookiePort": port})
            bookie = BookieProcess(*place, [f"zkTimeout={SESSION_MS}"], port=port)
            bookie.program = program
            return bookie

        sides = []
        for name in names:
            ports = [free_port() for _ in range(3)]
            bookies = {new_bookie(name, number, port): port for number, port in enumerate(ports, 1)}
            driver = JavaDriver(clients, home / f"{name}-clients.log", main="AvailabilityDriver")
            stack.callback(driver.close)
            sides.append(Side(name, _new_cluster(hosts, name), bookies, driver))
        clusters = Clusters(sides, zookeepers, store_link, bookie_link)
        stack.callback(_kill, clusters.bookies)
        clusters.start_bookies()
        yield clusters


@contextlib.contextmanager
def _running_zookeepers(apache: Apache, home: Path, replicated: bool) -> Iterator[list[ZooKeeperServer]]:
    if replicated:
        with contextlib.closing(ZooKeeperEnsemble(home, apache.class_path, _ENSEMBLE_SETTINGS)) as ensemble:
            ensemble.start(ensemble.servers)
            yield ensemble.servers
    else:
        with contextlib.closing(ZooKeeperServer(apache.class_path, directory=home / "zookeeper")) as server:
            server.start()
            yield [server]


def _with_class_archive(apache: Apache, uri: str, directory: Path) -> Apache:
    """Run a bookie once to archive its classes, so that the many later starts are faster."""
    archive = directory / "bookie.jsa"
    jars = replace(apache, class_path=apache.class_path.rpartition(":")[2])  # directories cannot be archived
    bookie = JavaBookie(replace(jars, options=(f"-XX:ArchiveClassesAtExit={archive}",)), uri, directory, "b")
    with running([bookie]):
        bookie.stop()
    return replace(jars, options=(f"-XX:SharedArchiveFile={archive}",))


def _uri(hosts: Sequence[str], name: str) -> str:
    return f"zk+hierarchical://{';'.join(hosts)}/{name}/ledgers"


def _new_cluster(hosts: Sequence[str], name: str) -> str:
    uri = _uri(hosts, name)
    done = bkctl("cluster", "init", "-u", uri)
    assert done.returncode == 0, done.stderr
    return uri


def _is_listening(port: int) -> bool:
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), POLL_S):
        return True
    return False


def _kill(bookies: Iterable[Bookie]) -> None:
    for bookie in bookies:
        if bookie.process is not None:
            bookie.kill()
