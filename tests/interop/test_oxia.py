"""Pulsar 5.0's Java programs and bkctl share one cluster on Oxia.

Java initializes the cluster, and runs a bookie with garbage collection, a client and autorecovery. It uses
its own Oxia client, so it finds bkctl's keys only if their names, values and shards are right. Oxia is the
test double, unless the variable OXIA names an executable.
"""

import re
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import pytest

from bkctl.types import BookieId, LedgerId
from tests.interop.apache import (
    Apache,
    JavaAutoRecovery,
    JavaBookie,
    JavaDriver,
    JavaError,
    resolve_broker,
    running,
)
from tests.interop.autorecovery import NO_CHECKS, REPAIR_S, SETTINGS, bkctl_autorecovery, members
from tests.interop.bkctl_bookies import bkctl_bookies
from tests.interop.payload import expected
from tests.interop.sides import SIZE, BkctlSide, JavaSide, Shape, Side
from tests.support.bookie_process import BookieProcess
from tests.support.oxia_server import OxiaServer
from tests.support.polling import eventually
from tests.support.real_oxia import RealOxia, real_oxia_or_double

COUNT = 50
ELECTION_OR_LOCK = re.compile("/underreplication/(leader|auditorelection/|locks/)")
EVERYWHERE = Shape(3, 3, 3)
LONG_ID = LedgerId(1_234_567_890_123)


class Cluster(NamedTuple):
    """The Java bookie j1 and the bkctl bookies b1 and b2, which all collect garbage every second."""

    server: OxiaServer | RealOxia
    pulsar: Apache
    java_bookie: JavaBookie
    our_bookies: list[BookieProcess]
    java: JavaSide
    ours: BkctlSide

    def pair(self, first: str) -> tuple[Side, Side]:
        return (self.java, self.ours) if first == "Java" else (self.ours, self.java)


