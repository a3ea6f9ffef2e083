"""Divides a bookie's memory among its uses. The bookie, `doctor` and the generated deployments share it.

Every use gets its minimum. The rest is divided by weight, and what exceeds the maximum of one use goes to the
others. A size that is set is both the minimum and the maximum. If the minimums do not fit, they apply anyway,
because the uses seldom peak together, and a bookie that ran before an upgrade must still start.

The replay has no part of its own. It fills the write cache, and its read buffer is free again before the
first client connects. Nothing here does I/O.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple

from bkctl.config.bookie import MIB, BookieSettings
from bkctl.config.fields import is_auto, nominal
from bkctl.runtime.memory_limit import MemoryLimit

EXPECTED_CONNECTIONS = 1024  # the buffers that each connection needs are sized for this many
TOTAL_KEY = "bkctl.memoryBytesMax"

_PROCESS_BYTES = 72 * MIB  # the private memory of the interpreter and its libraries, with gRPC and HTTP
_INDEX_PROCESS_BYTES = 8 * MIB  # of an idle one
_RESERVE_PARTS = 8  # the reserve is one of this many parts of the total
_FRAMES_MIN = 4  # the connections can always hold this many frames of the maximum size
_ADD_QUEUES = 2  # the fence check and the overwrite check; a journal's queue refers to the write cache
_SMALL_MACHINE_BYTES = 1024 * MIB  # of spare memory, with which the read cache reaches its normal size
_GROWN_READ_CACHE_BYTES = 512 * MIB


@dataclass(frozen=True, slots=True)
class MemoryBudget:
    """The most memory that each use may take, for all directories together.

    Attributes:
        limit: The limit of the container or the machine.
        total_bytes: What was divided.
        minimum_bytes: The lowest total into which these settings fit.
        fixed_keys: The keys that are set and determine a part of that minimum.
        process_bytes: The idle bookie and its idle index processes.
        reserve_bytes: What no use gets, because dirty pages, program code, ledger records and the allocator's
            free blocks need it.
        write_cache_bytes: The write caches while their disks are behind.
        read_cache_bytes: The read caches once repeated reads have enlarged them.
        index_bytes: The memtables and block caches.
        held_adds_bytes: The adds that wait for a check.
        connections_bytes: Requests and responses in the process; see `MemoryLimiter`.
        disk_reads_bytes: The reads that wait for a disk, and the buffers of those that run.
        tls_bytes: The state and the buffers of encrypted connections.
        sockets_bytes: Requests and responses in the kernel, which cgroup v2 charges to the container.
        background_bytes: The steps of flushes, compactions, scrubs and repairs, and the pieces for holes.
        replication_bytes: The entries that embedded autorecovery copies.
    """

    limit: MemoryLimit
    total_bytes: int
    minimum_bytes: int
    fixed_keys: tuple[str, ...]
    process_bytes: int
    reserve_bytes: int
    write_cache_bytes: int
    read_cache_bytes: int
    index_bytes: int
    held_adds_bytes: int
    connections_bytes: int
    disk_reads_bytes: int
    tls_bytes: int
    sockets_bytes: int
    background_bytes: int
    replication_bytes: int

    @property
    def queued_add_bytes(self) -> int:
        """The limit of each queue of adds, whether they wait for a journal or for a check."""
        return self.held_adds_bytes // _ADD_QUEUES

    @property
    def fits(self) -> bool:
        return self.minimum_bytes <= self.total_bytes <= self.limit.size_bytes

    @property
    def parts(self) -> dict[str, int]:
        """The size of each use that has one, by its name in messages."""
        parts = {
            "processes": self.process_bytes,
            "write cache": self.write_cache_bytes,
            "read cache": self.read_cache_bytes,
            "indexes": self.index_bytes,
            "held adds": self.held_adds_bytes,
            "connections": self.connections_bytes,
            "disk reads": self.disk_reads_bytes,
            "TLS": self.tls_bytes,
            "socket buffers": self.sockets_bytes,
            "background work": self.background_bytes,
            "autorecovery": self.replication_bytes,
            "reserve": self.reserve_bytes,
        }
        return {name: size_bytes for name, size_bytes in parts.items() if size_bytes}

    def describe_total(self) -> str:
        return f"at most {_mib(sum(self.parts.values()))} of {_mib(self.limit.size_bytes)}"

    def describe(self) -> str:
        parts = ", ".join(f"{name} {size_bytes // MIB}" for name, size_bytes in self.parts.items())
        return f"{self.describe_total()}: {parts}"

    def describe_excess(self) -> tuple[str, str]:
        """Return why the budget does not fit, and the remedy."""
        if self.total_bytes > self.limit.size_bytes:
            reason = (
                f"{TOTAL_KEY} is {_mib(self.total_bytes)}, but the limit is {_mib(self.limit.size_bytes)}"
            )
            return reason, f"allow more memory, or lower {TOTAL_KEY}"
        remedy = f"raise {TOTAL_KEY}" if self.total_bytes < self.limit.size_bytes else "allow more memory"
        if self.fixed_keys:
            remedy += f", or lower or remove {', '.join(self.fixed_keys)}"
        needed, total = _mib(self.minimum_bytes), _mib(self.total_bytes)
        return f"a busy bookie with these settings needs about {needed}, but has {total}", remedy


class _Use(NamedTuple):
    low: int
    high: int
    weight: int


def plan_memory(settings: BookieSettings, limit: MemoryLimit) -> MemoryBudget:
    """Return the budget of a bookie with these settings under this limit."""
    uses = _uses(settings)
    needed_bytes = sum(use.low for use in uses.values())
    minimum_bytes = -(-needed_bytes * _RESERVE_PARTS // (_RESERVE_PARTS - 1) // MIB) * MIB
    total_bytes = settings.memory_bytes_max or _default_total(limit, minimum_bytes)
    reserve_bytes = max(total_bytes, minimum_bytes) // _RESERVE_PARTS
    return MemoryBudget(
        limit,
        total_bytes,
        minimum_bytes,
        _fixed_keys(settings),
        reserve_bytes=reserve_bytes,
        **_divide(uses, max(0, total_bytes - reserve_bytes - needed_bytes)),
    )


def _fixed_keys(settings: BookieSettings) -> tuple[str, ...]:
    is_fixed = {
        "dbStorage_writeCacheMaxSizeMb": not is_auto(settings.write_cache_mib),
        "dbStorage_readAheadCacheMaxSizeMb": not is_auto(settings.read_cache_mib),
        "bkctl.queuedAddBytesMax": not is_auto(settings.queued_add_bytes_max),
        "bkctl.heldBytesMax": not is_auto(settings.held_bytes_max),
        "nettyMaxFrameSizeBytes": settings.frame_bytes_max > BookieSettings().frame_bytes_max,
    }
    return tuple(key for key in is_fixed if is_fixed[key])


def total_among(count: int, settings: BookieSettings, limit: MemoryLimit) -> int:
    """Return bkctl.memoryBytesMax for each of `count` bookies under one limit, or 0 if they need none.

    They leave a quarter to other processes.
    """
    alone = plan_memory(settings, limit)
    each_bytes = max(limit.size_bytes * 3 // 4 // count // MIB * MIB, alone.minimum_bytes)
    return each_bytes if count > 1 and not settings.memory_bytes_max and each_bytes < alone.total_bytes else 0


def _default_total(limit: MemoryLimit, minimum_bytes: int) -> int:
    """Return all of a bookie's own limit, or its minimum and a modest share of one that others need too."""
    if not limit.is_shared:
        return limit.size_bytes
    share_bytes = max(limit.size_bytes // 8, min(limit.size_bytes // 4, _SMALL_MACHINE_BYTES))
    return min(limit.size_bytes, minimum_bytes + share_bytes)


def _uses(settings: BookieSettings) -> dict[str, _Use]:
    """Return the uses by their fields in `MemoryBudget`."""

    def up_to(setting: object, low: int, high: int, weight: int) -> _Use:
        return _Use(low if is_auto(setting) else high, high, weight)

    count, frames_bytes = len(settings.ledger_directories), _FRAMES_MIN * settings.frame_bytes_max
    process_bytes = _PROCESS_BYTES + count * _INDEX_PROCESS_BYTES
    cache_bytes = nominal(settings.write_cache_mib) * MIB
    # Beyond 1 GiB for each directory, the last flush of a shutdown and the replay would take too long.
    grown_bytes = max(cache_bytes, count * 1024 * MIB) if is_auto(settings.write_cache_mib) else cache_bytes
    read_bytes = (
        _GROWN_READ_CACHE_BYTES
        if is_auto(settings.read_cache_mib)
        else nominal(settings.read_cache_mib) * MIB
    )
    held_bytes = max(nominal(settings.held_bytes_max), frames_bytes)
    return {
        "process_bytes": _Use(process_bytes, process_bytes, 1),
        "write_cache_bytes": up_to(settings.write_cache_mib, cache_bytes // 2, grown_bytes, 9),
        "read_cache_bytes": up_to(settings.read_cache_mib, 4 * MIB, read_bytes, 2),
        "index_bytes": _Use(count * 8 * MIB, (max(64, count * 8) + count * 32) * MIB, 2),
        "held_adds_bytes": up_to(
            settings.queued_add_bytes_max, 4 * MIB, _ADD_QUEUES * nominal(settings.queued_add_bytes_max), 2
        ),
        "connections_bytes": up_to(settings.held_bytes_max, max(16 * MIB, frames_bytes), held_bytes, 5),
        "disk_reads_bytes": _Use(6 * MIB, 64 * MIB, 1),
        "tls_bytes": _Use(32 * MIB, 224 * MIB, 4) if settings.tls else _Use(0, 0, 1),
        "sockets_bytes": _Use(20 * MIB, 4096 * MIB, 5),
        "background_bytes": _Use((4 + count * 4) * MIB, count * 256 * MIB, 2),
        "replication_bytes": _Use(16 * MIB, 128 * MIB, 2) if settings.autorecovery else _Use(0, 0, 1),
    }


def _divide(uses: Mapping[str, _Use], spare_bytes: int) -> dict[str, int]:
    """Return each use's minimum with its part of `spare_bytes`, in whole MiB unless it is the maximum."""
    sizes, weights = {}, sum(use.weight for use in uses.values())
    for name, use in sorted(uses.items(), key=lambda item: (item[1].high - item[1].low) / item[1].weight):
        share_bytes = spare_bytes * use.weight // weights
        if use.low + share_bytes >= use.high:
            sizes[name] = use.high
            spare_bytes, weights = spare_bytes - (use.high - use.low), weights - use.weight
        else:
            sizes[name] = use.low + share_bytes // MIB * MIB
    return sizes


def _mib(size_bytes: int) -> str:
    return f"{size_bytes // MIB:,} MiB"
