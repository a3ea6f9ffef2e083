"""Idle clients, and the open files that a bookie may have."""

import json
import socket
import time
from contextlib import ExitStack

import pytest

from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster
from tests.support.polling import eventually
from tests.support.timeouts import blocking_client

pytestmark = pytest.mark.long

CLIENTS = 300
SETTINGS = ["flushInterval=50", "diskCheckInterval=50", "httpServerEnabled=true", "httpServerPort=0"]


def _still_open(client: socket.socket) -> bool:
    client.settimeout(0.01)
    try:
        return client.recv(1) != b""
    except TimeoutError:
        return True
    except ConnectionError:
        return False


@pytest.mark.parametrize(
    ("limits", "endpoints"),
    [("100:4000", ["bookie"]), ("200:200", ["bookie"]), ("200:200", ["admin", "httpserver"])],
)
def test_idle_clients_leave_a_bookie_its_files(
    empty_cluster: Cluster, uri: str, limits: str, endpoints: list[str]
) -> None:
    bookie = empty_cluster.add("bookie-1", SETTINGS, prefix=["prlimit", f"--nofile={limits}"])
    bookie.start()
    with ExitStack() as clients:
        shown = json.loads(bkctl("bookie", "show", "bookie-1", "-u", uri, "-o", "json").stdout)
        ports = {each["id"]: each["port"] for each in shown["items"][0]["endpoints"]}
        writer = clients.enter_context(blocking_client(uri)).create_ledger(
            ensemble_size=1, write_quorum_size=1, ack_quorum_size=1
        )
        writer.append(b"before")
        crowd = [
            clients.enter_context(socket.create_connection(("127.0.0.1", ports[endpoint])))
            for endpoint in endpoints
            for _ in range(CLIENTS)
        ]
        if limits != "100:4000":
            eventually(lambda: sum(map(_still_open, crowd)) < CLIENTS, "the bookie closes excess connections")
        time.sleep(0.2)  # lets flushes and disk checks run, which need descriptors
        stay = sum(map(_still_open, crowd))
        assert stay == CLIENTS if limits == "100:4000" else 20 < stay < CLIENTS
        writer.append(b"beside them")
        writer.close()
        assert bkctl("bookie", "list", "-u", uri, "-o", "json").stdout.count(b'"rw"') == 1
        assert bookie.stop() == 0
    assert "Too many open files" not in bookie.log.read_text()
