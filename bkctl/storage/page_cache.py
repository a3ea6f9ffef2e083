"""Limits the page cache used by one ledger directory's entry logs to their newest bytes.

Readers of recent entries need those bytes. Evicting the rest lets the kernel reuse the pages: on a virtual
machine, writing 1 KiB costs 1.3 us on a fresh page and 0.25 us on a reused one.
"""

from collections import deque
from contextlib import suppress
from pathlib import Path

from bkctl.formats.entry_log import file_name
from bkctl.storage.fs import Fs, open_file

_KEPT_BYTES = 256 << 20
DROPPED_BYTES = 8 << 20  # evicted at a time; a VM's host temporarily reclaims free pages


class PageCacheWindow:
    """A sliding window of entry log bytes kept in the page cache. Used only by the storage thread."""

    def __init__(self, directory: Path, fs: Fs) -> None:
        self._directory = directory
        self._fs = fs
        self._parts: deque[tuple[int, int, int]] = deque()  # (log id, start, end), oldest first
        self._size_bytes = 0  # of all parts

    def keep(self, log_id: int, first: int, end: int) -> None:
        """Add newly written and synced bytes to the window, and evict the oldest."""
        self._size_bytes += end - first
        if self._parts and self._parts[-1][0] == log_id and self._parts[-1][2] == first:
            first = self._parts.pop()[1]
        self._parts.append((log_id, first, end))
        while self._size_bytes >= _KEPT_BYTES + DROPPED_BYTES:
            self._drop_oldest()

    def _drop_oldest(self) -> None:
        log_id, first, last = self._parts.popleft()
        end = min(first + DROPPED_BYTES, last)
        if end < last:
            self._parts.appendleft((log_id, end, last))
        self._size_bytes -= end - first
        drop_from_page_cache(self._fs, self._directory / file_name(log_id), first, end)


def drop_from_page_cache(fs: Fs, path: Path, first: int, end: int) -> None:
    """Evict a byte range of a file from the page cache. Errors are ignored, as the file may be deleted."""
    with suppress(OSError), open_file(fs, path) as fd:
        fs.drop_cached(fd, first, end - first)
