"""A bookie process on real, small file systems accepts what `cluster df` promises. This needs root."""

import json
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from bkctl.errors import BookKeeperError
from tests.integration.small_disk import mounted
from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster
from tests.support.disk_layouts import Layout, generate_layout
from tests.support.small_disks import MIB, Volume
from tests.support.timeouts import connect_client

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

BATCH = [bytes(64 << 10)] * 4


def read_promise(uri: str) -> int:
    (row,) = json.loads(bkctl("cluster", "df", "-o", "json", "-u", uri).stdout)["items"]
    return row["usable_bytes"]


async def fill(uri: str, directories: int) -> tuple[int, int]:
    """Write to all directories until each has rejected an add.

    Returns:
        The promise once the bookie has seen the size of the entries, and the bytes acknowledged after it.
    """
    async with await connect_client(uri, slow_bookie_ms=0) as client:
        quorums = {"ensemble_size": 1, "write_quorum_size": 1, "ack_quorum_size": 1}
        writers = [await client.create_ledger(**quorums) for _ in range(directories)]
        await writers[0].append_many(BATCH)
        promise_bytes, accepted_bytes = read_promise(uri), 0
        while writers:
            writer = writers.pop(0)
            with suppress(BookKeeperError):
                await writer.append_many(BATCH)
                accepted_bytes += sum(map(len, BATCH))
                writers.append(writer)
        return promise_bytes, accepted_bytes


async def check_promise(home: Path, layout: Layout) -> None:
    with ExitStack() as stack:
        for volume in layout.volumes:  # without the foreign files, which would take memory
            stack.enter_context(mounted(volume.root, (volume.total_bytes - volume.foreign_bytes) // MIB))
        cluster = stack.enter_context(Cluster(home))
        settings = layout.settings | {
            "metadataServiceUri": cluster.uri,
            "bookieId": "bookie-1",
            "bookiePort": "0",
            "allowLoopback": "true",
            "autoRecoveryDaemonEnabled": "false",
            "advertisedAddress": "127.0.0.1",
        }
        conf = home / "bookie.conf"
        conf.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        cluster.add(conf=conf).start()
        first_promise_bytes = read_promise(cluster.uri)
        promise_bytes, accepted_bytes = await fill(cluster.uri, layout.directories)
        assert accepted_bytes == pytest.approx(promise_bytes, rel=0.1), layout
        if "indexDirectories" in settings:  # a new bookie assumes the smallest entries, which need most index
            assert first_promise_bytes <= 1.1 * accepted_bytes, layout
        else:
            assert accepted_bytes == pytest.approx(first_promise_bytes, rel=0.1), layout


@pytest.mark.parametrize("seed", range(6))
async def test_generated_layouts(tmp_path: Path, seed: int) -> None:
    await check_promise(tmp_path, generate_layout(seed, tmp_path, 64 * MIB))


@pytest.mark.parametrize(("journal", "directories"), [("disk", 1), ("disk", 2), ("other", 1)])
async def test_default_settings(tmp_path: Path, journal: str, directories: int) -> None:
    settings = {
        "journalDirectories": f"{tmp_path}/{journal}/journal",
        "ledgerDirectories": ",".join(f"{tmp_path}/disk/{number}" for number in range(directories)),
    }
    await check_promise(tmp_path, Layout([Volume(tmp_path / "disk", 800 * MIB)], settings, directories))
