"""Many long polls are completed by one update of the ledger."""

import asyncio
from collections.abc import Callable
from itertools import pairwise
from types import SimpleNamespace
from typing import Any

import pytest

from bkctl.server.lac_waiters import LacWaiters
from bkctl.server.requests.long_polls import LongPolls
from bkctl.wire.plain_v3 import PollRequest
from tests.support.virtual_time import run_instantly

COUNT = 100


class Peer:
    def __init__(self) -> None:
        self.account = self
        self.waiting = 0

    def wait(self) -> bool:
        self.waiting += 1
        return True

    def waited(self) -> None:
        self.waiting -= 1


def _poll(ledger_id: int, timeout_ms: int = 60_000) -> PollRequest:
    return PollRequest(ledger_id, ledger_id, 0, timeout_ms, True, b"")


def _run(scenario: Callable[[LongPolls, LacWaiters, list[tuple[int, bool]]], Any]) -> None:
    async def run() -> None:
        waiters, answered = LacWaiters(), list[tuple[int, bool]]()
        polls = LongPolls(waiters, lambda _, request, news: answered.append((request.txn_id, news)))
        await scenario(polls, waiters, answered)

    run_instantly(run())


def test_notifying_many_readers_yields_to_the_event_loop_in_between() -> None:
    async def scenario(polls: LongPolls, waiters: LacWaiters, answered: list[tuple[int, bool]]) -> None:
        peer: Any = Peer()
        for ledger_id in range(COUNT):
            polls.begin(peer, _poll(ledger_id))
        for ledger_id in range(COUNT):
            waiters.advanced([SimpleNamespace(ledger_id=ledger_id, max_lac=1)])
        steps = [0]
        while len(answered) < COUNT:
            await asyncio.sleep(0)
            steps.append(len(answered))
        assert max(after - before for before, after in pairwise(steps)) <= COUNT // 3
        assert answered == [(ledger_id, True) for ledger_id in range(COUNT)]
        assert (peer.waiting, polls._polls, bool(waiters.by_ledger)) == (0, {}, False)

    _run(scenario)


def test_an_add_responds_to_a_few_polls_at_once_and_queues_the_others() -> None:
    async def scenario(polls: LongPolls, waiters: LacWaiters, answered: list[tuple[int, bool]]) -> None:
        for _ in range(COUNT):
            polls.begin(Peer(), _poll(1))
        waiters.advanced([SimpleNamespace(ledger_id=1, max_lac=1)])
        assert len(answered) == 4
        await _some_steps()
        assert answered == [(1, True)] * COUNT

    _run(scenario)


def test_a_peer_that_disconnects_after_its_poll_was_woken_gets_no_response() -> None:
    async def scenario(polls: LongPolls, waiters: LacWaiters, answered: list[tuple[int, bool]]) -> None:
        gone, stays = Peer(), Peer()
        for number, peer in enumerate((gone, stays)):
            polls.begin(peer, _poll(number))  # type: ignore[arg-type]
            waiters.wake(number)
        polls.forget(gone)  # type: ignore[arg-type]
        await asyncio.sleep(0.01)
        assert answered == [(1, False)]
        assert (gone.waiting, stays.waiting, polls._polls) == (0, 0, {})

    _run(scenario)


def test_a_poll_that_times_out_while_the_lac_advances_gets_one_response() -> None:
    async def scenario(polls: LongPolls, waiters: LacWaiters, answered: list[tuple[int, bool]]) -> None:
        polls.begin(Peer(), _poll(1, timeout_ms=0))  # type: ignore[arg-type]
        waiters.advanced([SimpleNamespace(ledger_id=1, max_lac=1)])
        await asyncio.sleep(0.01)
        assert answered == [(1, True)]

    _run(scenario)


@pytest.mark.instant
async def test_a_poll_without_progress_ends_exactly_at_its_timeout() -> None:
    loop, ended_s = asyncio.get_running_loop(), []
    polls = LongPolls(LacWaiters(), lambda *_: ended_s.append(loop.time()))
    began_s = loop.time()
    polls.begin(Peer(), _poll(1, timeout_ms=400))
    await asyncio.sleep(3600)
    assert ended_s == [pytest.approx(began_s + 0.4, abs=0.002, rel=0)]


async def _some_steps() -> None:
    for _ in range(COUNT):
        await asyncio.sleep(0)


async def test_at_most_16_responses_are_loaded_for_one_peer_and_other_peers_do_not_wait() -> None:
    """Every third answer needs no loading."""
    waiters, slow, other = LacWaiters(), Peer(), Peer()
    loads, answered = [], []

    def answer(_peer, request, _news):
        answered.append(request.txn_id)
        if request.txn_id % 3 == 1:
            return None
        loads.append(asyncio.get_running_loop().create_future())
        return loads[-1]

    polls = LongPolls(waiters, answer)
    for ledger_id in range(COUNT + 1):
        polls.begin(slow if ledger_id < COUNT else other, _poll(ledger_id))
    for ledger_id in range(COUNT + 1):
        waiters.wake(ledger_id)
    await _some_steps()
    assert (answered.pop(1), len(loads)) == (COUNT, 16)
    while loads:
        loads.pop().set_result(None)
        await _some_steps()
        assert len(loads) == 16 or len(answered) == COUNT
    assert answered == list(range(COUNT))
    assert not any((slow.waiting, polls._polls, polls._woken, polls._loading, polls._ready_peers))


async def test_a_peer_that_disconnects_while_its_responses_are_loaded_leaves_no_state() -> None:
    waiters, peer, load = LacWaiters(), Peer(), asyncio.get_running_loop().create_future()
    polls = LongPolls(waiters, lambda *_: load)
    for ledger_id in range(COUNT):
        polls.begin(peer, _poll(ledger_id))
        waiters.advanced([SimpleNamespace(ledger_id=ledger_id, max_lac=1)])
    await _some_steps()
    assert peer.waiting == COUNT - 16
    polls.forget(peer)
    load.cancel()
    await _some_steps()
    assert not any((peer.waiting, polls._polls, polls._woken, polls._loading, polls._ready_peers))
