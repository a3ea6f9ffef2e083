"""Summarizes the entry logs of one directory on its GC thread, so that the event loop can plan with them."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, field, replace
from itertools import chain

from bkctl.server.gc.removals import LedgerIds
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
        punchable: Those in which holes are worth trying, ranked by their plain live share.
        smallest: Those that may be merged, with or without garbage; see `ranking.smallest`.
        repaired: The corrupt logs that can be rewritten.
        open_logs: The logs that still receive entries.
        corrupt: The reason for each corrupt log.
        deleted_log_bytes: The logs whose only live entries belong to ledgers in their grace period.
        after_deletions: The other logs as they would be without these ledgers, or None if there are none.
    """

    closed: ClosedLogs = field(default_factory=ClosedLogs)
    ranked: Sequence[Candidate] = ()
    repaired: Mapping[int, LogUsage] = field(default_factory=dict)
    open_logs: Sequence[LogUsage] = ()
    corrupt: Mapping[int, str] = field(default_factory=dict)
    moved_bytes: int = 0
    retained_bytes: int = 0
    smallest: Sequence[Candidate] = ()
    deleted_log_bytes: int = 0
    after_deletions: "Survey | None" = None
    punchable: Sequence[Candidate] = ()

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
) -> Iterator[tuple[LogUsage, Mapping[int, int], bool]]:
    """Yield each log's usage, the bytes of these ledgers in it, and whether holes may free them."""
    assert collector.usage is not None
    for log_id, sizes in collector.usage.bytes_by_log(ledger_ids, reads_maps=True):
        usage = collector.usage.logs[log_id]
        after = replace(usage, live_bytes=usage.live_bytes - sum(sizes.values()))
        yield usage, sizes, collector.may_punch(log_id, after)
    for log_id, usage in usage_of_open_logs(open_logs, collector.storage).items():
        yield usage, collector.storage.superseded.deduct(log_id, open_logs[log_id].select(ledger_ids)), False


def take_survey(
    collector: DirectoryCollector,
    open_logs: Mapping[int, LedgerBytes],
    moved: Set[int],
    deleted: LedgerIds,
    target_bytes: int,
) -> Survey:
    """Survey a refreshed directory. `target_bytes` is passed to `ranking.rank`. Raises OSError."""
    usage, storage = collector.usage, collector.storage
    assert usage is not None

    def bytes_by_log(ledger_ids: Iterable[int]) -> dict[int, int]:
        if not (stored := {ledger_id for ledger_id in ledger_ids if storage.is_stored(ledger_id)}):
            return {}
        in_open_logs = (
            (i, storage.superseded.deduct(i, each.select(stored))) for i, each in open_logs.items()
        )
        return {i: sum(sizes.values()) for i, sizes in chain(usage.bytes_by_log(stored), in_open_logs)}

    compactable, open_usages = collector.compactable_logs(), usage_of_open_logs(open_logs, storage)
    survey = Survey(
        ClosedLogs.of(usage.logs.values()),
        ranking.rank(compactable, target_bytes),
        collector.repaired_logs(),
        [*open_usages.values()],
        dict(usage.damaged),
        moved_bytes=sum(bytes_by_log(each for each in moved if each in storage.ledgers).values()),
        retained_bytes=sum(bytes_by_log(set(storage.retained)).values()),
        smallest=ranking.smallest(compactable),
        punchable=ranking.rank({i: each for i, each in compactable.items() if collector.may_punch(i, each)}),
    )
    if not (deleted_bytes := bytes_by_log(deleted.tolist())):
        return survey
    left = {
        log_id: replace(each, live_bytes=max(0, each.live_bytes - deleted_bytes.get(log_id, 0)))
        for log_id, each in (compactable | open_usages).items()
    }
    dead_bytes = sum(left.pop(log_id).total_bytes for log_id in [*left] if not left[log_id].live_bytes)
    still_open = [left.pop(log_id) for log_id in open_usages if log_id in left]
    after = Survey(ranked=ranking.rank(left, target_bytes), open_logs=still_open)
    return replace(survey, deleted_log_bytes=dead_bytes, after_deletions=after)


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
