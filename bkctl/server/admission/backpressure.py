"""Pauses the writers that a bookie has no capacity for, and resumes them in the same order.

A writer waits for a write cache, for a journal queue, or for space on a disk (`space_wait`). The bookie does
not read from its connection meanwhile. As long as no limit is near, writers get a credit instead, with which
their adds need no check of the limits; see `requests.add_intake`.
"""

import math
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from bkctl.formats.entry import HEADER_BYTES
from bkctl.server.admission.space_wait import SpaceWait
from bkctl.server.peer import Pausable, PausedPeers, Peer
from bkctl.server.saturation.rule import Resource
from bkctl.server.saturation.wait_times import WaitTimes
from bkctl.server.statistics import BookieStatistics
from bkctl.storage.directory_storage import DirectoryStorage, LedgerDescriptor
from bkctl.storage.journal.writer import Journal
from bkctl.storage.ledger_storage import LedgerStorage
from bkctl.storage.write_cache import ENTRY_OVERHEAD_BYTES

# The credit is small, because a limit that has fallen since the grant can be exceeded by that much.
CREDIT_BYTES_MAX = 256 << 10
_CREDIT_READS = 64  # the coalescer learns of the arrivals only when the credit is renewed
_LOAD_PER_BYTE_MAX = 1 + ENTRY_OVERHEAD_BYTES // HEADER_BYTES  # in a write cache, for empty entries


@dataclass(slots=True)
class Credit:
    """What writers may still add before the limits are checked again.

    Attributes:
        size_bytes: The bytes of records, for each directory.
        reads_left: The number of socket reads.
        overlapping_reads: How many reads have found earlier adds still waiting for their journal.
    """

    size_bytes: dict[DirectoryStorage, int] = field(default_factory=dict)
    reads_left: int = _CREDIT_READS
    overlapping_reads: int = 0

    def take_reads(self) -> tuple[int, int]:
        """Return the number of reads since the last call, and how many of them have overlapped."""
        counts = _CREDIT_READS - self.reads_left, self.overlapping_reads
        self.reads_left, self.overlapping_reads = _CREDIT_READS, 0
        return counts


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
        self.credit = Credit()
        self.write_cache_waits = 0
        self.waits = WaitTimes(statistics.now_ns)
        self._storage = storage
        self._journals = journals
        self._request_checkpoint = request_checkpoint
        self._paused = PausedPeers("no capacity")
        self._space_wait = SpaceWait(self.waits)
        self._callbacks: list[Callable[[], None]] = []
        self._allowed_bytes: dict[DirectoryStorage, float] = {}  # what writers may still add
        self._granted_bytes: dict[DirectoryStorage, int] = {}
        self._held_bytes: Counter[int] = Counter()  # by number, because a directory can be reopened
        self._short: set[DirectoryStorage] = set()  # whose writers have been paused for space

    @property
    def blocked_writers(self) -> int:
        """The number of peers that wait for capacity in a write cache, in a journal queue or on a disk."""
        return len(self._paused.peers | self._space_wait.paused.peers)

    def is_journal_full(self, ledger_id: int) -> bool:
        """Return whether the queue of the ledger's journal exceeds its limit."""
        return self._journals[ledger_id % len(self._journals)].queued_bytes > self.queued_bytes_max

    def has_capacity_for_all(self, ledger_id: int, size_bytes: int) -> bool:
        """Return whether any adds of this total size fit into the write cache of the ledger's directory."""
        directory = self._storage.directory_for(ledger_id)
        return directory.active.load_bytes + size_bytes * _LOAD_PER_BYTE_MAX < directory.fill_limit_bytes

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

    def grant_credit(self) -> None:
        """Let writers add as much as can neither make a flush due, nor fill a journal's queue or a disk."""
        self.revoke_credit()
        room_bytes = CREDIT_BYTES_MAX
        for journal in self._journals:  # each directory may use the same journal
            free_bytes = (self.queued_bytes_max - journal.queued_bytes) // len(self._storage.directories)
            room_bytes = min(room_bytes, free_bytes)
        for directory in self._storage.directories:
            cache_bytes = directory.load_until_due_bytes // _LOAD_PER_BYTE_MAX
            allowed_bytes = self._allowed_bytes.get(directory, math.inf)
            self._granted_bytes[directory] = int(max(0, min(room_bytes, cache_bytes, allowed_bytes)))
        self.credit = Credit(self._granted_bytes.copy())

    def revoke_credit(self) -> None:
        """End the credit, and charge what writers have used to their directories' allowances."""
        for directory, granted_bytes in self._granted_bytes.items():
            if directory in self._allowed_bytes:
                self._allowed_bytes[directory] -= granted_bytes - self.credit.size_bytes[directory]
        self._granted_bytes, self.credit.size_bytes = {}, {}

    def note_stored(self, directory: DirectoryStorage) -> None:
        """Request a flush if one is due after entries were stored without the credit, and revoke that."""
        self.revoke_credit()
        if directory.is_flush_due:
            self._request_checkpoint()

    def note_added(self, peer: Peer, descriptor: LedgerDescriptor, writer_bytes: int) -> None:
        """Call `note_stored` after a peer's adds, and pause the peer if it has reached a limit.

        `writer_bytes` is 0 for recovery adds. These never wait for space; copies have their own limit.
        """
        self.note_stored(directory := descriptor.directory)
        journal = self._journals[descriptor.ledger_id % len(self._journals)]
        if journal.queued_bytes > self.queued_bytes_max:
            self.waits.begin(Resource.JOURNAL, self._journals.index(journal))
            self.pause(peer)
            journal.append((), _nothing)  # the journal thread may have missed that a peer is waiting
        if writer_bytes and directory in self._allowed_bytes:
            self._allowed_bytes[directory] -= writer_bytes
            self._wait_for_space(peer, directory, 0)

    def note_held(self, peer: Peer, ledger_id: int, size_bytes: int) -> None:
        """Count adds that wait for the fence check, and pause the peer if they exceed the disk's allowance.

        A later pause would not stop them, because they have already been read from the connection.
        """
        number = ledger_id % len(self._storage.directories)
        self._held_bytes[number] += size_bytes
        self._wait_for_space(peer, self._storage.directories[number], self._held_bytes[number])

    def note_released(self, ledger_id: int, size_bytes: int) -> None:
        """Stop counting the adds of a `note_held`, because their fence check has ended."""
        self._held_bytes[ledger_id % len(self._storage.directories)] -= size_bytes

    def _wait_for_space(self, peer: Peer, directory: DirectoryStorage, needed_bytes: int) -> None:
        if self._allowed_bytes.get(directory, math.inf) < needed_bytes:
            self._short.add(directory)
            self._space_wait.pause(peer)

    def limit_adds(self, sizes: Mapping[DirectoryStorage, float]) -> None:
        """Let peers wait for space once a directory has received so many more bytes, until the next call."""
        self.revoke_credit()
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
