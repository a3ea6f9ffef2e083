"""A program for what version 7 added to the library: python program.py METADATA_URI, on its store."""

import logging
import sys

from prometheus_client import CollectorRegistry

from bkctl.client.prometheus import StatisticsCollector
from bkctl.streams import BlockingLogNamespace, WriterOptions

STREAM = "seven/orders"


def read_own_writes(logs: BlockingLogNamespace) -> None:
    with logs.writer(STREAM, options=WriterOptions(max_outage_ms=60_000)) as writer:
        writer.write(b"one")
        writer.wait_visible()
        with logs.reader(STREAM) as reader:
            assert [record.payload for record in reader.poll(timeout_ms=60_000)] == [b"one"]
            assert reader.poll(timeout_ms=1) == []
            assert not reader.ended
    assert logs.streams("seven") == [STREAM]


def export_statistics(logs: BlockingLogNamespace) -> None:
    assert logs.statistics().records_read == 1
    registry, collector = CollectorRegistry(), StatisticsCollector()
    registry.register(collector)
    collector.add("shop", logs)
    assert registry.get_sample_value("bkctl_client_written_records_total", {"client": "shop"}) == 1


if __name__ == "__main__":
    logging.getLogger("bkctl").setLevel(logging.ERROR)  # the store's racks are uneven, which is a warning
    with BlockingLogNamespace(sys.argv[1]) as logs:
        read_own_writes(logs)
        export_statistics(logs)
        logs.delete(STREAM)
