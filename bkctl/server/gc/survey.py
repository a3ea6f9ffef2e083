"""Summarizes the entry logs of one directory on its GC thread, so that the event loop can plan with them."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, field

from bkctl.server.gc.status import ClosedLogs
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.gc import ranking
from bkctl.storage.gc.directory import DirectoryCollector
from bkctl.storage.gc.log_usage import LogUsage
from bkctl.storage.gc.ranking import Candidate
from bkctl.storage.ledger_bytes import LedgerBytes


@dataclass(frozen=True, slots=True)
class Survey:
    """The entry logs of one directory after its dead logs were deleted.

    Attributes:
        ranked: The closed logs that may be compacted and have garbage; see `ranking.rank`.
        smallest: Those that may be merged, with or without garbage; see `ranking.smallest`.
        repaired: The corrupt logs that can be rewritten.
        open_logs: The logs that still receive entries.
        corrupt: The reason for each corrupt log.
    """

    closed: ClosedLogs = field(default_factory=ClosedLogs)
    ranked: Sequence[Candidate] = ()
    repaired: Mapping[int, LogUsage] = field(default_factory=dict)
    open_logs: Sequence[LogUsage] = ()
    corrupt: Mapping[int, str] = field(default_factory=dict)
    moved_bytes: int = 0
    retained_bytes: int = 0
    smallest: Sequence[Candidate] = ()

    @property
    def garbage_bytes(self) -> int:
        in_open_logs = sum(usage.garbage_bytes for usage in self.open_logs)
        return self.closed.total_bytes - self.closed.live_bytes + in_open_logs


@dataclass(frozen=True, slots=True)
class Reserves:
    """What one directory can contribute against a shortage of space; see `shortage`.

    Attributes:
        usable_bytes: The free space of its disk.
        garbage_bytes: All its garbage.
        returning_bytes: The garbage that is freed in time.
        freeable_bytes: What each ledger in its grace period can free.
    """

    usable_bytes: int
    garbage_bytes: int
    returning_bytes: int
    freeable_bytes: Counter[int]


def logs_with(
    collector: DirectoryCollector, open_logs: Mapping[int, LedgerBytes], ledger_ids: Set[int]
) -> Iterator[tuple[LogUsage, Mapping[int, int]]]:
    """Yield the usage of the logs of a refreshed directory, with the bytes of these ledgers in each."""
    assert collector.usage is not None
    for log_id, sizes in collector.usage.bytes_by_log(ledger_ids, reads_maps=True):
        yield collector.usage.logs[log_id], sizes
    for log_id, usage in usage_of_open_logs(open_logs, collector.storage).items():
        yield usage, collector.storage.superseded.deduct(log_id, open_logs[log_id].select(ledger_ids))


def take_survey(
    collector: DirectoryCollector, open_logs: Mapping[int, LedgerBytes], moved: Set[int], target_bytes: int
) -> Survey:
    """Survey a refreshed directory. `target_bytes` is passed to `ranking.rank`. Raises OSError."""
    usage, storage = collector.usage, collector.storage
    assert usage is not None

    def bytes_of(ledger_ids: Set[int]) -> int:
        if not ledger_ids:
            return 0
        in_open_logs = (
            storage.superseded.deduct(i, each.select(ledger_ids)) for i, each in open_logs.items()
        )
        return usage.bytes_of(ledger_ids) + sum(sum(sizes.values()) for sizes in in_open_logs)

    compactable = collector.compactable_logs()
    return Survey(
        ClosedLogs.of(usage.logs.values()),
        ranking.rank(compactable, target_bytes),
        collector.repaired_logs(),
        [*usage_of_open_logs(open_logs, storage).values()],
        dict(usage.damaged),
        moved_bytes=bytes_of({ledger_id for ledger_id in moved if ledger_id in storage.ledgers}),
        retained_bytes=bytes_of(set(storage.retained)),
        smallest=ranking.smallest(compactable),
    )


def usage_of_open_logs(
    open_logs: Mapping[int, LedgerBytes], storage: DirectoryStorage
) -> dict[int, LogUsage]:
    usages = {}
    for log_id, sizes in open_logs.items():
        stored_bytes = sum(size for ledger_id, size in sizes.items() if storage.is_stored(ledger_id))
        affected = sizes.select([*filter(storage.is_stored, storage.superseded.ledgers_of(log_id))])
        usages[log_id] = LogUsage.of(
            sizes.total, stored_bytes, min(stored_bytes, storage.superseded.among(log_id, affected))
        )
    return usages
