"""Bounds the memory of the reads that wait for a disk. It is separate from the memory that adds need.

A connection's *backlog* is its reads that wait for one directory. That is full once it exceeds the unused
part of the limit, so one connection can take half of the limit, and a newcomer always finds capacity.

Pausing a connection would also delay its adds and fences. If it has ever sent one, the reads beyond its full
backlog are therefore rejected. Any other connection is paused, so that a deep pipeline causes no errors. Its
first add may be among the unread requests, so it is treated like a writer once a slow disk has stalled it.

Source: upstream rejects the reads beyond maxPendingReadRequestsPerThread.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from bkctl.runtime import running_time
from bkctl.server.requests.read_peer import ReadPeer
from bkctl.storage.directory_storage import DirectoryStorage

STALL_S = 0.5  # a backlog is stalled if it needs longer than this; the Java client's adds time out after 5 s
_PAUSED_SHARE = 0.25  # of the unused bytes; a pause causes no errors, so it leaves the rest to writers

_Key = tuple[ReadPeer, DirectoryStorage]


@dataclass(slots=True)
class _Pauses:
    """The state of a backlog from its first pause until it is empty."""

    is_paused: bool = False
    is_stalled: bool = False
    served_bytes: int = 0  # since the last check

    @property
    def reason(self) -> str:
        return f"read backlog {id(self)}"


class ReadBacklog:
    """The backlogs of all connections. `is_slow` returns whether a directory has a slow disk."""

    def __init__(self, bytes_max: int, is_slow: Callable[[DirectoryStorage], bool]) -> None:
        self.bytes_max = bytes_max
        self.held_bytes = 0
        self._is_slow = is_slow
        self._held: dict[_Key, int] = {}
        self._pauses: dict[_Key, _Pauses] = {}

    def add(self, peer: ReadPeer, directory: DirectoryStorage, size_bytes: int) -> None:
        """Charge a backlog, and pause its peer if that is due."""
        key = peer, directory
        held_bytes = self._held[key] = self._held.get(key, 0) + size_bytes
        self.held_bytes += size_bytes
        if held_bytes <= self._pause_bytes or self._must_not_pause(key):
            return
        if (pauses := self._pauses.get(key)) is None:
            pauses = self._pauses[key] = _Pauses()
            running_time.Timer(STALL_S, partial(self._check, key, pauses))
        pauses.is_paused = True
        peer.pause(pauses.reason)

    def remove(self, peer: ReadPeer, directory: DirectoryStorage, size_bytes: int) -> None:
        """Undo `add`. The peer's next requests may be processed before this returns."""
        key = peer, directory
        self.held_bytes -= size_bytes
        if left_bytes := self._held.pop(key, 0) - size_bytes:
            self._held[key] = left_bytes
        if pauses := self._pauses.get(key) if left_bytes else self._pauses.pop(key, None):
            pauses.served_bytes += size_bytes
            if pauses.is_paused and left_bytes <= self._pause_bytes:
                pauses.is_paused = False
                peer.resume(pauses.reason)

    def rejects(self, peer: ReadPeer, directory: DirectoryStorage) -> bool:
        """Return whether the peer's next disk read must be rejected."""
        key = peer, directory
        return self._held.get(key, 0) > self._unused_bytes and self._must_not_pause(key)

    @property
    def full(self) -> set[_Key]:
        """The peer and the directory of each backlog that has reached its limit."""
        paused = {key for key, pauses in self._pauses.items() if pauses.is_paused}
        return paused | {key for key, held in self._held.items() if held > self._unused_bytes}

    def _must_not_pause(self, key: _Key) -> bool:
        is_stalled = key in self._pauses and self._pauses[key].is_stalled
        return key[0].writes or is_stalled

    def _check(self, key: _Key, pauses: _Pauses) -> None:
        if self._pauses.get(key) is not pauses:
            return
        peer, directory = key
        if pauses.served_bytes < self._held[key] and self._is_slow(directory):
            pauses.is_stalled, pauses.is_paused = True, False
            peer.resume(pauses.reason)
        else:
            pauses.served_bytes = 0
            running_time.Timer(STALL_S, partial(self._check, key, pauses))

    @property
    def _unused_bytes(self) -> int:
        return max(0, self.bytes_max - self.held_bytes)

    @property
    def _pause_bytes(self) -> float:
        return self._unused_bytes * _PAUSED_SHARE
