"""A corrupt index block leads to markers, and an index that cannot be opened to an offline directory."""

import asyncio
import subprocess
import sys
from contextlib import AsyncExitStack

import pytest

from bkctl.autorecovery.components import replication_components
from bkctl.autorecovery.worker.ledger_replicator import LedgerReplicator
from bkctl.autorecovery.worker.throttle import ReplicationThrottle
from bkctl.client.bookkeeper import client_over
from bkctl.client.settings import ClientSettings
from bkctl.doctor.ledger_storage import check_indexes, check_states
from bkctl.errors import BookieStartError
from bkctl.storage.index import LedgersIndex
from tests.support.embedded_bookie import Wire, add, entry, metadata_store, read
from tests.support.polling import eventually_async
from tests.unit.server.directories.helpers import (
    EIO,
    ME,
    OFFLINE,
    ONLINE,
    UNKNOWN,
    Site,
    create_ledger,
    states,
)
from tests.unit.server.scrub.cluster import flip

pytestmark = [pytest.mark.slow, pytest.mark.fault("F57")]
NO_TIMEOUTS = ClientSettings(add_timeout_ms=600_000, read_timeout_ms=600_000, connect_timeout_ms=600_000)


@pytest.mark.parametrize("found_by", ["scrub", "read"])
async def test_the_ledgers_of_a_corrupt_block_are_marked_and_moved(tmp_path, found_by):
    site = Site(tmp_path, 1)
    async with AsyncExitStack() as stack:
        await site.start_others(stack, 1)
        async with (
            site.bookie() as server,
            client_over(await metadata_store(site.metadata), NO_TIMEOUTS) as client,
        ):
            for ledger_id in range(10):
                writer = await client.create_ledger(
                    ledger_id=ledger_id, ensemble_size=2, write_quorum_size=2, ack_quorum_size=2
                )
                await writer.append_many([b"x"] * 1500)
                await writer.close()
            await server.flush()
            server.storage.directories[0]._locations._database.flush()
        (table,) = site.disks[0].glob("current/locations/*.sst")
        flip(table, table.stat().st_size // 3)
        server = await stack.enter_async_context(site.bookie())
        await site.start_others(stack, 1, first=3)
        directory, markers = server.storage.directories[0], server.store.underreplication
        unreadable = [
            (i, e)
            for i in range(10)
            for e in (0, 1499)
            if not isinstance(directory.loader._load([(i, e)], 1)[0], bytes)
        ]
        affected = {ledger_id for ledger_id, _ in unreadable}
        assert 1 < len(affected) < 6

        async def all_marked():
            return {i for i in range(10) if await markers.read_marker(i)} == affected

        if found_by == "read":
            assert (await (await Wire.to(server)).ask(read(*unreadable[0]))).rc == EIO
            await eventually_async(all_marked)
        else:
            (log,) = site.disks[0].glob("current/*.log")
            flip(log, log.read_bytes().index((9).to_bytes(8) + (1000).to_bytes(8)) + 36)
            await server.scrubber.start()
            await eventually_async(lambda: server.scrubber.status().state == "idle")
            assert await all_marked()
            await eventually_async(lambda: server.scrubber.status().repaired_entries == 1)
            assert server.scrubber.status().passes == 0
        assert "index rebuild locations" in server.scrubber.status().error

        client = await stack.enter_async_context(
            client_over(await metadata_store(site.metadata), NO_TIMEOUTS)
        )
        parts = await stack.enter_async_context(replication_components(client, ReplicationThrottle(0)))
        replicator = LedgerReplicator(client, parts.bookie_check, parts.fragment_replicator, grace_s=0)
        for ledger_id in affected:
            assert await client.metadata.underreplication.lock(ledger_id, "test")
            assert await replicator.replicate(ledger_id) is None
            assert ME not in (await client.metadata.ledgers.read(ledger_id)).value.last_segment.ensemble


@pytest.mark.parametrize(
    ("number", "name", "pattern"), [(0, "ledgers", "CURRENT"), (1, "locations", "MANIFEST-*")]
)
async def test_an_index_that_cannot_be_opened_is_offline_until_its_rebuild(tmp_path, number, name, pattern):
    site = Site(tmp_path)
    async with site.bookie() as server:
        for ledger_id in range(2):
            await create_ledger(server, ledger_id, last=0)
            assert (await (await Wire.to(server)).ask(add(ledger_id, 0))).rc == 0
    settings = server.settings
    assert check_indexes(settings) == []
    for path in (site.disks[number] / "current" / name).glob(pattern):
        path.write_bytes(b"")
    assert [f"index rebuild {name}" in found.fix for found in check_indexes(settings)] == [True]
    async with site.bookie() as server:
        assert (states(server)[number], states(server)[1 - number]) == (OFFLINE, ONLINE)
        wire = await Wire.to(server)
        assert [(await wire.ask(read(i, 0))).rc for i in (number, 1 - number)] == [UNKNOWN, 0]
    assert [f"index rebuild {name}" in found.fix for found in check_states(settings)[1]] == [True]
    command = [
        sys.executable,
        "-m",
        "bkctl",
        "index",
        "rebuild",
        name,
        "--yes",
        "--directory",
        site.disks[number],
    ]
    command += ["-l", site.disks[0], "-l", site.disks[1]]
    command += ["-j", *settings.journal_directories]
    await asyncio.to_thread(subprocess.run, command, check=True)
    async with site.bookie() as server:
        await server.directory_manager.bring_online(number, keep_data=True)
        assert server.storage.directories[number].loader.load_entries([(number, 0)]) == [entry(number, 0)]


async def test_a_locked_index_or_the_last_one_prevents_the_start(tmp_path):
    site = Site(tmp_path)
    async with site.bookie():
        pass
    async with AsyncExitStack() as stack:
        stack.callback(LedgersIndex.open(site.disks[0] / "current/ledgers").close)
        with pytest.raises(BookieStartError, match="holds its lock"):
            await stack.enter_async_context(site.bookie())
    for disk in site.disks:
        (disk / "current/ledgers/CURRENT").write_bytes(b"")
    with pytest.raises(BookieStartError, match="index rebuild ledgers"):
        await stack.enter_async_context(site.bookie())
