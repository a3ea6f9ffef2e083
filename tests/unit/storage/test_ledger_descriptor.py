"""A million ledgers take little memory, and no search for garbage goes through them."""

import gc
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from bkctl.formats.entry import master_key
from bkctl.formats.index import LedgerData
from bkctl.storage import ledger_descriptor
from bkctl.storage.ledger_states import LedgerStates


def states(*stored: tuple[int, LedgerData]) -> LedgerStates:
    index: Any = SimpleNamespace(states=lambda: iter(stored), tombstones=tuple)
    return LedgerStates(index)


def new_key(password: bytes = b"") -> bytes:
    """As it comes with each add: an object of its own."""
    return bytes(bytearray(master_key(password)))


@pytest.fixture
def _frozen() -> Iterator[None]:
    yield
    gc.unfreeze()


def test_ledgers_with_one_key_share_it() -> None:
    ledgers = states((1, LedgerData(False, new_key())), (2, LedgerData(False, new_key())))
    created = [ledgers.create_ledger(3, new_key()), ledgers.create_ledger(4, new_key(b"other"))]
    first, second = ledgers.ledgers[1], ledgers.ledgers[2]
    assert first.master_key is second.master_key is created[0].master_key
    assert created[1].master_key == new_key(b"other")


def test_ledgers_that_share_a_key_keep_their_own_fence_lac_and_limbo_flag() -> None:
    ledgers = states(
        (1, LedgerData(True, new_key())),
        (2, LedgerData(False, new_key(), b"a LAC")),
        (3, LedgerData(False, new_key(), limbo=True)),
        (4, LedgerData(False, new_key())),
    )
    assert [ledgers.ledgers[i].data for i in (1, 2, 3, 4)] == [
        LedgerData(True, new_key()),
        LedgerData(False, new_key(), b"a LAC"),
        LedgerData(False, new_key(), limbo=True),
        LedgerData(False, new_key()),
    ]


def test_many_keys_do_not_stay_in_memory_for_ever() -> None:
    ledgers = states()
    for ledger_id in range(1100):
        ledgers.create_ledger(ledger_id, new_key(str(ledger_id).encode()))
    assert [ledgers.ledgers[i].master_key for i in range(1100)] == [
        new_key(str(i).encode()) for i in range(1100)
    ]
    assert len(ledgers._shared._states) <= 1000


@pytest.mark.slow
@pytest.mark.usefixtures("_frozen")
def test_many_loaded_ledgers_are_excluded_from_the_cyclic_garbage_collector(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(ledger_descriptor, "MANY_OBJECTS", 3)
    ledgers = states(*((ledger_id, LedgerData(False, new_key())) for ledger_id in range(3)))
    searched = {id(known) for known in gc.get_objects()}
    assert searched.isdisjoint(map(id, ledgers.ledgers.values()))
