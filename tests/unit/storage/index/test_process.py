"""A bookie's indexes run in a child process, so that a hung disk blocks only the threads that use it."""

import gc
import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from unittest.mock import patch

import psutil
import pytest

from bkctl.errors import BookieStartError, CorruptDataError
from bkctl.formats.index import LedgerData, entry_key
from bkctl.formats.journal import JournalRecord, RecordKind
from bkctl.storage.fs import OsFs
from bkctl.storage.index import open_indexes, open_log_metadata
from bkctl.storage.index.corruption import needs_rebuild
from bkctl.storage.index.database import new_block_cache
from bkctl.storage.ledger_storage import LedgerStorage, StorageSettings
from bkctl.storage.rocksdb.usage import index_memory_bytes, total_cpu_s
from tests.support.bookie_process import index_processes
from tests.support.command_line import gone
from tests.support.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.own_index_processes]

KEYS = [entry_key(1, entry_id) for entry_id in range(20_000)]
FENCED = {1: LedgerData(True, b"key")}

SECOND_OPEN = """
import sys
from pathlib import Path
from bkctl.storage.index import new_block_cache, open_indexes
open_indexes(Path(sys.argv[1]), new_block_cache(1 << 20))
"""

HUNG_OPEN = """
import sys, threading
from pathlib import Path
from bkctl.storage.index import new_block_cache, open_indexes
hung, healthy = map(Path, sys.argv[1:])
threading.Thread(target=open_indexes, args=(hung, new_block_cache(1 << 20))).start()
sys.stdin.readline()
_, locations = open_indexes(healthy, new_block_cache(1 << 20))
locations.put([bytes(16)], [7])
locations.sync()
print(locations.get([bytes(16)]), "rocksdict" in sys.modules, flush=True)
"""


@pytest.fixture
def opened():
    with ExitStack() as exits:

        def open_both(directory):
            directory.mkdir(exist_ok=True)
            return [
                exits.enter_context(closing(x)) for x in open_indexes(directory, new_block_cache(8 << 20))
            ]

        yield open_both


def processes_of(directory):
    return [child for child in index_processes(os.getpid()) if str(directory) in child.cmdline()]


@pytest.mark.fault("F50")
def test_a_hung_open_blocks_no_other_directory_and_does_not_outlive_the_bookie(tmp_path):
    fifo = tmp_path / "hung" / "ledgers" / "CURRENT"
    fifo.parent.mkdir(parents=True)
    os.mkfifo(fifo)
    command = [sys.executable, "-c", HUNG_OPEN, tmp_path / "hung", tmp_path]
    with (
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as bookie,
        ExitStack() as exits,
    ):
        exits.callback(bookie.kill)
        exits.enter_context(open(fifo, "wb"))  # returns when RocksDB has opened it, whose read then hangs
        bookie.stdin.close()
        assert bookie.stdout.readline() == b"[7] False\n"
        children = psutil.Process(bookie.pid).children()
        assert len(children) == 2
        bookie.kill()
        eventually(lambda: gone(children), "the index processes exit")


def test_calls_wait_for_their_own_directory_and_get_their_own_results(opened, tmp_path):
    (_, hung), (_, healthy) = opened(tmp_path / "a"), opened(tmp_path / "b")
    hung.put(KEYS, range(len(KEYS)))
    [process] = processes_of(tmp_path / "a")
    with ThreadPoolExecutor(30) as pool, ExitStack() as exits:  # more threads than connections
        process.suspend()
        exits.callback(process.resume)
        eventually(lambda: process.status() == psutil.STATUS_STOPPED, "the process stops")
        reads = [pool.submit(hung.get, KEYS[n :: n + 1]) for n in range(30)]
        healthy.put(KEYS[:2], [5, 6])
        healthy.sync()
        assert healthy.last_entry_id(1) == 1
        assert not any(read.done() for read in reads)
    assert [read.result() for read in reads] == [list(range(n, len(KEYS), n + 1)) for n in range(30)]


