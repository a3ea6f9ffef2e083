"""Reads the sockets of steady writers once per interval, so that their adds share one group commit.

Between two intervals the adds wait in the kernel's socket buffers, and nothing wakes the bookie for them.
`CoalescingPolicy` decides when to do this. A *mixed* connection, which also sends other requests or bulk
data, stays with the event loop. Its adds are processed on arrival, and the journal's appends are held until
the interval ends. That saves syncs only if they are shorter than the interval. Otherwise, mixed connections
alone are not coalesced, because that takes their adds off the compiled path.

Invariants:

- Only connections that send nothing but adds are polled. Any other request is delayed at most once, by one
  interval, and its connection then stays with the event loop for a while.
- A polled connection is either read at the end of each interval, or returned to the event loop.
- Appends are held only while an interval runs. A fence, explicit LAC or force does not wait for its end.

A read does not tell when each of its adds arrived. Their latency therefore counts from the middle of the
interval, which is the mean arrival time of a steady load.

Upstream only delays its journal (journalMaxGroupWaitMSec), which saves the syncs but not the wake-ups.
"""

import asyncio
import os
import select
from dataclasses import dataclass
from typing import Any, Protocol

from bkctl.config.bookie import BookieSettings
from bkctl.server.bookie import Bookie
from bkctl.server.requests.coalescing_policy import CoalescingPolicy

_POLLED_MAX = 256  # bounds the time for which one interval's reads block the event loop
_MIXED_S = 5.0  # after a request that is not an add
_MIXED_AFTER_BULK_S = 0.1  # short, because a steady writer also sends bulk data after each of its pauses
_INTERVAL_MS_MAX = 2  # a longer interval would save little more
_BULK_BYTES = 64 << 10  # with this much in one interval, the size of the socket buffer may limit the writer


@dataclass(slots=True)
class CoalescingState:
    """The coalescer's state for one connection."""

    other_request: bool = False  # set by the request processor, and cleared by the coalescer
    mixed_until_s: float = 0.0
    polled_fd: int | None = None  # set while the coalescer reads the socket instead of the event loop


class CoalescedPeer(Protocol):
    """A connection whose socket the coalescer may read."""

    coalescing: CoalescingState
    socket_transport: asyncio.Transport | None  # below TLS

    @property
    def paused(self) -> bool: ...

    def update_reading(self) -> None:
        """Let the event loop read the socket, unless the connection is paused or polled."""

    def drop(self) -> None: ...


def coalescing_interval_s(settings: BookieSettings) -> float:
    """Return the configured interval, or 0 if coalescing is disabled."""
    if settings.flush_when_queue_empty:
        return 0
    return min(max(settings.group_wait_ms, 0), _INTERVAL_MS_MAX) / 1000


