"""The two ways in which Oxia loses writes after a split, and the manual's procedure that avoids a split.

The expected failures are not strict, because they depend on races in Oxia, and on its release.
"""

import asyncio
import itertools
import subprocess
from contextlib import suppress
from functools import partial

import pytest

from bkctl.client import BlockingBookKeeper
from bkctl.errors import MetadataUnreachableError
from bkctl.metadata.store import MetadataStore
from bkctl.types import DigestType, LedgerMetadata, Segment
from tests.support.cluster import Cluster
from tests.support.forking.process import COMMAND
from tests.support.real_oxia import RealOxia

pytestmark = pytest.mark.fault("F85")

ID_COUNTER = "/ledgers/idgen"
METADATA = LedgerMetadata(1, 1, 1, (Segment(0, ("a:3181",)),), digest_type=DigestType.CRC32C, password=b"")
WRITERS = 32
SPLITS = 3
LEDGERS = 60  # enough to involve every shard


class LostWriteError(AssertionError):
    """The store has lost a write that it had acknowledged."""


@pytest.fixture
def oxia(tmp_path):
    with RealOxia(tmp_path / "oxia") as cluster:
        yield cluster


def on_ledgers(oxia, action):
    async def run():
        store = await MetadataStore.open(oxia.uri(), create=True, session_timeout_ms=60_000)
        try:
            return await action(store.ledgers)
        finally:
            await store.close()

    return asyncio.run(run())


async def create_and_close(ledgers, ledger_id):
    _, created = await ledgers.create(METADATA, ledger_id, creator_token=1)
    await ledgers.write(ledger_id, created.value.with_closed(-1, 0), created.version)


async def require_closed(ledger_ids, ledgers):
    found = [metadata async for group in ledgers.read_many(ledger_ids) for _, metadata in group]
    assert len(found) == len(ledger_ids) > 0
    if lost := sum(not (isinstance(each, LedgerMetadata) and each.closed) for each in found):
        raise LostWriteError(f"{lost} of {len(found)} closed ledgers are open again or missing")


def fail_over(oxia, namespace="default"):
    with oxia.killed(leader := oxia.leader_of(ID_COUNTER, namespace)):
        oxia.wait_for_failover(leader)


@pytest.mark.xfail(raises=LostWriteError, strict=False, reason="Oxia 0.17.1 loses writes during a split")
def test_closed_ledgers_stay_closed_during_a_split(oxia):
    unused_ids, closed = itertools.count(), []

    def split_all():
        for _ in range(SPLITS):
            oxia.split(ID_COUNTER)

    async def close_ledgers(ledgers, splitting):
        while not splitting.done():
            with suppress(MetadataUnreachableError):  # such a write was not acknowledged
                await create_and_close(ledgers, ledger_id := next(unused_ids))
                closed.append(ledger_id)

    async def split_under_writers(ledgers):
        splitting = asyncio.create_task(asyncio.to_thread(split_all))
        await asyncio.gather(splitting, *(close_ledgers(ledgers, splitting) for _ in range(WRITERS)))

    on_ledgers(oxia, split_under_writers)
    on_ledgers(oxia, partial(require_closed, closed))


@pytest.mark.xfail(raises=LostWriteError, strict=False, reason="Oxia 0.17.1 does not replicate these writes")
def test_ledgers_that_follow_the_split_of_an_idle_shard_survive_a_failover(oxia):
    async def close_ledgers(ledger_ids, ledgers):
        for ledger_id in ledger_ids:
            await create_and_close(ledgers, ledger_id)

    ledger_ids = [*range(2 * LEDGERS)]
    on_ledgers(oxia, partial(close_ledgers, ledger_ids[:LEDGERS]))
    oxia.split(ID_COUNTER)
    on_ledgers(oxia, partial(close_ledgers, ledger_ids[LEDGERS:]))
    fail_over(oxia)
    on_ledgers(oxia, partial(require_closed, ledger_ids))


def write_ledgers(uri):
    with BlockingBookKeeper(uri) as client:
        for _ in range(LEDGERS):
            with client.create_ledger(ensemble_size=1, write_quorum_size=1, ack_quorum_size=1) as writer:
                writer.append(b"entry of %d" % writer.ledger_id)
            yield writer.ledger_id


def test_a_move_to_a_namespace_with_more_shards_loses_nothing(oxia, tmp_path):
    old, new, backup = oxia.uri(), oxia.uri("wider"), str(tmp_path / "move.gz")
    oxia.create_namespace("wider", shards=6)
    assert len(oxia.leaders("wider")) == 6
    with Cluster(tmp_path, 1, uri=old) as (bookie,):
        ledger_ids = [*write_ledgers(old)]
        assert bookie.stop() == 0
    subprocess.run([*COMMAND, "metadata", "backup", backup, "-u", old], check=True)
    subprocess.run([*COMMAND, "metadata", "restore", backup, "-u", new, "--yes"], check=True)

    with Cluster(tmp_path, 1, uri=new):
        ledger_ids += write_ledgers(new)
        fail_over(oxia, "wider")
        assert len(set(ledger_ids)) == len(ledger_ids)
        with BlockingBookKeeper(new) as client:
            for ledger_id in ledger_ids:
                with client.open_ledger(ledger_id) as reader:
                    assert reader.metadata.closed
                    assert [bytes(each.payload) for each in reader.entries()] == [b"entry of %d" % ledger_id]
