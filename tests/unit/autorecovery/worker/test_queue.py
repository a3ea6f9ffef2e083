"""The order in which a worker takes marked ledgers."""

import random
from collections.abc import Iterator
from typing import Any, NoReturn

import pytest

from bkctl.autorecovery.worker import queue as module
from bkctl.autorecovery.worker.queue import ReplicationQueue
from bkctl.runtime.sharded_dict import ShardedDict
from bkctl.types import LedgerId

A, B, C = map(LedgerId, (1, 2, 3))


def _queue() -> ReplicationQueue:
    return ReplicationQueue(320, shuffle=lambda ledger_ids: None, has_space=lambda _: False)


def _see(
    agenda: ReplicationQueue, marked: list[LedgerId], now_s: float, others: tuple[LedgerId, ...] = ()
) -> None:
    agenda.begin(now_s, others)
    for ledger_id in marked:
        agenda.add([ledger_id], {ledger_id: (0, False)})
    agenda.end()


def _taken(agenda: ReplicationQueue) -> list[LedgerId]:
    taken = []
    while (ledger_id := agenda.take(0)) is not None:
        taken.append(ledger_id)
    return taken


def test_what_cannot_be_repaired_is_tried_ever_less_often() -> None:
    agenda, now_s, waits = _queue(), 0.0, []
    for _ in range(8):
        _see(agenda, [A], now_s)
        assert _taken(agenda) == [A]
        wait_s, is_new = agenda.failed(A, "no bookie is left", now_s, ())
        assert is_new == (not waits)
        waits.append(wait_s)
        _see(agenda, [A], now_s + wait_s - 0.1)
        assert agenda.is_empty
        now_s += wait_s
    assert waits == [10, 20, 40, 80, 160, 320, 320, 320]


def test_ledgers_that_were_never_tried_go_first() -> None:
    agenda = _queue()
    _see(agenda, [A], 0)
    agenda.take(0)
    agenda.failed(A, "why", 0, ())
    _see(agenda, [A, B, C], 1000)
    assert _taken(agenda)[2:] == [A]


def test_a_ledger_in_flight_is_not_taken_again_and_one_without_a_mark_is_forgotten() -> None:
    agenda = _queue()
    _see(agenda, [A, B], 0)
    taken = agenda.take(0)
    assert taken is not None
    _see(agenda, [A, B], 0)
    assert _taken(agenda) == [{A: B, B: A}[taken]]
    agenda.failed(A, "why", 0, ())
    _see(agenda, [], 0)
    _see(agenda, [A], 0)
    assert not agenda.is_empty, "it was whole in between"
    agenda.leave(B, 5)
    agenda.leave(A, 0)
    _see(agenda, [A, B], 4)
    assert _taken(agenda) == [A]
    _see(agenda, [A, B], 5)
    assert _taken(agenda) == [B]


def test_new_bookies_end_all_waits() -> None:
    agenda = _queue()
    _see(agenda, [A], 0)
    agenda.take(0)
    agenda.failed(A, "why", 0, ())
    agenda.reset_backoff()
    _see(agenda, [A], 1)
    assert not agenda.is_empty


def test_a_failure_is_remembered_while_another_worker_tries() -> None:
    agenda = _queue()
    _see(agenda, [A], 0)
    agenda.take(0)
    agenda.failed(A, "why", 0, ())
    _see(agenda, [A], 20, others=(A,))
    assert agenda.is_empty
    _see(agenda, [A], 20)
    agenda.take(0)
    assert agenda.failed(A, "why", 20, ()) == (20, False)


class OnlyLookedUp(ShardedDict[Any]):
    """Refuses every step that goes through all keys: with a million, it would hold up the event loop."""

    def __iter__(self) -> Iterator[NoReturn]:
        raise AssertionError("a step goes through all ledgers")


def test_no_step_goes_through_all_that_failed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "ShardedDict", OnlyLookedUp)
    agenda, marked = _queue(), [LedgerId(number) for number in range(100)]
    _see(agenda, marked, 0)
    for ledger_id in _taken(agenda):
        agenda.failed(ledger_id, "no bookie is left", 0, ())
    agenda.reset_backoff()
    _see(agenda, marked, 1)
    assert len(_taken(agenda)) == 100
    for ledger_id in marked:
        agenda.leave(ledger_id, 5)
    for _ in range(len(agenda._tried.parts)):
        _see(agenda, [], 10)
    assert len(agenda._tried) == 0, "they are whole, and nothing is known of them any more"


def test_ledgers_are_taken_in_the_order_of_their_ids_from_a_random_start() -> None:
    starts = set()
    for seed in range(5):
        queue = ReplicationQueue(60, random.Random(seed).shuffle, lambda _: False)
        queue.begin(0)
        queue.add(range(100), dict.fromkeys(range(100), (0, False)))
        queue.end()
        taken = [queue.take(0) for _ in range(100)]
        assert taken == [(taken[0] + step) % 100 for step in range(100)]
        starts.add(taken[0])
    assert len(starts) > 1
