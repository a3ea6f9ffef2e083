"""A bookie with default settings stays writable on a small volume, through which much more data passes.

Only root may mount such a volume; for others the test is skipped, with that reason.
"""

import asyncio
import math
from pathlib import Path

import pytest

from bkctl.errors import BkctlError
from tests.integration.small_disk import mounted
from tests.support.bookie_process import BookieProcess
from tests.support.cluster import Cluster
from tests.support.polling import eventually_async
from tests.support.ports import free_port
from tests.support.retention_load import RetentionLoad
from tests.support.timeouts import connect_client

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]

VOLUME_MIB = 1024
VOLUME_BYTES = VOLUME_MIB << 20
LIVE_SHARE = 0.70
BYTES_PER_S = 64 << 20
KILLS_AT = 1.5, 3.2, 3.3, 5.7, 8.1  # in volumes written


async def kill_while_writing(bookie: BookieProcess, load: RetentionLoad, written_bytes: float) -> None:
    writing = asyncio.create_task(load.write(math.inf))
    await eventually_async(lambda: writing.done() or load.written_bytes >= written_bytes, "the adds", 900)
    assert not writing.done(), f"{writing.exception()!r}\n{bookie.log.read_text()[-5000:]}"
    bookie.kill()
    with pytest.raises(ExceptionGroup) as failures:
        await writing
    assert failures.value.split(BkctlError)[1] is None


async def test_ten_times_the_volume_is_written_without_a_rejected_add(uri: str, tmp_path: Path) -> None:
    volume, log = tmp_path / "volume", tmp_path / "bookie.log"
    with mounted(volume, VOLUME_MIB), Cluster(tmp_path, uri=uri) as cluster:
        bookie = cluster.add(directory=volume, port=free_port(), log=log, small=False)
        await asyncio.to_thread(bookie.start)
        async with await connect_client(uri) as client:
            load = RetentionLoad(client, VOLUME_BYTES, LIVE_SHARE, BYTES_PER_S)
            for volumes in KILLS_AT:
                await kill_while_writing(bookie, load, volumes * VOLUME_BYTES)
                await asyncio.to_thread(bookie.start)
                await load.recover()
            await load.write(10 * VOLUME_BYTES)
            assert await load.read_back() == load.live_bytes > (LIVE_SHARE - 0.01) * VOLUME_BYTES
        assert bookie.stop() == 0
    # A writer repeats a rejected add once, so a short time in read-only mode shows only here.
    troubles = "read-only", "ERROR", "Traceback"
    assert [line for line in log.read_text().splitlines() if any(each in line for each in troubles)] == []
