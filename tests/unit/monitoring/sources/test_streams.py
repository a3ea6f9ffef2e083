"""The streams of a cluster as the live view shows them, on ledgers that are simulated."""

import pytest

from bkctl.formats.dlsn import Dlsn
from bkctl.monitoring.snapshot import StreamRow
from bkctl.monitoring.sources.streams import StreamRows
from bkctl.streams.namespace import LogNamespace
from bkctl.streams.positions import Positions
from tests.sim.streams.fault_free import play, played


async def rows_of(logs: LogNamespace) -> tuple[StreamRow, ...]:
    rows = object.__new__(StreamRows)  # which makes a client of its own
    rows._client, rows._path, rows._store, rows._before = logs.client, logs.path, logs.store, {}
    return await rows.read()


@played
async def test_the_slowest_subscriber_reports_the_lag(logs, monkeypatch):
    async with await logs.writer("s") as writer:
        for number in range(3):
            await writer.write(b"%d" % number)
    await logs.commit("s", "done", Dlsn(1, 2, 0))
    await logs.commit("s", "slow", Dlsn(1, 0, 0))
    assert await rows_of(logs) == (StreamRow("s", "idle", segments=1, records=3, lag=2, slowest="slow"),)

    async def unknown(*_: object) -> None:
        return None

    monkeypatch.setattr(Positions, "count_after", unknown)
    assert await rows_of(logs) == (StreamRow("s", "idle", segments=1, records=3, lag=None, slowest="slow"),)


def test_no_more_than_the_maximum_of_streams_is_read(monkeypatch: pytest.MonkeyPatch) -> None:
    async def program(logs: LogNamespace) -> None:
        for name in "abc":
            await logs.create(name)
        assert len(await rows_of(logs)) == 2

    monkeypatch.setattr("bkctl.monitoring.sources.streams.STREAMS_MAX", 2)
    play(program)
