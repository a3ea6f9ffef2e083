"""Real processes that follow Pulsar's migration from ZooKeeper to the Oxia double."""

import asyncio
import json
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bkctl.admin.rpc.client import connect
from bkctl.errors import BookieExitCode, MetadataStoreError
from bkctl.formats.ledger_path import ManagerType, ledger_path
from bkctl.formats.maintenance import Reservation
from bkctl.metadata.migration_target import UNFINISHED_PATH
from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId
from tests.support.bookie_process import BookieProcess
from tests.support.cluster import Cluster
from tests.support.command_line import COMMAND_TIMEOUT_S, CommandLine
from tests.support.oxia_server import OxiaServer
from tests.support.polling import eventually_async
from tests.support.ports import free_port
from tests.support.pulsar_migration import Coordinator, coordinator_of, oxia
from tests.support.timeouts import connect_client

__all__ = ["oxia"]

pytestmark = pytest.mark.zookeeper

NAME = BookieId("bookie-1")
ONE_REPLICA = {"ensemble_size": 1, "write_quorum_size": 1, "ack_quorum_size": 1}
SETTINGS = ["gcWaitTime=200"]


@pytest.fixture
def uri(zookeeper_server) -> str:
    location = f"{zookeeper_server.hosts}/{uuid.uuid4().hex}"

    async def create_chroot() -> None:
        await (await MetadataStore.open(f"zk://{location}/ledgers", create=True)).close()

    asyncio.run(create_chroot())
    return f"metadata-store:zk:{location}"


@pytest.fixture
def bookie(uri: str, tmp_path: Path) -> Iterator[BookieProcess]:
    with Cluster(tmp_path, uri=uri, initialize=False) as cluster:
        yield cluster.add(NAME, SETTINGS, port=free_port())


async def restart_during_a_failing_migration(
    bkctl: CommandLine, pulsar: Coordinator, bookie: BookieProcess
) -> None:
    """A copy without ledgers must not cost the bookie any, even if its URI is changed too early."""
    participants = len(await pulsar.participants())
    await pulsar.prepare()
    await pulsar.copy(without="/ledgers/00")
    assert await asyncio.to_thread(bookie.stop) == BookieExitCode.STOPPED
    early = [pulsar.new_uri if word == pulsar.cluster.uri else word for word in bookie.arguments]
    refused = await asyncio.to_thread(bkctl.run, "bookie", "start", *early)
    assert (refused.returncode, b"has failed" in refused.stderr) == (BookieExitCode.METADATA, True)
    bookie.start(wait=False)
    await eventually_async(lambda: "starts when the migration has ended" in bookie.log.read_text())
    await pulsar.enter("FAILED")
    await asyncio.to_thread(bookie.wait_ready)
    await pulsar.expect(participants)


async def test_a_bookie_autorecovery_a_client_and_commands_follow(
    bkctl: CommandLine, uri: str, bookie: BookieProcess, oxia: OxiaServer
) -> None:
    async def items(*words: str, code: int = 0) -> list[dict[str, Any]]:
        result = await asyncio.to_thread(bkctl.run, *words, "-u", uri, "-o", "json")
        assert result.returncode == code, result.stderr
        return list(json.loads(result.stdout)["items"])

    async with coordinator_of(uri, oxia) as failing, await connect_client(uri) as client:
        await asyncio.to_thread(bookie.start)
        autorecovery = bkctl.start("autorecovery", "start", "-u", uri, "--bookie-id", "worker-1")
        kept, doomed, still_open = [await client.create_ledger(**ONE_REPLICA) for _ in range(3)]
        for writer in (kept, doomed):
            await writer.append(b"entry")
            await writer.close()
        await still_open.append(b"entry")
        await failing.expect(3)

        await restart_during_a_failing_migration(bkctl, failing, bookie)
        await items("autorecovery", "delay", "6000")
        await items("autorecovery", "delay", "7000")
        await client.metadata.maintenance.update(
            lambda _, now_ms: [Reservation(NAME, now_ms, now_ms + 600_000, "test", "", "token")]
        )
        pulsar = Coordinator(failing.cluster, oxia, "second")
        last = await client.create_ledger(**ONE_REPLICA)
        await pulsar.prepare()
        assert pulsar.has(f"/ledgers/available/{NAME}")
        await last.append(b"during the preparation")
        closing = asyncio.create_task(last.close())
        await pulsar.copy()
        await pulsar.enter("COMPLETED")
        await closing
        async with await client.create_ledger(**ONE_REPLICA) as new:
            await new.append(b"after")
        assert new.ledger_id > last.ledger_id
        await eventually_async(lambda: pulsar.has("/ledgers/underreplication/leader"), "an auditor in Oxia")
        assert not pulsar.has(UNFINISHED_PATH)
        assert await client.metadata.maintenance.reserved() == {NAME}

        # Garbage collection now rests on the new store alone, although ZooKeeper still has the ledger.
        await client.delete_ledger(doomed.ledger_id)
        assert await pulsar.cluster.pulsar.exists(ledger_path("/ledgers", ManagerType.HIERARCHICAL, 1))
        async with await connect(client.metadata.registration, NAME) as admin:

            async def deleted() -> int:
                return (await admin.gc_status()).deleted_ledgers_total

            assert await eventually_async(deleted, ignoring=(MetadataStoreError,)) == 1

        assert {row["severity"] for row in await items("metadata", "check-migration")} == {"info"}
        (repair,) = await items("metadata", "repair-migration")
        assert repair["next_id"] == repair["next_id_before"]
        await items("undo", "apply", "last", "--yes")
        assert await client.metadata.underreplication.lost_bookie_delay_s() == 6000
        health = await asyncio.to_thread(bkctl.run, "health", "-u", uri)
        assert b"METADATA_URI_OUTDATED" in health.stdout

        for bookie_uri in (uri, pulsar.new_uri):
            assert await asyncio.to_thread(bookie.stop) == BookieExitCode.STOPPED
            bookie.arguments[1] = bookie_uri
            await asyncio.to_thread(bookie.start)
            for writer in (kept, still_open, last, new):
                reader = await client.open_ledger(writer.ledger_id)
                assert len([entry async for entry in reader.entries(0, 0)]) == 1
        autorecovery.terminate()
        _, said = await asyncio.to_thread(autorecovery.communicate, timeout=COMMAND_TIMEOUT_S)
        assert (autorecovery.returncode, b"Traceback" in said) == (0, False)
        assert "Traceback" not in bookie.log.read_text()
