"""The rule that decides whether a late response is due to its bookie, or to the client's own link.

All connections of a client may share one narrow link, whose queues in the kernel or in a tunnel are not
visible. A request whose timeout has passed therefore keeps waiting in two cases:

1. Within the last timeout, some connection has made progress with requests that are about as old, or older.
2. An add that is as old is so large that the link may not have carried it yet.

Neither applies to the adds of a bookie that is *outpaced*: meanwhile, other bookies have stored adds several
times faster, which shows that the link is not the cause.

Times are those of the event loop. This module reads no clock, and it costs nothing until a timeout passes.
"""

from collections import deque
from math import inf

from bkctl.client.transport.downlink import SLOW_FACTOR, Downlink
from bkctl.runtime.estimate import RateEstimate
from bkctl.runtime.rate_window import RateWindow, Ticket

PROGRESS_BYTES = 16 * 1024  # receiving less within a timeout is not progress
QUEUE_S = 0.25  # how long adds may queue on the link, where they delay the pings of the metadata session
SIMULTANEOUS_S = 0.05  # adds that are sent within this time meet the same conditions

_BYTES_PER_S_MIN = 250_000  # the assumed rate of a link that has not shown a higher one
_RATE_MARGIN = 8  # the rate may have dropped by this factor since it was measured
_AS_OLD = 0.1  # in timeouts; a link does not keep the exact order of different connections
_HANDSHAKE_ROUND_TRIPS = 8  # with a proxy, TLS and authentication
_WINDOW_BYTES, _WINDOW_BYTES_MIN, _WINDOW_BYTES_MAX = 256 * 1024, 64 * 1024, 1 << 30


class Piece:
    """Add frames that were passed to a connection together. The ids are those of the last frame.

    `load_bytes` were in flight on the connection at `sent_s`, including these frames.
    """

    __slots__ = ("entry_id", "frame_bytes_max", "ledger_id", "load_bytes", "sent_s", "submitted_s", "ticket")

    ledger_id: int
    entry_id: int
    frame_bytes_max: int
    load_bytes: int
    submitted_s: float
    sent_s: float
    ticket: Ticket


class Progress:
    """The observations of one connection.

    Attributes:
        pieces: The adds in flight, oldest first.
        moved_s: When it last received a response to an add, or another `PROGRESS_BYTES`.
        reached_s: When the request was sent to which the bookie has responded last.
        stored_s: When the bookie last completed a piece.
        latency_s: How long that piece took.
        s_per_byte: The time per byte of the last load that was large enough to show the bookie's speed.
    """

    __slots__ = ("latency_s", "moved_s", "pieces", "reached_s", "s_per_byte", "stored_s")

    def __init__(self) -> None:
        self.pieces: deque[Piece] = deque()
        self.moved_s = self.reached_s = self.stored_s = -inf
        self.latency_s = 0.0
        self.s_per_byte = inf

    def waited_s(self, now_s: float) -> float:
        """Return the age of the oldest add in flight, or 0."""
        return now_s - self.pieces[0].sent_s if self.pieces else 0.0


class SharedLink:
    """The state that the connections of one pool share.

    Attributes:
        window: The limit on the bytes of all adds in flight.
        rate: The bytes per second at which single connections have carried large loads.
        downlink: The measurements of the responses.
        connections: The open connections.
        senders: The number of connections that have adds in flight. Each gets an equal share of the window.
        last_cut: The block in flight that was last sent as one piece, and its result of `cut_adds`.
    """

    def __init__(self) -> None:
        self.window = RateWindow(
            _WINDOW_BYTES, _WINDOW_BYTES_MIN, _WINDOW_BYTES_MAX, queue_s=QUEUE_S, tolerance=1.5
        )
        self.rate = RateEstimate(_BYTES_PER_S_MIN)
        self.connections: list[Progress] = []
        self.senders = 0
        self.last_cut: tuple[bytes | bytearray, tuple[int, int, int, int]] | None = None
        self.downlink = Downlink()

    @property
    def is_saturated(self) -> bool:
        """Whether the adds in flight are enough to form a queue."""
        return SLOW_FACTOR * self.window.in_flight >= self.window.size

    def explains_wait(self, sent_s: float, timeout_s: float, now_s: float) -> bool:
        """Return whether the link may be the reason why a request has no response after `timeout_s`."""
        margin_s = _AS_OLD * timeout_s
        as_old_s = sent_s + margin_s
        moved_s = max((c.moved_s for c in self.connections if c.reached_s <= as_old_s), default=-inf)
        if moved_s > max(as_old_s + margin_s, now_s - timeout_s):  # a prompt response shows no queue
            return True
        bytes_per_s = max(_BYTES_PER_S_MIN, self.rate.per_s(now_s) / _RATE_MARGIN)
        for each in self.connections:
            if each.pieces and (piece := each.pieces[0]).sent_s <= as_old_s:
                transfer_s = piece.frame_bytes_max * self.senders / bytes_per_s
                if now_s < max(moved_s, piece.sent_s) + transfer_s and not self.is_outpaced(each, now_s):
                    return True
        return False

    def is_behind_adds(self, sent_s: float, now_s: float) -> bool:
        """Return whether a request may have been queued behind earlier adds until a moment ago."""
        return self.is_saturated or any(
            (each.pieces and each.pieces[0].sent_s <= sent_s and not self.is_outpaced(each, now_s))
            or (now_s - each.stored_s < QUEUE_S and each.stored_s - each.latency_s <= sent_s)
            for each in self.connections
        )

    def explains_handshake(self, started_s: float, now_s: float) -> bool:
        """Return whether the round trips of a new connection may still be waiting behind other adds."""
        _, latency_s = max(((c.stored_s, c.latency_s) for c in self.connections), default=(0.0, 0.0))
        return self.is_saturated and now_s < started_s + _HANDSHAKE_ROUND_TRIPS * latency_s

    def is_outpaced(self, connection: Progress, now_s: float) -> bool:
        """Return whether half of its peers would have stored all late adds in a fraction of its time."""
        waited_s = connection.waited_s(now_s)
        prompt_s = waited_s / SLOW_FACTOR
        late = {c for c in self.connections if c.waited_s(now_s) > prompt_s}
        late_bytes = sum(c.pieces[0].load_bytes for c in late)
        # Adds that were sent earlier may have passed before the rate dropped, so they prove nothing.
        sent_s = now_s - waited_s - SIMULTANEOUS_S
        peers = [c for c in self.connections if c is not connection and (c.stored_s >= sent_s or c in late)]
        faster = sum(
            peer.reached_s >= sent_s
            and max(peer.waited_s(now_s), peer.latency_s, late_bytes * peer.s_per_byte) < prompt_s
            for peer in peers
        )
        return faster > 0 and 2 * faster >= len(peers)
