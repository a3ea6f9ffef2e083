"""A bookie that is killed with a grown write cache starts again with less memory, also on a full disk."""

import asyncio
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from bkctl.types import LedgerId
from tests.integration.small_disk import unmount
from tests.support.cgroups import NoCgroupError
from tests.support.cluster import Cluster
from tests.support.disks import UNLIMITED
from tests.support.polling import eventually
from tests.support.timeouts import connect_client

pytestmark = pytest.mark.long  # because it needs a mount and a writable cgroup

BATCHES = [range(first, first + 1000) for first in range(0, 140_000, 1000)]  # more than 256 MiB


def payload(entry_id: int) -> bytes:
    return entry_id.to_bytes(8) * 256


@contextmanager
def mounted_image(where: Path) -> Iterator[None]:
    """Mount a sparse image, because the files of a tmpfs would count towards the memory limit."""
    if os.geteuid() != 0:
        pytest.skip("only root may mount a file system")
    image = where.with_suffix(".img")
    subprocess.run(["mkfs.ext4", "-q", "-m0", image, "4G"], check=True)
    subprocess.run(["mount", "-o", "loop,noinit_itable", image, where], check=True)
    try:
        (where / "lost+found").rmdir()
        yield
    finally:
        unmount(where)
        image.unlink()


def fill(disk: Path) -> Path:
    with open(disk / "foreign", "wb") as file, suppress(OSError):
        os.posix_fallocate(file.fileno(), 0, 4 << 30)  # ext4 keeps as much as it could allocate
    return disk / "foreign"


async def verify(uri: str, ledger_id: LedgerId) -> None:
    async with await connect_client(uri) as client:
        reader = await client.open_ledger(ledger_id)
        for batch in BATCHES:
            entries = await reader.read(batch[0], batch[-1])
            assert [entry.payload for entry in entries] == [*map(payload, batch)]


@pytest.mark.parametrize("is_full", [False, True], ids=["with space", "full"])
def test_the_entries_of_a_stall_survive_a_kill_and_a_lower_limit(tmp_path: Path, is_full: bool) -> None:
    async def write_during_stall() -> LedgerId:
        async with await connect_client(cluster.uri) as client:
            writer = await client.create_ledger(ensemble_size=1, write_quorum_size=1, ack_quorum_size=1)
            with volume.paused():
                for batch in BATCHES:
                    await asyncio.gather(*(writer.append(payload(entry_id)) for entry_id in batch))
                await writer.close()
                assert limit.anonymous_bytes > 256 << 20
                bookie.kill()
            return writer.ledger_id

    with Cluster(tmp_path, settings=["flushInterval=1000", "bkctl.reserveFileBytes=0"]) as cluster:
        bookie = cluster.add(small=False)
        disk = bookie.directory / "ledgers"
        disk.mkdir(parents=True, exist_ok=True)
        cluster.keep(mounted_image(disk))
        volume = cluster.volume(bookie, UNLIMITED, "ledgers")
        try:
            limit = cluster.limit_memory(bookie, 4096)
        except NoCgroupError as error:
            pytest.skip(str(error))
        bookie.start()
        ledger_id = asyncio.run(write_during_stall())

        last_mark = disk / "current" / "lastMark"
        mark = last_mark.read_bytes()
        foreign = fill(disk) if is_full else None
        limit.resize(256)
        bookie.start()
        asyncio.run(verify(cluster.uri, ledger_id))
        if foreign is not None:
            assert last_mark.read_bytes() == mark
            foreign.unlink()
            eventually(lambda: last_mark.read_bytes() != mark)
            asyncio.run(verify(cluster.uri, ledger_id))
        assert limit.oom_kills == 0
