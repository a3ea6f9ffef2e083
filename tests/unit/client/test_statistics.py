"""The statistics of clients and namespaces equal what their callers have observed."""

import asyncio
import gc
import os
import pickle
import random
import time
from collections import Counter
from contextlib import asynccontextmanager, suppress
from dataclasses import FrozenInstanceError
from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry

from bkctl.client import BookKeeper, LedgerWriterAdv
from bkctl.client.prometheus import StatisticsCollector
from bkctl.errors import BkctlError, InvalidArgumentError, UnconfirmedEndError
from bkctl.formats import service_uri
from bkctl.formats.log_record import RECORD_HEADER_BYTES
from bkctl.streams import Codec, LedgerShape, LogNamespace, WriterOptions
from bkctl.streams.binding import bind_namespace
from tests.unit.client.fake_cluster import FakeCluster

pytestmark = pytest.mark.instant


@asynccontextmanager
async def namespace(cluster):
    async with asyncio.timeout(1000), cluster.client() as client:
        tree = client.metadata.tree
        binding = await bind_namespace(tree, service_uri.parse("zk://zk1/ledgers"), "/logs")
        async with LogNamespace(client, tree, "/logs", binding, LedgerShape(3, 3, 2)) as logs:
            yield logs


def registry_of(**clients):
    registry, collector = CollectorRegistry(), StatisticsCollector()
    registry.register(collector)
    for name, client in clients.items():
        collector.add(name, client)
    return registry, collector


def exported(registry):
    return {sample.labels["client"] for metric in registry.collect() for sample in metric.samples}


def summary(operation):
    assert operation.latency.count == operation.count
    return operation.count, operation.bytes, dict(operation.errors)


def observed(calls):
    """Return the summary of pairs of a future and its payloads, and the payloads that are still queued."""
    stored, queued, errors = [], [], Counter()
    for future, payloads in calls:
        if not future.done():
            queued += payloads
        elif future.exception():
            errors[type(future.exception()).__name__] += len(payloads)
        else:
            stored += payloads
    return (len(stored), sum(map(len, stored)), dict(errors)), queued


