"""The blocking library against a real bookie: early exits, closing from another thread, and fork."""

import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from typing import Any

import pytest

from bkctl.client import BlockingBookKeeper
from bkctl.errors import (
    BadInputError,
    ClientClosedError,
    IncorrectParameterError,
    RecordsGoneError,
    TooManyRequestsError,
)
from bkctl.streams import BlockingLogNamespace, Dlsn, LedgerShape, LogNamespace
from tests.support.cluster import Cluster

TIMEOUT_S = 60
SHAPE = LedgerShape(1, 1, 1)


@pytest.fixture(scope="module")
def uri(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with Cluster(tmp_path_factory.mktemp("lifecycle"), 1) as cluster:
        yield cluster.uri


@pytest.fixture
def logs(uri: str) -> Iterator[BlockingLogNamespace]:
    with BlockingLogNamespace(uri, bind=True, shape=SHAPE) as namespace:
        yield namespace


def run_program(text: str, uri: str) -> str:
    command = [sys.executable, "-c", f"import sys; uri = sys.argv[1]\n{text}", uri]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def test_closing_a_namespace_with_unfinished_iterations_logs_no_error(
    uri: str, caplog: pytest.LogCaptureFixture
) -> None:
    with BlockingLogNamespace(uri, bind=True, shape=SHAPE) as logs:
        with logs.writer("unfinished") as writer:
            writer.write_many([b"1", b"2"])
        # The loop closes their generators in an arbitrary order, so one iteration would not cover all orders.
        iterations = [iter(logs.reader("unfinished")) for _ in range(30)]
        assert {next(records).payload for records in iterations} == {b"1"}
    assert [record.getMessage() for record in caplog.records if record.name == "asyncio"] == []


def test_islice_and_commit_skip_nothing(logs: BlockingLogNamespace) -> None:
    payloads = [b"%d" % n for n in range(100)]
    with logs.writer("pages") as writer:
        writer.write_many(payloads)
    reader = logs.reader("pages")
    assert [record.payload for _ in range(3) for record in islice(reader, 10)] == payloads[:30]
    assert reader.position == Dlsn(1, 0, 30)
    logs.commit("pages", "me", reader.position)
    assert [record.payload for record in logs.reader("pages", subscriber_id="me")] == payloads[30:]
    logs.truncate("pages", Dlsn(2, 0, 0))
    with pytest.raises(RecordsGoneError, match="70 records"):
        list(logs.reader("pages", subscriber_id="me"))
    skipping = logs.reader("pages", subscriber_id="me", skip_gaps=True)
    assert (list(skipping), [gap.records for gap in skipping.gaps]) == ([], [70])


@pytest.mark.parametrize("state", ["idle", "written"])
@pytest.mark.parametrize("closed", ["reader", "namespace"])
def test_another_thread_stops_a_follower(logs: BlockingLogNamespace, state: str, closed: str) -> None:
    name, has_read = f"{state}-{closed}", threading.Event()
    writer = logs.writer(name)
    writer.write(b"one")
    if state == "idle":
        writer.close()
    reader = logs.reader(name, follows=True)
    with ThreadPoolExecutor() as pool:
        following = pool.submit(lambda: [has_read.set() for _ in reader])
        assert has_read.wait(TIMEOUT_S)
        (reader if closed == "reader" else logs).close()
        with pytest.raises(ClientClosedError):
            following.result(TIMEOUT_S)


@pytest.mark.parametrize("closed", ["ledger", "reader", "client"])
def test_a_blocking_tail_ends(uri: str, closed: str) -> None:
    has_read = threading.Event()
    with BlockingBookKeeper(uri) as client, ThreadPoolExecutor() as pool:
        ledger = client.create_ledger(ensemble_size=1, write_quorum_size=1, ack_quorum_size=1)
        ledger.append_many([b"x"] * 250)
        ledger.append(b"confirms the others")
        reader = client.open_ledger_no_recovery(ledger.ledger_id)
        assert reader.poll(251, 1).entry is None

        def follow() -> list[int]:
            found = []
            for entry in reader.tail(5):
                found.append(int(entry.entry_id))
                if entry.entry_id == 249:
                    has_read.set()
            return found

        following = pool.submit(follow)
        assert has_read.wait(TIMEOUT_S)
        if closed == "ledger":
            ledger.close()
            assert following.result(TIMEOUT_S) == list(range(5, 251))
        else:
            (reader if closed == "reader" else client).close()
            with pytest.raises(ClientClosedError):
                following.result(TIMEOUT_S)


async def test_writers_take_generators_and_name_the_limit_that_they_reach(uri: str) -> None:
    async with await LogNamespace.open(uri, bind=True, shape=SHAPE, outstanding_entries_max=10) as logs:
        ledger = await logs.client.create_ledger(ensemble_size=1, write_quorum_size=1, ack_quorum_size=1)
        added = ledger.append_many(b"x" for _ in range(10))  # type: ignore[arg-type]
        with pytest.raises(TooManyRequestsError, match=" 10 adds are outstanding"):
            ledger.append(b"x")
        assert await added == (0, 9)
        writer = await logs.writer("generated")
        _, last = await writer.append_many(b"x" for _ in range(3))  # type: ignore[arg-type]
        assert last == Dlsn(1, 0, 2)


def test_an_unfinished_iterator_is_dropped_quietly_after_the_close(uri: str) -> None:
    program = """
from bkctl.streams import BlockingLogNamespace, LedgerShape
with BlockingLogNamespace(uri, bind=True, shape=LedgerShape(1, 1, 1)) as logs:
    with logs.writer("unfinished") as writer:
        writer.write_many([b"1", b"2"])
    records = iter(logs.reader("unfinished"))
    print(next(records).payload)
del records
"""
    assert run_program(program, uri) == "b'1'\n"


def test_a_forked_child_is_advised_to_connect_again(uri: str) -> None:
    program = """
import os, signal, warnings
from bkctl.client import BlockingBookKeeper
from bkctl.errors import ClientClosedError
warnings.simplefilter("ignore", DeprecationWarning)  # newer Pythons warn of fork() with threads
one = dict(ensemble_size=1, write_quorum_size=1, ack_quorum_size=1)
with BlockingBookKeeper(uri) as bk, bk.create_ledger(**one) as ledger:
    if not (child := os.fork()):
        signal.alarm(30)
        try:
            ledger.append(b"child")
        except ClientClosedError as error:
            print("after fork" in str(error), flush=True)
        bk.close()
        os._exit(0)
    print(os.waitpid(child, 0)[1], ledger.append(b"parent"))
"""
    assert run_program(program, uri) == "True\n0 0\n"


@pytest.mark.parametrize(
    "options",
    [{"password": "x"}, {"custom_metadata": {"a": "b"}}, {"digest_type": "md5"}, {"ledger_id": "3"}],
    ids=str,
)
def test_text_in_the_wrong_place_names_the_argument(uri: str, options: Any) -> None:
    with BlockingBookKeeper(uri) as client, pytest.raises(IncorrectParameterError, match="must be"):
        client.create_ledger(ensemble_size=1, write_quorum_size=1, ack_quorum_size=1, **options)


def test_an_unknown_setting_is_bad_input(uri: str) -> None:
    with pytest.raises(BadInputError, match="unknown client setting: bnd"):
        BlockingLogNamespace(uri, bnd=True)  # type: ignore[call-arg]
