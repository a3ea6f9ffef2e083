"""A bookie has a million ledgers, and its event loop never goes through all of them."""

import asyncio
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bkctl.admin.metrics.bookie import BookieMetrics
from bkctl.admin.rpc.service import AdminService
from bkctl.admin.v1 import admin_pb2 as pb
from bkctl.runtime.sharded_dict import ShardedDict
from bkctl.server.integrity.check import IntegrityCheck
from bkctl.storage import ledger_descriptor
from tests.support.embedded_bookie import Wire, add, fence, running_bookie


class Ledgers(ShardedDict[Any]):
    """Refuses the event loop every step that goes through all ledgers."""

    loop_thread = threading.get_ident()

    def _refuse(self) -> None:
        assert threading.get_ident() != self.loop_thread, "the event loop goes through all ledgers"

    def __iter__(self) -> Iterator[int]:
        self._refuse()
        return super().__iter__()


class NoPeers:
    async def close(self) -> None: ...


@pytest.fixture
def _watched(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ledger_descriptor, "ShardedDict", Ledgers)


@pytest.mark.usefixtures("_watched")
async def test_the_event_loop_never_goes_through_all_ledgers(tmp_path: Path) -> None:
    async with running_bookie(tmp_path, gcOverreplicatedLedgerWaitTime="1") as server:
        wire = await Wire.to(server)
        for ledger_id in (7, 8, 9):
            assert (await wire.ask(add(ledger_id, 0))).rc == 0
            await wire.ask(fence(ledger_id))
        await server.flush()
        service = AdminService(server.view)
        pages = [page async for page in service.list_ledgers(pb.ListLedgersRequest())]
        assert [ledger.ledger_id for page in pages for ledger in page.ledgers] == [7, 8, 9]
        assert "bookie_ledgers_count" in BookieMetrics(server.view).text()
        assert [stats async for stats in service.watch_stats(pb.WatchStatsRequest(once=True))]
        server.storage.set_needs_integrity_check(True)
        check = IntegrityCheck(
            server.bookie,
            server.bookie_id,
            server.store.ledgers,
            NoPeers(),  # type: ignore[arg-type]
            flush=server.flush,
            bytes_per_s=1,
        )
        await check.run()
        assert await server.collector.run_now(force=True)
        assert server.collector.status().error is None
        assert server.collector.status().counters.deleted_ledgers == 3
        server.index_compaction.start(server.index_compaction.paths)
        await asyncio.wait_for(server.index_compaction._requested, 60)
        assert server.index_compaction.count == 1
