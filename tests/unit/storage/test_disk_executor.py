"""An abandoned executor releases its callers, although its jobs still hang."""

import threading

import pytest

from bkctl.storage.disk_executor import DiskExecutor
from tests.support.polling import TIMEOUT_S, eventually


def test_running_queued_and_later_jobs_fail_and_none_starts() -> None:
    executor, thawed, ran = DiskExecutor(1, "test"), threading.Event(), []
    jobs = [executor.submit(thawed.wait), executor.submit(ran.append, "queued")]
    eventually(jobs[0].running)
    executor.abandon()
    for job in (*jobs, executor.submit(ran.append, "later")):
        assert isinstance(job.exception(0), OSError)
    assert executor.busy
    thawed.set()
    executor.shutdown()
    assert (ran, executor.busy) == ([], False)


def test_jobs_run_concurrently_and_deliver_their_errors() -> None:
    executor, barrier = DiskExecutor(3, "test"), threading.Barrier(3)
    assert sorted(executor.map(barrier.wait, [TIMEOUT_S] * 3)) == [0, 1, 2]
    with pytest.raises(ZeroDivisionError):
        executor.call(divmod, 1, 0)
    executor.shutdown()


def test_time_in_the_queue_does_not_count_towards_the_age_of_a_job() -> None:
    executor, ends = DiskExecutor(1, "test"), [threading.Event(), threading.Event()]
    for job, end in [(executor.submit(end.wait), end) for end in ends]:
        eventually(job.running)
        executor.tick()
        assert executor.oldest_ticks == 1
        end.set()
    executor.shutdown()
    assert executor.oldest_ticks == 0


def test_a_shutdown_can_cancel_the_queued_jobs() -> None:
    executor, thawed, ran = DiskExecutor(1, "test"), threading.Event(), []
    running, queued = executor.submit(thawed.wait), executor.submit(ran.append, "queued")
    eventually(running.running)
    executor.shutdown(wait=False, cancel_futures=True)
    thawed.set()
    executor.shutdown()
    assert (running.result(), queued.cancelled(), ran) == (True, True, [])
