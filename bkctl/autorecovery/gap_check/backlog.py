"""Tracks the ledgers that the gap check has not finished, and decides which of them a round handles.

Invariants:

1. The backlog contains a ledger from when it is found until it is deleted, or closed and fully replicated.
2. Every ledger is found. A round lists only the ids above the highest known one. A scan of all ledgers finds
   the others by their creation time: ids that a client chose, that were reused, or whose node came late.
3. The stored progress covers at least the backlog, so the next process omits no ledger.
4. A round handles a bounded number of ledgers, and the newest come first. The progress has a bounded size.
"""

import asyncio
import logging
from array import array
from bisect import bisect_right

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import CorruptDataError
from bkctl.formats.gap_check import RANGES_MAX, GapCheckProgress
from bkctl.metadata.gap_check import GapCheckNodes
from bkctl.metadata.store import MetadataStore
from bkctl.types import LedgerId, LedgerMetadata

_NEW_PER_ROUND, _WAITING_PER_ROUND, _FAILED_PER_ROUND = 1_000, 2_000, 100
_SCANNED_PER_S = 100  # ledgers, on average; a million are scanned every three hours
_SAVED_PER_S = 10_000  # ledgers, on average, because sorting a million blocks the event loop for tens of ms
_MARGIN_MS = 120_000  # by which the clocks of the store's servers may differ

log = logging.getLogger(__name__)


def may_have_gaps(metadata: LedgerMetadata) -> bool:
    """Return whether an entry can be acknowledged without all bookies of its write set."""
    return metadata.ack_quorum_size < metadata.write_quorum_size


