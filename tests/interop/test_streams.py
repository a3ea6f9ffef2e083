"""Apache DistributedLog and bkctl read and continue each other's streams."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from bkctl.errors import StreamTakenError
from bkctl.formats.dlsn import Dlsn
from bkctl.formats.log_record import Codec
from bkctl.streams.namespace import LogNamespace
from bkctl.streams.start import AtTxid
from bkctl.streams.writer import WriterOptions
from tests.interop.apache import Apache, JavaDriver, JavaError, resolve_streams
from tests.interop.bkctl_bookies import bkctl_bookies
from tests.interop.java_bookies import java_bookies
from tests.support.bookie_process import bkctl


class Streams:
    """Both libraries on one namespace."""

    def __init__(self, driver: JavaDriver, cluster: str) -> None:
        self.uri = f"distributedlog://{cluster.partition('://')[2].partition('/')[0]}/{cluster.rpartition('/')[2]}-logs"
        self.java = driver
        done = bkctl("log", "bind", "/" + self.uri.rpartition("/")[2], "-u", cluster)
        assert done.returncode == 0, done.stderr
        self.namespace(self.uri)

    def namespace(self, name: str, **settings: str) -> None:
        """Open a Java namespace with one worker thread.

        With more, a reader may mistake the end of one segment for the end of the next, and fail with
        ReadCancelledException (upstream ReadAheadEntryReader.onFailure).
        """
        self.java.call("namespace", name=name, uri=self.uri, settings={"numWorkerThreads": "1", **settings})

    def writer(self, stream: str, namespace: str | None = None) -> None:
        self.java.call("writer", name=stream, namespace=namespace or self.uri, stream=stream)

    def write(self, stream: str, *records: tuple[int, str]) -> Any:
        return self.java.call("write", name=stream, records=records)

    def read(self, stream: str, count: int, start: str = "1,0,0") -> list[list[Any]]:
        self.java.call("reader", name=stream, namespace=self.uri, stream=stream, dlsn=start)
        return self.java.call("read", name=stream, count=count)  # type: ignore[no-any-return]

    def ours(self) -> Any:
        return LogNamespace.open(self.uri)


@pytest.fixture(scope="module")
def distributedlog() -> Apache:
    return resolve_streams()


@pytest.fixture(scope="module", params=["java", "bkctl"])
def streams(
    request: pytest.FixtureRequest,
    apache: Apache,
    distributedlog: Apache,
    new_cluster: Callable[..., str],
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[Streams]:
    """Yield both libraries, once on bookies of each kind."""
    home: Path = tmp_path_factory.mktemp("streams")
    uri = new_cluster()
    bookies = (
        java_bookies(apache, uri, home, "db") if request.param == "java" else bkctl_bookies(uri, home, 3)
    )
    with bookies:
        driver = JavaDriver(distributedlog, home / "streams.log", main="Streams")
        try:
            yield Streams(driver, uri)
        finally:
            driver.close()


async def read(logs: LogNamespace, stream: str, **options: Any) -> list[list[Any]]:
    reader = await logs.reader(stream, **options)
    return [[str(r.dlsn), r.txid, r.sequence_id, r.payload.decode()] async for r in reader]


@pytest.mark.parametrize("compression", ["none", "lz4"])
async def test_bkctl_reads_what_java_wrote(streams: Streams, compression: str) -> None:
    name = f"java-{compression}"
    streams.namespace(compression, compressionType=compression)
    streams.writer(name, compression)
    streams.write(name, (10, "one"), (20, "two"), (20, ""))
    for codec in "NONE", "LZ4":
        streams.java.call("write-set", name=name, txid=30, codec=codec, records=["a", "bb", "a" * 500])
    streams.write(name, (40, "last"))
    java = streams.read(name, 10)
    async with await streams.ours() as logs:
        assert await read(logs, name) == java  # it is still open
        streams.java.call("close", name=name)
        assert await read(logs, name) == java
        for txid in 0, 10, 11, 20, 30, 40:
            found = await read(logs, name, start=AtTxid(txid))
            assert found[0][0] == streams.java.call("find", namespace=streams.uri, stream=name, txid=txid)


@pytest.mark.parametrize("codec", Codec)
async def test_java_reads_what_bkctl_wrote(streams: Streams, codec: Codec) -> None:
    name = f"ours-{codec.name}"
    async with await streams.ours() as logs:
        async with await logs.writer(name, options=WriterOptions(codec, segment_bytes=1000)) as writer:
            for n in range(30):
                await writer.append_many([b"%d " % n * 20, b"", b"%d" % n], n, atomic=n % 2 == 0)
        ours = await read(logs, name)
        assert len(ours) == 90
        assert len(await logs.store.segments(name)) > 1
    assert streams.read(name, 90) == ours
    assert streams.read(name, 30, ours[60][0]) == ours[60:]


async def test_each_continues_what_the_other_one_began(streams: Streams) -> None:
    """The writers alternate, and some do not close their segment. A reader of each kind tails throughout."""
    name = "turns"
    streams.writer(name)
    streams.write(name, (1, "java 1"))
    streams.java.call("reader", name="tail", namespace=streams.uri, stream=name, dlsn="1,0,0")
    async with await streams.ours() as logs:
        following = aiter(await logs.reader(name, follows=True))
        streams.java.call("abort", name=name)
        async with await logs.writer(name) as writer:
            await writer.write(b"ours 2", 2)
        streams.writer(name)
        streams.write(name, (3, "java 3"))
        streams.java.call("close", name=name)
        left = await logs.writer(name)
        await left.write(b"ours 4", 4)
        await left.abandon()
        streams.writer(name)
        streams.write(name, (5, "java 5"))
        wanted = ["java 1", "ours 2", "java 3", "ours 4", "java 5"]
        assert [(await anext(following)).payload.decode() for _ in wanted] == wanted
        assert [row[-1] for row in streams.java.call("read", name="tail", count=5)] == wanted
        streams.java.call("close", name=name)
        assert [row[2] for row in await read(logs, name)] == [0, 1, 2, 3, 4]


async def test_java_sees_the_records_of_an_open_segment_after_a_wait_or_an_abandon(streams: Streams) -> None:
    name = "visible"
    async with await streams.ours() as logs:
        writer = await logs.writer(name, options=WriterOptions(visible_after_ms=3_600_000))
        await writer.write(b"one", 1)
        await writer.wait_visible()
        assert [row[-1] for row in streams.read(name, 1)] == ["one"]
        await writer.write(b"two", 2)
        await writer.abandon()
        assert [row[-1] for row in streams.read(name, 2)] == ["one", "two"]


async def test_java_reads_and_takes_over_from_a_continuing_writer(streams: Streams) -> None:
    name, wanted = "continued", ["before", "a", "b", "after", "java"]
    async with await streams.ours() as logs:
        ours = await logs.writer(name, options=WriterOptions(max_outage_ms=60_000))
        await ours.write(b"before", 1)
        await ours.wait_visible()
        assert [row[-1] for row in streams.read(name, 1)] == wanted[:1]

        async def create_closed_once(**shape: Any) -> Any:
            del logs.client.create_ledger
            ledger = await logs.client.create_ledger(**shape)
            await logs.client.recover_ledger(ledger.ledger_id)
            return ledger

        logs.client.create_ledger = create_closed_once  # the second segment stays empty
        # A fence alone may miss one bookie, whose replica of the next entry the writer would then recover.
        await logs.client.recover_ledger((await logs.store.segments(name))[0].ledger_id)
        assert await ours.append_many([b"a", b"b"], 2, atomic=True) == (Dlsn(3, 0, 0), Dlsn(3, 0, 1))
        await ours.write(b"after", 3)
        await ours.wait_visible()
        streams.namespace("successor", writeLockEnabled="false")  # so that only the versions reveal it
        streams.writer(name, "successor")
        streams.write(name, (4, "java"))
        assert [row[-1] for row in streams.java.call("read", name=name, count=4)] == wanted[1:]
        streams.java.call("close", name=name)
        with pytest.raises(StreamTakenError):
            await ours.write(b"too late", 5)
        assert await read(logs, name) == streams.read(name, 5)


@pytest.mark.parametrize("end", ["exit", "drop", "namespace"])
async def test_java_reads_and_continues_after_each_end_of_a_writer(streams: Streams, end: str) -> None:
    name = f"left-by-{end}"
    async with await streams.ours() as logs:
        writer = await logs.writer(name, options=WriterOptions(visible_after_ms=3_600_000))
        await writer.write(b"ours", 1)
        if end == "exit":
            with suppress(SystemExit):
                async with writer:
                    raise SystemExit
        elif end == "drop":
            del writer
            await asyncio.sleep(0)  # its close starts in the next iteration
    assert [row[-1] for row in streams.read(name, 1)] == ["ours"]
    streams.writer(name)
    streams.write(name, (2, "java"))
    streams.java.call("close", name=name)
    assert [row[2:] for row in streams.read(name, 2)] == [[0, "ours"], [1, "java"]]


async def test_a_takeover_fences_the_other_library(streams: Streams) -> None:
    name = "fought-for"
    streams.writer(name)
    streams.write(name, (1, "java"))
    async with await streams.ours() as logs:
        ours = await logs.writer(name, take_over=True)
        await ours.write(b"ours", 2)
        with pytest.raises(JavaError):
            streams.write(name, (3, "too late"))
        streams.namespace("no-lock", writeLockEnabled="false")
        streams.java.call("writer", name="second", namespace="no-lock", stream=name)
        with pytest.raises(StreamTakenError):
            await ours.write(b"too late", 4)
        streams.write("second", (5, "java again"))
        streams.java.call("close", name="second")
        assert [row[3] for row in await read(logs, name)] == ["java", "ours", "java again"]


async def test_a_segment_that_was_left_empty_hides_nothing(streams: Streams) -> None:
    """Java readers skip a segment whose number was used before, so bkctl never reuses one.

    If they open a ledger while it is being closed, they also skip the entries after its LAC. The bkctl writer
    therefore sends the LAC to the bookies first.
    """
    name = "left-empty"
    async with await streams.ours() as logs:
        async with await logs.writer(name) as writer:
            await writer.write(b"0", 1)
        assert [row[-1] for row in streams.read(name, 1)] == ["0"]
        left = await logs.writer(name)
        await left._sender._ledgers.begin(2, 1)  # it dies before its first record
        await left.abandon()
        for n in range(1, 31):
            async with await logs.writer(name) as writer:
                await writer.write(b"%d" % n, n + 1)
        found = streams.java.call("read", name=name, count=30)
        assert [row[-1] for row in found] == [str(n) for n in range(1, 31)]


async def test_truncations_and_positions_of_subscribers_are_shared(streams: Streams) -> None:
    name = "cut"
    async with await streams.ours() as logs:
        for n in range(4):
            async with await logs.writer(name) as writer:
                await writer.write(b"%d" % n, n)
                await writer.write(b"%d" % n, n)
        await logs.truncate(name, Dlsn(2, 1, 0))  # Java readers start at entry boundaries
        assert [row[-1] for row in streams.read(name, 5)] == ["1", "2", "2", "3", "3"]
        streams.writer(name)
        streams.java.call("truncate", name=name, dlsn="3,1,0")
        streams.java.call("close", name=name)
        assert [row[3] for row in await read(logs, name)] == ["2", "3", "3"]
        at = {"namespace": streams.uri, "stream": name, "subscriber": "s"}
        await logs.commit(name, "s", Dlsn(3, 1, 0))
        assert streams.java.call("committed", **at) == "3,1,0"
        streams.java.call("commit", **at, dlsn="4,0,0")
        assert [row[3] for row in await read(logs, name, subscriber_id="s")] == ["3"]


async def test_an_ended_stream_ends_for_both(streams: Streams) -> None:
    async with await streams.ours() as logs:
        writer = await logs.writer("ended")
        await writer.write(b"last", 1)
        await writer.end_stream()
        assert [row[-1] for row in streams.read("ended", 2)] == ["last", "EndOfStreamException"]
        streams.writer("ended-by-java")
        streams.write("ended-by-java", (1, "last"))
        streams.java.call("end", name="ended-by-java")
        streams.java.call("close", name="ended-by-java")
        assert [row[3] for row in await read(logs, "ended-by-java", follows=True)] == ["last"]
