"""A flush that takes several steps loses nothing to a power loss, or to a step that fails."""

from contextlib import suppress
from unittest.mock import patch

import pytest

from bkctl.storage import entry_log_writer
from bkctl.storage.device.scheduler import Scheduler
from tests.sim import storage_node
from tests.sim.disk import Disk, Loss, SimFs
from tests.sim.failing_calls import struck_everywhere
from tests.sim.storage_node import StorageNode
from tests.sim.storage_workloads import check, checkpoints, crash_points

pytestmark = pytest.mark.slow

STEP_BYTES = 400


@pytest.fixture(autouse=True)
def _small_steps(monkeypatch):
    monkeypatch.setattr(entry_log_writer, "STEP_BYTES_MIN", STEP_BYTES)
    monkeypatch.setattr(Scheduler, "step_bytes", lambda *_: STEP_BYTES)


def lose_power_everywhere():
    for point in crash_points(checkpoints, Disk()):
        for loss in Loss:
            after = StorageNode(point.image(loss))
            after.start()
            check(point.expected, after, f"change {point.number}, the disk keeps {loss.value}")
            after.close()


def test_a_power_loss_between_any_steps_loses_nothing():
    lose_power_everywhere()


@pytest.mark.fault("F23")
def test_a_failed_write_back_fails_the_flush_though_the_next_sync_would_succeed():
    assert struck_everywhere(checkpoints, "write back", {}) >= 10


@pytest.mark.mutants
def test_a_write_back_that_counts_as_a_sync_is_found():
    class WithoutSyncs(SimFs):
        def fsync(self, fd):
            is_log = self._open[fd][1].suffix == ".log"
            (super().write_back if is_log else super().fsync)(fd)

    with patch.object(storage_node, "SimFs", WithoutSyncs), pytest.raises(AssertionError):
        lose_power_everywhere()


@pytest.mark.mutants
def test_an_ignored_error_of_a_write_back_is_found():
    class IgnoringErrors(SimFs):
        def write_back(self, fd):
            with suppress(OSError):
                super().write_back(fd)

    with patch.object(storage_node, "SimFs", IgnoringErrors), pytest.raises(AssertionError):
        struck_everywhere(checkpoints, "write back", {})
