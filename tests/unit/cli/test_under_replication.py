"""All commands count the same ledgers as under-replicated, and say when their repair starts."""

import asyncio
import json
from dataclasses import replace

import pytest

from bkctl.errors import MetadataUnreachableError
from bkctl.formats.events import Event, Severity
from bkctl.monitoring.poller import ClusterPoller
from bkctl.monitoring.settings import PollerSettings
from bkctl.monitoring.snapshot import BookieState, Maintenance, Replication, ReplicationMarker
from bkctl.monitoring.under_replication import under_replicated
from bkctl.types import LedgerId, MetadataState
from tests.unit.cli.health_fixtures import ONE, TWO, cluster, lose
from tests.unit.monitoring.fake_source import START_MS, FakeSource, bookie_id, ledger

pytestmark = pytest.mark.slow

__all__ = ["cluster"]

THREE = bookie_id(2)
WAITING = Replication(auditor=TWO, audited=True, lost_bookie_delay_s=300)
WAIT = ("cluster", "wait-healthy", "--refresh", "0.5", "--code", "LEDGERS_UNDERREPLICATED")


@pytest.fixture(autouse=True)
def _ledgers(cluster):
    """Ledgers 0 and 2 have replicas on bookie ONE."""
    cluster.tick_ms = 0
    cluster.source.underreplication = WAITING
    for number, ensemble in enumerate([(0, 1), (1, 2), (2, 0)]):
        metadata = ledger(ensemble, state=MetadataState.CLOSED, last_entry_id=9)
        cluster.source.ledgers[LedgerId(number)] = metadata


def summary(bkctl):
    return bkctl("cluster", "status").out.splitlines()[-1].partition("; ")[2]


def wait_three_polls(bkctl, cluster):
    def time_out(poll):
        if poll == last:
            raise TimeoutError

    last = cluster.looks + 3
    cluster.before_look = time_out
    return bkctl(*WAIT)


def test_ledgers_count_everywhere_during_the_delay(bkctl, cluster):
    lose(cluster, 0)
    text = "2 ledgers are under-replicated; repair starts within 5m"
    assert summary(bkctl) == text
    assert text in bkctl("health", "-o", "json").out
    assert "underreplicated_ledgers=2;" in bkctl("health", "--format", "nagios").out
    assert "bkctl_health_underreplicated_ledgers 2" in bkctl("health", "--format", "prom").out
    assert "2 under-replicated, repair starts within 5m" in bkctl("top", "--once").out
    bkctl("health", "--mute", "BOOKIE_LOST")
    waited = wait_three_polls(bkctl, cluster)
    assert (waited.code, text in waited.err) == (124, True)


@pytest.mark.parametrize(
    ("changes", "start"),
    [
        ({}, "starts in 4m20s"),
        ({"auditor_since_ms": START_MS - 10_000}, "starts in 4m50s"),
        ({"lost_bookie_delay_s": 1801, "configured_delay_s": 60}, "starts in 20s"),
        ({"lost_bookie_delay_s": 30}, "is due"),
    ],
)
def test_the_repair_starts_after_the_delay(bkctl, cluster, monkeypatch, changes, start):
    async def history(_source):
        return [Event(START_MS - 40_000, Severity.ERROR, "bookie_lost", ONE, "")]

    monkeypatch.setattr(FakeSource, "history", history)
    cluster.source.underreplication = replace(WAITING, **changes)
    lose(cluster, 0)
    assert summary(bkctl) == f"2 ledgers are under-replicated; repair {start}"


def test_an_obstacle_is_named_before_the_repair_starts(bkctl, cluster):
    lose(cluster, 0)
    cluster.source.set_state(2, BookieState.READONLY)
    assert summary(bkctl).endswith("but is blocked for 1: no replacement bookie is writable")


def test_blocked_ledgers_are_counted_by_cause(bkctl, cluster):
    cluster.source.ledgers[LedgerId(3)] = ledger(
        (0,), quorums=(1, 1), state=MetadataState.CLOSED, last_entry_id=9
    )
    lose(cluster, 0)
    cluster.source.set_state(2, BookieState.READONLY)
    counts = json.loads(bkctl("top", "--once", "-o", "jsonl").out)["counts"]["value"]
    assert (counts["blocked"], list(counts["blocked_by_cause"].values())) == (2, [1, 1])
    assert "1: no replacement bookie is writable" in summary(bkctl)


