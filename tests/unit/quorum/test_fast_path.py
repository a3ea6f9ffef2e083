"""The fast path of the writer's state machine, compared with `add` and `stored`."""

from collections.abc import Callable
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from bkctl.errors import BookieHandleNotAvailableError
from bkctl.formats.entry import Digester
from bkctl.quorum import add_pipeline
from bkctl.quorum.actions import Acked, Action, ChooseReplacements, SendAdds, WriteMetadata
from bkctl.quorum.add_pipeline import ACCEPTING_ADDS
from bkctl.quorum.adds import LedgerAdds
from bkctl.quorum.responses import note_stored
from bkctl.types import (
    BookieId,
    BookieIndex,
    DigestType,
    EntryId,
    LedgerId,
    LedgerMetadata,
    Segment,
    Versioned,
)

A, B, C, D, E, F = (BookieId(name) for name in "abcdef")
LOST = BookieHandleNotAvailableError("lost")


def _writer(ensemble: tuple[BookieId, ...] = (A, B, C), **options: bool) -> LedgerAdds:
    metadata = LedgerMetadata(len(ensemble), 3, 2, (Segment(EntryId(0), ensemble),))
    return LedgerAdds(LedgerId(5), Versioned(metadata, 0), Digester(DigestType.CRC32, b""), **options)


class _Long:
    """A machine whose caller knows `add` and `stored` only."""

    def __init__(self) -> None:
        self.machine = _writer()

    def add(self, payloads: list[bytes]) -> list[Action]:
        return self.machine.add(payloads)[1]

    def stored(self, bookie_id: BookieId, first: int, last: int) -> list[Action]:
        return self.machine.stored(bookie_id, first, last)

    def facts(self) -> Any:
        m = self.machine
        return (
            m.state, m.metadata, m.last_acked, m.last_add_confirmed, m.length, m.pending_entries,
            m.pending_bytes, m.admitted, m.behind(m.admitted), m.missing_replicas.by_bookie, m.absent,
        )  # fmt: skip


class _Short(_Long):
    """It takes the short path wherever it can; the actions are what `add` and `stored` would have said."""

    def __init__(self, loops: Any) -> None:
        super().__init__()
        self._loops = loops

    def add(self, payloads: list[bytes]) -> list[Action]:
        first = EntryId(self.machine.last_add_pushed + 1)
        with patch.object(add_pipeline, "add_few", self._loops.add_few):
            stripes = self.machine.add_next(payloads)
        if stripes is None:
            return super().add(payloads)
        return [SendAdds(b, first, self.machine.last_add_pushed, *stripes) for b in self.machine.ensemble]

    def stored(self, bookie_id: BookieId, first: int, last: int) -> list[Action]:
        before = self.machine.last_acked
        told, rest = self._loops.note_stored({5: self.machine.fast_path}, bookie_id, [(5, first, last)])
        if not rest:
            return [Acked(EntryId(before + 1), acked) for _, acked in told]
        assert (told, rest) == ([], [(5, first, last)])
        acked = self.machine.stored_next(bookie_id, first, last)
        if acked is None:
            return super().stored(bookie_id, first, last)
        return [Acked(EntryId(before + 1), acked)] if acked >= 0 else []


_answers = st.tuples(st.sampled_from("abcabcd"), st.sampled_from([0, 0, 1]), st.sampled_from([1, 1, 1, 2, 3]))
_adds = st.lists(st.binary(max_size=5), min_size=1, max_size=5)
_failures = st.sampled_from(["lose a", "lose b", "lose c", "replace", "do without", "write", "retry"])


