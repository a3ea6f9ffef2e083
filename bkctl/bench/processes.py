"""Measures the CPU time, memory and disk writes of local processes, and describes the machine."""

import contextlib
import os
import platform
import subprocess
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from bkctl import __version__
from bkctl.bench.devices import find_bookie_devices, read_written_bytes, written_between
from bkctl.errors import BookKeeperError
from bkctl.runtime.paths import path_exists
from bkctl.security.credentials import proxy_of
from bkctl.types import Address, BookieId

if TYPE_CHECKING:
    import psutil

    from bkctl.client.bookkeeper import BookKeeper

_BOOKIES_MAX = 100  # at most this many addresses are resolved
_ROOT = Path(__file__).parents[2]


@dataclass(slots=True)
class _Process:
    """The counters of one process. `process` is None if it is remote or belongs to another user."""

    role: str
    bookie_id: str | None
    process: "psutil.Process | None"
    cpu_s: float | None = None
    pids: Sequence[int] = ()  # its own, and those of its index processes

    def read_counters(self, *, memory: bool = True) -> tuple[float | None, int | None]:
        """Return the CPU seconds and the resident bytes, or None if access is denied, and update `pids`."""
        import psutil

        if self.process is None:
            return None, None
        try:
            family = [self.process, *_index_processes(self.process)]
            self.pids = [each.pid for each in family]
            cpu_s = sum(sum(each.cpu_times()[:2]) for each in family)
            return cpu_s, _resident_bytes(family) if memory else None  # this takes milliseconds
        except psutil.Error:
            return None, None

    def row(self) -> dict[str, Any]:
        cpu_s, rss_bytes = self.read_counters()
        return {
            "role": self.role,
            "bookie_id": self.bookie_id,
            "pid": self.process.pid if self.process else None,
            "cpu_s": None if cpu_s is None or self.cpu_s is None else round(cpu_s - self.cpu_s, 3),
            "write_bytes": None,  # `Processes` counts the devices
            "rss_bytes": rss_bytes,
        }


class Processes:
    """Measures the resource use of the client and of the bookies that run on this machine.

    The bytes written are those of the devices with a process's storage. Bookies that share a device each
    report all its writes, and their total counts it once.
    """

    def __init__(
        self,
        bookies: Iterable[tuple[BookieId, "psutil.Process | None"]] = (),
        client: "psutil.Process | None" = None,
        client_devices: Iterable[int] = (),
    ) -> None:
        """Measure `bookies`, and `client`, which defaults to this process and writes to `client_devices`."""
        import psutil

        self._all = [_Process("client", None, client or psutil.Process())]
        self._all += [_Process("bookie", bookie_id, process) for bookie_id, process in bookies]
        self._client_devices = set(client_devices)
        self._written_bytes: dict[int, int] = {}

    @classmethod
    async def of(cls, client: "BookKeeper", bookie_ids: Iterable[BookieId]) -> "Processes":
        """Find the local processes of these bookies. Raises MetadataStoreError."""
        found = []
        listeners = _listeners()
        for bookie_id in sorted(set(bookie_ids))[:_BOOKIES_MAX]:
            address = None
            with contextlib.suppress(BookKeeperError):  # it has just unregistered
                address = await client.metadata.registration.resolve(bookie_id)
            found.append((bookie_id, None if address is None else _process_at(address, listeners)))
        return cls(found)

    def begin(self) -> None:
        for each in self._all:
            each.cpu_s, _ = each.read_counters(memory=False)
        self._written_bytes = read_written_bytes()

    def result(self, entries: int) -> dict[str, Any]:
        """Return the use since `begin`, per process and in total. A total is None if a value is unknown."""
        written = partial(written_between, before=self._written_bytes, after=read_written_bytes())
        rows = [each.row() for each in self._all]
        devices = [find_bookie_devices(each.pids) for each in self._all[1:]]
        for row, own in zip(rows, [self._client_devices, *devices], strict=True):
            row["write_bytes"] = written(own)
        bookies = rows[1:]

        def total(key: str) -> Any:
            values = [row[key] for row in bookies]
            return None if not values or None in values else sum(values)

        cpu_s = total("cpu_s")
        return {
            "client_cpu_s": rows[0]["cpu_s"],
            "client_rss_bytes": rows[0]["rss_bytes"],
            "client_write_bytes": rows[0]["write_bytes"],
            "bookies_cpu_s": None if cpu_s is None else round(cpu_s, 3),
            "bookies_cpu_us_per_entry": None if cpu_s is None else round(cpu_s * 1e6 / max(1, entries), 2),
            "bookies_rss_bytes": total("rss_bytes"),
            "bookies_write_bytes": written(set().union(*devices)) if all(devices) else None,
            "processes": rows,
        }

    def file_system(self) -> str | None:
        """Return the file system type of a bookie's journal, if it is visible."""
        import psutil

        for each in self._all[1:]:
            with contextlib.suppress(psutil.Error):
                for file in each.process.open_files() if each.process else ():
                    if file.path.endswith(".txn"):
                        return file_system_of(Path(file.path))
        return None


