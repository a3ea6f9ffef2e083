"""What the thread of a journal does itself, and what it leaves to the event loop."""

import asyncio
import os
import socket
from collections.abc import Coroutine
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest
import uvloop

from bkctl import native
from bkctl.formats import request_v2 as v2
from bkctl.server.bookie import Bookie
from bkctl.server.journal_callbacks import JournalCallbacks, direct_sender
from tests.support.embedded_bookie import WITHOUT_HISTORY, add, running_bookie

MIB = 1 << 20

pytestmark = pytest.mark.skipif(
    not hasattr(native.compiled, "send_whole"), reason="bkctl/native is not compiled, or this is not Linux"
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


async def connected() -> tuple[asyncio.Transport, socket.socket]:
    """A transport, and its peer as a socket that blocks."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        ours = socket.create_connection(server.getsockname())
        peer, _ = server.accept()
    peer.settimeout(60)
    transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, sock=ours)
    return transport, peer


def test_a_lone_add_gets_its_response_while_the_event_loop_stalls(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with running_bookie(tmp_path) as server:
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


def test_a_peer_that_starts_to_wait_just_as_the_journal_finishes_continues(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with running_bookie(tmp_path) as server:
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


def test_responses_keep_the_order_of_the_adds_across_the_thread_and_the_event_loop() -> None:
    """A group that the event loop has not heard of yet goes first."""
    said: list[Any] = []
    queued: list[Any] = []
    loop = SimpleNamespace(call_soon_threadsafe=lambda call, *arguments: queued.append((call, arguments)))
    bookie = SimpleNamespace(
        completed=lambda tokens: said.append(("loop", *tokens)),
        respond_directly=lambda tokens: said.append(("thread", *tokens)),
    )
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
    bookie = SimpleNamespace(completed=lambda tokens: turns[-1].extend(tokens), respond_directly=list)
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
    bookie.respond_directly = lambda _tokens: None
    calls.completed([("add", 3_000)])
    assert not queued, "the thread answers again"


def test_a_response_is_not_sent_directly_while_the_transport_has_buffered_bytes() -> None:
    async def scenario() -> None:
        transport, peer = await connected()
        send = direct_sender(transport)
        assert send is not None
        assert send(b"first")
        transport.write(bytes(8 * MIB))  # more than the system takes
        assert transport.get_write_buffer_size()
        assert not send(b"within")
        transport.write(b"last")
        assert await asyncio.to_thread(received, peer, 8 * MIB + 9) == b"first" + bytes(8 * MIB) + b"last"
        transport.abort()
        peer.close()

    run(scenario())


def test_a_response_never_reaches_the_new_user_of_a_closed_descriptor() -> None:
    async def scenario() -> None:
        transport, peer = await connected()
        number, send = transport.get_extra_info("socket").fileno(), direct_sender(transport)
        assert send is not None
        transport.abort()
        assert await asyncio.to_thread(peer.recv, 1) == b""
        ours, other = socket.socketpair()
        if (got := ours.detach()) != number:
            os.dup2(got, number)
            os.close(got)
        assert not send(b"answer")
        os.close(number)
        assert other.recv(100) == b""
        other.close()
        peer.close()

    run(scenario())


def test_only_the_event_loop_sends_through_transports_in_python() -> None:
    async def scenario() -> None:
        transport, peer = await connected()
        assert direct_sender(transport) is None
        transport.abort()
        peer.close()

    asyncio.run(scenario())


def test_each_of_a_few_peers_gets_one_send_and_the_event_loop_gets_the_rest() -> None:
    sent: list[bytes] = []

    class Peer:
        def send_whole(self, data: bytes) -> bool:
            if b"large" in data:
                return False
            sent.append(data)
            return True

    journal, peer = SimpleNamespace(queued_bytes=0), Peer()
    with patch("time.monotonic_ns", lambda: 9):
        bookie = Bookie(Any, [journal], queued_bytes_max=1, request_checkpoint=Any, **WITHOUT_HISTORY)
    other = Peer()
    adds = [(peer, b"a", 0, 2), (other, b"b", 0, 2), (peer, b"c", 0, 2), (other, b"large", 0, 2)]
    assert bookie.respond_directly(adds) == [(other, b"blarge", 9, 0)]
    for tokens in ([adds[0], print], [(Peer(), b"a", 0, 1) for _ in range(5)]):
        assert bookie.respond_directly(tokens) == tokens
    assert (sent, bookie.statistics.adds.latency.count) == ([b"ac"], 8)
    assert bookie.respond_directly(adds[:2]) is None
    journal.queued_bytes = 1  # the thread has other work
    assert bookie.respond_directly(adds[:2]) == adds[:2]
    assert bookie.respond_directly(adds[:1] * 9) is None
    assert sent[1:] == [b"a", b"b", b"a" * 9]
