"""Monitoring from a distance: the verdict, the partial results, the standing load and the search."""

import asyncio
import random
import re
from itertools import combinations

import pytest

from bkctl.cli.dynamic_completion import fetch_cluster_values
from bkctl.errors import MetadataStoreError
from bkctl.monitoring.ledger_filter import SORT_KEYS, LedgerPages, ledger_test, sort_ledgers
from bkctl.monitoring.settings import for_single_snapshot
from bkctl.monitoring.snapshot import LedgerQuery, LedgerRow
from bkctl.streams.discovery import read_streams
from bkctl.streams.owners import stream_owners
from tests.unit.metadata.world import ROOT
from tests.unit.monitoring.distant_cluster import DistantCluster, now_s
from tests.unit.monitoring.fake_source import bookie_id

pytestmark = [pytest.mark.instant, pytest.mark.system]

HEALTH = for_single_snapshot(None)
SPREAD = range(10_000, 6_010_000, 10_000)

# Each condition of a cluster, and the code that it must cause.
CONDITIONS = {
    "300 bookies": (lambda c: c.add_bookies(300), None),
    "3000 ledgers": (lambda c: c.add_ledgers(range(100, 3100)), None),
    "200 streams": (lambda c: c.add_streams(200), None),
    "slow bookie": (lambda c: c.delays_s.update({bookie_id(1): 2.9}), None),
    "hung bookie": (lambda c: c.delays_s.update({bookie_id(2): 1e6}), "BOOKIE_UNREACHABLE"),
    "stopped bookie": (lambda c: c.delays_s.update({bookie_id(2): None}), "BOOKIE_UNREACHABLE"),
    "lost bookie": (lambda c: c.unregister(0), "LEDGERS_UNDERREPLICATED"),
    "read-only bookie": (lambda c: (c.unregister(3), c.register(3, "available/readonly")), "BOOKIE_READONLY"),
    "600 markers": (lambda c: (c.add_ledgers(SPREAD), c.mark(SPREAD)), "LEDGERS_UNDERREPLICATED"),
    "corrupt ledger": (lambda c: c.put(f"{ROOT}/00/0000/L9999", b"x"), "LEDGER_METADATA_DAMAGED"),
    "missing segment": (lambda c: c.add_streams(3, [1, 77]), "STREAM_LEDGER_MISSING"),
}
STATES = [
    *CONDITIONS,
    ", ".join(CONDITIONS),
    *(pytest.param(", ".join(pair), marks=pytest.mark.long) for pair in combinations(CONDITIONS, 2)),
]


@pytest.mark.parametrize("state", STATES)
async def test_the_verdict_does_not_depend_on_the_distance(state):
    cluster, expected, verdicts = await DistantCluster.create(), set(), []
    cluster.add_ledgers(range(5))
    for prepare, code in map(CONDITIONS.get, state.split(", ")):
        prepare(cluster)
        expected |= {code} - {None}
    for round_trip_s in (0, 0.02, 0.05, 0.2):
        async with cluster.poller(round_trip_s, **HEALTH) as poller:
            snapshot = await poller.collect_once()
        verdicts.append({(p.code, p.severity, p.subject) for p in snapshot.problems if p.severity != "info"})
        assert snapshot.replication.value.mark_count == (600 if "markers" in state else 0)
    assert verdicts == [verdicts[0]] * 4
    assert expected <= {code for code, _, _ in verdicts[0]}
    assert bool(expected) == bool(verdicts[0])


@pytest.mark.parametrize("round_trip_s", [0, 0.2])
@pytest.mark.parametrize("requests", [0, 10, 30])
async def test_a_silent_store_is_reported_promptly(round_trip_s, requests):
    cluster = await DistantCluster.create()
    cluster.add_ledgers(range(300))
    async with cluster.poller(round_trip_s, **HEALTH) as poller:
        cluster.tree.silent_after, start_s = cluster.tree.requests + requests, now_s()
        assert (await poller.collect_once()).problems[0].code == "METADATA_UNREACHABLE"
        assert now_s() - start_s < 9.1 + 8 * round_trip_s


