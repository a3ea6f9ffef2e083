"""Keeps the frames of the adds that wait for the fence check, and processes them in batches.

Many ledgers often begin at once, such as after a broker's failover. If nothing but the verdict decides about
them (`needs_only_verdict`), their adds skip the general decision twice:

1. On arrival, a run of such adds is sorted by ledger, and held in one pass.
2. When a release of the fence check accepts them, their ledgers are created, and one append has all their
   opening records. Their frames are then joined into one run, which takes the fast path.

Any other held add is processed as if it had just arrived. All adds of a release share one group commit.

Invariants:

- A ledger's adds keep their order. The joined runs are therefore stored before any other held add is
  processed, and no connection gets its memory back, which may resume it, until the release ends.
- A joined run fits into the write cache, because all its ledgers would otherwise wait for one large entry.
- Held adds are processed even after a disconnect, because their writer may count on them.
"""

from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from bkctl.errors import CorruptDataError
from bkctl.formats.frame import LENGTH, LENGTH_BYTES
from bkctl.server.admission.decision import needs_only_verdict
from bkctl.server.admission.fence_check import HELD_OVERHEAD_BYTES, FenceCheck
from bkctl.server.bookie import Bookie
from bkctl.server.requests.add_intake import V2_PLAIN_START, V3_START
from bkctl.server.requests.read_peer import ReadPeer
from bkctl.storage.directory_storage import LedgerDescriptor
from bkctl.types import LedgerId
from bkctl.wire.add_run import end_of_same, first_add

_LEDGERS_AT_ONCE = 256  # are held before the connection yields to others
_JOINED_BYTES_MAX = 1 << 20  # bounds the copies that no account is charged for

Handle = Callable[[ReadPeer, bytearray, memoryview, int, int, int], int]
"""See `RequestProcessor.handle`."""


@dataclass(slots=True)
class _Run:
    """The joined frames of one connection's new ledgers that share a directory and a journal."""

    ledgers: list[LedgerDescriptor] = field(default_factory=list)
    frames: bytearray = field(default_factory=bytearray)


