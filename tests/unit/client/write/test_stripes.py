"""The batch loops of a writer, compared with its general path and with a model, for every quorum shape."""

import random
from collections import Counter, defaultdict
from collections.abc import Callable
from itertools import combinations_with_replacement
from typing import Any

import pytest

from bkctl.client.write.batcher import Route
from bkctl.errors import WriteError
from bkctl.formats.entry import Digester
from bkctl.formats.request_v2 import AddResponse
from bkctl.quorum.actions import Action, ChooseReplacements, SendAdds, WriteMetadata
from bkctl.quorum.add_pipeline import ACCEPTING_ADDS, WriterState
from bkctl.quorum.adds import LedgerAdds
from bkctl.quorum.pending import entries_in
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.runtime.histogram import Histogram
from bkctl.types import BookieId, DigestType, EntryId, LedgerId, LedgerMetadata, Segment, Versioned

BOOKIES = tuple(map(BookieId, "abcdefghi"))
B, C = BOOKIES[1:3]
DIGESTER = Digester(DigestType.CRC32C, b"")
ERROR = WriteError("failed")
SHAPES = list(combinations_with_replacement(range(7, 0, -1), 3))


def _writer(size: int, write_quorum: int, ack_quorum: int) -> LedgerAdds:
    metadata = LedgerMetadata(size, write_quorum, ack_quorum, (Segment(EntryId(0), BOOKIES[:size]),))
    return LedgerAdds(LedgerId(5), Versioned(metadata, 0), DIGESTER)


def _facts(writer: LedgerAdds) -> tuple[object, ...]:
    return (
        writer.state, writer.metadata, writer.last_acked, writer.last_add_confirmed, writer.length,
        writer.pending_entries, writer.pending_bytes, writer.admitted, writer.pending.stored_below,
    )  # fmt: skip


class _History:
    """Gives the same random events to two writers. Only `batched` uses the loops."""

    def __init__(self, loops: Any, shape: tuple[int, ...], seed: int, seen: Counter[str]) -> None:
        self.loops, self.seen, self.rng = loops, seen, random.Random(f"{shape} {seed}")
        self.general, self.batched = _writer(*shape), _writer(*shape)
        self.batched.watched = True
        self.schedule = RoundRobinSchedule(*shape)
        self.in_flight: dict[BookieId, list[int]] = defaultdict(list)
        self.stored: set[tuple[BookieId, int]] = set()
        self.waiting: Action | None = None

    def step(self, event: Callable[[], None] | None) -> None:
        """Run this event, or a random one, and check both writers."""
        before = self.batched.last_acked
        if event is None:
            [event] = self.rng.choices([self.add, self.respond, self.change, self.fail], [10, 30, 10, 1])
        event()
        assert _facts(self.batched) == _facts(self.general)
        for entry_id in range(before + 1, self.batched.last_acked + 1):
            write_set = [self.batched.ensemble[i] for i in self.schedule.write_set(EntryId(entry_id))]
            assert sum((b, entry_id) in self.stored for b in write_set) >= self.schedule.ack_quorum_size

    def add(self) -> None:
        payloads = [self.rng.randbytes(self.rng.randrange(9)) for _ in range(self.rng.choice([1, 2, 16]))]
        meter = self.loops.Meter(Histogram())
        appends, blocks = self.loops.AppendQueue(None, self.batched.fast_path, DIGESTER, [], (), meter), {}
        ensemble, count = self.batched.ensemble, self.schedule.stripe_count
        appends.routes = tuple(Route(frozenset(ensemble[i::count]), ()) for i in range(count))
        appends.payloads.extend(payloads)
        _, actions = self.general.add(payloads)
        if self.loops.pack_batch([appends], blocks):
            assert self.batched.add(payloads)[1] == actions
        else:
            sent = {bookie_id: block[2] for group, block in blocks.items() for bookie_id in group}
            assert sent == {send.bookie_id: [send.frames] for send in actions}
            self.seen["packed"] += 1
        self._execute(actions)

    def respond(self) -> None:
        if busy := [bookie_id for bookie_id, ids in self.in_flight.items() if ids]:
            bookie_id = self.rng.choice(busy)
            ids, count = self.in_flight[bookie_id], self.rng.choice([1, 5, 100])
            if self.rng.random() < 0.1:
                ids.append(ids.pop(self.rng.randrange(len(ids))))
            self._deliver(bookie_id, ids[:count])
            if self.rng.random() < 0.95:  # otherwise they arrive again
                del ids[:count]

    def _deliver(self, bookie_id: BookieId, entry_ids: list[int]) -> None:
        for entry_id in entry_ids:
            self.stored.add((bookie_id, entry_id))
            self.general.stored(bookie_id, entry_id, entry_id)
        runs, _ = self.loops.stored_runs(b"".join(AddResponse(0, 5, at).encode() for at in entry_ids), 0)
        acked, rest = self.loops.note_stored({5: self.batched.fast_path}, bookie_id, runs)
        if acked:
            assert acked[-1] == (5, self.batched.last_acked)
            self.seen["acknowledged"] += 1
        for _, first, last in rest:
            if self.batched.stored_next(bookie_id, first, last) is None:
                self.batched.stored(bookie_id, first, last)

    def fail(self) -> None:
        """Reject an add or time out. The bookie's other responses still arrive."""
        bookie_id = self.rng.choice(self.general.ensemble)
        if (ids := self.in_flight[bookie_id]) and self.rng.random() < 0.5:
            self._both("failed", bookie_id, ids.pop(self.rng.randrange(len(ids))), ERROR)
        else:
            self._both("bookie_failed", bookie_id, ERROR)

    def change(self) -> None:
        """Advance an ensemble change, in which a former member may return at another position."""
        action, self.waiting = self.waiting, None
        if isinstance(action, ChooseReplacements):
            spares = [b for b in BOOKIES if b not in action.exclude and self.rng.random() < 0.7]
            self._both("replacements_chosen", dict(zip(action.failed, spares, strict=False)))
        elif isinstance(action, WriteMetadata):
            self._both("metadata_written", action.version + 1)
            self.seen["changed"] += 1
        else:
            self._both("retry", BOOKIES)

    def _both(self, event: str, *arguments: object) -> None:
        actions = getattr(self.general, event)(*arguments)
        assert repr(getattr(self.batched, event)(*arguments)) == repr(actions)
        self._execute(actions)

    def _execute(self, actions: list[Action]) -> None:
        for action in actions:
            if isinstance(action, SendAdds):
                self.in_flight[action.bookie_id] += [entry_id for entry_id, _ in entries_in(action.frames)]
            elif isinstance(action, ChooseReplacements | WriteMetadata):
                self.waiting = action

    def finish(self) -> None:
        """Check that every add completes once the failures have ended."""
        self.add()  # this replaces the bookies that no add has needed since they failed
        while self.batched.state is WriterState.CHANGING:
            self.change()
        for bookie_id, entry_ids in self.in_flight.items():
            self._deliver(bookie_id, entry_ids)
        assert (self.batched.pending_entries, self.batched.pending_bytes) == (0, 0)