class AddCoalescer:
    """Coalesces the adds of one bookie, on its event loop."""

    def __init__(self, bookie: Bookie, interval_s: float) -> None:
        self._bookie = bookie
        self._interval_s = interval_s
        self._policy = CoalescingPolicy()
        self._statistics = bookie.statistics
        self._interval_began_s = 0.0
        self._stopped_s, self._stopped_groups = 0.0, 0  # the time and the group commits at the last `_stop`
        self._saves_syncs = True
        self._mixed_adds = 0  # received from mixed connections in this interval
        self._polled: dict[int, CoalescedPeer] = {}  # by file descriptor
        self._poll = select.poll()
        self._call_later = asyncio.get_running_loop().call_later  # the lookup makes a system call

    def on_received(self, peer: CoalescedPeer, adds: int) -> None:
        """Note that the general path has processed one socket read, which had this many adds."""
        state, bookie = peer.coalescing, self._bookie
        if state.polled_fd is not None:
            return
        now_s = self._now_s()
        if state.other_request:
            state.other_request, state.mixed_until_s = False, now_s + _MIXED_S
        mixed = now_s < state.mixed_until_s
        if mixed and not adds:
            return
        if not self._statistics.coalescing:
            reads, overlapping = bookie.backpressure.credit.take_reads()
            overlapping += bookie.adds_overlap
            if not self._policy.should_start(now_s, bookie.received_adds, reads + 1, overlapping):
                return
            self._statistics.coalescing, self._interval_began_s = True, now_s
            self._call_later(self._interval_s, self._end_interval)
            intervals = (now_s - self._stopped_s) / self._interval_s
            self._saves_syncs = bookie.count_groups() - self._stopped_groups >= intervals
        if mixed:
            self._mixed_adds += adds
        else:
            self._take_over(peer)

    def release(self, peer: CoalescedPeer) -> None:
        """Stop polling a connection, if it is polled. The caller must update its transport."""
        fd, peer.coalescing.polled_fd = peer.coalescing.polled_fd, None
        # After a transport has closed its socket, another connection may already use the descriptor.
        if fd is not None and self._polled.get(fd) is peer:
            del self._polled[fd]
            self._poll.unregister(fd)

    def _take_over(self, peer: CoalescedPeer) -> None:
        transport = peer.socket_transport
        if transport is None or transport.is_closing() or peer.paused or len(self._polled) >= _POLLED_MAX:
            return
        fd = peer.coalescing.polled_fd = transport.get_extra_info("socket").fileno()
        self._polled[fd] = peer
        self._poll.register(fd, select.POLLIN)
        peer.update_reading()

    def return_to_loop(self, peer: CoalescedPeer) -> None:
        """Let the event loop read the connection again, if it is polled."""
        if peer.coalescing.polled_fd is not None:
            self.release(peer)
            peer.update_reading()

    def _end_interval(self) -> None:
        bookie, statistics, ready = self._bookie, self._statistics, self._poll.poll(0)
        now_s, adds_before = self._now_s(), bookie.received_adds
        mixed_adds, self._mixed_adds = self._mixed_adds, 0
        if bookie.holds_appends:
            statistics.coalesced_adds += mixed_adds
        statistics.coalescing_wait_ns = round((now_s - self._interval_began_s) / 2 * 1e9)
        self._interval_began_s = now_s
        if len(ready) > 1:
            bookie.hold_appends()
        try:
            for fd, _events in ready:
                peer = self._polled.get(fd)  # an earlier read may have released it
                if peer is not None and (not self._read(fd, peer) or peer.coalescing.other_request):
                    self.return_to_loop(peer)
        finally:  # whatever happens, no connection may be left without a reader
            bookie.release_appends()
            statistics.coalescing_wait_ns = 0
            statistics.coalesced_adds += bookie.received_adds - adds_before
            is_useful = self._polled or self._saves_syncs
            if is_useful and self._policy.should_continue(now_s, bookie.received_adds):
                self._call_later(self._interval_s, self._end_interval)
                if mixed_adds:
                    bookie.hold_appends()
            else:
                self._stop()

    def _stop(self) -> None:
        self._statistics.coalescing = False
        for peer in list(self._polled.values()):
            self.return_to_loop(peer)
        self._stopped_s, self._stopped_groups = self._now_s(), self._bookie.count_groups()

    def _read(self, fd: int, peer: CoalescedPeer) -> bool:
        """Read the socket once. Return False if its transport must handle an error, its end, or bulk data."""
        transport = peer.socket_transport
        if transport is None or transport.is_closing():
            return False
        protocol: Any = transport.get_protocol()  # a BufferedProtocol
        buffer = protocol.get_buffer(-1)
        try:
            size_bytes = os.readv(fd, [buffer])
        except OSError:
            return False
        try:
            if size_bytes:
                protocol.buffer_updated(size_bytes)
        except Exception:
            peer.drop()  # as a transport does, because the connection's state is unknown
            raise
        if size_bytes >= _BULK_BYTES or size_bytes == len(buffer):
            peer.coalescing.mixed_until_s = self._now_s() + _MIXED_AFTER_BULK_S
            return False
        return size_bytes > 0

    def _now_s(self) -> float:
        return self._statistics.now_ns() / 1e9
