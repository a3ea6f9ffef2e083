"""A journal thread's responses follow their sync, never interleave with others, and reach only their peer."""

import asyncio
import os
import random
import socket
import struct
from contextlib import contextmanager, suppress
from types import SimpleNamespace
from typing import ClassVar

import pytest
import uvloop

from bkctl.native import extension
from bkctl.runtime.histogram import Histogram
from bkctl.server.journal_callbacks import outbox_for
from bkctl.storage.fs import NativeFs
from bkctl.storage.journal.settings import JournalSettings
from bkctl.storage.journal.writer import Journal
from tests.support.journal_devices import Device, record
from tests.support.polling import eventually, eventually_async

pytestmark = pytest.mark.skipif(extension.Outbox is None, reason="needs the C extension, on Linux")

MIB = 1 << 20


def run(scenario):
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        try:
            runner.run(scenario)
        finally:
            while Peer.opened:  # uvloop's close would wait for them
                Peer.opened.pop().close()
            runner.run(asyncio.sleep(0))


def received(sock, size_bytes):
    data = b""
    while len(data) < size_bytes and (more := sock.recv(size_bytes - len(data))):
        data += more
    return data


class Peer(asyncio.Protocol):
    """The bookie's end of a connection, which uses its outbox as `Connection` does. `client` blocks."""

    opened: ClassVar[list["Peer"]] = []

    @classmethod
    async def connect(cls):
        with socket.create_server(("127.0.0.1", 0)) as server:
            ours = socket.create_connection(server.getsockname())
            client, _ = server.accept()
        client.settimeout(60)
        _, peer = await asyncio.get_running_loop().create_connection(cls, sock=ours)
        peer.client = client
        cls.opened.append(peer)
        return peer

    def connection_made(self, transport):
        self.transport, self.latency, self.is_lost = transport, Histogram(), False
        self.fd = transport.get_extra_info("socket").fileno()
        self.outbox = outbox_for(transport, self.latency)

    def connection_lost(self, _error):
        with suppress(OSError):
            os.fstat(self.fd)
            self.is_lost = True  # only if the descriptor is still open
        if self.outbox is not None:
            self.outbox.close()

    def send(self, data):
        self.outbox.write(self.transport.write, data)

    def close(self):
        self.transport.abort()
        self.client.close()


@contextmanager
def paired(count=1):
    """Yield peers without a transport, whose `client` receives their responses."""
    pairs = [socket.socketpair() for _ in range(count)]
    try:
        yield [
            SimpleNamespace(
                outbox=extension.Outbox(ours.fileno(), int, Histogram()), ours=ours, client=client
            )
            for ours, client in pairs
        ]
    finally:
        for pair in pairs:
            for each in pair:
                each.close()


@contextmanager
def journal_in(directory, completed, fs=None, may_respond=lambda: True):
    failures = []
    journal = Journal(
        JournalSettings(directory), fs or NativeFs(), completed=completed, failed=failures.append,
        may_respond=may_respond,
    )  # fmt: skip
    journal.start(1)
    try:
        yield journal, failures
    finally:
        journal.stop()


def has_data(sock):
    try:
        return bool(sock.recv(1, socket.MSG_DONTWAIT | socket.MSG_PEEK))
    except BlockingIOError:
        return False


def test_an_append_is_in_every_counter_once_its_response_has_arrived(tmp_path):
    left, places, latency = [], [], Histogram()
    with paired() as [peer], journal_in(tmp_path, left.extend) as (journal, _):
        peer.outbox = extension.Outbox(peer.ours.fileno(), int, latency)
        for number in range(1, 50):
            journal.append([record(number)], (peer, b"ok", 0, 2), placed=lambda *place: places.append(place))
            assert received(peer.client, 2) == b"ok"
            assert (journal.synced, journal.unwritten, journal.queued_bytes) == (number, 0, 0)
            assert (journal.written, len(places), latency.count) == (number, number, 2 * number)
            assert journal.statistics.groups == number
            assert journal.mark() > places[-1]
    assert not left


def test_an_error_while_another_thread_settles_stops_the_journal(tmp_path):
    with paired() as [peer], journal_in(tmp_path, list) as (journal, failures):
        with journal._settling:  # so that the journal thread cannot be first
            journal.append([record(0)], (peer, b"ok", 0, 1), placed=lambda *_: 1 / 0)
            assert received(peer.client, 2) == b"ok"
            with pytest.raises(ZeroDivisionError):
                journal.mark()
        eventually(lambda: failures, "the failure")


def test_a_new_file_begins_only_between_two_settlements(tmp_path):
    """Otherwise, the groups of the new file could be placed in the old one."""

    class Watched(Journal):
        def __init__(self):
            super().__init__(JournalSettings(tmp_path), NativeFs(), completed=list, failed=list)
            self._settling = self

        def __enter__(self):
            ids.append(self._mark[0])

        def __exit__(self, *_):
            ids.append(self._mark[0])

    ids, journal = [], Watched()
    journal.start(6)
    journal.stop()
    assert ids[:2] == [0, 7]


def test_no_response_follows_a_failed_sync(tmp_path):
    left = []
    with paired() as [peer], journal_in(tmp_path, left.extend, Device("/dev/null")) as (journal, failures):
        journal.append([record(0)], (peer, b"ok", 0, 1))
        eventually(lambda: failures, "the failure")
        assert (has_data(peer.client), left, journal.synced) == (False, [], 0)