class Workload:
    """Writes ledgers or streams while bookies fail and writers are fenced, aborted and closed."""

    def __init__(self, seed, cluster, logs, *, streams):
        self.random, self.cluster, self.logs, self.streams = random.Random(seed), cluster, logs, streams
        self.writers, self.calls = [], []

    async def step(self):
        running = [writer for writer in self.writers if not writer.closed]
        with suppress(BkctlError):
            if len(running) < 2:
                self.writers.append(await self._open(f"s{len(self.writers)}"))
                return
            for _ in range(self.random.randrange(5)):
                self._append(self.random.choice(running))
            self.check()
            await self._disturb(self.random.choice(running))
        await asyncio.sleep(self.random.choice([0, 0, 0.001, 0.01, 0.3]))

    def _open(self, name):
        if self.streams:
            codec, outage_ms = self.random.choice([Codec.NONE, Codec.LZ4]), self.random.choice([0, 60_000])
            options = WriterOptions(codec, segment_bytes=3000, max_outage_ms=outage_ms)
            return self.logs.writer(name, options=options, take_over=True)
        client = self.logs.client
        create = self.random.choice([client.create_ledger, client.create_ledger, client.create_ledger_adv])
        return create(write_quorum_size=self.random.choice([2, 3]))

    def _append(self, writer):
        payloads = [bytes(self.random.randrange(200)) for _ in range(self.random.choice([1, 1, 1, 5]))]
        if isinstance(writer, LedgerWriterAdv):
            for entry_id, payload in reversed([*enumerate(payloads, writer.last_add_pushed + 1)]):
                self.calls.append((writer.append(payload, entry_id), [payload]))
        elif len(payloads) == 1:
            self.calls.append((writer.append(payloads[0]), payloads))
        else:
            options = {"atomic": self.random.random() < 0.5} if self.streams else {}
            self.calls.append((writer.append_many(payloads, **options), payloads))

    async def _disturb(self, writer):
        match self.random.randrange(15):
            case 0 | 1:
                share = self.random.choice([0, 0.25, 0.25, 0.8])
                for bookie in self.cluster.bookies.values():
                    bookie.down, bookie.add_delay_s = self.random.random() < share, self.random.random() / 100
            case 2:
                # A writer retries for as long as failed bookies stay registered.
                asyncio.get_running_loop().call_later(5, self.heal)
                await writer.close()
            case 3:
                await (writer.abandon() if self.streams else writer.abort())
            case 4 if self.streams:
                self.writers.append(await self._open(writer.name))
            case 4:
                await self.logs.client.recover_ledger(writer.ledger_id)

    def heal(self):
        for bookie in self.cluster.bookies.values():
            bookie.down = False

    def check(self):
        now, (expected, queued) = self.logs.statistics(), observed(self.calls)
        if self.streams:
            assert (summary(now.writes), now.queued_records) == (expected, len(queued))
            assert bool(now.queued_bytes) == bool(queued)
            assert now.writers == sum(not writer.closed for writer in self.writers)
        else:
            assert (summary(now.ledgers.adds), now.ledgers.queued_entries) == (expected, len(queued))
            assert now.ledgers.queued_bytes == sum(map(len, queued))

    async def read_streams(self):
        names = sorted({writer.name for writer in self.writers})
        count = 0
        for name in names:
            with suppress(UnconfirmedEndError):  # an abandoned writer may have left records in flight
                async for _ in await self.logs.reader(name):
                    count += 1
        assert self.logs.statistics().records_read == count > 0

    async def read_ledgers(self):
        """Read in batches, sequentially and concurrently, with lost replicas and a lost entry."""
        results = []
        for writer in self.writers:
            reader = await self.logs.client.open_ledger(writer.ledger_id)
            results += [batch async for batch in reader.batches()]
            entry_ids = range(min(8, reader.last_add_confirmed + 1))
            for bookie in self.cluster.bookies.values():
                for lost in (3, self.random.randrange(8)):
                    bookie.ledgers.get(writer.ledger_id, {}).pop(lost, None)
            for group in (*([n] for n in entry_ids), entry_ids):
                results += await asyncio.gather(*(reader.read(n, n) for n in group), return_exceptions=True)
        sizes = [len(entry.payload) for each in results if isinstance(each, list) for entry in each]
        errors = Counter(type(each).__name__ for each in results if not isinstance(each, list))
        assert errors
        assert summary(self.logs.client.statistics().reads) == (len(sizes), sum(sizes), errors)


@pytest.mark.slow
@pytest.mark.parametrize("streams", [False, True], ids=["ledgers", "streams"])
@pytest.mark.parametrize("seed", range(6))
async def test_the_counters_equal_the_results_of_a_workload_with_faults(seed, streams):
    random.seed(seed)  # for the placement
    cluster = FakeCluster(6)
    async with namespace(cluster) as logs:
        workload = Workload(seed, cluster, logs, streams=streams)
        for _ in range(50):
            await workload.step()
            workload.check()
        workload.heal()
        await (workload.read_streams() if streams else workload.read_ledgers())
    workload.check()
    assert all(future.done() for future, _ in workload.calls)


@pytest.mark.parametrize(("bookies", "changes"), [(3, 0), (4, 1)])
async def test_only_a_replaced_bookie_is_an_ensemble_change(bookies, changes):
    cluster = FakeCluster(bookies)
    async with cluster.client() as client, await client.create_ledger() as writer:
        failing = cluster.bookies[writer.metadata.last_segment.ensemble[0]]
        for failing.down in (True, False, False):
            await writer.add(b"entry")
            await asyncio.sleep(0.5 if failing.down else 60)
    assert (2 in failing.ledgers.get(writer.ledger_id, {})) == (not changes)
    assert client.statistics().ensemble_changes == changes
    assert client.statistics().bookie_failures >= 1


