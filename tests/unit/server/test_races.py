"""The outcomes of faults that hit a bookie at a particular moment, each produced deterministically."""

import asyncio
import errno
import sys
from unittest.mock import Mock

import pytest

from bkctl.formats import request_v2 as v2
from bkctl.server.directories import labels
from bkctl.server.event_reporter import EventReporter
from bkctl.server.requests import connection_memory
from bkctl.server.requests.connection_memory import ConnectionLimits, ConnectionMemory
from bkctl.server.requests.memory_limiter import MemoryLimiter
from tests.support.embedded_bookie import Wire, add, entry, running_bookie

pytestmark = pytest.mark.simulated

IO_ERROR = OSError(errno.EIO, "Input/output error")


async def test_a_failed_label_refresh_of_an_idle_bookie_is_retried_and_reported(
    tmp_path, monkeypatch, caplog
):
    async with running_bookie(tmp_path):
        await asyncio.sleep(5 * labels.INTERVAL_S)
        with monkeypatch.context() as patch:
            patch.setattr(labels, "replace_label", Mock(side_effect=IO_ERROR))
            await asyncio.sleep(3 * labels.INTERVAL_S)
        assert "cannot update the directory labels yet" in caplog.text


async def test_a_bookie_that_does_not_serve_reports_no_conditions(tmp_path):
    async with running_bookie(tmp_path) as server:
        queue = Mock()
        reporter = EventReporter(server, queue)
    reporter.check()
    queue.put.assert_not_called()


async def test_a_batch_read_ends_before_an_unreadable_entry(tmp_path, monkeypatch):
    async with running_bookie(tmp_path) as server:
        wire = await Wire.to(server)
        assert (await wire.ask(add(7, 1))).rc == 0
        await server.flush()
        assert (await wire.ask(add(7, 0))).rc == 0
        load = Mock(side_effect=IO_ERROR)
        monkeypatch.setattr(server.storage.directories[0].loader, "load_records", load)
        response = await wire.ask(v2.BatchReadRequest(0, 7, 0, 1, 0, 4 << 20))
        assert response.rc == 0
        assert response.encode().endswith(entry(7, 0))
        load.assert_called_once()


async def test_a_reader_that_only_drains_the_socket_buffer_has_not_stalled(monkeypatch):
    ioctl = Mock()
    monkeypatch.setattr(connection_memory.fcntl, "ioctl", ioctl)
    account = ConnectionMemory(MemoryLimiter(64 << 20), ConnectionLimits(1 << 20), Mock(paused=False))
    account.connected(Mock(get_write_buffer_size=lambda: 1_000))
    account.sent(9_000)
    for now_s, in_kernel_bytes, stalled_s in ((0, 8_000, 0), (10, 8_000, 10), (20, 7_000, 0), (25, 7_000, 5)):
        ioctl.return_value = in_kernel_bytes.to_bytes(4, sys.byteorder)
        assert account.stalled_seconds(now_s, 1) == stalled_s
