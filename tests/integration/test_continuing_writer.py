"""Writers with `max_outage_ms` outlast real outages."""

import asyncio
import json
import math
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from bkctl.streams import BlockingLogNamespace, LedgerShape, LogNamespace, WriterOptions
from tests.support.cluster import Cluster
from tests.support.command_line import CommandLine
from tests.support.polling import eventually_async
from tests.support.zookeeper_server import ZooKeeperServer

OPTIONS = WriterOptions(max_outage_ms=math.inf)


async def stored(logs: LogNamespace, name: str) -> list[tuple[bytes, str]]:
    return [(record.payload, str(record.dlsn)) async for record in await logs.reader(name)]


async def test_all_forms_continue_after_all_bookies_were_killed(
    uri: str, tmp_path: Path, bkctl: CommandLine, caplog: pytest.LogCaptureFixture
) -> None:
    with Cluster(tmp_path, 3, uri=uri) as cluster:
        async with await LogNamespace.open(uri, bind=True) as logs, asyncio.timeout(150):
            pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
            command = bkctl.start("log", "write", "cli", "--max-outage", "5m", "--ids", "-u", uri, **pipes)
            command.stdin.write(b"before\n")
            command.stdin.flush()
            printed = await asyncio.to_thread(command.stdout.readline)
            other = await asyncio.to_thread(BlockingLogNamespace, uri)
            try:
                blocking = await asyncio.to_thread(other.writer, "blocking", options=OPTIONS)
                writer = await logs.writer("async", options=OPTIONS)
                payloads = [b"%01000d" % n for n in range(6_000)]
                outcomes = list(map(writer.append, payloads[:1_000]))
                await writer.flush()
                outcomes += map(writer.append, payloads[1_000:4_000])  # full entries are sent at once
                for bookie in cluster:
                    bookie.kill()
                outcomes += map(writer.append, payloads[4_000:])
                command.stdin.write(b"during\n")
                command.stdin.close()
                first = asyncio.create_task(asyncio.to_thread(blocking.write, b"first"))
                await eventually_async(lambda: caplog.text.count("writing is interrupted") == 2)
                assert await asyncio.to_thread(any, (b"is interrupted" in line for line in command.stderr))

                await asyncio.to_thread(cluster.start)
                position = await first
            finally:
                await asyncio.to_thread(other.close)
            assert await stored(logs, "blocking") == [(b"first", str(position))]
            positions = map(str, await asyncio.gather(*outcomes))
            await writer.close()
            assert await stored(logs, "async") == list(zip(payloads, positions, strict=True))
            printed += await asyncio.to_thread(command.stdout.read)
            assert await asyncio.to_thread(command.wait) == 0
            before, during = (json.loads(line)["dlsn"] for line in printed.splitlines())
            assert await stored(logs, "cli") == [(b"before", before), (b"during", during)]


async def test_a_writer_continues_after_a_fence_and_a_crash_of_zookeeper(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    server = ZooKeeperServer()
    server.start()
    uri = f"zk://{server.hosts}/ledgers"
    with closing(server), Cluster(tmp_path, 1, uri=uri):
        opening = LogNamespace.open(uri, bind=True, shape=LedgerShape(1, 1, 1), open_timeout_ms=2_000)
        async with await opening as logs, asyncio.timeout(150):
            writer = await logs.writer("s", options=OPTIONS)
            await writer.write(b"before")
            await writer.wait_visible()
            await logs.client.fence_ledger((await logs.store.segments("s"))[0].ledger_id)
            caplog.set_level("DEBUG", "bkctl.streams.continuation")
            server.kill()
            pending = writer.append(b"during")
            await eventually_async(lambda: "still interrupted" in caplog.text)
            await asyncio.to_thread(server.start)
            assert str(await pending) == "2,0,0"
            await writer.close()
            assert await stored(logs, "s") == [(b"before", "1,0,0"), (b"during", "2,0,0")]
