"""The library works while a program exits, ends what is left open, and never keeps it from exiting."""

import os
import signal
import subprocess
import sys
import textwrap
from collections.abc import Iterator

import pytest

from bkctl.client import BlockingBookKeeper
from bkctl.streams import BlockingLogNamespace
from tests.support.cluster import Cluster

pytestmark = pytest.mark.fault("F77")

# The imports are inside the functions, because a module may first be needed during the exit.
_PROLOGUE = """
import atexit, io, sys, threading
URI, ONE = sys.argv[1], dict(ensemble_size=1, write_quorum_size=1, ack_quorum_size=1)

def connect():
    from bkctl.client import BlockingBookKeeper
    from bkctl.operations import BlockingBookKeeperAdmin
    from bkctl.streams import BlockingLogNamespace, LedgerShape
    logs = BlockingLogNamespace(URI, bind=True, shape=LedgerShape(1, 1, 1))
    return BlockingBookKeeper(URI), logs, BlockingBookKeeperAdmin(URI)

def use_blocking(clients=None):
    bk, logs, admin = clients or connect()
    with bk, logs, admin:
        with bk.create_ledger(**ONE) as ledger:
            ledger.append(b"entry")
        assert [entry.payload for entry in bk.open_ledger(ledger.ledger_id).entries()] == [b"entry"]
        with logs.writer(f"stream-{ledger.ledger_id}") as writer:
            writer.write(b"record")
        assert [record.payload for record in logs.reader(f"stream-{ledger.ledger_id}")] == [b"record"]
        assert admin.export_ledgers([ledger.ledger_id], io.BytesIO()).ledgers[0].entries == 1
        assert not admin.delete_ledgers(admin.plan_ledger_deletion([ledger.ledger_id])).errors
    print("done")

def use_async():
    import asyncio
    from bkctl.client import BookKeeper
    from bkctl.operations import BookKeeperAdmin

    async def use():
        async with await BookKeeper.connect(URI) as bk:
            async with await bk.create_ledger(**ONE) as ledger:
                await ledger.add(b"entry")
            await BookKeeperAdmin.from_client(bk).export_ledgers([ledger.ledger_id], io.BytesIO())
        print("done")

    asyncio.run(use())

def after_main_thread(work, *arguments):
    threading.Thread(target=lambda: (threading.main_thread().join(), work(*arguments))).start()

def refuse_threads():
    def start(thread):
        raise RuntimeError("can't create new thread at interpreter shutdown")
    threading.Thread.start = start
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("exit")
    with Cluster(directory, 1) as cluster:
        yield cluster


@pytest.fixture
def uri(cluster: Cluster) -> str:
    return cluster.uri


def _command(uri: str, program: str) -> list[str]:
    return [sys.executable, "-c", _PROLOGUE + program, uri]


def _run(uri: str, program: str) -> None:
    command = _command(uri, textwrap.dedent(program))
    result = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (result.returncode, result.stdout, result.stderr) == (0, "done\n", "")


@pytest.mark.parametrize("when", ["atexit.register", "after_main_thread"])
@pytest.mark.parametrize("work", ["use_blocking, connect()", "use_blocking", "use_async"])
def test_the_library_works_after_the_main_thread_has_ended(uri: str, when: str, work: str) -> None:
    _run(uri, f"{when}({work})")


@pytest.mark.parametrize("work", ["use_blocking, connect()", "use_blocking", "use_async"])
def test_the_library_works_if_python_starts_no_more_threads(uri: str, work: str) -> None:
    """Python behaves in this way once it finalizes the interpreter."""
    _run(uri, f"atexit.register({work}); atexit.register(refuse_threads)")


def test_a_program_exits_with_handles_in_an_unfinished_generator(uri: str) -> None:
    program = """
    def handles():
        bk, logs, admin = connect()
        with bk, logs, admin, bk.create_ledger(**ONE) as ledger, logs.writer("left") as writer:
            with bk.open_ledger_no_recovery(ledger.ledger_id) as reader, logs.reader("left"):
                threading.Thread(target=list, args=[reader.tail()], daemon=True).start()
                yield "done"

    sys.unfinished = handles()
    print(next(sys.unfinished))
    """
    _run(uri, program)


# Nothing but the end of a writer makes these entries and records visible.
_WRITERS = """
import asyncio, gc, multiprocessing, os, signal, time
from bkctl.client import BlockingBookKeeper, BookKeeper
from bkctl.streams import BlockingLogNamespace, LedgerShape, LogNamespace, WriterOptions
LOGS, LATE = dict(bind=True, shape=LedgerShape(1, 1, 1)), WriterOptions(visible_after_ms=3_600_000)
PATIENT = dict(add_timeout_ms=600_000, read_timeout_ms=600_000, explicit_lac_interval_ms=0)
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))

def write():
    bk, logs = BlockingBookKeeper(URI, **PATIENT), BlockingLogNamespace(URI, **LOGS, **PATIENT)
    ledger = bk.create_ledger(**ONE)
    writer = logs.writer(f"stream-{ledger.ledger_id}", options=LATE)
    ledger.append_many([b"entry"] * 10), writer.write_many([b"record"] * 10)
    print(ledger.ledger_id, flush=True)
    return bk, logs, ledger, writer

async def write_async():
    bk, logs = await BookKeeper.connect(URI, **PATIENT), await LogNamespace.open(URI, **LOGS, **PATIENT)
    ledger = await bk.create_ledger(**ONE)
    writer = await logs.writer(f"stream-{ledger.ledger_id}", options=LATE)
    await ledger.append_many([b"entry"] * 10), await writer.append_many([b"record"] * 10)
    print(ledger.ledger_id, flush=True)
    return bk, logs, ledger, writer