async def test_a_long_poll_counts_its_entry_and_its_error_but_no_latency(cluster):
    async with cluster.client() as client:
        writer = await client.create_ledger()
        reader = await client.open_ledger_no_recovery(writer.ledger_id)
        for payload in (b"first", b"second"):
            await writer.add(payload)
        assert (await reader.poll(0, 1000)).entry.payload == b"first"
        for bookie in cluster.bookies.values():
            bookie.down = True
        with pytest.raises(BkctlError):
            await reader.poll(1, 1000)
    reads = client.statistics().reads
    assert (reads.count, reads.bytes, reads.latency.count, reads.errors) == (1, 5, 0, (("ReadError", 1),))


async def test_each_batch_of_records_is_timed_from_its_own_call(cluster):
    cluster.delay_adds(1)
    async with namespace(cluster) as logs, await logs.writer("s") as writer:
        await writer.write(b"before")
        before = logs.statistics()
        writer.append(b"slow")
        await asyncio.sleep(0.1)
        time.sleep(0.01)  # latencies are measured on the real clock
        began_s = time.perf_counter()
        writer.append_many([b"fast"] * 3)
        assert logs.statistics().queued_bytes == 4 * (4 + RECORD_HEADER_BYTES)
        await writer.flush()
        fast_ms = (time.perf_counter() - began_s) * 1000
        recent = logs.statistics().since(before)
    assert summary(recent.writes) == (4, 16, {})
    assert recent.writes.bytes_per_second == 4 * recent.writes.per_second == 16 / recent.writes.seconds
    for latency in (recent.writes.latency, recent.ledgers.adds.latency):
        assert 0 < latency.percentile_ms(50) <= 1.01 * fast_ms
        assert 9.9 <= latency.percentile_ms(100) <= 1010 * recent.writes.seconds
        assert latency.mean_ms == pytest.approx(latency.sum_ms / latency.count)


async def test_a_snapshot_is_an_immutable_value_that_checks_its_arguments():
    async with namespace(FakeCluster(3)) as logs, await logs.writer("s") as writer:
        empty = logs.statistics()
        await writer.write(b"one")
    later = logs.statistics()
    assert (summary(empty.writes), empty.writes.latency.percentile_ms(99)) == ((0, 0, {}), 0)
    assert pickle.loads(pickle.dumps(later)) in {later}
    assert later.since(later).writes.per_second == 0
    with pytest.raises(FrozenInstanceError):
        later.writes.count = 0
    for earlier in (later, empty.ledgers, None):
        with pytest.raises(InvalidArgumentError, match="earlier must be"):
            empty.since(earlier)
    for percent in (-1, 101, float("nan"), "99"):
        with pytest.raises(InvalidArgumentError, match="percent must be"):
            later.writes.latency.percentile_ms(percent)


async def test_a_collector_exports_only_the_live_clients_of_its_process(cluster, monkeypatch):
    async with cluster.client() as client, namespace(cluster) as logs:
        registry, collector = registry_of(dropped=client, kept=logs, removed=logs.client)
    assert exported(registry) == {"dropped", "kept", "removed"}
    collector.remove("removed")
    del client
    await asyncio.sleep(0)
    gc.collect()
    assert exported(registry) == {"kept"}
    with monkeypatch.context() as forked:
        forked.setattr(os, "getpid", lambda: 0)
        assert exported(registry) == set()
    with pytest.raises(ValueError, match="Duplicated"):
        registry.register(StatisticsCollector())
    for arguments, name in (((logs, "a"), "name"), (("a", None), "client"), (("a", BookKeeper), "client")):
        with pytest.raises(InvalidArgumentError, match=f"{name} must be"):
            collector.add(*arguments)


async def test_the_manual_lists_every_metric():
    page = (Path(__file__).parents[3] / "docs/library/statistics.md").read_text()
    for metric in StatisticsCollector().describe():
        suffix = "_total" if metric.type == "counter" else ""
        assert f"`{metric.name.removeprefix('bkctl_client_')}{suffix}`" in page
