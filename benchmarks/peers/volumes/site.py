"""Runs the measured bookie on its volumes, and observes what it uses."""

import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import psutil

from benchmarks.measurements.usage import Usage
from benchmarks.peers.cells import GROUP_WAIT, JAVA_SETTINGS
from benchmarks.peers.checkouts import Checkout
from benchmarks.peers.clients import Row
from benchmarks.peers.jit import JitWatch
from benchmarks.peers.volumes.plan import Setup, Sizes
from benchmarks.peers.worlds import Bookie, DefaultBookie, DefaultJavaBookie, World
from tests.interop.apache import Apache
from tests.support.block_device import BlockDevice, block_device
from tests.support.cluster import Cluster
from tests.support.disks import Speed
from tests.support.memory_limit import MemoryLimit
from tests.support.polling import repeating
from tests.support.ports import free_port

_SAMPLE_S = 0.1
_JOURNAL_MIB, _LEDGERS_MIB = 8 << 10, 32 << 10


class Product(NamedTuple):
    """The code of a measured bookie, and the settings that it has in addition to the usual ones."""

    code: Apache | Checkout
    settings: Mapping[str, str]

    @property
    def version(self) -> str:
        code = self.code
        name = f"bkctl {code.commit}" if isinstance(code, Checkout) else f"Apache BookKeeper {code.version}"
        return " ".join([name, *(f"`{key}={value}`" for key, value in self.settings.items())])

    @property
    def fingerprint(self) -> str:
        """A text that changes with the code or the settings."""
        code = self.code.digest if isinstance(self.code, Checkout) else self.code.version
        return f"{code} {sorted(self.settings.items())}"


@dataclass(frozen=True, slots=True)
class Site:
    """A running bookie. Its `volumes` are "ledgers" and, unless that is shared, "journal"."""

    setup: Setup
    cluster: Cluster
    bookie: Bookie
    http_port: int
    volumes: Mapping[str, BlockDevice]
    memory: MemoryLimit

    @property
    def ledgers(self) -> BlockDevice:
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
        counts = {name: volume.counts for name, volume in self.volumes.items()}
        began_s, cpu_s, samples = time.monotonic(), usage.cpu_s(), [self.memory.anonymous_bytes]
        client_s = Usage(client_pid).cpu_s()
        psutil.cpu_percent()
        with repeating(lambda: samples.append(self.memory.anonymous_bytes), _SAMPLE_S):
            yield row
        seconds = time.monotonic() - began_s
        spent = {name: volume.counts.since(counts[name]) for name, volume in self.volumes.items()}
        for name, each in spent.items():
            row |= {f"{name}_{key}": value for key, value in each._asdict().items()}
            row[f"{name}_busy_percent"] = each.busy_ns / 1e7 / seconds
        requests = sum(each.reads + each.writes for each in spent.values())
        row |= {
            "seconds": seconds,
            "late_ms": sum(each.late_ns for each in spent.values()) / 1e6 / max(1, requests),
            "memory_mib": max(samples) / 2**20,
            "bookie_cores": (Usage(self.pid).cpu_s() - cpu_s) / seconds,
            "client_cores": (Usage(client_pid).cpu_s() - client_s) / seconds,
            "jit_cores": jit.cores(),
            "machine_cpu_percent": psutil.cpu_percent(),
        }


@contextmanager
def running_site(setup: Setup, product: Product, sizes: Sizes, uri: str, log: Path) -> Iterator[Site]:
    """Run a new cluster in a directory beside `log`. Afterwards only the bookie's log remains."""
    with ExitStack() as exits:
        home = Path(exits.enter_context(tempfile.TemporaryDirectory(prefix="data-", dir=log.parent)))
        cluster, port = exits.enter_context(Cluster(home, uri=uri)), free_port()
        volumes = _attach_volumes(setup, sizes, cluster, home / "measured")
        bookie = cluster.adopt(_bookie(product, uri, home / "measured", port, sizes.memory_mib))
        bookie.log = log
        memory = cluster.limit_memory(bookie, sizes.memory_mib)
        World(uri, home, (bookie,)).start(bookie)
        yield Site(setup, cluster, bookie, port, volumes, memory)


def _bookie(product: Product, uri: str, home: Path, http_port: int, mib: int) -> Bookie:
    settings = {"httpServerEnabled": "true", "httpServerHost": "127.0.0.1", "httpServerPort": http_port}
    settings |= product.settings
    if isinstance(product.code, Checkout):
        own = DefaultBookie(uri, home, home.name, GROUP_WAIT | settings)
        own.program = product.code.program
        return own
    other = DefaultJavaBookie(
        product.code, uri, home, home.name, JAVA_SETTINGS["java-recommended"] | settings
    )
    other.fit_into(mib)
    return other


def _attach_volumes(setup: Setup, sizes: Sizes, cluster: Cluster, home: Path) -> dict[str, BlockDevice]:
    def attach(mount: Path, speed: Speed, mib: int) -> BlockDevice:
        return cluster.keep(
            block_device(mount, speed, mib, setup.file_system, sector_bytes=sizes.sector_bytes)
        )

    if setup.journal is None:
        return {"ledgers": attach(home, setup.ledgers, _LEDGERS_MIB)}
    return {
        "journal": attach(home / "journal", setup.journal, _JOURNAL_MIB),
        "ledgers": attach(home / "ledgers", setup.ledgers, _LEDGERS_MIB),
    }