def until_signal(number, before=lambda writer: None):
    bk, logs, ledger, writer = write()
    with bk, logs, ledger, writer:
        before(writer)
        signal.raise_signal(number)

async def until_signal_async(number, before=lambda writer: None):
    bk, logs, ledger, writer = await write_async()
    async with bk, logs, ledger, writer:
        before(writer)
        asyncio.get_running_loop().call_soon(signal.raise_signal, number)
        await asyncio.Event().wait()
"""
_ENDS = {
    "open blocking handles": "kept = write(); atexit.register(refuse_threads)",
    "blocking handles dropped at the exit": "write()",
    "signal in a blocking with": "until_signal(signal.SIGTERM)",
    "signal in an async with": "asyncio.run(until_signal_async(signal.SIGTERM))",
    "end of uvloop": "import uvloop; kept = uvloop.run(write_async()); os._exit(0)",
    "loop that is never closed": "kept = asyncio.new_event_loop().run_until_complete(write_async())",
    "multiprocessing worker": "multiprocessing.get_context('fork').Process(target=write).start()",
    "multiprocessing worker of the default start method": """
        source = sys.orig_argv[sys.orig_argv.index("-c") + 1].partition("source = ")[0]
        worker = multiprocessing.Process(target=exec, args=[source + "sys.kept = write()", {}])
        worker.start(), worker.join()
    """,
    "multiprocessing worker with a thread pool": """
        from concurrent.futures import ThreadPoolExecutor
        pool, kept = ThreadPoolExecutor(), []
        work = lambda: kept.append(pool.submit(write).result())
        multiprocessing.get_context("fork").Process(target=work).start()
    """,
    "multiprocessing worker with a late thread": """
        kept = []
        work = lambda: after_main_thread(lambda: kept.append(write()))
        multiprocessing.get_context("fork").Process(target=work).start()
    """,
    "second asyncio.run": """
        from bkctl.errors import ClientClosedError
        bk, logs, *writers = asyncio.run(write_async())
        for call in bk.create_ledger(), logs.writer("other"), logs.reader("other"):
            try:
                sys.exit(f"succeeded: {asyncio.run(call)}")
            except ClientClosedError as error:
                assert "another event loop" in str(error), error
        asyncio.run(bk.close()), asyncio.run(logs.close())
        os._exit(0)
    """,
    "forgotten blocking handles": """
        descriptors = len(os.listdir("/dev/fd"))
        write(), gc.collect()
        while threading.active_count() > 1 or len(os.listdir("/dev/fd")) > descriptors:
            time.sleep(0.01)
        os._exit(0)
    """,
    "forgotten async client": """
        async def main():
            logs, ledger = (await write_async())[1:3]
            await logs.close()
            assert not ledger.closed  # a handle keeps its client open
            del ledger
            while threading.active_count() > 1:
                await asyncio.sleep(0.01)
            os._exit(0)
        asyncio.run(main())
    """,
    "forked child exits first": """
        import warnings
        warnings.simplefilter("ignore", DeprecationWarning)
        bk, logs, ledger, writer = write()
        with bk, logs, ledger, writer:
            if os.fork() == 0:
                sys.exit(0)
            assert os.wait()[1] == 0
            reader = bk.open_ledger_no_recovery(ledger.ledger_id)
            assert (reader.closed, reader.last_add_confirmed) == (False, -1)
            assert logs.positions(writer.name).last(visible=True) is None
    """,
}


@pytest.mark.parametrize("end", _ENDS)
def test_acknowledged_data_is_visible_after_the_exit(uri: str, end: str) -> None:
    command = _command(uri, _WRITERS + textwrap.dedent(_ENDS[end]))
    result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (result.returncode, result.stderr) == (0, "")
    ledger_id = int(result.stdout)
    with BlockingBookKeeper(uri) as client, BlockingLogNamespace(uri) as logs:
        assert client.open_ledger_no_recovery(ledger_id).last_add_confirmed == 9
        assert len(list(logs.reader(f"stream-{ledger_id}"))) == 10


def test_the_metadata_session_outlives_a_dropped_client(uri: str) -> None:
    program = """
    import asyncio
    from bkctl.client import BookKeeper

    async def main():
        metadata = (await BookKeeper.connect(URI)).metadata
        for _ in range(100):  # more iterations of the loop than a close needs
            assert await metadata.tree.children(metadata.root)
            await asyncio.sleep(0)
        print("done")

    asyncio.run(main())
    """
    _run(uri, program)


def test_a_handler_that_precedes_the_import_can_use_a_client(uri: str) -> None:
    _run(uri, "atexit.register(lambda: use_blocking(clients)); clients = connect()")


@pytest.mark.parametrize(
    "call", ["until_signal(signal.SIGINT, hang)", "asyncio.run(until_signal_async(signal.SIGINT, hang))"]
)
def test_a_second_interrupt_ends_a_program_whose_bookie_hangs(cluster: Cluster, call: str) -> None:
    program = f"""
    def interrupt_the_end(writer):
        while not writer.closed:
            time.sleep(0.01)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    def hang(writer):
        os.kill({cluster[0].process.pid}, signal.SIGSTOP)
        threading.Thread(target=interrupt_the_end, args=[writer], daemon=True).start()

    {call}
    """
    command = _command(cluster.uri, _WRITERS + textwrap.dedent(program))
    try:
        result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    finally:
        os.kill(cluster[0].process.pid, signal.SIGCONT)
    assert result.returncode == -signal.SIGINT, result.stderr
    assert "did not end cleanly" in result.stderr
