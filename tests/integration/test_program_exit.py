"""The library works while a program exits, and never keeps it from exiting."""

import subprocess
import sys
import textwrap
from collections.abc import Iterator

import pytest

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
def uri(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    directory = tmp_path_factory.mktemp("exit")
    with Cluster(directory, 1) as cluster:
        yield cluster.uri


def _run(uri: str, program: str) -> None:
    command = [sys.executable, "-c", _PROLOGUE + textwrap.dedent(program), uri]
    result = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (result.returncode, result.stdout, result.stderr) == (0, "done\n", "")


@pytest.mark.parametrize("when", ["atexit.register", "after_main_thread"])
@pytest.mark.parametrize("work", ["use_blocking, connect()", "use_blocking", "use_async"])
def test_the_library_works_after_the_main_thread_has_ended(uri: str, when: str, work: str) -> None:
    _run(uri, f"{when}({work})")


@pytest.mark.parametrize("work", ["use_blocking, connect()", "use_blocking", "use_async"])
def test_the_library_works_if_python_starts_no_more_threads(uri: str, work: str) -> None:
    """Python 3.12.1 behaves in this way."""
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
