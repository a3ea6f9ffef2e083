"""A fetch with cached locations runs without the GIL, and keeps the guarantees of the other disk reads."""

import asyncio
import ctypes
import errno
import operator
import os
import select
import threading
from contextlib import asynccontextmanager, closing, contextmanager
from itertools import starmap

import pytest

from bkctl import native
from bkctl.formats import request_v2 as v2
from bkctl.formats.index import entry_key
from bkctl.formats.result_code import ResultCode
from bkctl.server.requests import directory_reads
from bkctl.storage.fs import NativeFs
from tests.support.embedded_bookie import Wire, add, entry, read, running_bookie
from tests.support.ledger_directory import Disk, entry_of
from tests.support.open_files import open_files
from tests.support.polling import TIMEOUT_S, eventually, eventually_async

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        not hasattr(native.compiled, "prepare_fetch"), reason="compiled jobs need the C extension and Linux"
    ),
]

MIB = 1 << 20
ENTRY_IDS = [*range(6), *range(185, 200)]


@pytest.fixture
def disk(tmp_path):
    """Entries 0 to 5 of ledger 1 are in an open log, and entry 199 is in another one."""
    with closing(Disk(tmp_path, NativeFs(), read_cache_bytes=MIB)) as disk:
        disk.add(1, *ENTRY_IDS)
        disk.flush()
        assert disk.read(1, 0) == entry_of(1, 0)
        yield disk


def missed(disk, *requests):
    frames = b"".join(request.encode() for request in requests)
    served = native.compiled.serve_reads(frames, 0, len(frames), True, MIB, disk.storage.directories)
    return served[4][disk.directory]


def run(disk, fetch):
    pool = disk.directory.read_pool
    fd = pool.compiled_fd()
    pool.enqueue("outcome", fetch)
    assert select.select([fd], [], [], TIMEOUT_S)[0]
    assert pool.take_compiled() == [("outcome", fetch)]
    assert not pool.busy


def test_a_located_fetch_gives_the_same_result_as_a_whole_fetch(disk):
    reads = missed(disk, read(1, 3), v2.BatchReadRequest(0, 1, 1, 9, 4, MIB), read(1, 5))
    disk.directory.loader.read_ahead.count = 0
    fetched, fetch = disk.directory.loader.fetch(reads, MIB), disk.directory.loader.prepare_fetch(reads, MIB)
    run(disk, fetch)
    assert disk.directory.loader.finish_fetch(fetch)[:5] == fetched[:5]
    assert disk.directory.cached_entry(1, 5) == entry_of(1, 5)
    assert fetched[2] == 6


def test_the_index_and_closed_logs_are_left_to_a_whole_fetch(disk):
    assert disk.directory.loader.prepare_fetch(missed(disk, read(1, 2), read(1, 199)), MIB) is None
    disk.directory.read_cache.discard(entry_key(1, 3), ())
    assert disk.directory.loader.prepare_fetch(missed(disk, read(1, 2), read(1, 3)), MIB) is None


def test_a_located_fetch_runs_while_another_thread_holds_the_gil(disk):
    pool = disk.directory.read_pool
    fetches = [disk.directory.loader.prepare_fetch(missed(disk, read(1, n)), MIB) for n in (2, 4)]
    run(disk, fetches[0])  # the thread has now started, and waits in the queue
    wanted = (ctypes.c_int * 2)(pool.compiled_fd(), select.POLLIN)
    poll = ctypes.PyDLL(None).poll  # keeps the GIL
    # Neither call runs Python code, so the interpreter cannot hand the GIL over between them.
    calls = [(pool._queue.put, ("outcome", fetches[1])), (poll, wanted, 1, int(TIMEOUT_S * 1000))]
    assert [*starmap(operator.call, calls)] == [None, 1]
    assert pool._queue.finished() == [("outcome", fetches[1])]


def test_a_located_fetch_keeps_a_deleted_log_open_and_caches_nothing_stale(disk):
    reads = missed(disk, read(1, 2))
    disk.directory.loader.fetch(reads, MIB)  # so that the cache would admit the entry
    fetch = disk.directory.loader.prepare_fetch(reads, MIB)
    disk.delete(1)
    disk.compact()
    disk.add(1, *ENTRY_IDS, mark=1)
    disk.flush()
    assert not (disk.current / "0.log").exists()
    run(disk, fetch)
    assert disk.directory.loader.finish_fetch(fetch)[1].endswith(entry_of(1, 2))
    assert disk.read(1, 2) == entry_of(1, 2, mark=1)
    eventually(lambda: f"{disk.current}/0.log (deleted)" not in open_files())


@pytest.mark.parametrize("fault", ["truncated", "other entry", "read error"])
def test_a_located_fetch_declines_an_entry_that_it_cannot_read(disk, fault):
    reads = missed(disk, read(1, 2))
    fetch = disk.directory.loader.prepare_fetch(reads, MIB)
    with open(disk.current / "0.log", "r+b") as log, open(os.devnull, "wb") as unreadable:
        position = log.read().index(entry_of(1, 2))
        if fault == "truncated":
            log.truncate(position + 100)
        elif fault == "other entry":
            os.pwrite(log.fileno(), entry_key(1, 3), position)
        else:
            os.dup2(unreadable.fileno(), disk.directory._reader.open_logs[0].fd)
    run(disk, fetch)
    assert disk.directory.loader.finish_fetch(fetch)[:5] == (1, b"", 0, 0, reads)


