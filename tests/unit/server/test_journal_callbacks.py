"""What the thread of a journal does itself, and what it leaves to the event loop."""

import asyncio
import socket
from collections.abc import Coroutine
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import uvloop

from bkctl.formats import request_v2 as v2
from bkctl.native import extension
from bkctl.server.journal_callbacks import JournalCallbacks
from bkctl.storage.fs import NativeFs, OsFs
from tests.support.embedded_bookie import add, running_bookie

MIB = 1 << 20

pytestmark = pytest.mark.skipif(
    extension.Outbox is None, reason="bkctl/native is not compiled, or this is not Linux"
)


def run(scenario: Coroutine[Any, Any, None]) -> None:
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(scenario)


def received(peer: socket.socket, size_bytes: int) -> bytes:
    """So many bytes; the event loop stands still until they are there."""
    data = b""
    while len(data) < size_bytes:
        data += peer.recv(size_bytes - len(data)) or b"the end".ljust(size_bytes)
    return data


def fake_bookie(completed):
    waits = SimpleNamespace(is_waiting=False)
    return SimpleNamespace(completed=completed, backpressure=waits, has_queued_records=False)


@pytest.mark.parametrize("fs", [OsFs, NativeFs])  # only the second uses the compiled journal queue
def test_a_lone_add_gets_its_response_while_the_event_loop_stalls(tmp_path: Path, fs) -> None:
    async def scenario() -> None:
        async with running_bookie(tmp_path, fs=fs()) as server:
            peer = socket.create_connection((server.address.host, server.address.port), timeout=60)
            for n in range(3):
                before, answer = server.journals[0].appended, v2.AddResponse(0, 7, n).encode()
                peer.sendall(add(7, n).encode())
                while server.journals[0].appended == before:
                    await asyncio.sleep(0)
                assert received(peer, len(answer)) == answer
                assert server.statistics.adds.latency.count == n + 1
            peer.close()

    run(scenario())


@pytest.mark.parametrize("fs", [OsFs, NativeFs])
def test_a_peer_that_starts_to_wait_just_as_the_journal_finishes_continues(tmp_path, fs) -> None:
    async def scenario() -> None:
        async with running_bookie(tmp_path, fs=fs()) as server:
            peer = socket.create_connection((server.address.host, server.address.port), timeout=60)
            answers = [v2.AddResponse(0, 7, n).encode() for n in range(3)]
            journal, early = server.journals[0], []

            class Journal:
                """It is too full when the bookie asks, and empty when the bookie acts on that."""

                def __getattr__(self, name: str) -> Any:
                    if name != "queued_bytes" or early:
                        return getattr(journal, name)
                    early.append(received(peer, len(answers[0])))
                    return 1 << 40

            server.bookie.backpressure._journals = [Journal()]
            peer.sendall(add(7, 0).encode())
            while not early:
                await asyncio.sleep(0)
            for n in (1, 2):
                peer.sendall(add(7, n).encode())
                assert await asyncio.to_thread(received, peer, len(answers[n])) == answers[n]
            assert early == answers[:1]
            peer.close()

    run(scenario())


def test_responses_keep_the_order_of_the_adds_across_the_thread_and_the_event_loop(monkeypatch):
    """A group that the event loop has not heard of yet goes first."""
    said: list[Any] = []
    queued: list[Any] = []
    loop = SimpleNamespace(call_soon_threadsafe=lambda call, *arguments: queued.append((call, arguments)))
    bookie = fake_bookie(lambda tokens: said.append(("loop", *tokens)))
    monkeypatch.setattr(extension, "respond_to_adds", lambda tokens, _: said.append(("thread", *tokens)))
    calls = JournalCallbacks(loop, lambda: bookie)  # type: ignore[arg-type,return-value]
    calls.completed(["a"])
    calls.post(lambda: said.append("no room"))
    calls.completed(["b"])
    while queued:
        call, arguments = queued.pop(0)
        call(*arguments)
    calls.completed(["c"])
    assert said == [("thread", "a"), "no room", ("loop", "b"), ("thread", "c")]


def test_thousands_of_fences_complete_in_order_over_many_iterations() -> None:
    queued: list[Any] = []
    soon = lambda call, *arguments: queued.append((call, arguments))  # noqa: E731
    turns: list[list[Any]] = []
    bookie = fake_bookie(lambda tokens: turns[-1].extend(tokens))
    calls = JournalCallbacks(SimpleNamespace(call_soon_threadsafe=soon, call_soon=soon), lambda: bookie)
    flood = [token for n in range(2_000) for token in (partial(print, n), ("add", n))]
    adds = [("add", n) for n in range(2_000, 3_000)]
    calls.completed(flood)
    for token in adds:
        calls.completed([token])
    while queued:
        turn, queued[:] = queued[:], []
        turns.append([])
        for call, arguments in turn:
            call(*arguments)
    assert [token for turn in turns for token in turn] == flood + adds
    assert max(sum(map(callable, turn)) for turn in turns) == 16
    assert turns[-1] == adds, "what has gathered behind them takes one turn"
    assert calls.may_respond()
    bookie.backpressure.is_waiting = True
    assert not calls.may_respond()
