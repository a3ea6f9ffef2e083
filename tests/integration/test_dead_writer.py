"""Real bookies, and a writer that is killed after it has received acknowledgements, or stays alive."""

import asyncio
import json
import subprocess
import sys
import urllib.error
import urllib.request
from dataclasses import replace

import pytest

from bkctl.client import BlockingBookKeeper, BookKeeper
from bkctl.errors import UnconfirmedEndError
from bkctl.types import MetadataState
from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster
from tests.support.ports import free_port
from tests.support.timeouts import CLIENT_TIMEOUTS, blocking_client

ONE = {"ensemble_size": 1, "write_quorum_size": 1, "ack_quorum_size": 1}
WRITER = f"""
import os, signal, sys
from bkctl.client import BlockingBookKeeper

ledger = BlockingBookKeeper(sys.argv[1], explicit_lac_interval_ms=0).create_ledger(**{ONE})
ledger.append_many([b"entry"] * 100)
print(ledger.ledger_id, flush=True)
os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.fixture(scope="module")
def port():
    return free_port()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, port):
    http = ["httpServerEnabled=true", "httpServerHost=127.0.0.1", f"httpServerPort={port}"]
    with Cluster(tmp_path_factory.mktemp("dead"), 1, http) as running:
        yield running


@pytest.fixture
def ledger_id(cluster):
    return int(
        subprocess.run([sys.executable, "-c", WRITER, cluster.uri], capture_output=True, check=False).stdout
    )


def test_no_reader_omits_the_acknowledged_entries_until_the_recovery(cluster, port, ledger_id):
    url = f"http://127.0.0.1:{port}/api/v1/ledger/read?ledger_id={ledger_id}"
    assert bkctl("ledger", "read", str(ledger_id), "-u", cluster.uri).returncode == 9
    with pytest.raises(urllib.error.HTTPError, match="503") as raised:
        urllib.request.urlopen(url)
    raised.value.close()
    with blocking_client(cluster.uri) as client:
        with pytest.raises(UnconfirmedEndError):
            list(client.open_ledger_no_recovery(ledger_id).entries())
        assert len(list(client.open_ledger(ledger_id).entries())) == 100
    with urllib.request.urlopen(url) as response:
        assert len(json.load(response)) == 100


def test_health_reports_a_ledger_until_its_recovery_is_finished(cluster, ledger_id):
    async def interrupt_recovery():
        async with await BookKeeper.connect(cluster.uri) as client:
            stored = await client.metadata.ledgers.read(ledger_id)
            recovering = replace(stored.value, state=MetadataState.IN_RECOVERY)
            await client.metadata.ledgers.write(ledger_id, recovering, stored.version)

    def is_reported():
        return b"LEDGERS_IN_RECOVERY" in bkctl("health", "--timeout", "120", "-u", cluster.uri).stdout

    asyncio.run(interrupt_recovery())
    assert is_reported()
    cluster.run("ledger", "recover", str(ledger_id), "--yes")
    assert not is_reported()


def test_a_snapshot_of_an_idle_writer_has_its_last_entry(cluster):
    with BlockingBookKeeper(cluster.uri, **CLIENT_TIMEOUTS) as client, client.create_ledger(**ONE) as ledger:
        ledger.append_many([b"one", b"two"])
        assert cluster.run("ledger", "read", str(ledger.ledger_id), "--raw") == b"one\ntwo\n"
        ledger.append(b"the writer continues")