class HeldAdds:
    """The held adds of all connections."""

    def __init__(self, bookie: Bookie, handle: Handle) -> None:
        self._bookie = bookie
        self._handle = handle
        # The rest is empty between two releases.
        self._is_releasing = False
        self._runs = defaultdict[tuple[ReadPeer, tuple[int, int]], _Run](_Run)
        self._run_of: dict[tuple[ReadPeer, int], _Run] = {}  # by ledger
        self._joined_bytes = 0
        self._processed_bytes: Counter[ReadPeer] = Counter()

    def hold(self, peer: ReadPeer, ledger_id: LedgerId, buffer: bytearray, start: int, end: int) -> int:
        """Hold the add at `start`, which waits for this ledger's verdict, and others that follow up to `end`.

        Returns the position after the last frame held, or `start` if the peer was paused instead.
        """
        check, backpressure = self._bookie.fence_check, self._bookie.backpressure
        assert check is not None
        stop, by_ledger = self._sort_new_ledgers(peer, buffer, start, end, check.free_bytes)
        if not by_ledger:
            stop = end_of_same(buffer, start, end)  # the pipelined frames would wait for the same verdict
            by_ledger[ledger_id] = buffer[start:stop]
        peer.account.hold(stop - start)
        for held_id, frames in by_ledger.items():
            again = partial(self._release, check, peer, held_id, frames)
            if not check.hold(peer, held_id, len(frames), again):
                assert len(by_ledger) == 1, "new ledgers take only the free memory"
                peer.account.release(stop - start)
                return start
            backpressure.note_held(peer, held_id, len(frames))
        if len(by_ledger) == _LEDGERS_AT_ONCE:
            peer.yield_to_others()
        return stop

    def _sort_new_ledgers(
        self, peer: ReadPeer, buffer: bytearray, position: int, end: int, free_bytes: int
    ) -> tuple[int, dict[LedgerId, bytearray]]:
        """Return the end of the plain adds to new ledgers at `position`, and their frames by ledger."""
        by_ledger: dict[LedgerId, bytearray] = {}
        begins = V2_PLAIN_START if peer.version2 else V3_START
        # The connection has checked only the first frame against its size limit.
        (length_max,) = LENGTH.unpack_from(buffer, position)
        while buffer.startswith(begins, position + LENGTH_BYTES) and (add := first_add(buffer, position)):
            ledger_id, (length,) = LedgerId(add[3]), LENGTH.unpack_from(buffer, position)
            stop, frames = position + LENGTH_BYTES + length, by_ledger.get(ledger_id)
            free_bytes -= stop - position + (HELD_OVERHEAD_BYTES if frames is None else 0)
            if stop > end or length > length_max or free_bytes < 0:
                break
            if frames is not None:
                frames += buffer[position:stop]
            elif len(by_ledger) < _LEDGERS_AT_ONCE and needs_only_verdict(self._bookie, ledger_id):
                by_ledger[ledger_id] = buffer[position:stop]
            else:
                break
            position = stop
        return position, by_ledger

    def _release(self, check: FenceCheck, peer: ReadPeer, ledger_id: LedgerId, frames: bytearray) -> None:
        bookie = self._bookie
        if not self._is_releasing:
            self._is_releasing = True
            check.finish_with(partial(self._end_release, were_appends_held=bookie.holds_appends))
            bookie.hold_appends()
        bookie.backpressure.note_released(ledger_id, len(frames))
        self._joined_bytes += len(frames)
        run = None
        fits = bookie.backpressure.has_capacity_for_all(ledger_id, self._joined_bytes)
        if fits and self._joined_bytes <= _JOINED_BYTES_MAX:
            run = self._run_of.get((peer, ledger_id)) or self._create(check, peer, ledger_id, frames)
        if run is None:
            self._store_runs()
            self._process(peer, frames, 0)
        else:
            run.frames += frames

    def _create(
        self, check: FenceCheck, peer: ReadPeer, ledger_id: LedgerId, frames: bytearray
    ) -> _Run | None:
        """Create the ledger if its first add needs no decision, and return the run for its frames."""
        is_plain = frames.startswith(V2_PLAIN_START if peer.version2 else V3_START, LENGTH_BYTES)
        if not is_plain or (add := first_add(frames, 0)) is None:
            return None
        ledger = self._bookie.create_for_writer(peer, ledger_id, add[2], check.check(ledger_id))
        if ledger is None:
            return None
        run = self._run_of[peer, ledger_id] = self._runs[peer, self._bookie.run_key(ledger_id)]
        run.ledgers.append(ledger)
        return run

    def _store_runs(self) -> None:
        runs, self._joined_bytes = [*self._runs.items()], 0
        self._runs.clear()
        self._run_of.clear()
        for (peer, _key), run in runs:
            self._bookie.journal_openings(run.ledgers)
            self._process(peer, run.frames, 0)

    def _end_release(self, *, were_appends_held: bool) -> None:
        try:
            self._store_runs()
        finally:
            self._is_releasing = False
            if not were_appends_held:
                self._bookie.release_appends()
        processed, self._processed_bytes = self._processed_bytes, Counter()
        for peer, size_bytes in processed.items():
            peer.account.release(size_bytes)

    def _process(self, peer: ReadPeer, frames: bytearray, start: int) -> None:
        view, end = memoryview(frames), len(frames)
        while start < end:
            stop = start + LENGTH_BYTES + LENGTH.unpack_from(frames, start)[0]
            try:
                taken = self._handle(peer, frames, view, start, stop, end)
            except CorruptDataError:  # the peer has changed its protocol version meanwhile
                peer.drop()
                break
            if taken == start:
                self._bookie.when_capacity_available(partial(self._process, peer, frames, start))
                return
            start = taken
        if self._is_releasing:
            self._processed_bytes[peer] += end
        else:
            peer.account.release(end)