@pytest.mark.slow
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])  # `loops` has no state
@given(
    st.lists(_answers | _adds, max_size=20), st.lists(_answers | _answers | _adds | _failures, max_size=30)
)
def test_the_fast_path_and_the_general_path_agree_for_any_events(
    loops: Any, calm: list[Any], events: list[Any]
) -> None:
    """Answers come in order, with gaps, twice, from bookies that were replaced, and in a change."""
    writers = _Long(), _Short(loops)
    answered = dict.fromkeys("abcdef", -1)  # the last entry
    wanted: Action | None = None
    for event in calm + events:
        if isinstance(event, tuple):
            name, skipped, count = event
            first = answered[name] + 1 + skipped
            answered[name] = first + count - 1
            told = [writer.stored(BookieId(name), first, first + count - 1) for writer in writers]
        elif isinstance(event, list):
            if writers[0].machine.state not in ACCEPTING_ADDS:
                break
            told = [writer.add(event) for writer in writers]
        else:
            told = [_happen(writer.machine, event, wanted) for writer in writers]
        assert told[0] == told[1]
        assert writers[0].facts() == writers[1].facts()
        wanted = next((a for a in told[0] if isinstance(a, ChooseReplacements | WriteMetadata)), wanted)


def _happen(machine: LedgerAdds, event: str, wanted: Action | None) -> list[Action]:
    if event.startswith("lose"):
        return machine.bookie_failed(machine.ensemble["abc".index(event[-1])], LOST)
    if event == "retry":
        return machine.retry([A, B, C, D])
    if isinstance(wanted, ChooseReplacements) and event in ("replace", "do without"):
        spare = [b for b in (D, E, F) if b not in wanted.exclude] if event == "replace" else []
        return machine.replacements_chosen(dict(zip(wanted.failed, spare, strict=False)))
    if isinstance(wanted, WriteMetadata) and event == "write" and machine._update is not None:
        return machine.metadata_written(wanted.version + 1)
    return []


def test_the_fast_path_is_not_used_while_responses_have_a_gap_or_a_bookie_is_replaced() -> None:
    """1. All is well.  2. An answer has overtaken another.  3. A bookie failed, and is being replaced."""
    writer = _writer()
    assert writer.add_next([b"zero", b"one"]) is not None
    assert writer.stored_next(A, 0, 1) == -1
    assert writer.stored_next(B, 1, 1) is None
    writer.stored(B, 1, 1)
    assert writer.stored_next(C, 0, 0) is None
    writer.stored(B, 0, 0)
    assert writer.stored_next(C, 0, 0) == -1
    assert writer.last_acked == 1
    writer.add_next([b"two"])
    writer.bookie_failed(C, LOST)
    assert writer.add_next([b"three"]) is None
    assert writer.stored_next(A, 2, 2) is None


@pytest.mark.parametrize("options", [{"advanced": True}, {"deferred_sync": True}])
def test_advanced_and_deferred_ledgers_never_use_the_fast_path(options: dict[str, Any]) -> None:
    writer = _writer(**options)
    assert writer.add_next([b"zero"]) is None
    writer.add([b"zero"], EntryId(0) if "advanced" in options else None)
    assert writer.stored_next(A, 0, 0) is None


def test_the_compiled_loop_leaves_unusual_responses_to_the_general_path(loops: Any) -> None:
    """Ledger 1: the first of three copies, so it is noted.  2: the second copy acknowledges it.
    3: there is a gap before it.  4: never sent.  5: from a bookie that was replaced.  6: nobody writes it.
    7: the third copy.
    """
    writers = {ledger_id: _writer() for ledger_id in (1, 2, 3, 4, 5, 7)}
    for ledger_id, writer in writers.items():
        writer.add([b"zero"])
        assert [writer.stored_next(bookie_id, 0, 0) for bookie_id in (A, B, C)] == [-1, 0, -1]
        writer.add([b"one", b"two"])
        if ledger_id in (2, 7):
            writer.stored_next(B, 1, 1)
    writers[7].stored_next(C, 1, 1)
    writers[5].bookie_failed(A, LOST)
    writers[5].replacements_chosen({BookieIndex(0): D})
    writers[5].metadata_written(1)
    paths = {ledger_id: writer.fast_path for ledger_id, writer in writers.items()}
    answers = [(i, n, n) for i, n in [(1, 1), (2, 1), (3, 2), (4, 3), (5, 1), (6, 1), (7, 1), (1, 2), (1, 2)]]
    needing_more = [(3, 2, 2), (4, 3, 3), (5, 1, 1), (6, 1, 1), (1, 2, 2)]
    assert loops.note_stored(paths, A, answers) == ([(2, 1)], needing_more)
    assert [writer.last_acked for writer in writers.values()] == [0, 1, 0, 0, 0, 1]
    assert [writer.pending_entries for writer in writers.values()] == [2, 2, 2, 2, 2, 2]
    assert writers[1].stored(B, 1, 2) == [Acked(EntryId(1), EntryId(2))]