@pytest.fixture(scope="module")
def cluster(apache: Apache, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    home, broker = tmp_path_factory.mktemp("oxia"), resolve_broker("5.0")
    pulsar = replace(broker, class_path=f"{apache.class_path.partition(':')[0]}:{broker.class_path}")
    driver = JavaDriver(pulsar, home / "driver.log")
    with real_oxia_or_double(home / "server", ["broker", "bookkeeper"]) as server:
        uri = server.uri("bookkeeper")
        try:
            assert driver.call("init_cluster", uri=uri)
            java_bookie = JavaBookie(
                pulsar, uri, home / "j1", "j1", {"gcWaitTime": 1_000, "flushInterval": 1_000}
            )
            settings = ["gcWaitTime=1000"]
            with running([java_bookie]), bkctl_bookies(uri, home, 2, settings) as our_bookies:
                java, ours = JavaSide(driver, uri, "v3"), BkctlSide(uri, add_timeout_ms=60_000)
                try:
                    java.client.wait_bookies(3)
                    yield Cluster(server, pulsar, java_bookie, our_bookies, java, ours)
                finally:
                    ours.close()
        finally:
            driver.close()
        assert server.misrouted == []


def write(side: Side, shape: Shape = EVERYWHERE) -> LedgerId:
    ledger_id = side.create(shape)
    side.add(COUNT)
    side.close_ledger()
    return ledger_id


def assert_readable(side: Side, ledger_id: LedgerId) -> None:
    assert side.see(ledger_id) == (COUNT - 1, COUNT * SIZE, expected(0, COUNT - 1, SIZE))


def test_both_see_the_same_bookies_and_cookies(cluster: Cluster) -> None:
    store, names = cluster.ours.client.metadata, ["b1", "b2", "j1"]
    assert cluster.java.client.call("bookies") == {"writable": names, "readonly": [], "all": names}
    assert sorted(cluster.ours.run(store.registration.sets()).writable) == names
    assert cluster.ours.run(store.cookies.list()) == names


def test_ids_drawn_in_turns_are_consecutive(cluster: Cluster) -> None:
    ledger_ids = [write(side) for side in (cluster.java, cluster.ours) * 3]
    assert ledger_ids == list(range(ledger_ids[0], ledger_ids[0] + 6))


@pytest.mark.parametrize("first", ["Java", "bkctl"])
def test_each_reads_recovers_and_deletes_the_ledgers_of_the_other(cluster: Cluster, first: str) -> None:
    writer, other = cluster.pair(first)
    closed, abandoned = write(writer), writer.create(EVERYWHERE)
    writer.add(COUNT)
    assert other.recover(abandoned) == COUNT - 1
    for ledger_id in (closed, abandoned):
        assert_readable(other, ledger_id)
    other.delete(closed)
    assert closed not in cluster.java.client.call("ledgers")
    assert not cluster.ours.run(cluster.ours.client.metadata.ledgers.exists(closed))


def test_both_garbage_collectors_delete_only_deleted_ledgers(cluster: Cluster) -> None:
    """A Java bookie walks from parent to child, and deletes every ledger that it does not find that way."""
    java, ours = cluster.java, cluster.ours
    for ledger_id in (LedgerId(70_000), LedgerId(70_001), LONG_ID):
        ours.writer = ours.run(
            ours.client.create_ledger(ledger_id=ledger_id, ensemble_size=3, ack_quorum_size=3)
        )
        ours.add(COUNT)
        ours.close_ledger()
    kept = [LedgerId(70_001), LONG_ID, write(java)]

    def held(bookie: str, ledger_id: int) -> int:
        async def read() -> list[object]:
            return await ours.client.pool.channel(BookieId(bookie)).read_entries(ledger_id, range(COUNT))

        return sum(isinstance(entry, bytes) for entry in ours.run(read()))

    assert held("j1", 70_000) == held("b1", 70_000) == COUNT
    ours.delete(LedgerId(70_000))
    for bookie in ("j1", "b1"):
        eventually(lambda name=bookie: not held(name, 70_000), f"{bookie} deletes the ledger", REPAIR_S)
        assert [held(bookie, ledger_id) for ledger_id in kept] == [COUNT] * 3

    async def listed() -> list[int]:
        return [each async for batch in ours.client.metadata.ledgers.ranges() for each in batch]

    assert java.client.call("ledgers") == ours.run(listed())


def test_both_continue_after_a_change_of_leaders(cluster: Cluster) -> None:
    cluster.server.move_leaders()
    eventually(lambda: _succeeds(cluster), "both have found the new leaders", REPAIR_S)


def _succeeds(cluster: Cluster) -> bool:
    try:
        assert_readable(cluster.ours, write(cluster.java))
    except JavaError:  # a write that was sent to the old leader
        return False
    assert_readable(cluster.java, write(cluster.ours))
    return True


@pytest.mark.parametrize("auditor", ["bkctl", "Java"])
def test_autorecovery_of_both_kinds_has_one_auditor_and_replaces_a_bookie(
    cluster: Cluster, auditor: str, tmp_path: Path
) -> None:
    uri, ours, lost = cluster.server.uri("bookkeeper"), cluster.ours, cluster.our_bookies[1]
    marks = ours.client.metadata.underreplication
    for ledger_id in cluster.java.client.call("ledgers"):  # no bookie would be left to take their replicas
        ours.delete(ledger_id)
    ledger_ids: list[LedgerId] = []
    while not ledger_ids or lost.name not in members(ours, ledger_ids[-1]):
        ledger_ids.append(write(ours, Shape(2, 2, 2)))
    processes = {
        "bkctl": bkctl_autorecovery(uri, tmp_path / "ours"),
        "Java": JavaAutoRecovery(cluster.pulsar, uri, tmp_path / "theirs", SETTINGS | NO_CHECKS),
    }
    first, (second,) = processes.pop(auditor), processes.values()
    with running([first]):
        elected = eventually(lambda: ours.run(marks.auditor()), "an auditor is elected", REPAIR_S)
        with running([second]):
            assert lost.stop() == 0
            eventually(lambda: lost.name not in members(ours, ledger_ids[-1]), "it is replaced", REPAIR_S)
            assert ours.run(marks.auditor()) == elected
    for key in filter(ELECTION_OR_LOCK.search, cluster.server.keys("bookkeeper")):
        cluster.server.delete(key, "bookkeeper")  # as when the sessions of the killed processes expire
    lost.start()
    assert_readable(cluster.java, ledger_ids[-1])
