"""Planted orphans are all found, and nothing that is owned is ever named, while brokers work."""

import asyncio
from collections.abc import Callable, Iterator

import pytest

from bkctl.errors import BookieHandleNotAvailableError, MetadataUnreachableError, ReadError, RefusedError
from bkctl.formats.layout import DEFAULT_LAYOUT
from bkctl.metadata.drivers import memory
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.metadata.ledgers import LedgerManager
from bkctl.pulsar.catalogue import Catalogue
from bkctl.pulsar.orphans import OrphanSearch, UnreferencedLedger
from bkctl.pulsar.reference_check import ReferenceChecker
from tests.support.sweeps import sweep
from tests.unit.pulsar.broker_bytes import cursor, made_for, managed_ledger
from tests.unit.pulsar.simulated_broker import ROOT, Broker, WatchedTree

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000


class Clock:
    now_ms = 1_800_000_000_000


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Iterator[Clock]:
    """Of the store and of whoever looks."""
    clock = Clock()
    monkeypatch.setattr(memory, "now_ms", lambda: clock.now_ms)
    return clock


def plant(broker: Broker) -> set[int]:
    """Ledgers of every component that nobody names: of topics that are there, and of others."""
    planted = set()
    for local in ("t1", "gone"):
        name = f"public/default/persistent/{local}"
        full_name = f"persistent://public/default/{local}"
        for closed in (False, True):
            for made in (
                made_for("managed-ledger", managed_ledger=name),
                made_for("managed-ledger", managed_ledger=name, cursor="s"),
                made_for(
                    "managed-ledger",
                    managed_ledger=f"public/default/persistent/{local}-s__transaction_pending_ack",
                ),
                made_for("managed-ledger", managed_ledger="pulsar/system/persistent/__transaction_log_7"),
                made_for("schema", schema_id=f"public/default/{local}"),
                made_for("compacted-ledger", compacted_topic=full_name),
                made_for("delayed-index-bucket", delayed_topic=full_name, delayed_cursor="gone"),
            ):
                planted.add(broker.ledger(made, closed=closed))
    broker.owned -= planted
    for topic in broker.topics[:1]:  # t1: nobody needs what it was compacted to before
        broker.finish(broker.compact(topic))
    return planted


async def search(
    broker: Broker,
    tree: WatchedTree,
    clock: Clock,
    steps: int = 0,
    meanwhile: Callable[[], object] = lambda: None,
) -> dict[int, UnreferencedLedger]:
    """Two looks. The broker makes `steps` in the hour between them."""
    await tree.open()
    catalogue = await Catalogue.find(tree, ROOT, complete=True)
    ledgers = LedgerManager(tree, ROOT, DEFAULT_LAYOUT)
    usage = ReferenceChecker(catalogue, broker.positions_of)
    orphans = OrphanSearch(ledgers, catalogue, usage, broker.end_of, young_ms=HOUR_MS)
    first = await orphans.scan(clock.now_ms)
    for step in range(steps):
        broker.step()
        clock.now_ms += HOUR_MS // steps * (step > 0)
    clock.now_ms += HOUR_MS
    meanwhile()
    return await orphans.scan(clock.now_ms, first)


def world(seed: int, topics: int, clock: Clock, *, steps_per_request: float) -> tuple[Broker, set[int]]:
    """Ledgers of others are there, too."""
    broker = Broker(MemoryStore(), seed, steps_per_request=steps_per_request)
    broker.found(topics)
    for made in ({}, {"application": b"dlog"}, {"component": b"managed-ledger"}):
        broker.ledger(made)
    planted = plant(broker)
    for _ in range(topics * 10):
        broker.step()
    broker.settle()
    clock.now_ms += 2 * HOUR_MS
    return broker, planted


@sweep("seed", range(4))
def test_orphans_are_found_and_nothing_else(clock: Clock, seed: int) -> None:
    broker, planted = world(seed, 100, clock, steps_per_request=(0, 0.1, 1, 5)[seed % 4])
    found = asyncio.run(search(broker, WatchedTree(broker), clock, 2000))
    assert found.keys() >= planted
    assert not found.keys() & broker.owned


@pytest.mark.long
def test_among_10_000_topics(clock: Clock) -> None:
    broker, planted = world(1, 10_000, clock, steps_per_request=0.5)
    found = asyncio.run(search(broker, WatchedTree(broker), clock, 50_000))
    assert found.keys() >= planted
    assert not found.keys() & broker.owned


