"""Known defects of streams, reintroduced on purpose. Each must break an invariant."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Any, NamedTuple
from unittest.mock import patch

from bkctl.errors import LedgerFencedError
from bkctl.metadata.api import ANY_VERSION, Op, SetOp
from bkctl.runtime import timestamps
from bkctl.streams import continuation, outage, recovery, retention
from bkctl.streams.reader_state import ReaderState
from bkctl.streams.recovery import StreamLedgers
from bkctl.streams.store import StreamStore
from bkctl.streams.writer_state import WriterState
from tests.sim.mutant import edited
from tests.sim.streams.ledgers import SimClient
from tests.sim.streams.simulation import run


class Mutant(NamedTuple):
    """A known defect, which the simulator must detect within `seeds_max` seeds."""

    name: str
    defect: str
    patch: Callable[[], AbstractContextManager[Any]]
    seeds_max: int


def _no_versions() -> AbstractContextManager[Any]:
    commit = StreamStore.commit

    async def blind(self: StreamStore, name: str, change: Any, *, unsure: bool = False) -> Any:
        ops: list[Op] = [
            op._replace(version=ANY_VERSION) if isinstance(op, SetOp) else op for op in change[0]
        ]
        return await commit(self, name, (ops, change[1]), unsure=unsure)

    return patch.object(StreamStore, "commit", blind)


@contextmanager
def _rolls_at_once() -> Iterator[None]:
    with (
        edited(WriterState, "next", ("NextAction.WAIT if self._sent else ", "")),
        edited(WriterState, "rolled", ("assert not self._sent", "pass")),
    ):
        yield


def _forgets_records() -> AbstractContextManager[Any]:
    async def nothing(*_arguments: Any) -> None: ...

    return patch.object(recovery, "last_record", nothing)


def _recovers(before: str, after: str) -> Callable[[], AbstractContextManager[Any]]:
    return partial(edited, WriterState, "recovered", (before, after))


def _fence_is_final() -> AbstractContextManager[Any]:
    def is_transient(error: BaseException) -> bool:
        return outage.is_transient(error) and not isinstance(error, LedgerFencedError)

    return patch.object(continuation, "is_transient", is_transient)


def _judged_by(choose):
    """Return a patch with which retention uses only the chosen ones of the two ages."""

    def is_older(limit_ms, *ages_ms):
        return timestamps.is_older(limit_ms, *choose(*ages_ms))

    return lambda: patch.object(retention, "is_older", is_older)


MUTANTS = [
    Mutant(
        "L01",
        "a new writer reads the old one's ledger without fencing it",
        lambda: patch.object(SimClient, "open_ledger", SimClient.open_ledger_no_recovery),
        30,
    ),
    Mutant("L02", "a segment rolls before all its records are stored", _rolls_at_once, 30),
    Mutant(
        "L03",
        "a reader knows a segment by its number alone",
        partial(edited, ReaderState, "listed", ("segment.ledger_id != last.ledger_id", "False")),
        100,
    ),
    Mutant("L04", "a segment that was left open is treated as empty", _forgets_records, 30),
    Mutant(
        "L05",
        "a reader that resumes within an entry reads it from its start",
        partial(edited, ReaderState, "entry", ("next_slot > 0", "False")),
        100,
    ),
    Mutant("L06", "transactions ignore versions", _no_versions, 100),
    Mutant("L07", "retention trusts the clients' clocks", _judged_by(lambda client, _store: [client]), 100),
    Mutant("L08", "retention trusts the store's clock", _judged_by(lambda _client, store: [store]), 100),
    Mutant(
        "L09",
        "retention waits for a completion time in the future",
        lambda: patch.object(retention, "is_older", lambda limit_ms, *ages_ms: min(ages_ms) > limit_ms),
        100,
    ),
    Mutant(
        "L10",
        "a continuing writer repeats the last recovered entry",
        _recovers("<= last_entry_id", "< last_entry_id"),
        400,
    ),
    Mutant(
        "L11",
        "a continuing writer acknowledges a lost entry",
        _recovers("<= last_entry_id", "<= last_entry_id + 1"),
        400,
    ),
    Mutant(
        "L12",
        "newer records overtake the repeated ones",
        _recovers("payloads + self.buffer.payloads", "self.buffer.payloads + payloads"),
        400,
    ),
    Mutant(
        "L13",
        "repeated records get other transaction ids",
        _recovers("txids + self.buffer.txids", "self.buffer.txids + txids"),
        400,
    ),
    Mutant(
        "L14", "a record set is repeated as a plain record", _recovers("sets | self._sets", "self._sets"), 400
    ),
    Mutant(
        "L15",
        "a control record takes no entry id",
        partial(edited, WriterState, "control_entry", ("self._next_entry_id += 1", "pass")),
        400,
    ),
    Mutant(
        "L16",
        "a continuing writer takes the stream back from its successor",
        lambda: patch.object(StreamLedgers, "recover_own", StreamLedgers.take_over),
        400,
    ),
    Mutant(
        "L17",
        "a repeated transaction mistakes its first attempt for a takeover",
        partial(edited, StreamLedgers, "_commit", ("unsure=True", "unsure=False")),
        400,
    ),
    Mutant("L18", "every fence counts as a takeover", _fence_is_final, 400),
]


def seeds_needed(mutant: Mutant) -> int | None:
    """Return how many seeds it takes to detect the mutant, or None if `seeds_max` is not enough."""
    with mutant.patch():
        for seed in range(mutant.seeds_max):
            try:
                run(seed)
            except AssertionError:
                return seed + 1
    return None