@pytest.mark.parametrize(
    ("happens", "takes_adds"),
    [
        (lambda writer: writer.stored(A, 3, 3), True),  # it has overtaken the one of entry 2
        (lambda writer: writer.failed(C, 1, LOST), False),  # the next add replaces it
        (lambda writer: writer.failed(C, 2, LOST), False),
        (lambda writer: writer.bookie_failed(C, LOST), False),
        (lambda writer: writer.abandon(LOST), False),
        (lambda writer: writer.close(), False),
    ],
)
def test_any_unusual_event_ends_the_fast_path(
    loops: Any, happens: Callable[[LedgerAdds], object], takes_adds: bool
) -> None:
    """Entry 0 is on all bookies, and entry 1 on two of them."""
    writer = _writer()
    for entry_id in range(4):
        writer.add_next([b"%d" % entry_id])
    answers = [(A, 0), (B, 0), (C, 0), (A, 1), (B, 1)]
    assert [writer.stored_next(b, entry_id, entry_id) for b, entry_id in answers] == [-1, 0, -1, -1, 1]
    happens(writer)
    assert loops.note_stored({5: writer.fast_path}, A, [(5, 2, 2)]) == ([], [(5, 2, 2)])
    assert (writer.add_next([b"4"]) is not None) == takes_adds


@pytest.mark.parametrize("bookies", [1, 2, 5, 32, 33])
def test_the_fast_path_acknowledges_at_the_ack_quorum_for_any_ensemble_size(loops: Any, bookies: int) -> None:
    """Of more than 32 the loop in C gives all back."""
    ensemble = tuple(BookieId(f"b{n}") for n in range(bookies))
    metadata = LedgerMetadata(bookies, bookies, bookies // 2 + 1, (Segment(EntryId(0), ensemble),))
    writer = LedgerAdds(LedgerId(5), Versioned(metadata, 0), Digester(DigestType.CRC32, b""))
    writer.add_next([b"zero"])
    for bookie_id in ensemble:
        writer.stored_next(bookie_id, 0, 0)
    writer.add([b"one", b"two"])
    writer.add([b"three"])
    told = []
    for bookie_id in ensemble:
        acked, rest = loops.note_stored({5: writer.fast_path}, bookie_id, [(5, 1, 2)])
        told += acked + [(5, writer.stored_next(bookie_id, 1, 2)) for _ in rest]
    assert [acked for acked in told if acked[1] != -1] == [(5, 2)]
    assert (writer.last_acked, writer.last_add_confirmed, writer.pending_entries) == (2, 2, 1)


@pytest.mark.parametrize(
    "arguments",
    [
        ({1: 7}, A, [(1, 0, 0)]),
        ({}, A, [(1,)]),
        ({}, A, [7]),
        ({1: _writer()}, A, [(1, 0, 0)]),
        ({1: _writer().fast_path}, A, [(1, "0", "0")]),
        ({1: _writer().fast_path}, [], [(1, 0, 0)]),
        ({}, A, 7),
    ],
)
def test_an_invalid_response_is_an_error_and_not_a_crash(arguments: tuple[Any, ...]) -> None:
    with pytest.raises((AttributeError, IndexError, SystemError, TypeError, ValueError)):
        note_stored(*arguments)
