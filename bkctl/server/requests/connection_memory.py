"""Accounts for the memory that the bookie holds for one connection, and detects stalled peers.

It counts unprocessed input, waiting requests, responses being loaded, and responses that the peer has not
read. `MemoryLimiter` sums this over all connections.
"""

import asyncio
import fcntl
import struct
import sys
import termios
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from socket import SO_LINGER, SOL_SOCKET
from typing import Protocol

from bkctl.config.bookie import BookieSettings
from bkctl.config.memory_budget import EXPECTED_CONNECTIONS, MemoryBudget
from bkctl.server.peer import Pausable
from bkctl.server.requests.memory_limiter import MIB, MemoryLimiter

_RESPONSE_BYTES = 5 * MIB  # assumed size of a peer's first response
_FIRST_BYTES = MIB  # load limit for a peer that has not yet read any response
_PROOF_BYTES = 8 * MIB
_REQUEST_BYTES = 2 << 10  # charged for a request that waits for the journal
POLL_BYTES = 2 << 10  # charged for a long poll
_NO_LINGER = struct.pack("ii", 1, 0)
_OVER_LIMIT = "connection memory limit"  # pause reason


@dataclass(frozen=True, slots=True)
class ConnectionLimits:
    """The memory limits and timeouts of one connection."""

    frame_bytes_max: int
    held_bytes_max: int = 12 * MIB  # one frame and one response are always allowed
    unsent_bytes_high: int = 512 << 10  # above this many unsent bytes, the bookie stops reading from the peer
    unsent_bytes_low: int = 384 << 10  # at this many, it resumes reading
    frame_s_max: float = 60.0  # how long a partial frame may stall
    response_s_max: float = 60.0  # how long a peer may leave its responses unread; inf disables it
    tls_bytes_max: int = MIB

    @classmethod
    def of(cls, settings: BookieSettings, budget: MemoryBudget) -> "ConnectionLimits":
        return cls(
            settings.frame_bytes_max,
            settings.held_bytes_max_each,
            settings.unsent_bytes_high,
            min(settings.unsent_bytes_low, settings.unsent_bytes_high),
            response_s_max=inf if settings.unsent_ms_max < 0 else settings.unsent_ms_max / 1000,
            tls_bytes_max=budget.tls_bytes // EXPECTED_CONNECTIONS,
        )


class AccountOwner(Pausable, Protocol):
    """The connection that an account belongs to."""

    @property
    def paused(self) -> bool:
        """Whether the bookie has stopped reading from the peer."""

    def reject(self, kind: str, reason: str) -> None: ...


class _ClosedOwner:
    """Replaces the owner after a disconnect, so that the account does not keep the connection alive."""

    paused = False

    def pause(self, reason: str) -> None: ...

    def resume(self, reason: str) -> None: ...

    def reject(self, kind: str, reason: str) -> None: ...


