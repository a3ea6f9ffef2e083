"""Runs the measured bookie on its volumes, and observes what it uses."""

import os
import shutil
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import psutil

from benchmarks.measurements.usage import Usage
from benchmarks.peers.cells import GROUP_WAIT, JAVA_SETTINGS
from benchmarks.peers.checkouts import Checkout
from benchmarks.peers.clients import Row
from benchmarks.peers.jit import JitWatch
from benchmarks.peers.volumes.plan import Setup
from benchmarks.peers.worlds import Bookie, DefaultBookie, DefaultJavaBookie, World
from tests.interop.apache import Apache
from tests.support.cluster import Cluster
from tests.support.disks import Volume, write_back
from tests.support.memory_limit import MemoryLimit
from tests.support.polling import repeating
from tests.support.ports import free_port
from tests.support.throttled_disks import ThrottledDisks, ThrottledVolume, memory_device

_SAMPLE_S, _WRITE_BACK_S = 0.1, 0.1
_BUSY_MS_FIELD = 9
_JOURNAL_GIB, _LEDGERS_GIB = 6, 64


@dataclass(frozen=True, slots=True)
class Site:
    """A running bookie. Its `volumes` are "ledgers" and, unless that is shared, "journal"."""

    setup: Setup
    cluster: Cluster
    bookie: Bookie
    http_port: int
    volumes: Mapping[str, Volume | ThrottledVolume]
    memory: MemoryLimit

    @property
    def ledgers(self) -> Volume | ThrottledVolume:
        return self.volumes["ledgers"]

    @property
    def pid(self) -> int:
        """The bookie's process id. Raises AssertionError if it has exited."""
        process = self.bookie.process
        assert process is not None
        assert not self.memory.oom_kills, "the kernel has killed a process of the bookie for lack of memory"
        assert process.poll() is None, f"the bookie has exited with {process.returncode}"
        return process.pid

    @contextmanager
    def observed(self, client_pid: int) -> Iterator[Row]:
        """Yield a row that afterwards has the I/O, the memory and the CPU time of the block."""
        row: Row = {}
        usage, jit = Usage(self.pid), JitWatch([self.pid, client_pid])
        counts = {name: volume.counts._asdict() for name, volume in self.volumes.items()}
        began_s, cpu_s, samples = time.monotonic(), usage.cpu_s(), [self.memory.anonymous_bytes]
        client_s = Usage(client_pid).cpu_s()
        psutil.cpu_percent()
        real_busy_ms = _real_busy_ms(self.cluster.directory)
        with repeating(lambda: samples.append(self.memory.anonymous_bytes), _SAMPLE_S):
            yield row
        seconds = time.monotonic() - began_s
        for name, volume in self.volumes.items():
            row |= {f"{name}_{key}": now - counts[name][key] for key, now in volume.counts._asdict().items()}
            row[f"{name}_busy_percent"] = row[f"{name}_busy_ns"] / 1e7 / seconds
        row |= {
            "seconds": seconds,
            "memory_mib": max(samples) / 2**20,
            "bookie_cores": (Usage(self.pid).cpu_s() - cpu_s) / seconds,
            "client_cores": (Usage(client_pid).cpu_s() - client_s) / seconds,
            "jit_cores": jit.cores(),
            "machine_cpu_percent": psutil.cpu_percent(),
            "real_disk_percent": (_real_busy_ms(self.cluster.directory) - real_busy_ms) / 10 / seconds,
        }


@contextmanager
def running_site(setup: Setup, product: Apache | Checkout, mib: int, uri: str, log: Path) -> Iterator[Site]:
    """Run a new cluster in a directory beside `log`. Afterwards only that copy of its log remains."""
    with ExitStack() as exits:
        home = Path(exits.enter_context(tempfile.TemporaryDirectory(prefix="data-", dir=log.parent)))
        cluster, port = exits.enter_context(Cluster(home, uri=uri)), free_port()
        bookie = cluster.adopt(_bookie(product, uri, home / "measured", port, mib))
        volumes = _attach_volumes(setup, cluster, bookie)
        memory = cluster.limit_memory(bookie, mib)
        if not setup.uses_kernel:
            exits.enter_context(repeating(lambda: write_back(bookie.directory), _WRITE_BACK_S))
        exits.callback(shutil.copy, bookie.log, log)
        World(uri, home, (bookie,)).start(bookie)
        yield Site(setup, cluster, bookie, port, volumes, memory)


def _bookie(product: Apache | Checkout, uri: str, home: Path, http_port: int, mib: int) -> Bookie:
    http = {"httpServerEnabled": "true", "httpServerHost": "127.0.0.1", "httpServerPort": http_port}
    if isinstance(product, Checkout):
        own = DefaultBookie(uri, home, home.name, GROUP_WAIT | http)
        own.program = product.program
        return own
    other = DefaultJavaBookie(product, uri, home, home.name, JAVA_SETTINGS["java-recommended"] | http)
    other.fit_into(mib)
    return other


def _attach_volumes(setup: Setup, cluster: Cluster, bookie: Bookie) -> dict[str, Volume | ThrottledVolume]:
    if setup.journal is None:
        return {"ledgers": cluster.volume(bookie, setup.ledgers, "journal", "ledgers")}
    if not setup.uses_kernel:
        # On one real disk, calls that the model does not replace would queue behind the ledgers' I/O.
        cluster.keep(memory_device(bookie.directory / "journal", _JOURNAL_GIB))
        return {
            "journal": cluster.volume(bookie, setup.journal, "journal"),
            "ledgers": cluster.volume(bookie, setup.ledgers, "ledgers"),
        }
    disks, home = cluster.keep(ThrottledDisks()), bookie.directory
    bookie.prefix = disks.prefix
    return {
        "journal": disks.volume(setup.journal, home / "journal", _JOURNAL_GIB),
        "ledgers": disks.volume(setup.ledgers, home / "ledgers", _LEDGERS_GIB),
    }


def _real_busy_ms(path: Path) -> int:
    """Return the busy time of the machine's disk with this path, or 0 if that is not one block device."""
    device = path.stat().st_dev
    stat = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return int(stat.read_text().split()[_BUSY_MS_FIELD]) if stat.exists() else 0
