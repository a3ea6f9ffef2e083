"""The distribution schedule: the write set of each entry, and the responses that form a quorum.

Source: upstream RoundRobinDistributionSchedule, with two differences:

- Upstream computes a bookie's position in 32 bits, so it becomes negative near entry 2**31.
- `covers_ensemble` checks every write set. Upstream's design (BP-46) only counts responses.
"""

from collections.abc import Collection, Iterator
from dataclasses import dataclass
from itertools import compress, cycle
from typing import cast

from bkctl.errors import IncorrectParameterError
from bkctl.types import BookieIndex, EntryId, LedgerMetadata


@dataclass(frozen=True, slots=True)
class RoundRobinSchedule:
    """Stripes entries over an ensemble in round-robin order. All sizes are numbers of bookies.

    Raises:
        IncorrectParameterError: The sizes do not satisfy ensemble >= write quorum >= ack quorum >= 1.
    """

    ensemble_size: int
    write_quorum_size: int
    ack_quorum_size: int

    def __post_init__(self) -> None:
        if not self.ensemble_size >= self.write_quorum_size >= self.ack_quorum_size >= 1:
            raise IncorrectParameterError(
                f"need ensemble_size >= write_quorum_size >= ack_quorum_size >= 1, got {self.ensemble_size}, "
                f"{self.write_quorum_size}, {self.ack_quorum_size}"
            )

    @classmethod
    def of(cls, metadata: LedgerMetadata) -> "RoundRobinSchedule":
        """Return the schedule of a ledger."""
        return cls(metadata.ensemble_size, metadata.write_quorum_size, metadata.ack_quorum_size)

    @property
    def striped(self) -> bool:
        """Whether each bookie of the ensemble stores only a subset of the entries."""
        return self.ensemble_size > self.write_quorum_size

    @property
    def stripe_count(self) -> int:
        """The number of distinct stripes. The bookie at position i stores stripe i modulo this number."""
        return self.ensemble_size if self.striped else 1

    def write_set(self, entry_id: EntryId) -> tuple[BookieIndex, ...]:
        """Return the ensemble positions that store `entry_id`, in the order in which to send to them.

        >>> RoundRobinSchedule(ensemble_size=3, write_quorum_size=2, ack_quorum_size=2).write_set(2)
        (2, 0)
        """
        assert entry_id >= 0, entry_id  # -1 means "no entry yet"; it is stored nowhere
        replicas = range(self.write_quorum_size)
        return tuple(BookieIndex((entry_id + i) % self.ensemble_size) for i in replicas)

    def long_poll_index(self, entry_id: EntryId) -> BookieIndex:
        """Return the position of the bookie that a reader long-polls first for `entry_id`.

        That bookie also receives the next entry, which confirms this one. Such a bookie exists unless the
        ledger is striped with a write quorum of one.
        """
        return BookieIndex((entry_id + (self.striped and self.write_quorum_size > 1)) % self.ensemble_size)

    def next_stored(self, index: BookieIndex, entry_id: int) -> int:
        """Return the first entry at or after `entry_id` that belongs on `index`."""
        distance = (index - entry_id) % self.ensemble_size
        return entry_id + max(0, distance - self.write_quorum_size + 1)

    def stored_on(self, index: BookieIndex, first_entry_id: int, end: int) -> Iterator[EntryId]:
        """Iterate over the entries from `first_entry_id` up to but excluding `end` that belong on `index`."""
        period = range(first_entry_id, first_entry_id + self.ensemble_size)
        selected = [self.next_stored(index, entry_id) == entry_id for entry_id in period]
        return cast("Iterator[EntryId]", compress(range(first_entry_id, end), cycle(selected)))

    @property
    def entry_coverage(self) -> int:
        """The number of members of a write set that is certain to intersect every ack quorum."""
        return self.write_quorum_size - self.ack_quorum_size + 1

    def covers_ensemble(self, responded: Collection[BookieIndex]) -> bool:
        """Return whether every possible ack quorum includes a bookie that has responded."""
        return self.every_write_set_has(self.entry_coverage, responded)

    def keeps_ack_quorum_without(self, gone: Collection[BookieIndex]) -> bool:
        """Return whether every entry can reach its ack quorum without the positions in `gone`."""
        live = [BookieIndex(index) for index in range(self.ensemble_size) if index not in gone]
        return self.every_write_set_has(self.ack_quorum_size, live)

    def every_write_set_has(self, count: int, indexes: Collection[BookieIndex]) -> bool:
        """Return whether every write set contains at least `count` of `indexes`."""
        return all(
            sum(index in indexes for index in self.write_set(EntryId(entry_id))) >= count
            for entry_id in range(self.ensemble_size)
        )
