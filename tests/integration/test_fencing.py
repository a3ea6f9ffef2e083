"""A client that recovers a ledger stops its writer, and all clients see the same end."""

import asyncio
from pathlib import Path

import pytest

from bkctl.errors import LedgerFencedError
from tests.support.cluster import Cluster
from tests.support.polling import eventually_async
from tests.support.timeouts import connect_client


async def fence_a_busy_writer(uri: str) -> None:
    """B recovers while A writes. All later adds of A fail, and a third client agrees on the end."""
    async with (
        await connect_client(uri) as writer_client,
        await connect_client(uri) as recoverer,
        await connect_client(uri) as third,
    ):
        ledger = await writer_client.create_ledger()
        outcomes: list[asyncio.Future[int]] = []

        async def keep_writing() -> None:
            while True:  # until an add is rejected
                await ledger.wait_writable()
                for _ in range(20):
                    outcomes.append(ledger.append(b"entry %d" % len(outcomes)))
                await asyncio.sleep(0.002)

        writing = asyncio.create_task(keep_writing())
        await eventually_async(lambda: ledger.last_add_confirmed >= 1000, "the first adds")
        reader = await recoverer.open_ledger(ledger.ledger_id)
        end = reader.last_add_confirmed
        assert reader.metadata.closed

        with pytest.raises(LedgerFencedError):
            await ledger.add(b"after the fence")  # the very next add
        with pytest.raises(LedgerFencedError):
            await writing
        results = await asyncio.gather(*outcomes, return_exceptions=True)
        acked = [r for r in results if not isinstance(r, BaseException)]
        refused = [r for r in results if isinstance(r, BaseException)]
        assert acked == list(range(len(acked))), "acknowledged in order, nothing after the first refusal"
        assert all(isinstance(r, LedgerFencedError) for r in refused)  # none, if no add was pending
        assert len(acked) - 1 <= end, "an acknowledged entry is behind the end"

        for client in (third, writer_client, recoverer):
            again = await client.open_ledger(ledger.ledger_id)
            assert again.last_add_confirmed == end
            entries = await again.read(0, end)
            assert [entry.payload for entry in entries] == [b"entry %d" % n for n in range(end + 1)]
        print(f"{len(acked)} acknowledged, {len(refused)} refused, closed at {end}")


@pytest.mark.parametrize("repetition", range(3))
def test_the_old_writer_is_fenced_and_all_readers_see_one_end(tmp_path: Path, repetition: int) -> None:
    uri = f"sqlite://{tmp_path}/metadata.db"
    with Cluster(tmp_path, 3, uri=uri):
        asyncio.run(fence_a_busy_writer(uri))
