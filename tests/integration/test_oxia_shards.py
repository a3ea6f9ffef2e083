"""A bookie deletes no live ledger when one shard of the Oxia test double goes back in time."""

import pytest

from bkctl.errors import BookieExitCode
from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster
from tests.support.oxia_server import OxiaServer
from tests.support.polling import eventually
from tests.support.timeouts import blocking_client

pytestmark = pytest.mark.fault("F80")

LEDGERS = 12


def write_ledgers(server, count=LEDGERS):
    ledger_ids = []
    with blocking_client(server.uri()) as client:
        for _ in range(count):
            with client.create_ledger(ensemble_size=1, write_quorum_size=1, ack_quorum_size=1) as writer:
                writer.append(b"entry")
            ledger_ids.append(writer.ledger_id)
    return ledger_ids


def payloads(server, ledger_ids):
    with blocking_client(server.uri()) as client:
        return [bytes(client.open_ledger(each).read(0, 0)[0].payload) for each in ledger_ids]


def run(server, *arguments):
    done = bkctl(*arguments, "-u", server.uri())
    assert done.returncode == 0, done.stderr


def generation_keys(server, bookie):
    stored = server.keys()
    return [key for key in stored if f"/generations/{bookie.name}/" in key]


def unwatched_shard(server, bookie):
    """Return a shard that has neither the id counter nor the node of the bookie's generation."""
    keys = generation_keys(server, bookie)
    watched = {server.shard_id_of(key) for key in ("/ledgers/idgen", *keys)}
    return next(shard_id for shard_id in server.shard_ids() if shard_id not in watched)


@pytest.fixture
def server():
    with OxiaServer() as running:
        yield running


@pytest.fixture
def bookie(server, tmp_path):
    with Cluster(tmp_path, 1, ["gcWaitTime=200"], uri=server.uri()) as (started,):
        yield started


def test_a_bookie_does_not_start_until_the_current_shard_is_back(server, bookie):
    older = {shard_id: server.snapshot_shard(shard_id) for shard_id in server.shard_ids()}
    ledger_ids = write_ledgers(server)
    assert bookie.stop() == 0
    shard_id = unwatched_shard(server, bookie)
    current = server.snapshot_shard(shard_id)

    server.restore_shard(older[shard_id])
    bookie.start(wait=False)
    assert bookie.process.wait(300) == BookieExitCode.METADATA
    assert "a shard of the metadata store is older than the data" in bookie.log.read_text()
    bookie.process.stdout.close()
    bookie.process = None

    server.restore_shard(current)
    bookie.start()
    assert payloads(server, ledger_ids) == [b"entry"] * LEDGERS


def test_a_running_bookie_collects_after_a_split_and_exits_after_a_rollback(server, bookie):
    server.split("/ledgers/idgen")
    deleted = write_ledgers(server)[0]
    # A ledger that is deleted before the bookie's first generation after a split would be retained.
    for _ in range(2):  # the first one may have begun before the ledger arrived
        before = set(generation_keys(server, bookie))
        write_ledgers(server, 1)
        eventually(lambda old=before: set(generation_keys(server, bookie)) - old, "the generation rises")
    run(server, "ledger", "delete", str(deleted), "--confirm", "1")
    eventually(lambda: "deleted 1 ledger" in bookie.log.read_text(), "the bookie deletes the ledger")

    older = server.snapshot_shard(unwatched_shard(server, bookie))
    deleted = write_ledgers(server)[0]
    run(server, "ledger", "delete", str(deleted), "--confirm", "1")
    eventually(lambda: bookie.log.read_text().count("deleted 1 ledger") == 2, "it deletes the second one")
    server.restore_shard(older)
    assert bookie.process.wait(300) == BookieExitCode.METADATA
    assert bookie.log.read_text().count(" deleted 1 ledger") == 2
    bookie.process.stdout.close()
    bookie.process = None
