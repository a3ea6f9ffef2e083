"""A starting bookie reports the progress of its journal replay."""

import asyncio
import logging
from pathlib import Path

import pytest

from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.server.environment import Environment
from bkctl.server.replay import ReplayLog, ReplayState
from bkctl.server.start_stop import start_bookie
from bkctl.storage.fs import OsFs
from tests.support.embedded_bookie import Wire, add, metadata_store, running_bookie, settings_for

MIB = 1 << 20


def test_the_reported_progress_of_a_replay_rises_to_the_total_size(tmp_path: Path) -> None:
    """More than one journal file, and room at the end that was only reserved."""
    told: list[tuple[int, int, bool]] = []
    settings = {"journalMaxSizeMB": "3", "flushInterval": "600000", "dbStorage_writeCacheMaxSizeMb": "64"}

    async def scenario() -> None:
        metadata = MemoryStore()
        async with running_bookie(tmp_path, metadata=metadata, **settings) as server:
            wire = await Wire.to(server)
            for n in range(10):
                assert (await wire.ask(add(7, n, bytes(MIB)))).rc == 0
            server.failed.set_result(OSError("as if it were killed: no last checkpoint"))
        store = await metadata_store(metadata)
        server = await start_bookie(
            settings_for(tmp_path, **settings),
            store,
            Environment(OsFs()),
            replaying=lambda s: told.append((s.read_bytes, s.size_bytes, s.finished)),
        )
        assert server.storage.directories[0].loader.load_last_entry_id(7) == 9
        await server.stop()
        await store.close()

    asyncio.run(scenario())
    read = [read_bytes for read_bytes, _, _ in told]
    assert read == sorted(read)
    assert len(set(read)) > 3
    (size_bytes,) = {size_bytes for _, size_bytes, _ in told}
    assert size_bytes >= 10 * MIB
    assert told[-1] == (size_bytes, size_bytes, True)


def test_the_log_has_a_line_every_few_seconds_and_one_at_the_end(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    caplog.set_level(logging.INFO)
    now = 100.0
    monkeypatch.setattr("bkctl.server.replay.time.monotonic", lambda: now)
    state = ReplayState(Path("/j/current"), 100 * MIB, started_s=now)
    log = ReplayLog(every_s=5)
    for _ in range(10):
        now += 1.25
        state.read_bytes += 10 * MIB
        state.records += 10_000
        log(state)
    state.finished = True
    log(state)
    assert [record.getMessage() for record in caplog.records] == [
        "replaying /j/current: 40% of 100 MiB, 40,000 records, 8 MiB/s, 8 s left",
        "replaying /j/current: 80% of 100 MiB, 80,000 records, 8 MiB/s, 2 s left",
        "replayed 100000 records of /j/current in 12500 ms",
    ]
