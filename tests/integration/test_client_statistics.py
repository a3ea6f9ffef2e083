"""An HTTP scrape of clients that use real bookies."""

import asyncio
import subprocess
import sys
from contextlib import closing
from functools import partial
from http.client import HTTPConnection

import pytest
from prometheus_client import CollectorRegistry, start_http_server
from prometheus_client.parser import text_string_to_metric_families

from bkctl.client.prometheus import StatisticsCollector
from bkctl.errors import LedgerFencedError
from bkctl.streams import BlockingLogNamespace, LedgerShape
from tests.support.timeouts import connect_client


def scrape_port(port):
    """Return the samples by their short name and their label values."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request("GET", "/metrics")
        families = text_string_to_metric_families(connection.getresponse().read().decode())
    samples = [sample for family in families for sample in family.samples]
    return {(s.name.removeprefix("bkctl_client_"), *s.labels.values()): s.value for s in samples}


@pytest.fixture
def exporter():
    registry, collector = CollectorRegistry(), StatisticsCollector()
    registry.register(collector)
    server, thread = start_http_server(0, "127.0.0.1", registry)
    yield collector, partial(scrape_port, server.server_port)
    server.shutdown()
    server.server_close()
    thread.join()


async def write_with_faults(cluster, collector, scrape):
    async with await connect_client(cluster.uri, slow_bookie_ms=0) as client:
        collector.add("wal", client)
        writer = await client.create_ledger(ensemble_size=2, write_quorum_size=2)
        await writer.add(b"entry")
        adds = [writer.append(b"entry") for _ in range(98)]
        blocked = scrape()  # the event loop does not run meanwhile
        assert (blocked["queued_entries", "wal"], blocked["queued_bytes", "wal"]) == (98, 490)
        await asyncio.gather(*adds)
        cluster[writer.metadata.last_segment.ensemble[0]].kill()
        await writer.add(b"entry")
        reader = await client.open_ledger(writer.ledger_id)
        await reader.read(0, 99)
        with pytest.raises(LedgerFencedError) as fenced:
            await writer.add(b"fenced")
    return client, fenced.typename


def test_a_scrape_shows_blocked_and_closed_clients(cluster, exporter):
    collector, scrape = exporter
    with BlockingLogNamespace(cluster.uri, bind=True, shape=LedgerShape(2, 2, 2)) as logs:
        collector.add("shop", logs)
        with logs.writer("orders") as writer:
            writer.write_many([b"order"] * 30)
            assert scrape()["stream_writers", "shop"] == 1
        assert len(list(logs.reader("orders"))) == 30
    client, error = asyncio.run(write_with_faults(cluster, collector, scrape))
    expected = {
        ("written_records_total", "shop"): 30,
        ("written_bytes_total", "shop"): 150,
        ("write_duration_seconds_count", "shop"): 30,
        ("write_errors_total", "shop"): 0,
        ("read_records_total", "shop"): 30,
        ("stream_writers", "shop"): 0,
        ("added_entries_total", "shop"): 2,  # with a control record
        ("added_entries_total", "wal"): 100,
        ("add_duration_seconds_bucket", "wal", "+Inf"): 100,
        ("add_duration_seconds_sum", "wal"): client.statistics().adds.latency.sum_ms / 1000,
        ("add_errors_total", "wal"): 1,
        ("add_error_causes_total", "wal", error): 1,
        ("ensemble_changes_total", "wal"): 1,
        ("queued_bytes", "wal"): 0,
        ("read_bytes_total", "wal"): 500,
    }
    found = scrape()
    assert {key: found[key] for key in expected} == expected
    buckets = [count for key, count in found.items() if key[:2] == ("add_duration_seconds_bucket", "wal")]
    assert buckets == sorted(buckets)
    assert buckets[0] <= 2  # the others have waited for a scrape


def test_only_the_collector_imports_prometheus_client():
    code = "import sys; from bkctl.client import *; from bkctl.streams import *; print(*sys.modules)"
    assert "prometheus_client" not in subprocess.check_output([sys.executable, "-c", code], text=True)
