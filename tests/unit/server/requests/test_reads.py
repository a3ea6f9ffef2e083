"""Reads from memory and disk, also while a flush moves entries from one to the other."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from bkctl.formats import request_v2 as v2
from bkctl.server.requests.connection import Connection
from bkctl.server.requests.reads import LAST_ENTRY, ReadProcessor
from bkctl.server.statistics import BookieStatistics
from bkctl.storage.device.directory_io import DirectoryIo
from bkctl.storage.device.scheduler import Scheduler
from tests.sim.storage_node import InlineExecutor
from tests.support.embedded_bookie import Wire, add, entry, read, running_bookie

ENTRY = b"entry 0"


class _FlushedMeanwhile:
    """Entry 0 is in a cache; a flush ends while the index is asked for it."""

    def __init__(self) -> None:
        self.read_pool = InlineExecutor()
        self.io = DirectoryIo(Scheduler(), lambda: 0)
        self.loader = self
        self._cache = {(7, 0): ENTRY}

    def cached_last_entry(self, _ledger_id: int) -> int:
        return 0

    def load_last_entry_id(self, _ledger_id: int) -> int:
        return -1

    def set_initial_entry_id(self, descriptor: Any, entry_id: int) -> None:
        descriptor.initial_entry_id = entry_id

    def cached_entry(self, ledger_id: int, entry_id: int) -> bytes | None:
        return self._cache.get((ledger_id, entry_id))

    def load_entries(self, wanted: list[tuple[int, int]], _bytes_max: int) -> list[Any]:
        self._cache.clear()
        return [None for _ in wanted]


def test_the_last_entry_is_found_while_it_is_flushed() -> None:
    """Also by whoever asks first since a start, when only the index knows which one is the last."""
    directory = _FlushedMeanwhile()
    descriptor = SimpleNamespace(
        ledger_id=7, directory=directory, initial_entry_id=None, limbo=False, leftovers=range(0)
    )
    bookie = SimpleNamespace(ledger=lambda _ledger_id: descriptor, statistics=BookieStatistics())
    bookie.storage = SimpleNamespace(directories=[directory])
    reads = ReadProcessor(bookie)
    assert asyncio.run(reads.load([(7, LAST_ENTRY)])) == [ENTRY]


@pytest.mark.parametrize("where", ["write cache", "disk"])
def test_a_lone_read_gets_the_same_response_and_statistics_as_one_of_many(tmp_path: Path, where: str) -> None:
    """It takes a shorter way, wherever the entry is, and if there is none."""
    wanted = [read(7, 1), read(7, 2), read(7, 9), read(7, -1), read(8, 0), read(7, 0)]

    async def scenario() -> None:
        async with running_bookie(tmp_path) as server:
            wire = await Wire.to(server)
            for entry_id in range(3):
                assert (await wire.ask(add(7, entry_id))).rc == 0
            if where != "write cache":
                await server.checkpointer.checkpoint()
            reads = server.statistics.reads
            alone = [await wire.ask(request) for request in wanted]
            counts = reads.latency.count, reads.size_bytes, reads.failed
            wire.send(b"".join(request.encode() for request in wanted))
            together = [v2.decode_response(await wire.frame()) for _ in wanted]
            assert sorted(alone, key=repr) == sorted(together, key=repr)
            assert [answer.entry for answer in alone[:2]] == [entry(7, 1), entry(7, 2)]
            assert (reads.latency.count, reads.size_bytes, reads.failed) == tuple(2 * n for n in counts)
            assert counts == (4, 4 * len(entry(7, 0)), 2)

    asyncio.run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("at_once", [True, False])
def test_a_lone_read_gets_its_response_whether_or_not_that_can_be_sent_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, at_once: bool
) -> None:
    if not at_once:
        monkeypatch.setattr(Connection, "send_now", Connection.send)

    async def scenario() -> None:
        async with running_bookie(tmp_path) as server:
            wire = await Wire.to(server)
            assert (await wire.ask(add(7, 0, bytes(100_000)))).rc == 0  # more than leaves at once
            assert (await wire.ask(add(7, 1))).rc == 0
            for entry_id in (1, 0, 1):
                found = (await wire.ask(read(7, entry_id))).entry
                assert found == entry(7, entry_id, b"payload" if entry_id else bytes(100_000))

    asyncio.run(scenario())
