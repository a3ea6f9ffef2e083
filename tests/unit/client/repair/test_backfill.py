"""The backfill of missing replicas, over scripted bookies."""

import asyncio

import pytest

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.writer import LedgerWriter
from bkctl.errors import WriteError
from bkctl.types import BookieId, MetadataState
from tests.support.polling import eventually_async
from tests.unit.client.fake_cluster import FakeBookie, FakeCluster, payloads

pytestmark = pytest.mark.instant

COUNT = 100


def _held(bookie: FakeBookie, ledger: LedgerWriter) -> int:
    return len(bookie.ledgers.get(ledger.ledger_id, {}))


async def _written_without(
    cluster: FakeCluster, client: BookKeeper, **sizes: int
) -> tuple[LedgerWriter, BookieId, FakeBookie]:
    """A ledger of COUNT entries whose first bookie was down from the beginning; and that bookie."""
    ledger = await client.create_ledger(**sizes)
    bookie_id = ledger.metadata.last_segment.ensemble[0]
    cluster.bookies[bookie_id].down = True
    await ledger.append_many(payloads(COUNT))
    return ledger, bookie_id, cluster.bookies[bookie_id]


@pytest.mark.parametrize(
    ("sizes", "copies"), [({}, COUNT), ({"write_quorum_size": 2, "ack_quorum_size": 1}, 67)]
)
async def test_a_bookie_that_was_unavailable_gets_what_it_missed_although_the_ledger_is_closed(
    cluster, sizes, copies
):
    async with cluster.client() as client:
        ledger, _, bookie = await _written_without(cluster, client, **sizes)
        bookie.down = False
        await ledger.close()
        await eventually_async(lambda: _held(bookie, ledger) == copies)
        others = [b.ledgers[ledger.ledger_id] for b in cluster.bookies.values() if b is not bookie]
        for entry_id, body in bookie.ledgers[ledger.ledger_id].items():
            assert body in [entries.get(entry_id) for entries in others]


async def test_a_bookie_that_comes_back_to_an_open_ledger_gets_what_it_missed(cluster: FakeCluster) -> None:
    async with cluster.client(add_timeout_ms=50) as client:
        ledger, _, bookie = await _written_without(cluster, client)
        bookie.down = False
        await eventually_async(lambda: _held(bookie, ledger) == COUNT)
        assert not ledger.closed


async def test_a_client_that_closes_sends_replicas_first(cluster: FakeCluster) -> None:
    async with cluster.client() as client:
        ledger, _, bookie = await _written_without(cluster, client)
        await ledger.close()
        bookie.down = False
    assert _held(bookie, ledger) == COUNT


@pytest.mark.parametrize("trouble", ["down", "silent"])
async def test_replicas_that_cannot_be_sent_before_the_close_are_logged_in_one_line(cluster, trouble, caplog):
    async with cluster.client(copies_linger_ms=10) as client:
        ledger, bookie_id, bookie = await _written_without(cluster, client)
        bookie.down, bookie.silent = trouble == "down", trouble == "silent"
        await ledger.close()
    (line,) = [
        record.getMessage() for record in caplog.records if record.name == "bkctl.client.repair.backfill"
    ]
    assert line == (
        f"missing replicas could not be sent: {bookie_id} lacks up to {COUNT:,} entries "
        f"of ledger {ledger.ledger_id}"
    )


async def test_a_bookie_that_rejects_some_entries_still_receives_the_others(cluster, monkeypatch):
    async with cluster.client() as client:
        ledger, _, bookie = await _written_without(cluster, client)
        take = bookie.add
        monkeypatch.setattr(
            bookie, "add", lambda *add: WriteError("refused") if add[2] in (0, COUNT - 1) else take(*add)
        )
        bookie.down = False
        await ledger.close()
        await eventually_async(lambda: _held(bookie, ledger) == COUNT - 2)


async def test_an_entry_without_a_source_does_not_block_the_others(cluster: FakeCluster) -> None:
    async with cluster.client() as client:
        ledger, _, bookie = await _written_without(cluster, client)
        for other in cluster.bookies.values():
            other.ledgers.get(ledger.ledger_id, {}).pop(7, None)
        bookie.down = False
        await ledger.close()
        await eventually_async(lambda: _held(bookie, ledger) == COUNT - 1)


async def test_nothing_is_sent_while_another_program_recovers_the_ledger(cluster: FakeCluster) -> None:
    async with cluster.client(copies_linger_ms=60_000) as client:
        ledger, _, bookie = await _written_without(cluster, client)
        found = await client.metadata.ledgers.read(ledger.ledger_id)
        in_recovery = found.value.with_state(MetadataState.IN_RECOVERY)
        await client.metadata.ledgers.write(ledger.ledger_id, in_recovery, found.version)
        bookie.down = False
        await ledger.abort()
    assert _held(bookie, ledger) == 0


@pytest.mark.parametrize("back", [True, False], ids=["back when it is fenced", "back later"])
async def test_recovery_sends_the_replicas_that_a_dead_writer_left_missing(cluster, back):
    async with cluster.client(copies_linger_ms=0) as client:
        ledger, _, bookie = await _written_without(cluster, client)
        await ledger.append_many(payloads(COUNT, COUNT))  # confirms the first ones
    assert _held(bookie, ledger) == 0
    bookie.down = not back
    async with cluster.client() as rival:
        await rival.recover_ledger(ledger.ledger_id)
        bookie.down = False
        await eventually_async(lambda: _held(bookie, ledger) == 2 * COUNT)


async def test_a_replaced_bookie_receives_only_the_entries_of_its_own_segment() -> None:
    cluster = FakeCluster(4)
    async with cluster.client(add_timeout_ms=50) as client, await client.create_ledger() as ledger:
        bookie = cluster.bookies[ledger.metadata.last_segment.ensemble[0]]
        await ledger.append_many(payloads(5))
        await eventually_async(lambda: _held(bookie, ledger) == 5)
        bookie.silent = True
        await ledger.append_many(payloads(5))
        while len(ledger.metadata.segments) == 1:
            await ledger.append(b"for the successor")
            await asyncio.sleep(0.001)
        bookie.silent = False
        first = ledger.metadata.last_segment.first_entry_id
        await eventually_async(lambda: _held(bookie, ledger) == first)
    assert [*sorted(bookie.ledgers[ledger.ledger_id])] == [*range(first)]


@pytest.mark.parametrize("lacks_entries", [False, True])
async def test_the_backlog_of_a_read_only_bookie_excludes_the_confirmed_entries_that_it_has(
    cluster, lacks_entries, caplog
):
    async with cluster.client(copies_linger_ms=0) as client:
        ledger, bookie_id, bookie = await _written_without(cluster, client)
        await ledger.append_many(payloads(COUNT, COUNT))
    if not lacks_entries:
        other = next(each for each in cluster.bookies.values() if each is not bookie)
        bookie.ledgers[ledger.ledger_id] = dict(other.ledgers[ledger.ledger_id])
    async with cluster.client() as rival:
        tree, available = rival.metadata.tree, f"{rival.metadata.root}/available"
        await tree.delete(f"{available}/{bookie_id}", 0)
        await tree.create(f"{available}/readonly/{bookie_id}", parents=True)
        await rival.recover_ledger(ledger.ledger_id)
        bookie.down = False
    # It was down while the recovery rewrote the unconfirmed half.
    assert f"lacks up to {COUNT + COUNT * lacks_entries} entries" in caplog.records[-1].getMessage()
