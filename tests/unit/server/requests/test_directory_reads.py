"""Reads never make the event loop, or the reads of another directory, wait for a disk."""

import threading
from pathlib import Path

import pytest

from bkctl.formats import request_v2 as v2
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode
from bkctl.server.requests import directory_reads, plain_reads
from tests.support.embedded_bookie import Wire, add, entry, fence, read, running_bookie
from tests.support.polling import eventually_async

pytestmark = [pytest.mark.slow, pytest.mark.fault("F50")]
THREAD_IO = Path("/proc/thread-self/io")


@pytest.fixture(autouse=True, params=["fast path", "general path"])
def _path(request, monkeypatch):
    if request.param == "general path":
        monkeypatch.setattr(plain_reads, "_serve_reads", None)


class Watched:
    """Calls `before` ahead of each use of an object."""

    def __init__(self, target, before):
        self._target, self._before = target, before

    def __getattr__(self, name):
        self._before()
        return getattr(self._target, name)


def watch(monkeypatch, directory, before):
    for name in ("_reader", "_locations"):
        for owner in (directory, directory.loader):
            monkeypatch.setattr(owner, name, Watched(getattr(owner, name), before))


def batch(ledger_id, entry_id):
    return v2.BatchReadRequest(0, ledger_id, entry_id, 0, 2, 1 << 20)


def file_reads():
    """Return the number of read calls of this thread, which excludes the `recv` calls of asyncio."""
    fields = dict(line.split(": ") for line in THREAD_IO.read_text().splitlines())
    return int(fields["syscr"])


@pytest.mark.skipif(not THREAD_IO.exists(), reason="the kernel does not count the I/O of threads")
async def test_the_event_loop_reads_neither_a_file_nor_the_index(tmp_path, monkeypatch):
    """Even a read with RWF_NOWAIT can wait for a full device queue. The kernel also counts calls from C."""
    async with running_bookie(tmp_path) as server:
        wire, v3_wire, threads = await Wire.to(server), await Wire.to(server), set()
        for entry_id in range(12):
            assert (await wire.ask(add(7, entry_id))).rc == 0
        await server.checkpointer.checkpoint()
        (directory,) = server.storage.directories
        watch(monkeypatch, directory, lambda: threads.add(threading.current_thread()))

        async def is_served_without_file_reads():
            directory.read_cache.discard(b"", [7])
            first, before = file_reads(), file_reads()
            for request in (read(7, 0), read(7, 0), batch(7, 2), batch(7, 2), fence(7, 5), read(7, -1)):
                assert (await wire.ask(request)).rc == 0
            assert (await v3_wire.ask_v3(pb.READ_ENTRY, ledgerId=7, entryId=8)).status == pb.EOK
            assert (await wire.ask(read(7, 99))).rc == ResultCode.ENOENTRY.rc
            return file_reads() - before == before - first

        # The first round opens the log, and a timer may read the kernel's statistics during a later one.
        assert any([await is_served_without_file_reads() for _ in range(5)])
        assert threads
        assert threading.current_thread() not in threads


@pytest.mark.parametrize("request_for", [read, batch])
@pytest.mark.parametrize("count", [5, 3000])
async def test_a_hung_directory_does_not_block_a_connection(tmp_path, monkeypatch, request_for, count):
    """A few reads wait for the disk. So many that they fill the backlog fail, without a denial."""
    monkeypatch.setattr(directory_reads, "_CHECK_S", 0.001)
    async with running_bookie(tmp_path, ledgerDirectories=f"{tmp_path}/a,{tmp_path}/b") as server:
        wire, thawed = await Wire.to(server), threading.Event()
        for ledger_id in (0, 1):
            assert (await wire.ask(add(ledger_id, 0))).rc == 0
        await server.checkpointer.checkpoint()
        hung = server.storage.directories[0]
        server.reads.backlog.bytes_max = 200_000
        watch(monkeypatch, hung, thawed.wait)
        try:
            wire.send(request_for(0, 0).encode() * count + request_for(1, 0).encode())
            early = [v2.decode_response(await wire.frame()) for _ in range(1 if count == 5 else count + 1)]
            assert [each.rc for each in early if each.ledger_id == 1] == [0]
            assert {each.rc for each in early if each.ledger_id == 0} <= {ResultCode.ETOOMANYREQUESTS.rc}
            assert (await wire.ask(add(1, 1))).rc == 0
            await eventually_async(lambda: count > 5 or server.reads.of(hung)._oldest_checks > 10)
        finally:
            thawed.set()
        for _ in range(count + 1 - len(early)):
            assert v2.decode_response(await wire.frame()).rc == 0
        await eventually_async(lambda: server.reads.of(hung)._overdue is None)
        assert (await wire.ask(read(0, 0))).entry == entry(0, 0)
        await eventually_async(lambda: not server.listener.memory.held_bytes)