@pytest.mark.slow
@pytest.mark.parametrize("shape", SHAPES, ids=lambda shape: "/".join(map(str, shape)))
def test_the_loops_agree_with_the_general_path_and_wait_for_the_ack_quorum(
    loops: Any, shape: tuple[int, ...]
) -> None:
    seen = Counter[str]()
    for seed in range(3):
        history = _History(loops, shape, seed, seen)
        for number in range(120):
            history.step(history.fail if number == 60 else None)
            if history.general.state not in ACCEPTING_ADDS:
                break
        else:
            history.finish()
    assert seen.keys() == {"packed", "acknowledged", "changed"}


def _degraded_writer() -> LedgerAdds:
    """Return a writer that needs the general path. The stripe of B is 0, 1, 3, 4, 6, 7 and so on."""
    writer = _writer(3, 2, 2)
    writer.add([b""] * 20)
    writer.bookie_failed(C, ERROR)
    return writer


@pytest.mark.parametrize(
    ("runs", "joined"),
    [
        ([(5, 0, 1), (5, 3, 4), (5, 6, 6)], [(5, 0, 6)]),
        ([(5, 0, 0), (5, 3, 4), (5, 6, 7)], [(5, 0, 0), (5, 3, 7)]),
        ([(5, 0, 1), (5, 4, 4)], None),
        ([(5, 0, 1), (5, 6, 7)], None),
        ([(5, 0, 1), (6, 3, 4), (6, 6, 7)], None),
        ([(5, -3, -2), (5, 0, 1)], None),
        ([(5, 2**63 - 1, 2**63 - 1), (5, 1 - 2**63, 1 - 2**63)], None),
    ],
)
def test_runs_are_joined_only_across_the_entries_of_other_bookies(loops: Any, runs: Any, joined: Any) -> None:
    assert loops.note_stored({5: _degraded_writer().fast_path}, B, runs) == ([], joined or runs)


def test_runs_below_the_watermark_are_not_joined(loops: Any) -> None:
    """The bookie may have had another position then, and a joined run would hide a missing replica."""
    writer, runs = _degraded_writer(), [(5, 0, 1), (5, 3, 4)]
    writer.stored(B, 0, 4)
    assert loops.note_stored({5: writer.fast_path}, B, runs) == ([], runs)