async def test_a_partial_check_states_its_share_and_is_no_warning():
    cluster = await DistantCluster.create()
    cluster.add_ledgers(range(3000))
    async with cluster.poller(0.2, **HEALTH | {"scan_ms_max": 100}) as poller:
        (problem,) = (await poller.collect_once()).problems
    assert problem.severity == "info"
    assert re.match(r"only \d+ of about 3,000 ledgers were checked in time", problem.text)


async def test_a_search_for_streams_that_runs_out_of_time_keeps_its_findings():
    cluster = await DistantCluster.create()
    cluster.add_streams(3, [77])
    cluster.put("/logs" + "/nested" * 30)
    async with cluster.poller(0.2, **HEALTH) as poller:
        missing, partial = (await poller.collect_once()).problems
    assert (missing.code, partial.severity) == ("STREAM_LEDGER_MISSING", "info")
    assert re.fullmatch(r"only \d+ of at least \d+ streams were checked in time", partial.text)


async def test_streams_share_their_round_trips():
    cluster = await DistantCluster.create()
    cluster.add_streams(200, range(10))
    store = await cluster.open(1)
    start_s, cluster.tree.requests = now_s(), 0
    assert len(await stream_owners(store.tree, ROOT)) == 10
    assert now_s() - start_s <= 7
    assert cluster.tree.requests <= 25
    start_s = now_s()
    streams = await read_streams(store.tree, [f"/logs/s{number}/<default>" for number in range(40)])
    assert [len(nodes) for nodes in streams] == [7] * 10 + [6] * 30
    assert now_s() - start_s <= 4
    await store.close()


async def test_completion_lists_only_the_newest_ledgers(monkeypatch):
    cluster = await DistantCluster.create()
    cluster.add_ledgers([*SPREAD, *range(7_000_000, 7_000_900)])
    monkeypatch.setattr("bkctl.client.factory.open_store", lambda uri: cluster.open(float(uri)))
    for round_trip_s, count_min in (("0", 1000), ("0.6", 900)):  # the time runs out in the second case
        found = [int(value) for value, _ in await fetch_cluster_values("ledgers", round_trip_s)]
        assert count_min <= len(found) <= 1000
        assert found == [*SPREAD, *range(7_000_000, 7_000_900)][-len(found) :]


# -- continuous polling ------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("settings", "requests_max"),
    [
        ({"busiest_max": 16, "history_every_ms": 5_000}, 300),
        ({"refresh_ms": 15_000, "scan_pause_ms": 15_000, "lac_rows_max": 0}, 28),
        ({"replication_every_ms": 2_000, "scan_pause_ms": 2_000, "lac_rows_max": 0}, 300),
    ],
    ids=["top", "exporter", "wait-healthy"],
)
async def test_an_idle_cluster_costs_few_requests_per_minute(settings, requests_max):
    cluster = await DistantCluster.create(100)
    cluster.add_ledgers(range(2000))
    cluster.add_ledgers(range(30), state="OPEN")
    async with cluster.watched(**settings):
        await asyncio.sleep(20)
        cluster.tree.requests = cluster.tree.ledger_reads = 0
        await asyncio.sleep(60)
        assert cluster.latest.state == "ok"
        assert cluster.tree.requests <= requests_max
        assert cluster.tree.ledger_reads < 2000


CHANGES = {
    "lost bookie": (lambda c: c.unregister(0), lambda s: s.counts.value.on_missing_bookies == 1000),
    "new bookie": (lambda c: c.add_bookies(5), lambda s: s.count("rw") == 5),
    "marker": (lambda c: c.mark([3]), lambda s: s.replication.value.mark_count == 1),
    "closed": (lambda c: c.add_ledgers([0]), lambda s: s.counts.value.open == 0),
    "deleted": (lambda c: c.delete_ledger(7), lambda s: s.counts.value.ledgers == 999),
    "replaced": (
        lambda c: (c.delete_ledger(7), c.add_ledgers([1000])),
        lambda s: s.page.value.rows[1].ledger_id == 1000,
    ),
}