class Backlog:
    """The unfinished ledgers. Call `load` first. Every coroutine may raise MetadataStoreError.

    A ledger from `take` leaves the backlog unless the caller passes it to `wait`, `fail` or `put_back`.
    """

    def __init__(self, store: MetadataStore, nodes: GapCheckNodes) -> None:
        self._store = store
        self._nodes = nodes
        self._new = array("q")  # taken from the end
        self._waiting = array("q")  # for their close, a bookie or a worker; taken from the start
        self._failed = array("q")  # likewise, but each costs requests to bookies
        self._finished: dict[
            LedgerId, int
        ] = {}  # the creation times of those that the next scan would select
        self._next_id = self._scanned_ms = self._ledgers = 0
        self._saved: GapCheckProgress | None = None
        self._save_due_s = 0.0

    @property
    def has_new(self) -> bool:
        """Whether some ledgers have not been taken yet."""
        return bool(self._new)

    async def load(self) -> None:
        """Continue from the stored progress. Without any, all ledgers are new."""
        try:
            self._saved = await self._nodes.read()
        except CorruptDataError as error:
            log.warning(
                "all ledgers are checked for gaps, because %s is corrupt: %s", self._nodes.path, error
            )
        if self._saved is None:
            self._scanned_ms = await self._store.maintenance.now_ms()
            return
        unchecked, self._next_id, self._scanned_ms, self._ledgers = self._saved
        if unchecked:
            firsts = [first for first, _ in unchecked]
            async for ledger_ids in self._store.ledgers.ranges(_ignore_stray_node, first=firsts[0]):
                self._new.extend(i for i in ledger_ids if i <= unchecked[bisect_right(firsts, i) - 1][1])

    async def discover(self) -> None:
        """Add the ledgers that were created since the last call."""
        now_ms = await self._store.maintenance.now_ms()
        if now_ms < self._scanned_ms - _MARGIN_MS:  # the clock has gone back, so creation times prove nothing
            self._scanned_ms = 0
        async for ledger_ids in self._store.ledgers.ranges(_ignore_stray_node, first=self._next_id):
            self._new.extend(ledger_ids)
            self._next_id, self._ledgers = ledger_ids[-1] + 1, self._ledgers + len(ledger_ids)
        if not self._scanned_ms or now_ms - self._scanned_ms >= 1000 * self._ledgers / _SCANNED_PER_S:
            await self._scan(now_ms)

    async def _scan(self, now_ms: int) -> None:
        recent, count = array("q"), 0
        async for group in self._store.ledgers.scan(_ignore_stray_node):
            count += len(group)
            recent.extend(
                ledger_id
                for ledger_id, found in group
                if isinstance(found, LedgerMetadata)
                and ledger_id < self._next_id
                and self._is_recent(found)
                and self._finished.get(ledger_id) != found.created_ms
            )
        self._new.frombytes(np.setdiff1d(recent, self._all(), assume_unique=True).astype(np.int64).tobytes())
        self._scanned_ms, self._ledgers = now_ms, count
        self._finished = {i: ms for i, ms in self._finished.items() if ms >= now_ms - _MARGIN_MS}

    def _is_recent(self, metadata: LedgerMetadata) -> bool:
        """Return whether the ledger may have gaps, and the last scan may have missed its creation."""
        return may_have_gaps(metadata) and (metadata.created_ms or 0) >= self._scanned_ms - _MARGIN_MS

    def take(self) -> list[LedgerId]:
        """Remove and return the ledgers of one round."""
        taken = self._new[-_NEW_PER_ROUND:][::-1]
        del self._new[-_NEW_PER_ROUND:]
        for queue, count in (self._waiting, _WAITING_PER_ROUND), (self._failed, _FAILED_PER_ROUND):
            taken += queue[:count]
            del queue[:count]
        return list(map(LedgerId, taken))

    def finish(self, ledger_id: LedgerId, metadata: LedgerMetadata) -> None:
        """Record that a ledger needs no further check."""
        if self._is_recent(metadata):
            self._finished[ledger_id] = metadata.created_ms or 0

    def wait(self, ledger_id: LedgerId) -> None:
        """Keep a ledger whose metadata or marker must change first, or whose bookie must return."""
        self._waiting.append(ledger_id)

    def fail(self, ledger_id: LedgerId) -> None:
        """Keep a ledger whose check has failed."""
        self._failed.append(ledger_id)

    def put_back(self, ledger_id: LedgerId) -> None:
        """Keep a ledger for the next round, because this one had no time for it."""
        self._new.append(ledger_id)

    async def save(self) -> None:
        """Store the progress if it has changed. A large backlog is stored less often."""
        if (now_s := asyncio.get_running_loop().time()) < self._save_due_s:
            return
        ledger_ids = self._all()
        self._save_due_s = now_s + ledger_ids.size // _SAVED_PER_S
        progress = GapCheckProgress(_ranges(ledger_ids), self._next_id, self._scanned_ms, self._ledgers)
        saved = self._saved
        if (
            saved is None
            or saved[:2] != progress[:2]
            or abs(progress.scanned_ms - saved.scanned_ms) > _MARGIN_MS
        ):
            await self._nodes.write(progress)
            self._saved = progress

    def _all(self) -> NDArray[np.int64]:
        return np.frombuffer(self._new + self._waiting + self._failed, np.int64)


def _ranges(ledger_ids: NDArray[np.int64]) -> tuple[tuple[int, int], ...]:
    """Cover the ids with at most `RANGES_MAX` ranges, which omit the widest intervals between them."""
    if not ledger_ids.size:
        return ()
    ids = np.sort(ledger_ids)
    steps = np.diff(ids)
    breaks = np.flatnonzero(steps > 1)
    if breaks.size >= RANGES_MAX:
        breaks = np.sort(breaks[np.argpartition(steps[breaks], 1 - RANGES_MAX)[1 - RANGES_MAX :]])
    return tuple(
        zip(ids[np.append(0, breaks + 1)].tolist(), ids[np.append(breaks, -1)].tolist(), strict=True)
    )


def _ignore_stray_node(path: str) -> None:
    """Do nothing, because the auditor reports stray nodes."""
