"""Pauses the writers that a bookie has no capacity for, and resumes them in the same order.

A writer waits for a write cache, for a journal queue, or for space on a disk (`space_wait`). The bookie does
not read from its connection meanwhile.
"""

import math
from collections.abc import Callable, Mapping, Sequence

from bkctl.server.admission.space_wait import SpaceWait
from bkctl.server.peer import Pausable, PausedPeers, Peer
from bkctl.server.saturation.rule import Resource
from bkctl.server.saturation.wait_times import WaitTimes
from bkctl.server.statistics import BookieStatistics
from bkctl.storage.directory_storage import DirectoryStorage, LedgerDescriptor
from bkctl.storage.journal.writer import Journal
from bkctl.storage.ledger_storage import LedgerStorage


class Backpressure:
    """The waiting writers of one bookie. Only the event loop changes it.

    Attributes:
        queued_bytes_max: The limit of each journal's queue.
        is_waiting: Whether a peer or a callback waits for `resume_writers`. Journal threads read it.
        write_cache_waits: How often a full write cache has paused a peer.
        waits: For how long peers have been paused.
    """

    def __init__(
        self,
        storage: LedgerStorage,
        journals: Sequence[Journal],
        statistics: BookieStatistics,
        *,
        queued_bytes_max: int,
        request_checkpoint: Callable[[], None],
    ) -> None:
        self.queued_bytes_max = queued_bytes_max
        self.is_waiting = False
        self.write_cache_waits = 0
        self.waits = WaitTimes(statistics.now_ns)
        self._storage = storage
        self._journals = journals
        self._request_checkpoint = request_checkpoint
        self._paused = PausedPeers("no capacity")
        self._space_wait = SpaceWait(self.waits)
        self._callbacks: list[Callable[[], None]] = []
        self._allowed_bytes: dict[DirectoryStorage, float] = {}  # what writers may still add
        self._short: set[DirectoryStorage] = set()  # whose writers have been paused for space

    @property
    def blocked_writers(self) -> int:
        """The number of peers that wait for capacity in a write cache, in a journal queue or on a disk."""
        return len(self._paused.peers | self._space_wait.paused.peers)

    def is_journal_full(self, ledger_id: int) -> bool:
        """Return whether the queue of the ledger's journal exceeds its limit."""
        return self._journals[ledger_id % len(self._journals)].queued_bytes > self.queued_bytes_max

    def pause(self, peer: Pausable) -> None:
        """Pause a peer until the next `resume_writers`."""
        self.is_waiting = True
        self._paused.pause(peer)

    def when_capacity_available(self, again: Callable[[], None]) -> None:
        """Call `again` once, at the next `resume_writers`."""
        self._callbacks.append(again)
        self.is_waiting = True

    def wait_for_write_cache(self, peer: Pausable, directory: DirectoryStorage, record_bytes: int) -> None:
        """Pause a peer whose next record the directory has no capacity for."""
        self.write_cache_waits += 1
        self.waits.begin(Resource.FLUSH, self._storage.directories.index(directory))
        self.pause(peer)
        if not directory.active.has_capacity(record_bytes):  # otherwise the running flush raises the limit
            self._request_checkpoint()

    def note_added(self, peer: Peer, descriptor: LedgerDescriptor, writer_bytes: int) -> None:
        """Request a flush if one is due after a peer's adds, and pause the peer if it has reached a limit.

        `writer_bytes` is 0 for recovery adds. These never wait for space; copies have their own limit.
        """
        if (directory := descriptor.directory).is_flush_due:
            self._request_checkpoint()
        journal = self._journals[descriptor.ledger_id % len(self._journals)]
        if journal.queued_bytes > self.queued_bytes_max:
            self.waits.begin(Resource.JOURNAL, self._journals.index(journal))
            self.pause(peer)
            journal.append((), _nothing)  # the journal thread may have missed that a peer is waiting
        if writer_bytes and directory in self._allowed_bytes:
            self._allowed_bytes[directory] -= writer_bytes
            if self._allowed_bytes[directory] < 0:
                self._short.add(directory)
                self._space_wait.pause(peer)

    def limit_adds(self, sizes: Mapping[DirectoryStorage, float]) -> None:
        """Let peers wait for space once a directory has received so many more bytes, until the next call."""
        self._allowed_bytes = dict(sizes)
        if any(sizes.get(directory, math.inf) > 0 for directory in self._short):
            self._short.clear()  # the writers of a directory that is still short wait again after one read
            self._space_wait.resume()

    def resume_writers(self) -> None:
        """Resume the paused peers and callbacks, after a write cache rotated or a journal queue drained."""
        self.waits.end(Resource.FLUSH, Resource.JOURNAL)
        self._paused.resume_all()
        callbacks, self._callbacks = self._callbacks, []
        for again in callbacks:
            again()
        self.is_waiting = bool(self._paused.peers or self._callbacks)

    def resume_if_drained(self) -> None:
        """Resume the writers if all journal queues and write caches have enough capacity."""
        if all(journal.queued_bytes * 2 <= self.queued_bytes_max for journal in self._journals) and all(
            directory.can_resume_adds for directory in self._storage.directories
        ):
            self.resume_writers()


def _nothing() -> None:
    """A no-op token, whose completion wakes the event loop."""
