"""Uses `bkctl.streams` as documented: python streams.py METADATA_URI, with three bookies."""

import asyncio
import logging
import sys
from collections.abc import Awaitable

from prometheus_client import CollectorRegistry

from bkctl.client.prometheus import StatisticsCollector
from bkctl.errors import (
    BadInputError,
    BkctlError,
    ConflictError,
    NotFoundError,
    RecordsGoneError,
    StreamTakenError,
)
from bkctl.streams import (
    NEWEST,
    OLDEST,
    AtTime,
    AtTxid,
    BlockingLogNamespace,
    Codec,
    Dlsn,
    Last,
    LedgerShape,
    LogNamespace,
    LogReader,
    LogRecord,
    WriterOptions,
)

PATH = "/program"
STREAM = "shop/orders"


async def raised(wanted: type[BkctlError], awaitable: Awaitable[object]) -> BkctlError:
    try:
        await awaitable
    except wanted as error:
        return error
    raise AssertionError(f"no {wanted.__name__}")


async def payloads(reader: LogReader) -> list[bytes]:
    return [record.payload async for record in reader]


async def write_and_read(logs: LogNamespace) -> None:
    options = WriterOptions(codec=Codec.LZ4, segment_bytes=1 << 20, retention_hours=72)
    async with await logs.writer("a", options=options) as writer:
        first, second = await asyncio.gather(writer.append(b"0", 10), writer.append(b"1", 20))
        third, last = await writer.append_many([b"2", b"3"], 30, atomic=True)
        await writer.flush()
        assert (first, writer.last_txid, writer.closed) == (Dlsn(1, 0, 0), 30, False)
        await raised(BadInputError, writer.write(b"falls", 5))
    records = [record async for record in await logs.reader("a", OLDEST)]
    assert records[0] == LogRecord(first, 10, b"0", 0)
    assert [record.dlsn for record in records] == [first, second, third, last]
    assert [record async for batch in (await logs.reader("a")).batches() for record in batch] == records
    assert await payloads(await logs.reader("a", second)) == [b"1", b"2", b"3"]
    assert await payloads(await logs.reader("a", AtTxid(21))) == [b"2", b"3"]
    assert await payloads(await logs.reader("a", Last(1))) == [b"3"]
    assert len(await payloads(await logs.reader("a", AtTime(0)))) == 4
    assert await payloads(await logs.reader("a", NEWEST)) == []
    whole = await logs.reader("a")
    await payloads(whole)
    assert whole.position > last
    assert await payloads(await logs.reader("a", whole.position)) == []

    await logs.commit("a", "billing", first)
    assert await payloads(await logs.reader("a", subscriber_id="billing")) == [b"1", b"2", b"3"]
    assert await logs.upkeep("a").subscribers() == [("billing", first)]
    await logs.truncate("a", third)
    assert await payloads(await logs.reader("a")) == [b"2", b"3"]
    await raised(RecordsGoneError, payloads(await logs.reader("a", subscriber_id="billing")))
    skipping = await logs.reader("a", subscriber_id="billing", skip_gaps=True)
    assert await payloads(skipping) == [b"2", b"3"]
    assert [gap.before for gap in skipping.gaps] == [third]
    await logs.delete("a")
    await raised(NotFoundError, logs.reader("a"))


async def take_over_and_follow(logs: LogNamespace) -> None:
    assert (await logs.create("b"), await logs.create("b")) == (True, False)
    following = asyncio.create_task(payloads(await logs.reader("b", follows=True)))
    old = await logs.writer("b", create=False)
    await old.write(b"old")
    await raised(ConflictError, logs.writer("b", wait_ms=0))
    new = await logs.writer("b", take_over=True)
    await raised(StreamTakenError, old.write(b"too late"))
    await new.write(b"new")
    await new.end_stream()
    assert await following == [b"old", b"new"]


async def main(uri: str) -> None:
    await raised(NotFoundError, LogNamespace.open(uri, PATH))
    shape = LedgerShape(ensemble_size=3, write_quorum_size=2, ack_quorum_size=2, password=b"secret")
    async with await LogNamespace.open(uri, PATH, bind=True, shape=shape, add_timeout_ms=30_000) as logs:
        await write_and_read(logs)
        await take_over_and_follow(logs)


def without_asyncio(uri: str) -> None:
    with BlockingLogNamespace(uri, PATH, bind=True) as logs:
        assert logs.create("c")
        with logs.writer("c", take_over=True) as writer:
            first = writer.write(b"one", txid=1)
            second, last = writer.write_many([b"two", b"three"])
        logs.commit("c", "billing", first)
        reader = logs.reader("c", subscriber_id="billing")
        assert [record.dlsn for record in reader] == [second, last]
        assert reader.position > last
        logs.truncate("c", last)
        assert [record.payload for record in logs.reader("c")] == [b"three"]
        logs.delete("c")


def append_to_a_stream(uri: str) -> None:
    with BlockingLogNamespace(uri) as logs:
        logs.create("batches")
        with logs.writer("batches") as writer:
            writer.append(b"one")
            writer.append_many([b"two", b"three"], atomic=True)
            writer.flush()
        assert writer.closed
        with logs.reader("batches") as reader:
            assert [each.payload for batch in reader.batches() for each in batch] == [
                b"one",
                b"two",
                b"three",
            ]


def read_own_writes(logs: BlockingLogNamespace) -> None:
    with logs.writer(STREAM, options=WriterOptions(max_outage_ms=60_000)) as writer:
        writer.write(b"one")
        writer.wait_visible()
        with logs.reader(STREAM) as reader:
            assert [record.payload for record in reader.poll(timeout_ms=60_000)] == [b"one"]
            assert reader.poll(timeout_ms=1) == []
            assert not reader.ended
    assert logs.streams("shop") == [STREAM]


def export_statistics(logs: BlockingLogNamespace) -> None:
    assert logs.statistics().records_read == 1
    registry, collector = CollectorRegistry(), StatisticsCollector()
    registry.register(collector)
    collector.add("shop", logs)
    assert registry.get_sample_value("bkctl_client_written_records_total", {"client": "shop"}) == 1


if __name__ == "__main__":
    logging.getLogger("bkctl").setLevel(logging.ERROR)  # the store's racks are uneven, which is a warning
    asyncio.run(main(sys.argv[1]))
    without_asyncio(sys.argv[1])
    append_to_a_stream(sys.argv[1])
    with BlockingLogNamespace(sys.argv[1]) as namespace:
        read_own_writes(namespace)
        export_statistics(namespace)