def _index_processes(process: "psutil.Process") -> list["psutil.Process"]:
    """Return the children in which a bookie runs RocksDB. Raises psutil.Error."""
    import psutil

    found = []
    for child in process.children():
        with contextlib.suppress(psutil.Error):
            if "bkctl.storage.rocksdb.worker" in " ".join(child.cmdline()):
                found.append(child)
    return found


def _resident_bytes(family: list["psutil.Process"]) -> int:
    """Return the resident memory of these processes, counting a shared library once. Raises psutil.Error."""
    import psutil

    if len(family) > 1 and psutil.LINUX:
        with contextlib.suppress(psutil.AccessDenied):
            anonymous_bytes, file_bytes = 0, dict[str, int]()
            for mapped in _flat(each.memory_maps() for each in family):
                anonymous_bytes += mapped.anonymous
                file_bytes[mapped.path] = max(file_bytes.get(mapped.path, 0), mapped.rss - mapped.anonymous)
            return anonymous_bytes + sum(file_bytes.values())
    return sum(each.memory_info().rss for each in family)


def _listeners() -> dict[int, list[tuple[str, int]]]:
    """Map each port to the address and pid of its listening sockets whose process is visible."""
    import psutil

    found: dict[int, list[tuple[str, int]]] = {}
    with contextlib.suppress(psutil.Error, OSError):
        for connection in psutil.net_connections("tcp"):
            if connection.status == psutil.CONN_LISTEN and connection.pid and connection.laddr:
                found.setdefault(connection.laddr.port, []).append((connection.laddr.ip, connection.pid))
    return found


def _process_at(address: Address, listeners: dict[int, list[tuple[str, int]]]) -> "psutil.Process | None":
    """Return the process that listens at `address`, if the address is local."""
    import psutil

    from bkctl.runtime import resolver

    if proxy_of() is not None:  # the address is one of another network
        return None
    try:
        wanted = set(resolver.resolve_blocking(address.host))
    except OSError:
        return None
    own = {found.address.split("%")[0] for found in _flat(psutil.net_if_addrs().values())}
    if not wanted & own:
        return None
    for ip, pid in listeners.get(address.port, []):
        if ip in wanted or ip in ("0.0.0.0", "::") or ip.removeprefix("::ffff:") in wanted:
            with contextlib.suppress(psutil.Error):
                return psutil.Process(pid)
    return None


def _flat(lists: Iterable[list[Any]]) -> Iterable[Any]:
    return (item for items in lists for item in items)


def describe_machine(file_system: str | None) -> dict[str, Any]:
    """Describe the environment that results depend on. `file_system` is that of the journals."""
    import psutil

    return {
        "cpus": os.cpu_count(),
        "cpu_model": _cpu_model(),
        "memory_bytes": psutil.virtual_memory().total,
        "load_1m": round(os.getloadavg()[0], 2),
        "kernel": f"{platform.system()} {platform.release()}",
        "file_system": file_system,
        "python": platform.python_version(),
        "bkctl": __version__,
        "commit": _commit(),
    }


def file_system_of(path: Path) -> str | None:
    """Return the file system type of `path`, such as ext4."""
    import psutil

    best: tuple[str, str | None] = ("", None)
    path = path.resolve()
    for partition in psutil.disk_partitions(all=True):
        below = path.is_relative_to(partition.mountpoint)
        if below and len(partition.mountpoint) >= len(best[0]):
            best = (partition.mountpoint, partition.fstype)
    return best[1]


def _cpu_model() -> str | None:
    with contextlib.suppress(OSError), open("/proc/cpuinfo") as lines:
        for line in lines:
            if line.startswith("model name"):
                return line.partition(":")[2].strip()
    return platform.processor() or None


@cache
def _commit() -> str | None:
    """Return the commit of the Git checkout, if the program runs from one."""
    if not path_exists(_ROOT / ".git"):
        return None
    with contextlib.suppress(OSError, subprocess.SubprocessError):
        command = ["git", "-C", str(_ROOT), "describe", "--always", "--dirty", "--abbrev=12", "--match", ""]
        completed = subprocess.run(command, capture_output=True, text=True, timeout=10, check=True)
        return completed.stdout.strip() or None
    return None