def test_the_databases_of_a_directory_share_a_process_until_the_last_closes(opened, tmp_path):
    entry_logs = tmp_path / "another disk"
    entry_logs.mkdir()
    indexes = [*opened(tmp_path), open_log_metadata(entry_logs, tmp_path)]
    assert processes_of(entry_logs) == []
    with pytest.raises(BookieStartError, match="lock"):
        opened(tmp_path)
    for index in indexes:
        index.sync()
        assert len(processes_of(tmp_path)) == 1
        index.close()
        with pytest.raises(OSError, match="closed"):
            index.sync()
    assert processes_of(tmp_path) == []


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_a_signal_to_the_process_loses_no_write(opened, tmp_path, number):
    ledgers, locations = opened(tmp_path)
    ledgers.write(FENCED, [])
    locations.put(KEYS, range(len(KEYS)))
    [process] = processes_of(tmp_path)
    process.send_signal(number)
    with ThreadPoolExecutor(4) as pool:
        assert [len(ids) for ids in pool.map(locations.entry_ids, [1] * 4)] == [len(KEYS)] * 4
    assert ledgers.load() == FENCED
    [current] = processes_of(tmp_path)
    assert (current != process) == (number == signal.SIGKILL)


def test_an_index_that_lost_a_write_with_its_process_denies_nothing(opened, tmp_path):
    _, locations = opened(tmp_path)
    locations.put(KEYS[:1], [7])
    processes_of(tmp_path)[0].kill()
    os.truncate(max((tmp_path / "locations").glob("*.log")), 0)
    for call in (locations.sync, lambda: locations.get(KEYS[:1])):
        with pytest.raises(CorruptDataError, match="changes were lost"):
            call()


def test_a_new_process_opens_the_pinned_directory_and_not_its_replacement(tmp_path):
    current, fs = tmp_path / "current", OsFs()
    current.mkdir()
    fs.pin(current)
    ledgers, locations = open_indexes(current, new_block_cache(8 << 20), fs.locate)
    with closing(ledgers), closing(locations):
        locations.put(KEYS[:1], [7])
        current.rename(tmp_path / "unmounted")
        current.mkdir()
        processes_of(current)[0].kill()
        locations.sync()
        assert locations.get(KEYS[:1]) == [7]
    assert os.listdir(current) == []


@pytest.mark.parametrize(("program", "message"), [("/none/python", "no longer exists"), ("false", "exited")])
def test_a_process_that_cannot_start_is_not_a_corrupt_index(opened, tmp_path, monkeypatch, program, message):
    monkeypatch.setattr(sys, "executable", program)
    with pytest.raises(BookieStartError, match=message) as caught:
        opened(tmp_path)
    assert not needs_rebuild(str(caught.value))


def test_the_cpu_time_and_memory_of_an_index_process_are_counted(opened, tmp_path):
    gc.collect()  # stops the processes that other tests have left
    cpu_s, memory_bytes = total_cpu_s(), index_memory_bytes()
    own_s = time.process_time()
    ledgers, locations = opened(tmp_path)
    [process] = processes_of(tmp_path)
    while process.cpu_times().user < 0.1:
        locations.put(KEYS, range(len(KEYS)))
    assert index_memory_bytes() > memory_bytes + (4 << 20)
    for index in (ledgers, locations):  # the time still counts after the process has exited
        index.close()
        assert time.process_time() - own_s + 0.08 < total_cpu_s() - cpu_s


def test_a_replay_looks_up_new_entries_without_a_crc_together(tmp_path):
    records = [JournalRecord(RecordKind.ENTRY, 1, n, KEYS[n] + bytes(40), 0) for n in range(50)]
    with closing(LedgerStorage(StorageSettings([tmp_path], [tmp_path], 1 << 20, 0), OsFs())) as storage:
        storage.open()
        directory = storage.directory_for(1)
        directory.create_ledger(1, b"key")
        with patch.object(directory.loader, "locations", wraps=directory.loader.locations) as lookups:
            storage.replay(records)
        assert lookups.call_count == 1
        assert directory.loader.load_entry_ids(1).tolist() == list(range(50))


def test_a_locked_index_names_the_process_that_holds_it(opened, tmp_path):
    opened(tmp_path)
    (holder,) = processes_of(tmp_path)
    result = subprocess.run(
        [sys.executable, "-c", SECOND_OPEN, tmp_path], capture_output=True, text=True, check=False
    )
    assert f"process {holder.pid} holds its lock" in result.stderr
    assert f"'kill -9 {holder.pid}'" in result.stderr
    assert not needs_rebuild(result.stderr)
