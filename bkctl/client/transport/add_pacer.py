"""Passes a connection's adds to its socket only as fast as the link carries them.

A backlog thus waits in the client, where it delays neither other requests nor the metadata session, and where
its time does not count against the bookie. Each connection has its own share of the window, so a silent
bookie holds up no other.

A connection delivers in order. The response to the last add of a piece therefore shows that all earlier
pieces have left the link too, even if the bookie never responds to them.

Tracking every add would cost a fast writer up to a third more CPU. Right after a prompt response, a limited
amount therefore bypasses the window, and its timeout starts at once.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from math import inf

from bkctl.client.transport.progress import QUEUE_S, SIMULTANEOUS_S, Piece, Progress, SharedLink
from bkctl.formats.request_v2 import cut_adds

_PIECES_PER_SHARE = 8
_PIECE_BYTES_MIN = 8 * 1024
_UNTRACKED_BYTES = 32 * 1024
_NEARBY_S, _NEARBY_UNTRACKED_PART = 0.01, 16  # below this latency, that part of the window is added
_MEASURED_BYTES_MIN = 64 * 1024  # the time of a smaller load is mostly latency
_STALL_S = 0.5
_HISTORY_STEP_S, _HISTORY_STEPS = 0.1, 256

Frames = bytes | bytearray
Ids = tuple[int, int]


class AddPacer:
    """Queues the adds of one connection, passes them to `send` in pieces, and records their `progress`."""

    def __init__(self, link: SharedLink, progress: Progress, send: Callable[[Frames], None]) -> None:
        self.held_bytes = 0
        self._link, self._window = link, link.window
        self._progress, self._pieces = progress, progress.pieces
        self._send = send
        self._loop = asyncio.get_running_loop()
        self._held: deque[tuple[Frames, Ids | None, float]] = deque()  # with the time of their submission
        self._offset = 0  # of the first unsent frame in `_held[0]`
        self._in_flight_bytes = 0
        self._untracked_bytes, self._untracked_until_s = 0, -inf  # what may still bypass the window
        self._awaited: dict[int, dict[int, Piece]] = {}  # by ledger id and entry id, oldest first
        # When held adds were submitted, and when the last of them was sent.
        self._history: deque[tuple[float, float]] = deque(maxlen=_HISTORY_STEPS)
        self._timer: asyncio.TimerHandle | None = None

    def submit(self, frames: Frames, last: Ids | None = None) -> None:
        """Queue v2 add frames, or other frames that end with the ledger id and entry id `last`."""
        now_s = self._loop.time()
        self._untracked_bytes -= len(frames)
        if self._untracked_bytes > 0 and now_s < self._untracked_until_s and not self._held:
            self._send(frames)
            return
        self._held.append((frames, last, now_s))
        self.held_bytes += len(frames)
        self._release(now_s)

    def _release(self, now_s: float, share_bytes: int = 0) -> None:
        """Send the held frames that fit into this connection's share of the window."""
        link, held, pieces = self._link, self._held, self._pieces
        if not pieces:
            link.senders += 1
        share_bytes = share_bytes or self._window.size // link.senders + 1
        piece_bytes = share_bytes // _PIECES_PER_SHARE + _PIECE_BYTES_MIN
        while held and self._in_flight_bytes < share_bytes:
            frames, last, submitted_s = held[0]
            piece, start = Piece(), self._offset
            if last is None:
                end, piece.frame_bytes_max, ledger_id, entry_id = self._cut(frames, start, piece_bytes)
            else:
                end = piece.frame_bytes_max = len(frames)
                ledger_id, entry_id = last
            if end == len(frames):
                held.popleft()
                self._offset = 0
            else:
                self._offset = end
            size = end - start
            self.held_bytes -= size
            piece.load_bytes = self._in_flight_bytes = self._in_flight_bytes + size
            piece.ledger_id, piece.entry_id = ledger_id, entry_id
            piece.submitted_s, piece.sent_s = submitted_s, now_s
            piece.ticket = self._window.start(size, now_s)
            pieces.append(piece)
            self._awaited.setdefault(ledger_id, {})[entry_id] = piece
            if submitted_s < now_s:
                self._record_hold(submitted_s, now_s)
            self._send(frames[start:end])
        if held and self._timer is None:
            self._timer = self._loop.call_later(_STALL_S, self._check_stall)

    def _cut(self, frames: Frames, start: int, piece_bytes: int) -> tuple[int, int, int, int]:
        """Return the result of `cut_adds`. A block that fits is scanned once for all of its bookies."""
        if start or len(frames) > piece_bytes:
            return cut_adds(frames, start, piece_bytes)
        link = self._link
        if link.last_cut is None or link.last_cut[0] is not frames:
            link.last_cut = frames, cut_adds(frames, 0, piece_bytes)
        return link.last_cut[1]

    def _record_hold(self, submitted_s: float, now_s: float) -> None:
        if self._history and submitted_s < self._history[-1][0] + _HISTORY_STEP_S:
            submitted_s, _ = self._history.pop()
        self._history.append((submitted_s, now_s))

    def _check_stall(self) -> None:
        """Double the adds in flight if the bookie may be delaying only their ledgers, and others wait.

        A bookie does that while a ledger's directory hangs, or while it reads a ledger's metadata.
        """
        self._timer = None
        if not self._held:
            return
        now_s, oldest = self._loop.time(), self._pieces[0]
        timeout_s = _STALL_S + 2 * self._progress.latency_s
        is_blocking = (
            now_s - oldest.sent_s >= timeout_s
            and not self._link.explains_wait(oldest.sent_s, timeout_s, now_s)
            and any(
                (last[0] if last else cut_adds(frames, 0, len(frames))[2]) != oldest.ledger_id
                for frames, last, _ in self._held
            )
        )
        self._release(now_s, 2 * self._in_flight_bytes if is_blocking else 0)

    def responded(self, runs: Sequence[tuple[int, int, int]]) -> None:
        """Record the responses to runs of adds, each given as ledger id, first entry and last entry.

        Call this only while pieces are in flight.
        """
        progress, by_ledger = self._progress, self._awaited
        progress.moved_s = now_s = self._loop.time()
        progress.reached_s = self._pieces[0].sent_s
        if len(runs) > 1 and len(by_ledger) == 1:  # a striped ledger has a run for every few entries
            ordered = sorted(runs)  # faster than `min` and `max`, because they are usually in order
            if (low := ordered[0])[0] == (high := ordered[-1])[0]:
                runs = [(low[0], low[1], high[2])]
        for ledger_id, first, last in runs:
            if ledger_id in by_ledger:
                awaited = by_ledger[ledger_id]
                if last in awaited:
                    self._complete(awaited[last], now_s)
                while first < last and awaited and first <= (entry_id := next(iter(awaited))) < last:
                    self._complete(awaited[entry_id], now_s)
        if self._held:
            self._release(now_s)

    def _complete(self, last: Piece, now_s: float) -> None:
        """Remove the pieces up to `last`, and measure the bookie and the link."""
        progress, pieces = self._progress, self._pieces
        latency_s = now_s - last.ticket[1]
        is_late = latency_s > QUEUE_S
        is_outpaced = is_late and self._link.is_outpaced(progress, now_s)
        piece = None
        while piece is not last:
            piece = pieces.popleft()
            self._in_flight_bytes -= piece.ticket[0]
            if is_outpaced:  # a smaller window would hide that the bookie is slow
                self._window.cancel(piece.ticket)
            else:
                self._window.finish(piece.ticket, now_s)
            awaited = self._awaited[piece.ledger_id]
            if awaited[piece.entry_id] is piece:  # otherwise the entry was sent again
                del awaited[piece.entry_id]
                if not awaited:
                    del self._awaited[piece.ledger_id]
        if not pieces:
            self._link.senders -= 1
            self._link.last_cut = None
        progress.reached_s, progress.stored_s, progress.latency_s = last.sent_s, now_s, latency_s
        self._untracked_bytes, self._untracked_until_s = _UNTRACKED_BYTES, last.sent_s + SIMULTANEOUS_S
        if self._window.least_latency_s < _NEARBY_S:
            self._untracked_bytes += self._window.size // _NEARBY_UNTRACKED_PART
        if last.load_bytes >= _MEASURED_BYTES_MIN:
            self._link.rate.note(last.load_bytes, latency_s, now_s)
        s_per_byte = latency_s / (last.load_bytes or 1)
        if is_late or s_per_byte < progress.s_per_byte:
            progress.s_per_byte = s_per_byte

    def sent_s(self, submitted_s: float) -> float:
        """Return the time from which the adds count that were submitted by `submitted_s`."""
        if self._pieces and self._pieces[0].submitted_s <= submitted_s:
            return self._pieces[0].sent_s  # the later ones wait for this piece
        return max(submitted_s, next((s for at_s, s in reversed(self._history) if at_s <= submitted_s), -inf))

    def connected(self, *, restarts_timeouts: bool) -> None:
        """Exclude the handshake, which has just ended, from the measurements."""
        now_s = self._loop.time()
        for piece in self._pieces:
            self._window.cancel(piece.ticket)
            piece.ticket = self._window.start(piece.ticket[0], now_s)
            if restarts_timeouts:
                piece.sent_s = now_s

    def close(self) -> None:
        """Drop all adds, and give up this connection's share of the window."""
        if self._timer is not None:
            self._timer.cancel()
        self._link.senders -= bool(self._pieces)
        self._link.last_cut = None
        while self._pieces:
            self._window.cancel(self._pieces.pop().ticket)
        self._held.clear()
        self._awaited.clear()
        self.held_bytes = 0
        del self._send  # it refers to the owner of this object
