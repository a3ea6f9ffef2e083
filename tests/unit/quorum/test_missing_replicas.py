"""The replicas that a writer records as missing, compared with what its bookies hold."""

from itertools import pairwise
from random import Random

import pytest

from bkctl.errors import BookieHandleNotAvailableError, WriteError
from bkctl.formats.entry import Digester
from bkctl.quorum import missing_replicas
from bkctl.quorum.actions import Action, ChooseReplacements, SendAdds, WriteMetadata
from bkctl.quorum.add_pipeline import WriterState
from bkctl.quorum.adds import LedgerAdds
from bkctl.quorum.missing_replicas import MissingReplicas
from bkctl.quorum.pending import entries_in
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import (
    BookieId,
    DigestType,
    EntryId,
    LedgerId,
    LedgerMetadata,
    Segment,
    Versioned,
)

A, B, C, D = (BookieId(name) for name in "abcd")
DIGESTER = Digester(DigestType.CRC32, b"")
SIZES = [(3, 3, 2), (5, 5, 3), (5, 3, 2), (4, 2, 1)]


def _metadata(
    *segments: tuple[int, tuple[BookieId, ...]],
    write_quorum: int = 3,
    version: int = 0,
    last: int | None = None,
) -> Versioned[LedgerMetadata]:
    parts = tuple(Segment(EntryId(first), ensemble) for first, ensemble in segments)
    metadata = LedgerMetadata(len(parts[0].ensemble), write_quorum, 1, parts)
    return Versioned(metadata if last is None else metadata.with_closed(EntryId(last), 0), version)


def _owed(owed: MissingReplicas, bookie_id: BookieId, count: int = 3) -> list[int]:
    """What would be sent, batch by batch."""
    ids: list[int] = []
    while missing := owed.missing(bookie_id, ids[-1] + 1 if ids else 0, count):
        assert missing.ensemble[missing.bookie_index] == bookie_id
        ids += missing.entry_ids
    return ids


# -- the account by itself -----------------------------------------------------------------------


@pytest.mark.parametrize("write_quorum", [3, 2, 1])
def test_the_ranges_of_missing_replicas_agree_with_a_set_after_random_changes(write_quorum: int) -> None:
    schedule = RoundRobinSchedule(3, write_quorum, 1)
    mine = {entry_id for entry_id in range(30) if 1 in schedule.write_set(EntryId(entry_id))}
    for seed in range(100):
        draw, owed, model = Random(seed), MissingReplicas(), set[int]()
        owed.update_metadata(_metadata((0, (A, B, C)), write_quorum=write_quorum))
        for _ in range(draw.randrange(8)):
            first, end = sorted((draw.randrange(30), draw.randrange(30)))
            if draw.random() < 0.5:
                owed.stored(B, first, end)
                model -= set(range(first, end + 1))
            else:
                owed.add(B, first, end)
                model |= set(range(first, end)) & mine
            assert all(before[1] < after[0] for before, after in pairwise(owed.by_bookie.get(B, []))), seed
        assert _owed(owed, B) == sorted(model), seed
        assert bool(owed.by_bookie) == bool(model), seed


def test_only_entries_that_the_metadata_assigns_to_a_bookie_count_as_missing() -> None:
    owed = MissingReplicas()
    for bookie_id in (A, D):
        owed.add(bookie_id, 0, 40)
    owed.update_metadata(_metadata((0, (A, B, C)), (10, (D, B, C)), (20, (B, A, C)), version=2, last=29))
    assert _owed(owed, A) == [*range(10), *range(20, 30)]
    assert _owed(owed, D) == [*range(10, 20)]


@pytest.mark.parametrize(("last", "lacks"), [(-1, [0, 1, 2, 3, 6]), (1, [2, 3, 6]), (9, [6])])
def test_a_bookie_that_responds_afterwards_misses_only_entries_after_its_last_one(
    last: int, lacks: list[int]
) -> None:
    """Entry 6 was rewritten: its own copies of that do not count."""
    owed = MissingReplicas()
    owed.update_metadata(_metadata((0, (A, B, C)), last=6))
    owed.add(A, 0, 4)
    owed.add(A, 6, 7)
    owed.last_entry_unknown[A] = EntryId(3)
    owed.set_last_entry(A, last)
    assert _owed(owed, A) == lacks
    assert not owed.last_entry_unknown


