"""Subclasses of the client's state machines that report every transition to the simulator.

Their behaviour is unchanged. The simulator counts the cells of the state tables, and may inject a fault after
a transition.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any, NamedTuple
from unittest.mock import patch

from bkctl import native
from bkctl.autorecovery.worker import replication_worker, space_budget
from bkctl.client import bookkeeper, reader, recovery, writer
from bkctl.client.read import dispatcher, ranges
from bkctl.client.read.direct import DirectRead, DirectReader
from bkctl.client.recovery import RecoveryRun
from bkctl.client.transport import channel
from bkctl.client.write import batcher
from bkctl.client.writer import LedgerWriter
from bkctl.client.writer_adv import LedgerWriterAdv
from bkctl.errors import BookKeeperError
from bkctl.quorum.adds import LedgerAdds
from bkctl.quorum.lac import NEGATIVE, Coverage, LacCoverage
from bkctl.quorum.reads import Entry, Groups, SegmentRead, changed_ensemble
from bkctl.quorum.recovery import LedgerRecovery
from bkctl.types import INVALID_ENTRY_ID, BookieId, BookieIndex, EntryId
from tests.sim.event_loop import SimLoop
from tests.sim.second_writer import JavaRecovery
from tests.sim.world import World


def _loop() -> SimLoop:
    loop = asyncio.get_running_loop()
    assert isinstance(loop, SimLoop)
    return loop


def _cover(cell: str) -> None:
    _loop().world.covered[f"cell {cell}"] += 1


class _Stepping:
    """A mixin that reports each transition to the loop's `stepped`, after its actions have run."""

    def _machine_now(self) -> Any:
        raise NotImplementedError

    def _perform(self, step: Callable[..., list[Any]], *arguments: Any) -> None:
        machine = self._machine_now()
        state, taken = machine.state, []

        def noted(*arguments: Any) -> list[Any]:
            actions = step(*arguments)
            taken.append(actions)
            return actions

        super()._perform(noted, *arguments)  # type: ignore[misc]
        if taken:
            if isinstance(step, partial):
                step, arguments = step.func, step.args
            _loop().stepped(machine, state, step.__name__, arguments, taken[0])


class _WatchedAdds(LedgerAdds):
    """Takes the fast path in half of the seeds, and its C form in half of those."""

    def add_next(self, payloads: list[bytes]) -> list[bytes] | None:
        return super().add_next(payloads) if takes_fast_path(_loop().world) else None

    def stored_next(self, bookie_id: BookieId, first_entry_id: int, last_entry_id: int) -> EntryId | None:
        if not takes_fast_path(_loop().world):
            return None
        state = self.state
        in_c = native.compiled is not None and _loop().world.seed % 4 == 0
        if in_c and self.ordinary:
            stored, rest = native.compiled.note_stored(
                {0: self.fast_path}, bookie_id, [(0, first_entry_id, last_entry_id)]
            )
            acked = None if rest else EntryId(stored[0][1] if stored else INVALID_ENTRY_ID)
        else:
            acked = super().stored_next(bookie_id, first_entry_id, last_entry_id)
        if acked is not None:
            _loop().stepped(self, state, "stored", (bookie_id, first_entry_id, last_entry_id), [])
        return acked


def takes_fast_path(world: World) -> bool:
    return world.seed % 2 == 0


class WatchedWriter(_Stepping, LedgerWriter):
    def _machine_now(self) -> Any:
        return self._adds


class WatchedWriterAdv(_Stepping, LedgerWriterAdv):
    def _machine_now(self) -> Any:
        return self._adds


class Parties(NamedTuple):
    """The implementations in one recovery."""

    java_client: bool = False
    apache_bookies: bool = False


PARTIES = ContextVar("parties", default=Parties())  # noqa: B039  # a tuple is immutable


def _recovery_machine(*arguments: Any, **named: Any) -> LedgerRecovery:
    return (JavaRecovery if PARTIES.get().java_client else LedgerRecovery)(*arguments, **named)


