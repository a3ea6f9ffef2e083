"""Reserves file descriptors for disk files, so that client connections cannot exhaust them.

If connections used every descriptor, the bookie could not open a journal, an entry log or an index table, and
could no longer write. All bookies would be affected at once, because they share the same clients. The kernel
always assigns the lowest free descriptor, so the highest quarter is reserved for files: a connection that
would get one of those is closed immediately.
"""

import asyncio
import logging
import os
import resource
import sys
import time
from collections.abc import Callable

from bkctl.runtime.text import count_of
from bkctl.storage.entry_log import OPEN_FILES_MAX

_LOG_INTERVAL_S = 10.0
_RESERVED_SHARE = 4  # a quarter
_SHARED_FILES = 32  # journals, labels and the connections to the metadata store
# The entry logs of reads, a flush, a compaction and a scrub, and the pipes of a restarting index process.
_FILES_PER_DIRECTORY = OPEN_FILES_MAX + 48

log = logging.getLogger(__name__)

ProtocolFactory = Callable[[], asyncio.BaseProtocol]


def open_files_max() -> int:
    """Return the process's limit on open file descriptors."""
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return sys.maxsize if limit == resource.RLIM_INFINITY else limit


def connection_fds_max(limit: int) -> int:
    """Return how many of `limit` descriptors connections may use."""
    return limit - limit // _RESERVED_SHARE


def warn_if_limit_is_low(ledger_directories: int) -> None:
    """Log a warning if the reserve cannot hold the files that these directories open while they serve."""
    limit, needed = open_files_max(), _SHARED_FILES + _FILES_PER_DIRECTORY * ledger_directories
    if limit - connection_fds_max(limit) < needed:
        log.warning(
            "the limit of %d file descriptors is too low for %s, so reads and flushes may fail while many"
            " clients are connected; raise it to at least %d (LimitNOFILE, ulimit -n)",
            limit,
            count_of(ledger_directories, "ledger directory", "ledger directories"),
            needed * _RESERVED_SHARE,
        )


def with_fd_reserve(
    factory: ProtocolFactory, on_reject: Callable[[], object] = lambda: None
) -> ProtocolFactory:
    """Wrap a server's protocol factory to reject connections that would use reserved descriptors.

    `on_reject` is called for each rejected connection, and may close another one.
    """
    rejecting = _RejectingProtocol()

    def protocol() -> asyncio.BaseProtocol:
        if _has_free_descriptor():
            return factory()
        on_reject()
        return rejecting

    return protocol


def _has_free_descriptor() -> bool:
    try:
        lowest_free = os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:  # no descriptor is free
        return False
    os.close(lowest_free)
    return lowest_free < connection_fds_max(open_files_max())


class _RejectingProtocol(asyncio.Protocol):
    """Closes every connection, and logs a rate-limited warning."""

    def __init__(self) -> None:
        self._count = 0
        self._logged_s = -_LOG_INTERVAL_S

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._count += 1
        peer = transport.get_extra_info("peername")
        transport.close()
        if time.monotonic() >= self._logged_s + _LOG_INTERVAL_S:
            limit = open_files_max()
            log.warning(
                "%d connections rejected, the last from %s: of %d file descriptors, %d are reserved for"
                " disk files; raise the limit (LimitNOFILE, ulimit -n), or connect fewer clients",
                self._count, peer, limit, limit - connection_fds_max(limit),
            )  # fmt: skip
            self._count, self._logged_s = 0, time.monotonic()
