"""The only spare has missed the reuse of a ledger id, and never serves the earlier ledger (I2)."""

import asyncio
import signal

import pytest

from bkctl.client import BookKeeper
from bkctl.errors import BkctlError
from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster
from tests.support.timeouts import connect_client

LEDGER, COUNT = 7, 10
ACCEPT_LOSS = ("ledger", "accept-loss", "7", "--lost-bookie", "b", "--confirm", "7")


async def create(client: BookKeeper, size: int, replicas: int):
    return await client.create_ledger(
        ledger_id=LEDGER, ensemble_size=size, write_quorum_size=replicas, ack_quorum_size=replicas
    )


async def leave_deleted_ledger(cluster: Cluster) -> None:
    """Stop `spare` with the entries of a deleted ledger, and start `a` and `b`."""
    for name in ("spare", "a", "b"):
        cluster.add(name)
    cluster.start("spare")
    async with await connect_client(cluster.uri) as client:
        async with await create(client, 1, 1) as ledger:
            await ledger.append_many([b"deleted"] * 2 * COUNT)
        await client.delete_ledger(LEDGER)
    cluster.stop("spare")
    cluster.start("a", "b")


async def reuse_and_lose(cluster: Cluster, replicas: int, count: int = COUNT) -> None:
    """Write the new ledger to `a` and `b`. Then `spare` returns, and `b` stops."""
    await leave_deleted_ledger(cluster)
    async with await connect_client(cluster.uri) as client, await create(client, 2, replicas) as ledger:
        for _ in range(count):
            await ledger.add(b"current")
    cluster.start("spare")
    cluster.stop("b")


async def state(cluster: Cluster) -> tuple[set[str], list[bytes]]:
    """Return the ledger's last ensemble, and all entries that the spare serves under its id."""
    async with await connect_client(cluster.uri) as client:
        metadata = (await client.metadata.ledgers.read(LEDGER)).value
        channel, found = client.pool.channel("spare"), []
        for entry_id in range(2 * COUNT):
            try:
                found.append(bytes(await channel.read_entry(LEDGER, entry_id))[-7:])
            except BkctlError:
                continue
    return set(metadata.last_segment.ensemble), found


async def test_accepting_a_loss_does_not_revive_the_earlier_ledger(empty_cluster: Cluster) -> None:
    await reuse_and_lose(empty_cluster, replicas=1)
    empty_cluster.run(*ACCEPT_LOSS)
    assert await state(empty_cluster) == ({"a", "spare"}, [])
    empty_cluster["spare"].kill()
    empty_cluster.start("spare")
    assert await state(empty_cluster) == ({"a", "spare"}, [])


@pytest.mark.parametrize(
    ("command", "count"),
    [
        ("autorecovery replicate 7", COUNT),
        ("bookie decommission b --yes", COUNT),
        ("bookie recover b --yes", 0),
    ],
)
async def test_a_move_leaves_only_the_current_ledger(
    empty_cluster: Cluster, command: str, count: int
) -> None:
    await reuse_and_lose(empty_cluster, replicas=2, count=count)
    empty_cluster.run(*command.split())
    assert await state(empty_cluster) == ({"a", "spare"}, [b"current"] * count)


async def test_a_spare_that_must_keep_the_earlier_ledger_does_not_join(empty_cluster: Cluster) -> None:
    await reuse_and_lose(empty_cluster, replicas=1)
    unchanged = {"a", "b"}, [b"deleted"] * 2 * COUNT
    empty_cluster.run("gc", "pause", "--deletions")
    accepted = bkctl(*ACCEPT_LOSS, "-u", empty_cluster.uri)
    assert b"spare has the entries of another ledger with the id 7" in accepted.stderr
    assert await state(empty_cluster) == unchanged

    empty_cluster.run("gc", "resume", "--deletions")
    replaced = bkctl("metadata", "replace-bookie", "b", "spare", "--yes", "-u", empty_cluster.uri)
    assert b"another ledger with the id 7" in replaced.stdout + replaced.stderr
    assert await state(empty_cluster) == unchanged

    empty_cluster.run("autorecovery", "replicate", "7")
    assert await state(empty_cluster) == ({"a", "spare"}, [])


async def test_a_writers_replacement_deletes_the_earlier_ledger(empty_cluster: Cluster) -> None:
    await leave_deleted_ledger(empty_cluster)
    async with await connect_client(empty_cluster.uri) as client, await create(client, 2, 2) as ledger:
        await ledger.add(b"current")
        await asyncio.to_thread(empty_cluster.start, "spare")
        await asyncio.to_thread(empty_cluster.stop, "b")
        await ledger.add(b"current")
    assert await state(empty_cluster) == ({"a", "spare"}, [b"current"])


@pytest.mark.parametrize("obstacle", ["paused deletions", "no response"])
async def test_a_writer_continues_without_a_spare_that_may_keep_the_earlier_ledger(
    empty_cluster: Cluster, obstacle: str, caplog: pytest.LogCaptureFixture
) -> None:
    await leave_deleted_ledger(empty_cluster)
    sizes = {"ensemble_size": 2, "write_quorum_size": 2, "ack_quorum_size": 1}
    async with await BookKeeper.connect(empty_cluster.uri) as client:  # a suspended spare must time out
        ledger = await client.create_ledger(ledger_id=LEDGER, **sizes)
        await ledger.add(b"current")
        await asyncio.to_thread(empty_cluster.start, "spare")
        spare = empty_cluster["spare"]
        if obstacle == "paused deletions":
            await asyncio.to_thread(empty_cluster.run, "gc", "pause", "--deletions")
        else:
            spare.signal(signal.SIGSTOP)
        await asyncio.to_thread(empty_cluster.stop, "b")
        while "spare" not in client.chooser.quarantined() and "earlier ledger" not in caplog.text:
            await ledger.add(b"current")
        await ledger.close()
        spare.signal(signal.SIGCONT)

    ensemble, served = await state(empty_cluster)
    assert ensemble == {"a", "b"}
    if obstacle == "paused deletions":
        assert served == [b"deleted"] * 2 * COUNT
    else:  # the spare now receives the writer's request, and may delete the earlier ledger while we read it
        assert b"current" not in served