class _WatchedRecovery(_Stepping, RecoveryRun):
    def _machine_now(self) -> Any:
        return self._machine

    async def _are_immutable(self, _metadata: Any) -> bool:
        """The simulated bookies have no identities that would show this."""
        return not PARTIES.get().apache_bookies


class _WatchedRead(SegmentRead):
    def record_response(
        self, index: BookieIndex, entry_ids: Sequence[EntryId], responses: Sequence[bytes | BookKeeperError]
    ) -> Groups:
        for response in responses:
            if isinstance(response, BookKeeperError):
                _cover("read reply, " + ("negative" if isinstance(response, NEGATIVE) else "unknown"))
        mismatches = len(self.digest_mismatches)
        groups = super().record_response(index, entry_ids, responses)
        if len(self.digest_mismatches) > mismatches:
            _cover("read reply, bad digest")
        if groups:
            _cover("read next replica asked")
        if self.done:
            _cover("read no replica left, failed" if self.error is not None else "read reply, verified")
        return groups

    def speculate(self, *delayed: int) -> Groups:
        groups = super().speculate(*delayed)
        _cover("read SpecTimer, " + ("next asked" if groups else "no replica left"))
        return groups


class _WatchedLoneReads(DirectReader):
    def settle(self, lone: DirectRead, entry: Entry) -> None:
        _cover("read reply, verified")
        _loop().world.covered["entries read alone"] += 1
        super().settle(lone, entry)


class _WatchedCoverage(LacCoverage):
    def record_response(self, index: BookieIndex, lac: EntryId) -> Coverage:
        _cover("LAC read OK")
        return self._record(super().record_response(index, lac))

    def failed(self, index: BookieIndex, error: BookKeeperError) -> Coverage:
        if isinstance(error, NEGATIVE):
            _cover("LAC read negative")
            return super().failed(index, error)
        _cover("LAC read unknown")
        return self._record(super().failed(index, error))

    def _record(self, state: Coverage) -> Coverage:
        if state is not Coverage.PENDING:
            _cover("LAC read covered" if state is Coverage.COVERED else "LAC read all in, not covered")
        return state


def _watched_moved(*arguments: Any) -> tuple[BookieId, ...] | None:
    found = changed_ensemble(*arguments)
    _loop().world.covered["reader follows its entries"] += found is not None
    return found


class _SeededRandom:
    """A seeded replacement for the workers' `random` module."""

    @staticmethod
    def shuffle(items: list[Any]) -> None:
        if len(items) > 1:
            _loop().world.stream(f"worker {_loop().time()}").shuffle(items)

    @staticmethod
    def random() -> float:
        return _loop().world.stream(f"claim {_loop().time()}").random()


_WATCHED = (
    (replication_worker, "random", _SeededRandom),
    (space_budget, "random", _SeededRandom),
    (writer, "LedgerAdds", _WatchedAdds),
    (bookkeeper, "RecoveryRun", _WatchedRecovery),
    (recovery, "LedgerRecovery", _recovery_machine),
    (
        channel,
        "note_stored",
        native.python_implementations["note_stored"],
    ),  # it calls `stored_next`, which may continue in C
    (ranges, "SegmentRead", _WatchedRead),
    (dispatcher, "DirectReader", _WatchedLoneReads),
    (reader, "LacCoverage", _WatchedCoverage),
    (reader, "changed_ensemble", _watched_moved),
)
# These must be replaced together, because their C forms bypass `_WatchedAdds`.
_APPENDS = [(writer, "AppendQueue"), (batcher, "pack_batch"), (channel, "settle_appends")]


@contextmanager
def watched(world: World) -> Iterator[None]:
    """Instrument the state machines that a client creates internally."""
    patches = [patch.object(*which) for which in _WATCHED]
    if not (takes_fast_path(world) and world.seed % 4 == 0):
        patches += [
            patch.object(owner, name, native.python_implementations[name]) for owner, name in _APPENDS
        ]
    for each in patches:
        each.start()
    try:
        yield
    finally:
        for each in patches:
            each.stop()