def test_a_journal_that_may_not_respond_passes_its_tokens_on(tmp_path):
    left = []
    with paired() as [peer], journal_in(tmp_path, left.extend, may_respond=lambda: False) as (journal, _):
        journal.append([record(0)], token := (peer, b"ok", 0, 1))
        eventually(lambda: left == [token], "the token")
        assert not has_data(peer.client)


def test_each_of_a_few_peers_gets_one_send_and_the_event_loop_gets_the_rest():
    with paired(5) as peers:
        one, other, respond = peers[0], peers[1], extension.respond_to_adds
        adds = [(one, b"a", 0, 2), (other, b"b", 0, 2), (one, b"c", 0, 2), (other, bytes(16384), 0, 2)]
        assert respond(adds, False) == adds[1::2]
        assert one.client.recv(9) == b"ac"
        no_outbox = SimpleNamespace(outbox=None), b"a", 0, 1
        for tokens in ([adds[0], print], [adds[0], no_outbox], [(peer, b"a", 0, 1) for peer in peers]):
            assert respond(tokens, False) == tokens
        assert respond(adds[:2], True) == adds[:2]
        assert not any(has_data(peer.client) for peer in peers)
        assert respond(adds[:2], False) == respond(adds[:1] * 9, True) == []
        assert (one.client.recv(99), other.client.recv(99)) == (b"a" * 10, b"b")


def test_nothing_follows_a_partial_send():
    with paired() as [peer]:
        peer.ours.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1)  # the kernel's minimum is about 4 KiB
        assert peer.outbox.send(bytes(16_000))
        assert not peer.outbox.send(b"next")
        assert 0 < len(received(peer.client, 16_000)) < 16_000


def test_a_peer_that_does_not_read_gets_whole_responses_until_its_socket_is_full():
    async def scenario():
        peer, count = await Peer.connect(), 0
        while peer.outbox.send(b"12345" * 200):
            count += 1
        peer.send(b"last")
        assert (
            await asyncio.to_thread(received, peer.client, 1000 * count + 4)
            == b"12345" * 200 * count + b"last"
        )

    run(scenario())


def test_a_response_is_not_sent_directly_while_the_transport_has_buffered_bytes():
    async def scenario():
        peer = await Peer.connect()
        assert peer.outbox.send(b"first")
        peer.send(bytes(8 * MIB))  # more than the system takes
        expected = b"first" + bytes(8 * MIB)
        in_kernel = len(expected) - peer.transport.get_write_buffer_size()
        assert received(peer.client, in_kernel) == expected[:in_kernel] != expected
        expected = expected[in_kernel:]
        assert not peer.outbox.send(b"within")
        assert await asyncio.to_thread(received, peer.client, len(expected)) == expected
        await eventually_async(lambda: peer.outbox.send(b"again"))

    run(scenario())


@pytest.mark.parametrize("ending", ["abort", "close", "end of file", "reset"])
def test_a_response_never_reaches_the_new_user_of_a_closed_descriptor(ending):
    async def scenario():
        peer = await Peer.connect()
        ours, other = socket.socketpair()
        if ending == "reset":
            peer.client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        getattr(peer.transport, ending, peer.client.close)()
        await eventually_async(lambda: peer.is_lost, "connection_lost, before the descriptor is closed")
        await eventually_async(lambda: not os.path.exists(f"/proc/self/fd/{peer.fd}"))
        os.dup2(ours.fileno(), peer.fd)
        token = peer, b"response", 0, 1
        assert (peer.outbox.send(b"response"), extension.respond_to_adds([token], False)) == (False, [token])
        assert not has_data(other)
        os.close(peer.fd)
        for each in ours, other, peer.client:
            each.close()

    run(scenario())


def test_only_the_event_loop_sends_through_transports_in_python():
    async def scenario():
        peer = await Peer.connect()
        assert peer.outbox is None
        Peer.opened.pop().close()

    asyncio.run(scenario())


@pytest.mark.slow
def test_the_responses_of_two_journals_and_the_event_loop_never_interleave(tmp_path):
    """The event loop's responses need many system calls each, and any thread may settle a journal."""

    def frame(kind, size):
        return kind + size.to_bytes(4) + kind * size

    def count_frames(sock, total):
        kinds = []
        while len(kinds) < total:
            head = received(sock, 5)
            assert received(sock, int.from_bytes(head[1:])).strip(head[:1]) == b""
            kinds.append(head[:1])
        return kinds.count(b"j"), kinds.count(b"l")

    async def scenario():
        peer, loop, rng, left = await Peer.connect(), asyncio.get_running_loop(), random.Random(1), []

        def completed(tokens):
            left.extend(tokens)
            for token in tokens:
                loop.call_soon_threadsafe(peer.send, token[1])

        (tmp_path / "other").mkdir()
        with (
            journal_in(tmp_path, completed) as (one, _),
            journal_in(tmp_path / "other", completed) as (two, _),
        ):
            reading = loop.run_in_executor(None, count_frames, peer.client, 1100)
            for number in range(1000):
                journal = rng.choice((one, two))
                journal.append([record(number)], (peer, frame(b"j", 20), 0, 1))
                if number % 10 == 0:
                    peer.send(frame(b"l", rng.choice((10, 100_000, MIB))))
                await asyncio.to_thread(journal.mark)
            assert await reading == (1000, 100)
        assert 0 < peer.latency.count == 1000 - len(left) < 1000

    run(scenario())
