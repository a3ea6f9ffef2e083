"""A bookie's verdicts reach the health checks and the metrics with its first statistics message."""

import asyncio
import re
from unittest.mock import Mock, patch

import pytest

from bkctl.admin.metrics.bookie import BookieMetrics
from bkctl.admin.v1 import admin_pb2 as pb
from bkctl.monitoring.serialization import from_document, to_document
from bkctl.monitoring.snapshot import BookieStatistics
from bkctl.monitoring.sources.rpc import statistics_of
from bkctl.server.admission.space_wait import WAIT_S_MAX
from tests.support.bookie_health import problems_of, reported_by
from tests.support.cpu_quota import SteadyThrottle
from tests.support.embedded_bookie import Wire, add, running_bookie
from tests.support.simulated_machine import SimulatedEnvironment

pytestmark = pytest.mark.simulated


@pytest.mark.system
async def test_throttled_adds_are_reported_until_the_throttle_ends(tmp_path):
    async with running_bookie(tmp_path) as server:
        wire = await Wire.to(server)
        await wire.identify()
        with patch.object(server.collector, "add_bytes_max", return_value={server.storage.directories[0]: 0}):
            server.disk_checks.request()
            for entry_id in range(12):
                await wire.ask(add(7, entry_id))
                await asyncio.sleep(WAIT_S_MAX + 0.2)
        assert re.match(r"adds wait 9\d% of the time for the garbage", problems_of(server)["ADDS_THROTTLED"])
        assert 'bkctl_add_bottleneck{resource="gc_throttle",path=""} 1' in BookieMetrics(server.view).text()
        await asyncio.sleep(30)
        assert "ADDS_THROTTLED" not in problems_of(server)


@pytest.mark.system
@pytest.mark.parametrize(("sync_s", "code"), [(0.9, "DISK_SATURATED"), (0.1, "ADDS_WAITING")])
async def test_a_wait_is_attributed_to_its_directory(tmp_path, sync_s, code):
    async with running_bookie(tmp_path, ledgerDirectories=f"{tmp_path}/a,{tmp_path}/b") as server:
        directory = server.storage.directories[1]
        for _ in range(26):
            server.bookie.backpressure.wait_for_write_cache(Mock(), directory, 1)
            directory.log_syncs.record(int(sync_s * 1e9))
            await asyncio.sleep(0.5)
            server.bookie.resume_writers()
            await asyncio.sleep(0.5)
        assert problems_of(server)[code].startswith(
            f"adds wait 50% of the time for the flush of {tmp_path}/b,"
        )
        saturated = f'bkctl_directory_saturated{{kind="ledger",path="{tmp_path}/b"}} 1'
        assert (saturated in BookieMetrics(server.view).text()) == (code == "DISK_SATURATED")
        statistics = reported_by(server)
        assert [round(each.load.waited_ratio, 1) for each in statistics.directories] == [0, 0, 0.5]
        assert from_document(BookieStatistics, to_document(statistics)) == statistics


@pytest.mark.system
async def test_a_cpu_limit_is_named_instead_of_the_disk_whose_syncs_it_prolongs(tmp_path, monkeypatch):
    cpu = SteadyThrottle(0.75)
    monkeypatch.setattr(SimulatedEnvironment, "cpu_limit", lambda _: cpu)
    async with running_bookie(tmp_path) as server:
        directory = server.storage.directories[0]
        server.bookie.backpressure.wait_for_write_cache(Mock(), directory, 1)
        for _ in range(26):
            directory.log_syncs.record(950_000_000)
            await asyncio.sleep(1)
        problems = problems_of(server)
        assert problems["CPU_THROTTLED"].startswith("its CPU limit of 0.5 throttles it for up to 75% of")
        assert not problems.keys() & {"DISK_SATURATED", "ADDS_WAITING"}
        metrics = BookieMetrics(server.view).text()
        assert 'bkctl_add_bottleneck{resource="cpu_limit",path=""} 1' in metrics
        assert "bkctl_cpu_limit_cores 0.5" in metrics
        cpu.share = 0
        await asyncio.sleep(25)
        assert "CPU_THROTTLED" not in problems_of(server)


@pytest.mark.system
async def test_throttled_time_does_not_age_the_jobs_of_a_ledger_directory(tmp_path, monkeypatch):
    monkeypatch.setattr(SimulatedEnvironment, "cpu_limit", lambda _: SteadyThrottle(0.5))
    async with running_bookie(tmp_path) as server:
        tick = server.directories.disks.threads.tick = Mock()
        await asyncio.sleep(20.5)
        assert tick.call_count == pytest.approx(10, abs=1)


def test_earlier_releases_and_their_recordings_have_no_figures():
    received = statistics_of(pb.Stats(directories=[pb.Directory(path="/l")]), version="", rates=False)
    recorded = from_document(BookieStatistics, {"source": "admin", "directories": [{"path": "/l"}]})
    for each in (received, recorded):
        assert each.bottlenecks == ()
        assert each.queued_reads is each.memory.budget_bytes is each.directories[0].load is None
