"""Bookies and a writer while the processes and shards of a real Oxia cluster fail."""

import contextlib
import fnmatch
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from bkctl.client import BlockingBookKeeper
from bkctl.errors import BookieExitCode
from tests.interop.bkctl_bookies import assert_no_traceback
from tests.support.cluster import Cluster
from tests.support.polling import eventually
from tests.support.real_oxia import COORDINATOR, RealOxia

ID_COUNTER = "/ledgers/idgen"
SESSION_MS = 60_000
TIMEOUT_S = 180
ENTRIES = 5
PROGRESS = 12  # ledgers, enough to involve every shard
PAUSE_S = 0.2  # between two ledgers, to limit the load


def write_ledger(client, replicas):
    """Write a closed ledger, and return its id."""
    with client.create_ledger(
        ensemble_size=replicas, write_quorum_size=replicas, ack_quorum_size=replicas
    ) as writer:
        for payload in payloads(writer.ledger_id):
            writer.append(payload)
    return writer.ledger_id


def payloads(ledger_id):
    return [f"entry {number} of {ledger_id}".encode() for number in range(ENTRIES)]


def assert_readable(oxia, ledger_ids):
    assert len(set(ledger_ids)) == len(ledger_ids)
    with BlockingBookKeeper(oxia.uri()) as client:
        for ledger_id in ledger_ids:
            with client.open_ledger(ledger_id) as reader:
                assert [bytes(entry.payload) for entry in reader.entries()] == payloads(ledger_id)


def deletions(bookie):
    return bookie.log.read_text().count(" deleted 1 ledger")


class Load:
    """Writes one ledger after the other to all bookies, and tolerates no error."""

    def __init__(self, client, started):
        self.ledger_ids = []
        self._client, self._bookies = client, started
        self._is_stopped = threading.Event()

    @contextlib.contextmanager
    def running(self):
        with ThreadPoolExecutor(1) as thread:
            self._writing = thread.submit(self._write)
            try:
                self._wait_for_ledgers()
                yield
                self._wait_for_ledgers()
            finally:
                self._is_stopped.set()
            self._writing.result()

    def _write(self):
        while not self._is_stopped.wait(PAUSE_S):
            self.ledger_ids.append(write_ledger(self._client, len(self._bookies)))

    def _wait_for_ledgers(self):
        wanted = len(self.ledger_ids) + PROGRESS
        eventually(lambda: self._writing.done() or len(self.ledger_ids) >= wanted, "new ledgers", TIMEOUT_S)
        if self._writing.done():
            self._writing.result()

    def assert_progress(self):
        """Wait until the writer has created ledgers, and every bookie has collected a deleted one."""
        self._wait_for_ledgers()
        before = {bookie: deletions(bookie) for bookie in self._bookies}
        self._client.delete_ledger(self.ledger_ids.pop(0))
        eventually(
            lambda: all(deletions(bookie) > count for bookie, count in before.items()),
            "all bookies delete the ledger",
            TIMEOUT_S,
        )


class TestUnderLoad:
    """After each test, every acknowledged entry is readable, and no bookie has lost its session."""

    @pytest.fixture(scope="class")
    @classmethod
    def oxia(cls, tmp_path_factory):
        with RealOxia(tmp_path_factory.mktemp("real") / "oxia") as cluster:
            yield cluster

    @pytest.fixture(scope="class")
    @classmethod
    def started(cls, oxia, tmp_path_factory):
        settings = ["gcWaitTime=2000", f"zkTimeout={SESSION_MS}"]
        with Cluster(tmp_path_factory.mktemp("bookies"), 2, settings, uri=oxia.uri()) as running:
            yield running
        assert_no_traceback(running)

    @pytest.fixture
    def load(self, oxia, started):
        def sessions():
            return [oxia.owner_of(f"/ledgers/available/{bookie.name}") for bookie in started]

        before = sessions()
        with BlockingBookKeeper(f"{oxia.uri()}?sessionTimeoutMillis={SESSION_MS}") as client:
            load = Load(client, started)
            with load.running():
                yield load
        assert_readable(oxia, load.ledger_ids)
        assert sessions() == before

    @pytest.mark.fault("F84")
    def test_the_server_of_the_uri_is_killed(self, oxia, load):
        # Processes know only the servers that have led a shard.
        eventually(lambda: set(oxia.leaders().values()) != {0}, "another server is a leader", TIMEOUT_S)
        with oxia.killed(0):
            oxia.wait_for_failover(0)
            load.assert_progress()

    @pytest.mark.fault("F84")
    @pytest.mark.parametrize("fault", [RealOxia.killed, RealOxia.frozen])
    def test_the_leader_of_the_id_counter_fails(self, oxia, load, fault):
        with fault(oxia, leader := oxia.leader_of(ID_COUNTER)):
            oxia.wait_for_failover(leader)
            load.assert_progress()

    @pytest.mark.fault("F85")
    def test_the_coordinator_restarts(self, oxia, load):
        with oxia.killed(COORDINATOR):
            load.assert_progress()
        load.assert_progress()

    @pytest.mark.fault("F85")
    def test_the_shard_of_the_id_counter_is_split(self, oxia, load):
        oxia.split(ID_COUNTER)
        assert len(oxia.leaders()) == 4
        load.assert_progress()


@pytest.mark.fault("F80")
def test_a_bookie_rejects_an_older_shard_and_deletes_nothing(tmp_path):
    with (
        RealOxia(tmp_path / "oxia") as oxia,
        Cluster(tmp_path, 1, ["gcWaitTime=200"], uri=oxia.uri()) as (bookie,),
    ):
        assert bookie.stop() == 0
        # Only the witnesses reveal the rollback of a shard that has neither of these keys.
        (generation,) = fnmatch.filter(oxia.keys(), f"*/generations/{bookie.name}/*")
        shard_id = min(oxia.leaders().keys() - {oxia.shard_id_of(key) for key in (ID_COUNTER, generation)})
        with oxia.stopped():
            oxia.save_shard(shard_id, tmp_path / "older")

        bookie.start()
        with BlockingBookKeeper(oxia.uri()) as client:
            ledger_ids = [write_ledger(client, 1) for _ in range(PROGRESS)]
        assert bookie.stop() == 0
        current = set(fnmatch.filter(oxia.keys(), "*/L0*"))
        with oxia.stopped():
            oxia.save_shard(shard_id, tmp_path / "current")
            oxia.load_shard(shard_id, tmp_path / "older")
        assert current - set(oxia.keys()), "the older shard must lack ledgers"

        bookie.start(wait=False)
        bookie.process.wait(TIMEOUT_S)
        assert bookie.stop() == BookieExitCode.METADATA
        assert "a shard of the metadata store is older than the data" in bookie.log.read_text()

        with oxia.stopped():
            oxia.load_shard(shard_id, tmp_path / "current")
        bookie.start()
        assert_readable(oxia, ledger_ids)