class ConnectionMemory:
    """The memory account of one connection, which implements `memory_limiter.MemoryHolder`."""

    __slots__ = (
        "_begun",
        "_largest_bytes",
        "_limits",
        "_loading_bytes",
        "_loads",
        "_memory",
        "_moved_before",
        "_moved_s",
        "_owner",
        "_polls_bytes",
        "_received_bytes",
        "_requested_bytes",
        "_sent_bytes",
        "_taken",
        "_transport",
        "held_bytes",
        "moved_bytes",
        "overflow_count",
        "response_bytes",
    )  # fmt: skip

    def __init__(self, memory: MemoryLimiter, limits: ConnectionLimits, owner: AccountOwner) -> None:
        self.held_bytes = 0  # as last reported to `MemoryLimiter`
        self.overflow_count = 0  # of the recovery requests that exceed the memory of long polls
        self.response_bytes = _RESPONSE_BYTES  # twice the size of recent responses to this peer
        self._memory = memory
        self._limits = limits
        self._owner = owner
        self._transport: asyncio.Transport | None = None
        self._received_bytes = 0  # unprocessed input, or the reservation for a large frame
        self._requested_bytes = 0  # for waiting requests, and responses being loaded
        self._polls_bytes = 0  # for long polls
        self._loading_bytes = 0  # for responses, whether granted or still waiting
        self._loads: list[tuple[int, asyncio.Future[None]]] = []
        self._sent_bytes = 0  # sent since the write buffer was last empty
        # The largest of those responses, whose memory is freed only after its last byte.
        self._largest_bytes = 0
        self._taken = False  # the peer has read a response
        self._begun = False  # a frame is partially received
        self.moved_bytes = 0  # received or sent
        self._moved_before = -1
        self._moved_s = 0.0

    def connected(self, transport: asyncio.Transport | None) -> None:
        """Attach the transport, or pass None when the connection has closed."""
        self._transport = transport
        if transport is None:
            self._owner = _ClosedOwner()
            self._received_bytes = 0
            self._begun = False
            self._count()
            self._admit()
            self._memory.admit_soon()

    @property
    def gone(self) -> bool:
        return self._transport is None

    @property
    def silent(self) -> bool:
        """Whether the peer has sent nothing yet."""
        return not self.moved_bytes

    @property
    def is_rationed(self) -> bool:
        """Whether the peer gets one response at a time, so that it holds little if it has stopped reading.

        That applies while memory is exhausted, until the peer has moved more than its own buffers can hold.
        """
        return self._memory.is_exhausted and self.moved_bytes < _PROOF_BYTES

    # -- accounting ------------------------------------------------------------------------------

    def received(self, came_bytes: int, held_bytes: int, *, begun: bool) -> None:
        """Account for input, of which `held_bytes` are unprocessed. `begun` means that a frame is partial."""
        self.moved_bytes += came_bytes
        self._begun = begun
        if held_bytes != self._received_bytes:
            self._received_bytes = held_bytes
            self._count()

    def sent(self, size_bytes: int) -> None:
        """Account for a response that was written to the transport."""
        self.moved_bytes += size_bytes
        transport = self._transport
        if not self._sent_bytes and (transport is None or not transport.get_write_buffer_size()):
            self._taken = True
            return
        self._sent_bytes += size_bytes
        if size_bytes > self._largest_bytes:
            self._largest_bytes = size_bytes
        self._count()
        if transport is not None and self._sent_bytes and self.is_rationed:
            transport.set_write_buffer_limits(0, 0)  # until `drained`

    def drained(self) -> None:
        """Account for the responses that a paused peer has read."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.set_write_buffer_limits(
                self._limits.unsent_bytes_high, self._limits.unsent_bytes_low
            )
        self._count()

    def hold(self, size_bytes: int) -> None:
        """Charge memory for a request until `release`, and pause the peer if it exceeds its limit."""
        self._requested_bytes += size_bytes
        self._count()
        if self._requested_bytes > self._limits.held_bytes_max:
            self._owner.pause(_OVER_LIMIT)

    def release(self, size_bytes: int) -> None:
        """Return memory charged by `hold`, and resume the peer if it is within its limit again."""
        much = self._requested_bytes > self._limits.held_bytes_max
        self._requested_bytes -= size_bytes
        self._count()
        if much and self._requested_bytes <= self._limits.held_bytes_max:
            self._owner.resume(_OVER_LIMIT)

    def until(self, begin: Callable[[Callable[..., None]], object], then: Callable[..., None]) -> None:
        """Start a request by calling `begin` with a completion callback, and charge memory until it ends.

        `then` is called on completion, with the arguments of that callback.
        """

        def done(*result: object) -> None:
            self.release(_REQUEST_BYTES)
            then(*result)

        self.hold(_REQUEST_BYTES)
        try:
            begin(done)
        except BaseException:
            self.release(_REQUEST_BYTES)
            raise

    def wait(self) -> bool:
        """Charge memory for a long poll until `waited`. Return False if there are too many polls."""
        polls_bytes = self._polls_bytes + POLL_BYTES
        if polls_bytes > self._limits.held_bytes_max or not self._memory.has_long_poll_capacity(POLL_BYTES):
            return False
        self._poll(POLL_BYTES)
        return True

    def waited(self) -> None:
        """Return the memory of a long poll that has ended."""
        self._poll(-POLL_BYTES)

    def hold_recovery(self) -> None:
        """Charge memory for a recovery's waiting request, which is never rejected, until `release_recovery`.

        The memory of long polls comes first, because that of requests would pause the peer's adds.
        """
        if not self.wait():
            self.overflow_count += 1
            self.hold(POLL_BYTES)

    def release_recovery(self) -> None:
        if self.overflow_count:
            self.overflow_count -= 1
            self.release(POLL_BYTES)
        else:
            self.waited()

    def _poll(self, more_bytes: int) -> None:
        self._polls_bytes += more_bytes
        self._memory.polls_bytes += more_bytes
        self._count()

    def has_capacity(self, size_bytes: int) -> bool:
        """Return whether this many more bytes fit into both the connection's and the bookie's budget."""
        held_bytes = self.held_bytes + size_bytes
        return held_bytes <= self._limits.held_bytes_max and self._memory.fits(self, size_bytes)

    def _unsent_bytes(self) -> int:
        return 0 if self._transport is None else self._transport.get_write_buffer_size()

    def _count(self) -> None:
        unsent_bytes = self._sent_bytes and self._unsent_bytes()
        if unsent_bytes:
            unsent_bytes = min(unsent_bytes + self._largest_bytes, self._sent_bytes)
        else:
            self._taken = self._taken or self._sent_bytes > 0
            self._largest_bytes = self._sent_bytes = 0
        now_bytes = self._received_bytes + self._requested_bytes + self._polls_bytes + unsent_bytes
        before_bytes = self.held_bytes
        if now_bytes != before_bytes:
            if not before_bytes:
                self._moved_before = -1  # the limiter does not monitor idle connections
            self.held_bytes = now_bytes
            self._memory.counted(self, before_bytes, now_bytes)

    # -- loading responses -----------------------------------------------------------------------

    async def room(self, size_bytes: int) -> None:
        """Wait for memory for a response, and reserve it until `loaded`."""
        granted = asyncio.get_running_loop().create_future()
        self._loads.append((size_bytes, granted))
        self._admit()
        await granted

    def loaded(self, size_bytes: int) -> None:
        """Return the memory that was reserved for loading a response."""
        self._loading_bytes -= size_bytes
        self.release(size_bytes)
        self._admit()

    def _admit(self) -> None:
        while self._loads:
            size_bytes, granted = self._loads[0]
            # Until a peer has shown that it reads responses, large ones are loaded one at a time.
            loading_max = self._limits.held_bytes_max if self._taken else _FIRST_BYTES
            much = self._loading_bytes + size_bytes > loading_max
            if much and self._loading_bytes and not self.gone:
                break
            del self._loads[0]
            self._loading_bytes += size_bytes
            self._memory.ask(self, size_bytes, partial(self._grant, size_bytes, granted))

    def _grant(self, size_bytes: int, granted: "asyncio.Future[None]") -> None:
        self.hold(size_bytes)
        if granted.done():  # cancelled
            self.loaded(size_bytes)
        else:
            granted.set_result(None)

    def growing(self, held_bytes: int) -> "GrowingReservation":
        """Return a reservation for a response that may outgrow the `held_bytes` already reserved."""
        return GrowingReservation(self, held_bytes)

    # -- stall detection -------------------------------------------------------------------------

    @property
    def stall_timeout_s(self) -> float:
        return self._limits.response_s_max if self._unsent_bytes() else self._limits.frame_s_max

    def stalled_seconds(self, now_s: float, progress_bytes: int) -> float:
        self._count()
        unsent_bytes = self._unsent_bytes()
        moved_bytes = self.moved_bytes - unsent_bytes - (self._in_kernel_bytes() if unsent_bytes else 0)
        waits = unsent_bytes or (self._begun and not self._owner.paused)
        if not waits or self._moved_before < 0 or abs(moved_bytes - self._moved_before) >= progress_bytes:
            self._moved_before, self._moved_s = moved_bytes, now_s
        return now_s - self._moved_s

    def _in_kernel_bytes(self) -> int:
        """Return the unacknowledged bytes in the socket, which are the first to move for a slow reader."""
        assert self._transport is not None
        with suppress(OSError):  # the socket is closed, or the system lacks this ioctl
            waiting = fcntl.ioctl(
                self._transport.get_extra_info("socket").fileno(), termios.TIOCOUTQ, bytes(4)
            )
            return int.from_bytes(waiting, sys.byteorder)
        return 0

    def disconnect_stalled(self, *, short: bool) -> None:
        kind = (
            "the client does not read its responses"
            if self._unsent_bytes()
            else "the client does not finish a frame"
        )
        if short:
            kind += ", and memory is short"
        if self._transport is not None:
            with suppress(OSError):  # otherwise the kernel keeps the unsent responses after the close
                self._transport.get_extra_info("socket").setsockopt(SOL_SOCKET, SO_LINGER, _NO_LINGER)
        self._owner.reject(kind, f"{kind}; {self.held_bytes:,} bytes were held for it")


class GrowingReservation:
    """A context manager that reserves the memory that a response needs beyond its initial reservation."""

    def __init__(self, account: ConnectionMemory, free_bytes: int) -> None:
        self._account = account
        self._free_bytes = free_bytes
        self._more_bytes = 0

    def __enter__(self) -> "GrowingReservation":
        return self

    def __exit__(self, *_error: object) -> None:
        self._account.release(self._more_bytes)

    def has_capacity(self, size_bytes: int) -> bool:
        return size_bytes <= self._free_bytes or self._account.has_capacity(size_bytes)

    def by(self, size_bytes: int) -> None:
        """Grow the response by `size_bytes`, reserving more memory if necessary."""
        more_bytes = max(0, size_bytes - self._free_bytes)
        self._free_bytes = max(0, self._free_bytes - size_bytes)
        self._more_bytes += more_bytes
        self._account.hold(more_bytes)