@pytest.mark.fault("F74")
@pytest.mark.parametrize("error_ms", [-1000 * HOUR_MS, 1000 * HOUR_MS])
def test_a_wrong_local_clock_changes_no_age(clock, error_ms):
    async def older_than(young_ms):
        await (tree := WatchedTree(broker)).open()
        catalogue = await Catalogue.find(tree, ROOT, complete=True)
        ledgers, usage = (
            LedgerManager(tree, ROOT, DEFAULT_LAYOUT),
            ReferenceChecker(catalogue, broker.positions_of),
        )
        orphans = OrphanSearch(
            ledgers, catalogue, usage, broker.end_of, young_ms=young_ms, store_ahead_ms=-error_ms
        )
        first = await orphans.scan(clock.now_ms + error_ms)
        return set(await orphans.scan(clock.now_ms + error_ms, first))

    broker, planted = world(1, 2, clock, steps_per_request=0)
    assert asyncio.run(older_than(HOUR_MS)) == planted
    assert not asyncio.run(older_than(3 * HOUR_MS))


def test_a_store_that_fails_in_the_middle_ends_the_search(clock: Clock) -> None:
    broker, _ = world(1, 2, clock, steps_per_request=0)
    whole = WatchedTree(broker)
    asyncio.run(search(broker, whole, clock, 0))
    for request in (*range(1, whole.requests, whole.requests // 30), whole.requests):
        with pytest.raises(MetadataUnreachableError):
            asyncio.run(search(broker, WatchedTree(broker, fails_at=request), clock, 0))


def test_ledgers_of_a_second_cluster_are_in_use(clock: Clock) -> None:
    broker, planted = world(1, 2, clock, steps_per_request=0)
    first, second, *others = sorted(planted)
    for place, ledger_id in (("/pulsar-2", first), ("/clusters/three", second)):
        broker.put(f"{place}/managed-ledgers/a/b/persistent/t", managed_ledger([(ledger_id, 1, 1)]))
    assert asyncio.run(search(broker, WatchedTree(broker), clock)).keys() == set(others)


def elsewhere(broker: Broker, *, closed: bool = False) -> int:
    """A ledger of a topic that another Pulsar cluster has."""
    made = made_for("managed-ledger", managed_ledger="public/default/persistent/far")
    return broker.ledger(made, closed=closed)


@pytest.mark.parametrize("rolls_over", [False, True])
def test_a_cluster_whose_metadata_is_elsewhere_ends_the_search(clock: Clock, rolls_over: bool) -> None:
    broker, _ = world(1, 2, clock, steps_per_request=0)
    elsewhere(broker, closed=True)  # this one would be lost
    written = elsewhere(broker)
    clock.now_ms += 2 * HOUR_MS

    def write() -> None:
        broker.ends[written] += 1
        if rolls_over:
            broker.close(written)

    with pytest.raises(RefusedError, match="another Pulsar cluster uses these bookies"):
        asyncio.run(search(broker, WatchedTree(broker), clock, meanwhile=write))


@pytest.mark.parametrize("before_the_first_look", [False, True])
def test_so_does_one_that_writes_to_young_ledgers_only(clock: Clock, before_the_first_look: bool) -> None:
    broker, _ = world(1, 2, clock, steps_per_request=0)
    elsewhere(broker, closed=True)
    clock.now_ms += 2 * HOUR_MS

    def write() -> None:
        broker.ends[elsewhere(broker)] = 0

    if before_the_first_look:
        write()
    meanwhile = (lambda: None) if before_the_first_look else write
    with pytest.raises(RefusedError, match="another Pulsar cluster uses these bookies"):
        asyncio.run(search(broker, WatchedTree(broker), clock, meanwhile=meanwhile))


def test_metadata_that_names_no_ledger_here_is_not_believed(clock: Clock) -> None:
    broker = Broker(MemoryStore(), 1)
    plant(broker)
    broker.put("/managed-ledgers/public/default/persistent/t", managed_ledger([(10_000, 1, 1)]))
    clock.now_ms += 2 * HOUR_MS
    with pytest.raises(RefusedError, match="references none of the ledgers"):
        asyncio.run(search(broker, WatchedTree(broker), clock))


def test_a_topic_that_was_just_made_again_keeps_its_old_ledgers(clock: Clock) -> None:
    broker, planted = world(1, 2, clock, steps_per_request=0)
    path = "/managed-ledgers/public/default/persistent/gone"
    found = asyncio.run(search(broker, WatchedTree(broker), clock, meanwhile=lambda: broker.put(path, b"")))
    assert len(found) < len(planted)
    assert "persistent://public/default/gone" not in {each.owner.topic for each in found.values()}


def test_a_ledger_that_was_closed_meanwhile_waits_for_the_next_search(clock: Clock) -> None:
    broker, planted = world(1, 2, clock, steps_per_request=0)
    some_open = next(each for each in sorted(planted) if each in broker.ends)
    found = asyncio.run(search(broker, WatchedTree(broker), clock, meanwhile=lambda: broker.close(some_open)))
    assert found.keys() == planted - {some_open}


def test_a_compacted_ledger_is_needed_until_a_later_one_is_named(clock: Clock) -> None:
    """Brokers lose the reference at times, and the ledger may have what the topic has no longer."""
    broker, _ = world(1, 10, clock, steps_per_request=0)
    topic = next(each for each in broker.topics if each.compacted is not None and not each.busy)
    kept = topic.compacted
    made = made_for("compacted-ledger", compacted_topic=topic.full_name)
    left_by_a_crash = broker.ledger(made, closed=True)
    clock.now_ms += 2 * HOUR_MS
    named = asyncio.run(search(broker, WatchedTree(broker), clock))
    assert not {kept, left_by_a_crash} & named.keys()
    broker.put(f"{topic.path}/__compaction", cursor((1, 1)))
    named = asyncio.run(search(broker, WatchedTree(broker), clock))
    assert not {kept, left_by_a_crash} & named.keys()
    later = broker.ledger(made, closed=True)
    broker.put(f"{topic.path}/__compaction", cursor((1, 1), numbers={"CompactedTopicLedger": later}))
    named = asyncio.run(search(broker, WatchedTree(broker), clock))
    assert {kept, left_by_a_crash} <= named.keys()


def test_an_index_of_delayed_messages_is_needed_as_long_as_they_are(clock: Clock) -> None:
    """A broker that cannot record it uses it all the same."""
    broker, _ = world(1, 2, clock, steps_per_request=0)
    topic = next(each for each in broker.topics if not each.busy and each.ledgers[0])
    first = topic.ledgers[0]
    indexes = [
        broker.ledger(
            made_for("delayed-index-bucket", delayed_topic=topic.full_name, delayed_cursor="s", **more),
            closed=True,
        )
        for more in ({}, {"delayed_key": f"bucket_0_{first}"}, {"delayed_key": f"bucket_0_{first - 1}"})
    ]
    clock.now_ms += 2 * HOUR_MS
    named = asyncio.run(search(broker, WatchedTree(broker), clock))
    assert named.keys() & set(indexes) == {indexes[2]}


def test_an_idle_cluster_whose_metadata_is_elsewhere_ends_the_search(clock: Clock) -> None:
    broker, _ = world(1, 2, clock, steps_per_request=0)
    elsewhere(broker, closed=True)
    broker.ends[elsewhere(broker)] = 5
    clock.now_ms += 2 * HOUR_MS
    with pytest.raises(RefusedError, match="another Pulsar cluster uses these bookies"):
        asyncio.run(search(broker, WatchedTree(broker), clock))


def test_a_ledger_of_a_topic_that_no_bookie_reports_ends_the_search(clock: Clock) -> None:
    """That of a cursor is only left out."""
    broker, planted = world(1, 2, clock, steps_per_request=0)
    cursors = made_for("managed-ledger", managed_ledger="public/default/persistent/gone", cursor="s")
    silent = {broker.ledger(cursors)}
    clock.now_ms += 2 * HOUR_MS
    end_of = broker.end_of

    async def told_by_some(ledger_id: int) -> int:
        if ledger_id in silent:
            raise BookieHandleNotAvailableError("nobody is there")
        return await end_of(ledger_id)

    broker.end_of = told_by_some  # type: ignore[method-assign]
    assert asyncio.run(search(broker, WatchedTree(broker), clock)).keys() == planted
    silent.add(elsewhere(broker))
    with pytest.raises(
        ReadError, match="far is open, and it cannot be determined whether another Pulsar cluster"
    ):
        asyncio.run(search(broker, WatchedTree(broker), clock))
