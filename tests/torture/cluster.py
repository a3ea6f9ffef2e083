"""The cluster of a torture case: bookies, a metadata store, and nodes for client programs."""

import contextlib
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from tests.support.bookie_process import BookieProcess
from tests.support.cluster import Cluster as Bookies
from tests.support.zookeeper_server import ZooKeeperServer
from tests.torture.disks import Disk
from tests.torture.network import HARNESS, Network
from tests.torture.nursery import Child, Nursery

PORT = 3181
READY_S = 240  # allows for a busy machine
ZOOKEEPER = "zookeeper"
CLIENT_NODES = ("writer", "tail", "recoverer", "rival")
SETTINGS = ("journalPreAllocSizeMB=4", "dbStorage_writeCacheMaxSizeMb=16")  # disks are small
# With a simulated network, the session is short so that it can expire during a partition.
_SESSION_MS = {True: 3_000, False: 30_000}
_STARTED_AGAIN = (3, 4)  # exit codes: metadata, registration
_DIES_WITH_US = ("setpriv", "--pdeathsig", "KILL")


class Cluster:
    """A cluster that runs for the duration of a `with` block.

    Without `network`, all processes use the loopback address. Without `zookeeper`, the metadata is in SQLite.
    With `disks`, each bookie has a disk that can lose power.
    """

    def __init__(
        self,
        directory: Path,
        *,
        bookies: int = 4,
        network: bool = True,
        zookeeper: bool = True,
        disks: bool = False,
        journals: int = 1,
        ledgers: int = 1,
        settings: Sequence[str] = (),
        seed: int = 0,
    ) -> None:
        self.directory = directory
        self._count = bookies
        self._with = {"network": network, "zookeeper": zookeeper, "disks": disks}
        self._numbers = {"journals": journals, "ledgers": ledgers}
        self._settings = (f"zkTimeout={_SESSION_MS[network]}", *SETTINGS, *settings)
        self._seed = seed
        self._exits = contextlib.ExitStack()
        self.network: Network | None = None
        self.zookeeper: ZooKeeperServer | None = None
        self.disks: dict[str, Disk] = {}
        self.bookies: list[BookieProcess] = []
        self.program = [sys.executable, "-m", "bkctl"]  # a case may substitute doomed_bookie
        self.uri = f"sqlite://{directory}/metadata.db"

    def __enter__(self) -> "Cluster":
        with contextlib.ExitStack() as exits:
            self._exits = exits
            self._start()
            self._exits = exits.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._exits.close()

    @property
    def net(self) -> Network:
        assert self.network is not None, "a case that needs a network must say so"
        return self.network

    def inside(self, node: str) -> list[str]:
        """Return the command prefix that runs a program on this node."""
        return [*_DIES_WITH_US, *(["nsenter", f"--net={self.net.namespace(node)}"] if self.network else [])]

    def start_program(self, node: str, module: str, arguments: Sequence[object], output: Path) -> Child:
        """Run `tests.torture.<module>` on that node."""
        namespace = self.network.namespace(node) if self.network else None
        return self._nursery.start(module, list(map(str, arguments)), namespace, output)

    def address(self, node: str) -> str:
        return self.network.address(node) if self.network else "127.0.0.1"

    def bookie(self, bookie_id: str) -> BookieProcess:
        return next(bookie for bookie in self.bookies if bookie.name == bookie_id)

    def lose_power(self, *bookies: BookieProcess) -> None:
        """Cut and restore the power of these bookies together, which discards their unsynced data."""
        for bookie in bookies:
            assert bookie.process is not None
            bookie.process.kill()
        for bookie in bookies:
            self.disks[bookie.name].lose_power()
        self.return_power(*bookies)

    def return_power(self, *bookies: BookieProcess) -> None:
        """Remount the disks after a power loss, without starting the bookies."""
        for bookie in bookies:
            bookie.kill()
            self.disks[bookie.name].return_power()

    def restart(self, *bookies: BookieProcess) -> None:
        """Start those of the bookies that are not running, and wait until they are ready."""
        stopped = [bookie for bookie in bookies if bookie.process is None]
        for bookie in stopped:
            bookie.start(wait=False)
        for bookie in stopped:
            self.wait_ready(bookie)

    def wait_ready(self, bookie: BookieProcess) -> None:
        """Wait until a bookie is ready, and restart it if it exits because of the metadata store."""
        deadline = time.monotonic() + READY_S
        while True:
            try:
                bookie.wait_ready(max(0, deadline - time.monotonic()))
                return
            except AssertionError:
                process = bookie.process
                assert process is not None
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(1)
                if process.returncode not in _STARTED_AGAIN or time.monotonic() > deadline:
                    raise
            bookie.kill()
            bookie.start(wait=False)

    # -- up --------------------------------------------------------------------------------------

    def _start(self) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        self._nursery = Nursery(self.directory / "nursery.log")
        self._exits.callback(self._nursery.close)
        if self._with["network"]:
            self._start_network()
        if self._with["zookeeper"]:
            self._start_zookeeper()
        cluster = self._exits.enter_context(Bookies(self.directory, settings=self._settings, uri=self.uri))
        for number in range(1, self._count + 1):
            self._add_bookie(cluster, f"bookie-{number}")
        self.restart(*self.bookies)

    def _start_network(self) -> None:
        self.network = Network(self.directory / "switch.log", self._seed)
        self._exits.callback(self.network.close)
        for node in (ZOOKEEPER, *CLIENT_NODES, *(f"bookie-{n}" for n in range(1, self._count + 1))):
            self.network.add(node)
        assert self.network.address(HARNESS)

    def _start_zookeeper(self) -> None:
        self.zookeeper = ZooKeeperServer(address=self.address(ZOOKEEPER), prefix=self.inside(ZOOKEEPER))
        self._exits.callback(self.zookeeper.close)
        self.zookeeper.start()
        self.uri = f"zk+hierarchical://{self.zookeeper.hosts}/torture"

    def _add_bookie(self, cluster: Bookies, name: str) -> None:
        directory = self.directory / name
        if self._with["disks"]:
            self.disks[name] = disk = Disk(self.directory, f"{name}-disk")
            cluster.keep(contextlib.closing(disk))
            directory = disk.mount / name
        bookie = cluster.add(
            name,
            directory=directory,
            address=self.address(name),
            port=PORT if self.network else 0,
            prefix=self.inside(name),
            log=self.directory / f"{name}.log",
            **self._numbers,
        )
        self.bookies.append(bookie)
