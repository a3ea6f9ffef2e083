"""Keeps the kernel's buffers of all connections within a budget, because cgroup v2 charges them to the pod.

*Receiving.* Every socket has a base size, with which the expected number of connections fits. A socket whose
window limits its peer grows into the rest, and may take a part of what the others leave. If the budget
affords the kernel's default as the base, the kernel tunes a socket until it exceeds that allowance. A buffer
never shrinks, because the kernel would drop the data that its announced window has invited.

*Sending.* TCP_NOTSENT_LOWAT limits the data that waits for the peer's window. It does not limit the data in
flight, so a long link keeps its throughput.

The receive side needs SO_BUF_LOCK, which Linux has since 5.14, and is otherwise left to the kernel.

Source: socket(7), tcp(7).
"""

import socket
import struct
import sys
from contextlib import suppress
from socket import IPPROTO_TCP, SO_RCVBUF, SOL_SOCKET

from bkctl.config.memory_budget import EXPECTED_CONNECTIONS

_SO_BUF_LOCK, _UNLOCKED, _RECEIVE_LOCKED = 72, 0, 2  # a locked buffer is not tuned by the kernel
_TCP_NOTSENT_LOWAT = 25 if sys.platform == "linux" else 0x201  # conda-forge's Python lacks the name
_BUFFER_BYTES_MIN = 16 << 10  # an `Outbox` relies on a socket accepting this much
_SEGMENT_BYTES_MAX = 32767  # the highest value of TCP_MAXSEG
_PARTS_MIN, _PARTS_MAX = 4, 24  # a socket may take one such part of the free memory
_RECEIVE_SPACE = struct.Struct("96xI")  # tcpi_rcv_space of TCP_INFO: the most that was read in one round trip
_ROUND_TRIPS = 4  # a buffer of this many lets the peer double its rate, because half of it is overhead


class SocketBuffers:
    """The kernel's buffers of one listener's connections. Errors of closed sockets are ignored."""

    def __init__(self, bytes_max: int) -> None:
        self._send_bytes = bytes_max // 4
        self._receive_bytes = bytes_max - self._send_bytes
        self._base_bytes = 0  # 0 if the receive buffers cannot be controlled
        self._is_ample = True
        self._sizes: dict[socket.socket, int] = {}  # of the receive buffers
        self._grown_bytes = 0  # beyond the base size
        self._senders = 1  # the number of connections for which the limit of unsent bytes is calculated

    def listen_on(self, listening: socket.socket) -> None:
        """Set the base size, which a connection needs before its handshake announces a window."""
        if sys.platform != "linux":
            return
        with suppress(OSError):
            listening.setsockopt(SOL_SOCKET, _SO_BUF_LOCK, _UNLOCKED)
            share_bytes = max(_BUFFER_BYTES_MIN, self._receive_bytes // 2 // EXPECTED_CONNECTIONS)
            self._is_ample = share_bytes >= _size_of(listening)
            if not self._is_ample:
                listening.setsockopt(SOL_SOCKET, SO_RCVBUF, share_bytes // 2)
                # With a locked size, the handshake would choose a window scale that prevents any growth.
                listening.setsockopt(SOL_SOCKET, _SO_BUF_LOCK, _UNLOCKED)
                # A sender waits for a timer if its segments exceed the window, as those of loopback would.
                listening.setsockopt(
                    IPPROTO_TCP, socket.TCP_MAXSEG, min(share_bytes // 4, _SEGMENT_BYTES_MAX)
                )
            self._base_bytes = _size_of(listening)

    def add(self, sock: socket.socket) -> int:
        """Limit a new connection. Return the number of received bytes after which `adjust` is due."""
        self._sizes[sock] = self._base_bytes
        if not self._is_ample:
            with suppress(OSError):
                sock.setsockopt(SOL_SOCKET, _SO_BUF_LOCK, _RECEIVE_LOCKED)
        self._limit_unsent(sock)
        self._follow_count()
        return self._base_bytes or sys.maxsize

    def remove(self, sock: socket.socket) -> None:
        if sock in self._sizes:
            self._grown_bytes -= self._sizes.pop(sock) - self._base_bytes
            self._follow_count()

    def _follow_count(self) -> None:
        """Divide the unsent bytes again if the number of connections has changed much."""
        if not self._senders // 4 <= len(self._sizes) <= self._senders:
            self._senders = max(1, 2 * len(self._sizes))
            for sock in self._sizes:
                self._limit_unsent(sock)

    def _limit_unsent(self, sock: socket.socket) -> None:
        # It is half of a share, because stalled peers keep what they got while there were fewer connections.
        size_bytes = max(_BUFFER_BYTES_MIN, self._send_bytes // self._senders // 2)
        with suppress(OSError):
            sock.setsockopt(IPPROTO_TCP, _TCP_NOTSENT_LOWAT, size_bytes)

    @property
    def _free_bytes(self) -> int:
        count = max(len(self._sizes), EXPECTED_CONNECTIONS)
        return (
            max(self._receive_bytes - count * self._base_bytes, self._receive_bytes // 4) - self._grown_bytes
        )

    def adjust(self, sock: socket.socket) -> int:
        """Let a busy socket's buffer grow within its allowance. Return the bytes until the next call."""
        if (size_bytes := self._sizes.get(sock)) is None:
            return sys.maxsize
        available_bytes = max(0, self._free_bytes + size_bytes - self._base_bytes)
        parts = min(_PARTS_MIN + len(self._sizes) // 4, _PARTS_MAX)
        allowed_bytes = self._base_bytes + available_bytes // parts
        with suppress(OSError):
            if self._is_ample:
                lock = _RECEIVE_LOCKED if _size_of(sock) > allowed_bytes else _UNLOCKED
                sock.setsockopt(SOL_SOCKET, _SO_BUF_LOCK, lock)
            elif 2 * (wanted_bytes := min(allowed_bytes, _needed_bytes(sock))) >= 3 * size_bytes:
                _enlarge(sock, wanted_bytes)
            self._sizes[sock] = _size_of(sock)
            self._grown_bytes += self._sizes[sock] - size_bytes
        return self._sizes[sock] // 2


def _size_of(sock: socket.socket) -> int:
    return sock.getsockopt(SOL_SOCKET, SO_RCVBUF)


def _needed_bytes(sock: socket.socket) -> int:
    """Return the size of a receive buffer that would not limit the peer."""
    info = sock.getsockopt(IPPROTO_TCP, socket.TCP_INFO, _RECEIVE_SPACE.size)
    return _ROUND_TRIPS * int(_RECEIVE_SPACE.unpack(info)[0])


def _enlarge(sock: socket.socket, size_bytes: int) -> None:
    """Enlarge a receive buffer to about this size, and lock it.

    SO_RCVBUF stops at net.core.rmem_max, which is often 208 KiB. For a low-water mark, the kernel raises it
    up to the limit of its own tuning. It adds an overhead that depends on the network, so the mark rises in
    steps.
    """
    sock.setsockopt(SOL_SOCKET, _SO_BUF_LOCK, _UNLOCKED)
    for eighths in range(1, 8):
        if _size_of(sock) >= size_bytes * 3 // 4:
            break
        sock.setsockopt(SOL_SOCKET, socket.SO_RCVLOWAT, size_bytes * eighths // 8)
    sock.setsockopt(SOL_SOCKET, socket.SO_RCVLOWAT, 1)
    sock.setsockopt(SOL_SOCKET, _SO_BUF_LOCK, _RECEIVE_LOCKED)
    sock.setsockopt(IPPROTO_TCP, socket.TCP_WINDOW_CLAMP, size_bytes)