@pytest.mark.parametrize("expires", [False, True])
@pytest.mark.parametrize("name", CHANGES)
async def test_an_idle_poller_soon_shows_a_change(name, expires):
    cluster, (change, is_shown) = await DistantCluster.create(), CHANGES[name]
    cluster.add_ledgers(range(1000))
    cluster.add_ledgers([0], state="OPEN")
    async with cluster.watched():
        await asyncio.sleep(10)
        assert not is_shown(cluster.latest)
        if expires:
            cluster.tree.expire_session()
        change(cluster)
        await asyncio.sleep(8)
        assert is_shown(cluster.latest)


async def test_cached_metadata_does_not_hide_a_silent_store():
    cluster = await DistantCluster.create()
    async with cluster.watched(replication_every_ms=0):
        await asyncio.sleep(10)
        cluster.tree.silent_after = 0
        await asyncio.sleep(7)
        assert cluster.latest.problems[0].code == "METADATA_UNREACHABLE"


async def test_a_filter_finds_an_id_at_once_and_lets_the_first_scan_continue():
    cluster = await DistantCluster.create()
    cluster.add_ledgers(range(5000))

    async def search(text, wait_s=0.1):
        poller.select(query=LedgerQuery(text=text))
        await asyncio.sleep(wait_s)
        page = cluster.latest.page.value
        return [row.ledger_id for row in page.rows], page.searched is None

    async with cluster.watched(0.001, slice_pause_ms=200) as poller:
        await asyncio.sleep(3)
        assert await search("") == ([*range(4999, 4799, -1)], False)
        assert await search("ledger=7") == ([7], True)
        assert await search("ledger=7 state=open") == ([], True)
        assert await search("ledger=9999999999999999999") == ([], True)
        assert await search("1234") == ([1234], False)
        assert await search("ledger>4997") == ([4999, 4998], False)
        assert await search("ledger<2", 17) == ([1, 0], True)
        assert await search("ledger=8") == ([8], True)
        assert (await search(""))[1]
        assert cluster.tree.ledger_reads < 5100
        assert await search("ledger<3") == ([], False)
        assert await search("ledger<3", 19) == ([2, 1, 0], True)


@pytest.mark.parametrize("count", [300, 4000])
def test_a_page_is_exact_unless_it_asks_for_a_scan(count):
    chance = random.Random(count)
    states = chance.choices(["OPEN", "IN_RECOVERY", "CLOSED"], [5, 1, 50], k=count)
    rows = [LedgerRow(i, state, 1, 1, 1, 1 + i % 5, (f"b{i % 7}",)) for i, state in enumerate(states)]
    pages, exact = LedgerPages(LedgerQuery()), 0
    for end in range(count // 50, count + 1, count // 50):
        query = LedgerQuery(
            state=chance.choice(["", "OPEN", "CLOSED"]),
            bookie_id=chance.choice(["", "b1"]),
            inverse=chance.random() < 0.2,
            sort=chance.choice(["state", *SORT_KEYS]),
            offset=chance.choice([0, 0, 200, 2400]),
        )
        pages.select(query)
        for row in rows[end - count // 50 : end]:
            pages.add(row)
        if not pages.needs_scan:
            page, matches = pages.page(complete=True), [*filter(ledger_test(query, 0), rows[:end])]
            assert page.matched == len(matches)
            assert list(page.rows) == sort_ledgers(matches, query)[query.offset :][: query.limit]
            exact += 1
    assert exact == 50 if count == 300 else 26 < exact < 50


async def test_a_scan_that_an_outage_has_ended_is_repeated_promptly(monkeypatch):
    async def fail_after_outage(*_):
        await asyncio.sleep(20)
        raise MetadataStoreError("the connection was lost")

    cluster = await DistantCluster.create()
    cluster.add_ledgers(range(300))
    async with cluster.poller(0.05) as poller:
        with monkeypatch.context() as outage:
            outage.setattr(cluster.tree, "get_many", fail_after_outage)
            poller.scanner.begin()
            await asyncio.sleep(21)
        assert poller.scanner.counts.error
        await asyncio.sleep(6)
        assert poller.scanner.counts.error is None
        assert poller.scanner.counts.value.ledgers == 300