def test_older_metadata_is_ignored() -> None:
    """A server of the metadata store may lag behind the writer."""
    owed = MissingReplicas()
    owed.add(D, 10, 12)
    owed.update_metadata(_metadata((0, (A, B, C)), (10, (A, B, D)), version=1))
    owed.update_metadata(_metadata((0, (A, B, C)), version=0))
    assert _owed(owed, D) == [10, 11]


def test_ranges_beyond_the_limit_are_merged_without_dropping_an_entry(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(missing_replicas, "RANGES_MAX", 3)
    owed = MissingReplicas()
    owed.update_metadata(_metadata((0, (A, B, C))))
    for first in (0, 10, 15, 30, 50):
        owed.add(A, first, first + 1)
    assert owed.by_bookie[A] == [(0, 16), (30, 31), (50, 51)]


# -- a writer's account --------------------------------------------------------------------------


class _World:
    """A writer among bookies that answer, refuse, are late or lose their connection; `draw` decides."""

    def __init__(self, draw: Random, sizes: tuple[int, int, int], *, spares: int, delay: bool) -> None:
        self.draw = draw
        names = [BookieId(f"b{n}") for n in range(sizes[0] + spares)]
        metadata = LedgerMetadata(*sizes, (Segment(EntryId(0), tuple(names[: sizes[0]])),))
        self.store = Versioned(metadata, 0)
        self.writer = LedgerAdds(LedgerId(1), self.store, DIGESTER, delay_ensemble_change=delay)
        self.held: dict[BookieId, set[int]] = {name: set() for name in names}
        self.sent: dict[BookieId, list[int]] = {name: [] for name in names}
        self.slow: list[ChooseReplacements | WriteMetadata] = []

    def do(self, actions: list[Action]) -> None:
        for action in actions:
            if isinstance(action, SendAdds):
                self.sent[action.bookie_id] += [entry_id for entry_id, _ in entries_in(action.frames)]
            elif isinstance(action, ChooseReplacements | WriteMetadata):
                self.slow.append(action)

    def finish_slow(self) -> None:
        if not self.slow:
            return
        action = self.slow.pop(0)
        if isinstance(action, WriteMetadata):
            self.store = Versioned(action.metadata, action.version + 1)
            if self.draw.random() < 0.3:  # the reply is lost
                self.do(self.writer.metadata_conflict(self.store))
            else:
                self.do(self.writer.metadata_written(self.store.version))
            return
        spare = [b for b in self.held if b not in action.exclude]
        chosen = dict(zip(action.failed, spare, strict=False)) if self.draw.random() < 0.7 else {}
        self.do(self.writer.replacements_chosen(chosen))

    def answer(self, bookie_id: BookieId) -> None:
        """The bookie stores the next entries that were sent to it, or refuses the first."""
        count = self.draw.randint(1, 4)
        ids, self.sent[bookie_id] = self.sent[bookie_id][:count], self.sent[bookie_id][count:]
        if ids and self.draw.random() < 0.05:
            self.do(self.writer.failed(bookie_id, ids.pop(0), WriteError("refused")))
        self.held[bookie_id].update(ids)
        for entry_id in ids:
            self.do(self.writer.stored(bookie_id, entry_id, entry_id))

    def lose(self, bookie_id: BookieId) -> None:
        """Late answers may still come; with the connection all are lost, but not what they were about."""
        if self.draw.random() < 0.5:
            stored = self.draw.randint(0, len(self.sent[bookie_id]))
            self.held[bookie_id].update(self.sent[bookie_id][:stored])
            self.sent[bookie_id].clear()
        self.do(self.writer.bookie_failed(bookie_id, BookieHandleNotAvailableError("lost")))

    def step(self) -> None:
        bookie_id = self.draw.choice([*self.held])
        what = self.draw.random()
        if what < 0.2 and self.writer.state in (WriterState.OPEN, WriterState.CHANGING):
            self.do(self.writer.add([b""] * self.draw.randint(1, 3))[1])
        elif what < 0.75:
            self.answer(bookie_id)
        elif what < 0.8:
            self.lose(bookie_id)
        elif what < 0.85:
            self.do(self.writer.retry([b for b in self.held if self.draw.random() < 0.6]))
        else:
            self.finish_slow()

    def lacking(self) -> set[tuple[BookieId, int]]:
        """Copies that the metadata promises, up to the last confirmed entry, and that nobody has."""
        schedule, last = RoundRobinSchedule.of(self.store.value), self.writer.last_add_confirmed
        copies = (
            (self.store.value.segment_at(EntryId(entry_id)).ensemble[index], entry_id)
            for entry_id in range(last + 1)
            for index in schedule.write_set(EntryId(entry_id))
        )
        return {
            (bookie_id, entry_id) for bookie_id, entry_id in copies if entry_id not in self.held[bookie_id]
        }


@pytest.mark.slow
@pytest.mark.parametrize("delay", [False, True])
@pytest.mark.parametrize("sizes", SIZES)
def test_a_closed_ledger_lacks_only_replicas_that_are_recorded_as_missing(
    sizes: tuple[int, int, int], delay: bool
) -> None:
    lacked = 0
    for seed in range(20):
        world = _World(Random(seed), sizes, spares=seed % 3, delay=delay)
        for _ in range(100):
            world.step()
        world.do(world.writer.close())
        while world.slow:
            world.finish_slow()
        assert world.writer.state is WriterState.CLOSED, seed
        owed = {
            (b, e)
            for b in [*world.writer.missing_replicas.by_bookie]
            for e in _owed(world.writer.missing_replicas, b)
        }
        assert world.lacking() <= owed, seed
        last = world.writer.last_add_confirmed
        assert all(entry_id <= last for _, entry_id in owed), seed
        lacked += len(world.lacking())
    assert lacked  # or nothing was tried


def test_no_replica_is_missing_if_all_bookies_respond() -> None:
    writer = LedgerAdds(LedgerId(1), _metadata((0, (A, B, C))), DIGESTER)
    writer.add([b""] * 10)
    for bookie_id in (A, B, C):  # C answers behind the acknowledgement
        for entry_id in range(10):
            writer.stored(bookie_id, entry_id, entry_id)
            assert not writer.missing_replicas.by_bookie
    writer.close()
    assert not writer.missing_replicas.by_bookie


@pytest.mark.parametrize("kind", ["", "advanced", "delay_ensemble_change"])
def test_replicas_in_flight_on_a_lost_connection_count_as_missing_before_the_next_add(kind: str) -> None:
    writer = LedgerAdds(LedgerId(1), _metadata((0, (A, B, C))), DIGESTER, **{kind: True} if kind else {})
    for entry_id in range(2):
        writer.add([b""], EntryId(entry_id) if kind == "advanced" else None)
    for bookie_id in (A, C):
        writer.stored(bookie_id, 0, 1)
    writer.bookie_failed(B, BookieHandleNotAvailableError("lost"))
    assert {b: _owed(writer.missing_replicas, b) for b in (A, B, C)} == {A: [], B: [0, 1], C: []}


def test_under_deferred_sync_entries_that_a_bookie_lost_between_forces_count_as_missing() -> None:
    """B answers too late for the force, goes down with what it has not synced, and is back for the next."""
    writer = LedgerAdds(LedgerId(1), _metadata((0, (A, B, C))), DIGESTER, deferred_sync=True)
    writer.add([b""] * 2)
    for bookie_id in (A, C):
        writer.stored(bookie_id, 0, 1)
    point = writer.force_point()
    assert point is not None
    writer.stored(B, 0, 1)
    writer.forced(point)
    writer.bookie_failed(B, BookieHandleNotAvailableError("lost"))
    writer.add([b""])
    for bookie_id in (A, B, C):
        writer.stored(bookie_id, 2, 2)
    point = writer.force_point()
    assert point is not None
    writer.forced(point)
    writer.close()
    assert {b: _owed(writer.missing_replicas, b) for b in (A, B, C)} == {A: [], B: [0, 1], C: []}


def test_under_deferred_sync_a_replica_counts_once_a_force_has_followed_its_response() -> None:
    """B answers for entry 1 after the force was asked for, and for entry 2, which is never confirmed."""
    writer = LedgerAdds(LedgerId(1), _metadata((0, (A, B, C))), DIGESTER, deferred_sync=True)
    writer.add([b""] * 3)
    for bookie_id, last in ((A, 1), (C, 1), (B, 0)):
        writer.stored(bookie_id, 0, last)
    point = writer.force_point()
    assert point is not None
    writer.stored(B, 1, 2)
    writer.forced(point)
    writer.bookie_failed(A, BookieHandleNotAvailableError("lost"))
    assert writer.state is WriterState.CLOSING
    assert {b: _owed(writer.missing_replicas, b) for b in (A, B, C)} == {A: [], B: [1], C: []}
