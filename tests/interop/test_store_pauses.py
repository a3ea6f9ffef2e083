"""A pause of ZooKeeper neither fails idle Java writers nor rewinds a Pulsar subscription.

`make availability` compares these rows, and many others, with Apache's bookies.
"""

from collections.abc import Iterator

import pytest

from tests.availability.clusters import Clusters, running_clusters
from tests.availability.events import RESTART
from tests.availability.results import BKCTL
from tests.availability.rows import ROWS
from tests.interop.apache import Apache
from tests.support.polling import eventually


@pytest.fixture(scope="module")
def clusters(apache: Apache, broker: Apache, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Clusters]:
    with running_clusters(tmp_path_factory.mktemp("pauses"), replicated=False, names=[BKCTL]) as running:
        yield running


def test_a_takeover_during_a_pause_keeps_the_subscription(clusters: Clusters) -> None:
    tally = ROWS["takeover"].run(clusters)[BKCTL]
    assert (tally["completed"]["takeover"], tally["redelivered"], tally["lost"]) == (1, 0, 0)


def test_idle_writers_add_during_a_pause_after_a_restart(clusters: Clusters) -> None:
    workload = ROWS["idle-writers"].workload
    clusters.start_workload(workload)
    start_bookies = RESTART.begin(clusters)
    for bookie in clusters.bookies:
        bookie.log.unlink()
    start_bookies()
    eventually(
        lambda: all("checked which of" in bookie.log.read_text() for bookie in clusters.bookies),
        "the bookies have found their open ledgers",
    )

    def have_ended() -> bool:
        tally = clusters.call("progress")[BKCTL]
        return bool(tally["failed"]) or tally["completed"].get("idle add") == workload.idle_writers

    [zookeeper] = clusters.zookeepers
    zookeeper.pause()
    try:
        clusters.call("wake")
        eventually(have_ended, "the adds end during the pause")
    finally:
        zookeeper.resume()
    tally = clusters.call("finish")[BKCTL]
    assert (tally["errors"], tally["lost"]) == ({}, 0)