def test_a_located_fetch_reports_entries_that_match_no_crc(disk):
    disk.directory.corruption.notify = lambda: None
    fetch = disk.directory.loader.prepare_fetch(missed(disk, read(1, 2)), MIB)
    run(disk, fetch)
    assert disk.directory.loader.finish_fetch(fetch)[2] == 1
    assert disk.directory.corruption.suspect_keys == {entry_key(1, 2)}


def test_a_withdrawn_fetch_declines_its_reads(disk):
    """The event loop can receive it before the error that has caused the withdrawal."""
    reads = missed(disk, read(1, 2))
    fetch = disk.directory.loader.prepare_fetch(reads, MIB)
    fetch.withdraw()
    run(disk, fetch)
    assert disk.directory.loader.finish_fetch(fetch)[:5] == (1, b"", 0, 0, reads)


def test_a_located_fetch_runs_and_finishes_only_once(disk):
    fetch = disk.directory.loader.prepare_fetch(missed(disk, read(1, 2)), MIB)
    with pytest.raises(ValueError, match="is not done"):
        fetch.finish()
    run(disk, fetch)
    fetch.finish()
    with pytest.raises(ValueError, match="already finished"):
        fetch.finish()
    with pytest.raises(ValueError, match="queued once"):
        disk.directory.read_pool._queue.put(("outcome", fetch))


@asynccontextmanager
async def bookie_with_open_logs(home):
    """Ledgers 0 and 1 are in two directories, and only a compiled job can fetch their entries."""
    async with running_bookie(home, fs=NativeFs(), ledgerDirectories=f"{home}/a,{home}/b") as server:
        wire = await Wire.to(server)
        for ledger_id in (0, 1):
            for entry_id in range(3):
                assert (await wire.ask(add(ledger_id, entry_id, payload(entry_id)))).rc == 0
        await server.checkpointer.checkpoint()
        for ledger_id, directory in enumerate(server.storage.directories):
            assert (await wire.ask(batch(ledger_id))).rc == 0
            directory.loader.fetch = None
        yield server, wire
        await eventually_async(lambda: not server.listener.memory.held_bytes)


def payload(entry_id):
    return bytes([entry_id]) * [10, 50_000, 10][entry_id]  # the large one needs a second round


def batch(ledger_id):
    return v2.BatchReadRequest(0, ledger_id, 0, 0, 3, MIB)


@contextmanager
def blocked(pool):
    thawed = threading.Event()
    for _ in range(pool._threads_max):
        pool.submit(thawed.wait)
    try:
        yield
    finally:
        thawed.set()


async def test_a_bookie_watches_a_pool_only_while_it_is_used(tmp_path, monkeypatch):
    monkeypatch.setattr(directory_reads, "_WATCH_S", 0.001)
    async with bookie_with_open_logs(tmp_path) as (server, wire):
        directory = server.storage.directories[0]
        for _ in range(2):
            entries = v2.unpack_records((await wire.ask(batch(0))).records)
            assert entries == [entry(0, n, payload(n)) for n in range(3)]
            await eventually_async(lambda: not server.reads.of(directory)._watching)
            assert not asyncio.get_running_loop().remove_reader(directory.read_pool.compiled_fd())


async def test_the_general_path_takes_over_without_file_descriptors(tmp_path):
    def fail():
        raise OSError(errno.EMFILE, "too many open files")

    async with bookie_with_open_logs(tmp_path) as (server, wire):
        server.storage.directories[0].read_pool.compiled_fd = fail
        assert (await wire.ask(read(0, 1))).entry == entry(0, 1, payload(1))


@pytest.mark.fault("F50")
async def test_an_offline_directory_fails_its_queued_job_without_a_denial(tmp_path):
    async with bookie_with_open_logs(tmp_path) as (server, wire):
        directory = server.storage.directories[0]
        with blocked(directory.read_pool):
            wire.send(read(0, 1).encode())
            await eventually_async(lambda: server.reads.of(directory)._jobs)
            (job,) = server.reads.of(directory)._jobs
            assert (await wire.ask(batch(1))).ledger_id == 1
            server.directories.slots[0].retire(complete=True)
            assert v2.decode_response(await wire.frame()).rc == ResultCode.ETOOMANYREQUESTS.rc
        await asyncio.to_thread(server.storage.close_directory, directory)
        assert not directory.read_pool.busy
        assert directory.loader.finish_fetch(job.compiled)[2] == 0  # it never read the disk
        await eventually_async(lambda: f"{directory.directory}/0.log" not in open_files())


@pytest.mark.slow
@pytest.mark.fault("F50")
async def test_an_overdue_job_does_not_block_a_connection(tmp_path, monkeypatch):
    monkeypatch.setattr(directory_reads, "_CHECK_S", 0.001)
    async with bookie_with_open_logs(tmp_path) as (server, wire):
        hung = server.storage.directories[0]
        server.reads.backlog.bytes_max = 200_000
        with blocked(hung.read_pool):
            wire.send(batch(0).encode() * 3000 + batch(1).encode())
            responses = [v2.decode_response(await wire.frame()) for _ in range(3001)]
            assert {(each.ledger_id, each.rc) for each in responses} == {
                (0, ResultCode.ETOOMANYREQUESTS.rc),
                (1, 0),
            }
        await eventually_async(lambda: server.reads.of(hung)._overdue is None)
        assert (await wire.ask(batch(0))).rc == 0
