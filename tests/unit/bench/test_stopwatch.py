"""Each entry has a time of its own."""

import asyncio
from typing import Any

from bkctl.bench.stopwatch import time_response

MS = 1_000_000


async def test_each_answer_has_its_own_time() -> None:
    event_loop, finished, begun = asyncio.get_running_loop(), list[Any](), list[int]()
    early, late, failed, cancelled = (event_loop.create_future() for _ in range(4))
    time_response(early, finished, lambda: begun.append(len(finished)))
    await asyncio.sleep(0.02)
    time_response(late, finished, lambda: begun.append(len(finished)))
    for future in (failed, cancelled):
        time_response(future, finished, lambda: begun.append(len(finished)))
    late.set_result(None)
    failed.set_exception(ConnectionError("no bookie"))
    cancelled.cancel()
    early.set_result(None)
    await asyncio.sleep(0)
    first, *failures, last = finished
    assert failures == [failed, cancelled]
    assert 0 <= first < last
    assert last >= 20 * MS
    assert begun == [1]
    finished.clear()
    time_response(early, finished, lambda: begun.append(len(finished)))
    await asyncio.sleep(0)
    assert (len(finished), begun) == (1, [1, 1])
