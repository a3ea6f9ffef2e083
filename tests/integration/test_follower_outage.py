"""Followers start and continue while bookies are down."""

import asyncio
import subprocess
from pathlib import Path

import pytest

from bkctl.streams import Last, LedgerShape, LogNamespace
from tests.support.cluster import Cluster
from tests.support.command_line import CommandLine
from tests.support.polling import eventually_async
from tests.support.timeouts import connect_client

pytestmark = pytest.mark.fault("F76")


async def test_followers_open_while_all_bookies_are_down_and_need_only_one(
    uri: str, tmp_path: Path, bkctl: CommandLine, caplog: pytest.LogCaptureFixture
) -> None:
    with Cluster(tmp_path, 2, uri=uri) as cluster:
        async with (
            await connect_client(uri) as client,
            await LogNamespace.open(uri, bind=True, shape=LedgerShape(2, 2, 2)) as logs,
            asyncio.timeout(120),
        ):
            ledger = await client.create_ledger(ensemble_size=2, write_quorum_size=2, ack_quorum_size=2)
            writer = await logs.writer("s")
            for payload in b"one", b"two":
                await ledger.add(payload)
                await writer.write(payload)
            for bookie in cluster:
                bookie.kill()

            arguments = "ledger", "tail", str(ledger.ledger_id), "-u", uri, "--raw"
            tail = bkctl.start(*arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
            assert tail.stdout is not None
            assert tail.stderr is not None
            opening = asyncio.create_task(logs.reader("s", Last(2), follows=True))
            assert b"waiting for its bookies" in await asyncio.to_thread(tail.stderr.readline)
            await eventually_async(lambda: "waiting for its bookies" in caplog.text)

            await asyncio.to_thread(cluster[0].start)
            assert await asyncio.to_thread(tail.stdout.readline) == b"one\n"
            async with await opening as reader:
                assert (await anext(reader.batches()))[0].payload == b"one"