@pytest.mark.parametrize(
    ("marker", "count"),
    [
        (ReplicationMarker(0, (ONE,), bookies=(ONE, TWO)), 2),
        (ReplicationMarker(0, (TWO,), bookies=(ONE, TWO)), 2),
        (ReplicationMarker(1, (TWO,), bookies=(TWO, THREE)), 3),
    ],
)
def test_a_ledger_counts_once(bkctl, cluster, marker, count):
    cluster.source.underreplication = replace(WAITING, mark_count=1, marks=(marker,))
    lose(cluster, 0)
    assert summary(bkctl).startswith(f"{count} ledgers are under-replicated")


def test_maintenance_neither_alerts_nor_blocks_until_it_expires(bkctl, cluster):
    lose(cluster, 0)
    maintenance = Maintenance(START_MS, START_MS + 60_000)
    cluster.source.bookies[ONE] = replace(cluster.source.bookies[ONE], maintenance=maintenance)
    excused = "2 ledgers have replicas on a bookie that is down for maintenance"
    assert summary(bkctl) == f"0 ledgers are under-replicated; {excused}"
    assert "bkctl_health_underreplicated_ledgers 0" in bkctl("health", "--format", "prom").out
    waited = bkctl(*WAIT)
    assert (waited.code, excused in waited.err) == (0, True)
    cluster.clock.now_ms += 60_000
    assert summary(bkctl).startswith("2 ledgers are under-replicated")


@pytest.mark.parametrize("cause", ["scan", "killed"])
def test_an_unknown_count_is_not_zero(bkctl, cluster, cause):
    if cause == "scan":
        lose(cluster, 0)
        cluster.source.fails["ledger_ranges", None] = MetadataUnreachableError("connection loss")
    else:
        cluster.source.stop(0)
    assert json.loads(bkctl("cluster", "status", "-o", "json").out)["items"][0]["underreplicated"] is None
    assert "underreplicated" not in bkctl("health", "--format", "nagios").out
    assert "underreplicated_ledgers_complete 0" in bkctl("health", "--format", "prom").out
    waited = wait_three_polls(bkctl, cluster)
    assert (waited.code, "under-replicated ledgers is unknown" in waited.err) == (124, True)


def test_a_bookie_that_stays_registered_does_not_block_the_wait(bkctl, cluster):
    cluster.source.stop(0)
    cluster.tick_ms = 61_000
    assert bkctl(*WAIT).code == 0


@pytest.mark.instant
async def test_a_poller_with_rare_scans_follows_a_loss_and_its_repair(cluster):
    loop = asyncio.get_running_loop()
    settings = PollerSettings(refresh_ms=15_000, scan_pause_ms=600_000)
    poller = ClusterPoller(cluster.source, settings, lambda: START_MS + int(loop.time() * 1000))
    snapshots = poller.snapshots()

    async def count_after(polls):
        for _ in range(polls):
            snapshot = await anext(snapshots)
        return under_replicated(snapshot).ledgers

    assert await count_after(2) == 0
    lose(cluster, 0)
    assert await count_after(2) == 2
    del cluster.source.ledgers[0], cluster.source.ledgers[2]
    assert await count_after(6) == 0
    await snapshots.aclose()
    await poller.close()


def test_a_mute_satisfies_no_wait_for_replicas_or_for_a_named_code(bkctl, cluster):
    lose(cluster, 0)
    bkctl(
        "health",
        "--mute",
        "LEDGERS_UNDERREPLICATED",
        "--mute",
        "BOOKIE_LOST",
        "--mute",
        "REPLICATION_BLOCKED",
    )
    wait = ("cluster", "wait-healthy", "--timeout", "20")
    for code in "LEDGERS_UNDERREPLICATED", "BOOKIE_LOST":
        assert bkctl(*wait, "--code", code).code == 124
        assert bkctl(*wait, "--fail-on", code).code == 10
    assert "unresolved: LEDGERS_UNDERREPLICATED" in bkctl(*wait).err


def test_health_reports_a_single_replica_without_changing_its_exit_code(bkctl, cluster):
    assert "LEDGERS_SINGLE_REPLICA" not in bkctl("health").out
    cluster.source.ledgers[0] = replace(cluster.source.ledgers[0], write_quorum_size=1, ack_quorum_size=1)
    health = bkctl("health")
    assert (health.code, "1 closed ledger has a write quorum of 1" in health.out) == (0, True)
