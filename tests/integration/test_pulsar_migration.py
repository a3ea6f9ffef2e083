"""Real processes beside the nodes of Pulsar's metadata migration, in SQLite and ZooKeeper."""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bkctl.admin.rpc.client import connect
from bkctl.errors import BookieExitCode, MetadataMigrationError, MetadataStoreError
from bkctl.formats.ledger_path import ManagerType, ledger_path
from bkctl.metadata.api import ANY_VERSION
from bkctl.types import BookieId
from tests.support.bookie_process import BookieProcess
from tests.support.cluster import Cluster
from tests.support.command_line import COMMAND_TIMEOUT_S, CommandLine
from tests.support.polling import eventually_async
from tests.support.pulsar_migration import PARTICIPANTS, TARGET, cluster_at, uri
from tests.support.timeouts import connect_client

__all__ = ["uri"]


NAME = BookieId("bookie-1")
ONE_REPLICA = {"ensemble_size": 1, "write_quorum_size": 1, "ack_quorum_size": 1}


@pytest.fixture
def bookie(uri: str, tmp_path: Path) -> Iterator[BookieProcess]:
    with Cluster(tmp_path, uri=uri, initialize=False) as cluster:
        yield cluster.add(NAME, ["gcWaitTime=200"])


async def health(bkctl: CommandLine, uri: str) -> dict[str, Any]:
    result = await asyncio.to_thread(bkctl.run, "health", "-u", uri, "-o", "json")
    return {row["code"]: row for row in json.loads(result.stdout)["items"]}


async def test_a_bookie_and_autorecovery_live_through_a_failed_and_a_completed_migration(
    bkctl: CommandLine, uri: str, bookie: BookieProcess
) -> None:
    async with cluster_at(uri) as cluster:
        await asyncio.to_thread(bookie.start)
        autorecovery = bkctl.start("autorecovery", "start", "-u", uri, "--bookie-id", "worker-1")
        store = await cluster.open()
        await cluster.pulsar.create(cluster.prefix + PARTICIPANTS, parents=True)
        holders = ["autorecovery worker-1", f"bookie {NAME}"]

        async def both_hold_a_node() -> bool:
            return [holder.name for holder in await store.migration.holders()] == holders

        await eventually_async(both_hold_a_node, ignoring=(MetadataStoreError,))
        assert (await health(bkctl, uri))["PULSAR_MIGRATION_BLOCKED"]["subjects"] == holders
        assert "holds the participant node" in bookie.log.read_text()

        async with await connect_client(uri) as client, await connect(store.registration, NAME) as admin:
            first, second, still_open = [await client.create_ledger(**ONE_REPLICA) for _ in range(3)]
            for writer in (first, second):
                await writer.append(b"entry")
                await writer.close()

            async def vanish_and_collect(ledger_id: int) -> None:
                """Delete a ledger's node directly, and wait until garbage collection has reported the
                migration.
                """
                path = ledger_path(cluster.root, ManagerType.HIERARCHICAL, ledger_id)
                await cluster.pulsar.delete(path, ANY_VERSION)
                runs = (await admin.gc_status()).runs_total

                async def ran_twice() -> bool:
                    status = await admin.gc_status()
                    return status.runs_total >= runs + 2 and TARGET in status.error

                await eventually_async(ran_twice, ignoring=(MetadataStoreError,))

            async def deleted() -> int:
                return (await admin.gc_status()).deleted_ledgers_total

            await cluster.enter("PREPARATION", store, client.metadata)
            with pytest.raises(MetadataMigrationError, match=TARGET):
                await client.metadata.ledgers.delete(second.ledger_id)
            await still_open.append(b"adds continue")
            reader = await client.open_ledger_no_recovery(second.ledger_id)
            assert [entry.payload async for entry in reader.entries(0, 0)] == [b"entry"]
            await vanish_and_collect(first.ledger_id)
            assert await deleted() == 0
            assert await both_hold_a_node()

            await cluster.enter("FAILED", client.metadata)
            await eventually_async(deleted, ignoring=(MetadataStoreError,))
            await still_open.close()

            await cluster.enter("COMPLETED", client.metadata)
            await vanish_and_collect(second.ledger_id)
            assert await deleted() == 1

        _, said = await asyncio.to_thread(autorecovery.communicate, timeout=COMMAND_TIMEOUT_S)
        assert (autorecovery.returncode, TARGET.encode() in said) == (4, True)
        assert list(await health(bkctl, uri)) == ["METADATA_MIGRATED"]
        assert TARGET in bookie.log.read_text()
        assert await asyncio.to_thread(bookie.stop) == BookieExitCode.STOPPED
        refused = await asyncio.to_thread(bkctl.run, "bookie", "start", *bookie.arguments)
        assert (refused.returncode, TARGET.encode() in refused.stderr) == (BookieExitCode.METADATA, True)
