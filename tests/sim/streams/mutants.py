"""Known defects of streams, reintroduced on purpose. Each must break an invariant."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Any, NamedTuple
from unittest.mock import patch

from bkctl.metadata.api import ANY_VERSION, Op, SetOp
from bkctl.runtime import timestamps
from bkctl.streams import recovery, retention
from bkctl.streams.reader_state import ReaderState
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


@contextmanager
def _no_versions() -> Iterator[None]:
    commit = StreamStore.commit

    async def blind(self: StreamStore, name: str, change: Any) -> Any:
        ops: list[Op] = [
            op._replace(version=ANY_VERSION) if isinstance(op, SetOp) else op for op in change[0]
        ]
        return await commit(self, name, (ops, change[1]))

    with patch.object(StreamStore, "commit", blind):
        yield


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
