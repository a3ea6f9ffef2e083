"""Generates a load and measures its latencies, with batches in flight, an optional rate and a warm-up.

Without a rate, an entry's latency starts when its batch is sent. With a rate, it starts when the entry is
due, even if it cannot be sent yet. A stall therefore shows in every entry that it delays, which avoids
coordinated omission.
"""

import contextlib
import math
import os
import re
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Any

from bkctl.bench.stopwatch import time_response
from bkctl.errors import BadInputError
from bkctl.operations.progress import ProgressCallback, report_step
from bkctl.runtime.files import open_private
from bkctl.runtime.histogram import Histogram
from bkctl.runtime.timestamps import iso_time, now_ms
from bkctl.types import LedgerMetadata

if TYPE_CHECKING:
    import asyncio

NS_PER_S = 1_000_000_000
_SAMPLE_INTERVAL_S = 0.25
_GRACE_S = 0.01
_TICK_NS = 100_000  # entries that are due within this time are sent together
_BATCHES_IN_TURN = 64  # sequential batches between two updates of the histogram


PERCENTILES = {"p50_ms": 50.0, "p90_ms": 90.0, "p99_ms": 99.0, "p999_ms": 99.9, "max_ms": 100.0}

# Sends entries, and yields each future with the zero-based numbers of its entries.
Send = Callable[[int, int], "Iterable[tuple[asyncio.Future[Any], range]]"]


@dataclass(frozen=True, slots=True)
class Load:
    """A load that ends after `entries` or `seconds`, with at most `outstanding` entries in flight.

    `rate` is the number of entries that become due per second. If it is None, the load is unthrottled.
    """

    entries: int | None
    seconds: float | None
    outstanding: int
    batch: int
    rate: float | None = None

    @classmethod
    def parse(
        cls,
        entries: int | None,
        seconds: float | None,
        outstanding: int,
        batch: int | None,
        rate: float | None = None,
    ) -> "Load":
        """Create a load from options. Raises BadInputError if a batch is larger than `outstanding`."""
        if batch is not None and batch > outstanding:
            raise BadInputError(
                f"a batch of {batch} entries does not fit into {outstanding} outstanding ones"
            )
        batch = batch or max(1, outstanding // 10)
        return cls(entries, None if entries else seconds, outstanding, batch, rate)

    @property
    def wanted(self) -> float:
        """The number of entries after which the load ends."""
        if self.entries is not None:
            return self.entries
        if self.rate is not None and self.seconds is not None:
            return max(1, round(self.rate * self.seconds))
        return math.inf

    @property
    def end_s(self) -> float:
        """The deadline, with a grace period for entries that are due at the very end."""
        if self.seconds is None:
            return math.inf
        return self.seconds if self.rate is None else self.seconds + _GRACE_S

    def warm_up(self, wish: str | None) -> "Load | None":
        """Return the same load with the length that --warmup specifies. Raises BadInputError."""
        if wish is None:
            return None
        match = re.fullmatch(r"([0-9]{1,12})|([0-9]{1,6}(?:\.[0-9]{1,6})?)s", wish)
        if match is None or not float(match[1] or match[2]):
            raise BadInputError(f"invalid --warmup {wish}; use a number of entries (10000) or seconds (2s)")
        if match[1]:
            return replace(self, entries=int(match[1]), seconds=None)
        return replace(self, entries=None, seconds=float(match[2]))


class Measurement:
    """Records latencies, and the elapsed and CPU time of this process between `__init__` and `result`."""

    def __init__(self, load: Load) -> None:
        self.latencies = Histogram()
        self.missed = 0  # entries that were due before the end and were never sent
        self.began_ns = time.perf_counter_ns()
        self._cpu_began_ns = time.process_time_ns()
        self._interval_ns = NS_PER_S / load.rate if load.rate else None

    @property
    def seconds(self) -> float:
        return (time.perf_counter_ns() - self.began_ns) / NS_PER_S

    def due_ns(self, number: int) -> int:
        """Return when entry `number` is due, on the clock of perf_counter_ns. The load must have a rate."""
        assert self._interval_ns is not None
        return self.began_ns + int(number * self._interval_ns)

    def due(self, now_ns: int) -> int:
        """Return how many entries are due by `now_ns`. The load must have a rate."""
        assert self._interval_ns is not None
        return int((now_ns - self.began_ns) / self._interval_ns) + 1

    def record(self, sent_ns: int, numbers: range) -> None:
        """Record that these entries have just completed."""
        now_ns = time.perf_counter_ns()
        if self._interval_ns is None:
            self.latencies.record(now_ns - sent_ns, len(numbers))
            return
        for number in numbers:
            self.latencies.record(max(0, now_ns - self.due_ns(number)))

    def record_sequential(self, times_ns: list[int], counts: list[int]) -> int:
        """Record batches that ran back to back between `times_ns`, and return their number of entries."""
        took_ns = [ended - began for began, ended in pairwise(times_ns)]
        for each_ns, count in zip(took_ns, counts, strict=False):  # the last batches may not have started
            self.latencies.record(each_ns, count)
        return sum(counts[: len(took_ns)])

    def result(self, payload_bytes: int, rate: str, cpu: str) -> dict[str, Any]:
        """Return the result fields. `payload_bytes` is the total, and `rate` and `cpu` are key names."""
        count, seconds = self.latencies.count, self.seconds
        cpu_ns = time.process_time_ns() - self._cpu_began_ns
        return {
            "entries": count,
            "seconds": round(seconds, 3),
            rate: round(count / seconds, 1),
            "mb_per_s": round(payload_bytes / seconds / 1e6, 2),
            **latency_percentiles(self.latencies),
            cpu: round(cpu_ns / 1000 / count, 2) if count else None,
        }


def latency_percentiles(latencies: Histogram, prefix: str = "") -> dict[str, float]:
    figures = {key: latencies.percentile_ns(percent) for key, percent in PERCENTILES.items()}
    named = {**figures, "mean_ms": latencies.mean_ns}
    return {prefix + key: round(value / 1e6, 3) for key, value in named.items()}


async def drive(
    load: Load,
    measurement: Measurement,
    send: Send,
    title: str,
    ready: "Callable[[int, int], Awaitable[None]] | None" = None,
    *,
    progress: ProgressCallback | None = None,
) -> None:
    """Send `load` with `send` and wait for all responses. `ready` is awaited before each `send`.

    Raises the error of a failed entry.
    """
    window = InFlightWindow(load, measurement)
    with load_progress(title, load, measurement, progress) as show, contextlib.closing(Ticker()) as ticker:
        sent, wanted, end_s = 0, load.wanted, load.end_s
        while sent < wanted and measurement.seconds < end_s:
            count = int(min(load.batch, wanted - sent))
            if load.rate is not None:
                now_ns = time.perf_counter_ns()
                count = min(count, measurement.due(now_ns) - sent)
                if count <= 0:
                    await ticker.wait(max(_TICK_NS, measurement.due_ns(sent) - now_ns))
                    show()
                    continue
            await window.wait_for_capacity(count)
            if ready is not None:
                await ready(sent, count)
            if measurement.seconds >= end_s:
                break
            for future, numbers in send(sent, count):
                window.add(future, numbers)
            sent += count
            show()
        await window.finish()
    if load.rate is not None:
        measurement.missed = int(wanted - sent)


async def drive_sequentially(
    load: Load,
    measurement: Measurement,
    do: Callable[[int, int, float], Awaitable[int]],
    title: str,
    *,
    progress: ProgressCallback | None = None,
) -> None:
    """Drive a load that has no rate and one batch in flight.

    Unlike `drive`, this keeps task creation and the work between batches out of the latencies.

    `do` receives the number of the next entry, the number of entries, and a deadline on the clock of
    perf_counter_ns. It sends, awaits and records batches, and returns how many entries they contained.
    """
    done, wanted, end_ns = 0, load.wanted, measurement.began_ns + load.end_s * NS_PER_S
    with load_progress(title, load, measurement, progress) as show:
        while done < wanted and (now_ns := time.perf_counter_ns()) < end_ns:
            count = int(min(load.batch * _BATCHES_IN_TURN, wanted - done))
            done += await do(done, count, min(end_ns, now_ns + _SAMPLE_INTERVAL_S * NS_PER_S))
            show()


class InFlightWindow:
    """Limits the entries in flight to `load.outstanding`, and measures each batch."""

    def __init__(self, load: Load, measurement: Measurement) -> None:
        import asyncio

        self._free_slots = self._outstanding = load.outstanding
        self._measurement = measurement
        self._is_timed = load.rate is None  # with a rate, latency starts when an entry is due
        self._finished: list[Any] = []  # not yet recorded; see `time_response`
        self._collect_soon = partial(asyncio.get_running_loop().call_soon, self._collect)
        self._failed: asyncio.Future[Any] | None = None  # the first failed batch
        self._wanted = 0  # the capacity that `_waiter` waits for
        self._waiter: asyncio.Future[None] | None = None

    def add(self, future: "asyncio.Future[Any]", numbers: range) -> None:
        self._free_slots -= len(numbers)
        if self._is_timed and len(numbers) == 1:
            time_response(future, self._finished, self._collect_soon)
            return
        future.add_done_callback(partial(self._done, time.perf_counter_ns(), numbers))

    async def wait_for_capacity(self, count: int) -> None:
        """Wait until `count` more entries may be in flight. Raises the error of an earlier batch."""
        import asyncio

        while self._free_slots < count and self._failed is None:
            self._wanted, self._waiter = count, asyncio.get_running_loop().create_future()
            await self._waiter
        if self._failed is not None:
            self._failed.result()

    async def finish(self) -> None:
        await self.wait_for_capacity(self._outstanding)

    def _done(self, sent_ns: int, numbers: range, future: "asyncio.Future[Any]") -> None:
        self._free_slots += len(numbers)
        if future.cancelled() or future.exception() is not None:
            self._failed = self._failed or future
        else:
            self._measurement.record(sent_ns, numbers)
        self._wake()

    def _collect(self) -> None:
        """Record the single entries that have completed."""
        self._free_slots += len(self._finished)
        took_ns = [each for each in self._finished if type(each) is int]
        if len(took_ns) < len(self._finished):
            self._failed = self._failed or next(each for each in self._finished if type(each) is not int)
        self._finished.clear()
        self._measurement.latencies.record_all(took_ns)
        self._wake()

    def _wake(self) -> None:
        enough = self._free_slots >= self._wanted or self._failed is not None
        if enough and self._waiter is not None and not self._waiter.done():  # it may have been cancelled
            self._waiter.set_result(None)


class Ticker:
    """Sleeps for short periods with a kernel timer, because the event loop rounds up to milliseconds."""

    def __init__(self) -> None:
        self._fd: int | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._waiter: asyncio.Future[None] | None = None

    async def wait(self, delay_ns: int) -> None:
        import asyncio

        if self._fd is None:
            if not hasattr(os, "timerfd_create"):  # macOS
                await asyncio.sleep(delay_ns / NS_PER_S)
                return
            self._fd = os.timerfd_create(time.CLOCK_MONOTONIC, flags=os.TFD_NONBLOCK | os.TFD_CLOEXEC)
            self._loop = asyncio.get_running_loop()
            self._loop.add_reader(self._fd, self._expired)
        assert self._loop is not None
        self._waiter = self._loop.create_future()
        os.timerfd_settime_ns(self._fd, initial=delay_ns)
        await self._waiter

    def _expired(self) -> None:
        assert self._fd is not None
        os.read(self._fd, 8)
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def close(self) -> None:
        if self._fd is not None:
            assert self._loop is not None
            self._loop.remove_reader(self._fd)
            os.close(self._fd)
            self._fd = None


@contextlib.contextmanager
def load_progress(
    title: str, load: Load, measurement: Measurement, progress: ProgressCallback | None
) -> Iterator[Callable[[], None]]:
    """Yield `show()`, which reports progress at most once per sample interval."""
    next_s = 0.0
    with report_step(progress, title, load.entries or load.seconds) as update:

        def show() -> None:
            nonlocal next_s
            seconds, latencies = measurement.seconds, measurement.latencies
            if seconds >= next_s:
                next_s = seconds + _SAMPLE_INTERVAL_S
                words = f"{latencies.count / seconds:,.0f}/s, p99 {latencies.percentile_ns(99) / 1e6:.1f} ms"
                update(latencies.count if load.entries else seconds, words)

        yield show


def write_hdr(path: Path, latencies: Histogram) -> None:
    """Write the percentiles in milliseconds, in HdrHistogram's text format.

    Raises BadInputError when the file cannot be written.
    """
    lines = [f"{'Value':>12} {'Percentile':>14} {'TotalCount':>10} {'1/(1-Percentile)':>16}\n\n"]
    seen = 0
    for value_ns, count in latencies.buckets():
        seen += count
        share = seen / latencies.count
        rest = f"{1 / (1 - share):16.2f}" if seen < latencies.count else f"{'inf':>16}"
        lines.append(f"{value_ns / 1e6:12.3f} {share:14.12f} {seen:10d} {rest}\n")
    lines.append(f"#[Mean    = {latencies.mean_ns / 1e6:12.3f}, Total count    = {latencies.count:12d}]\n")
    lines.append(f"#[Max     = {latencies.max_ns / 1e6:12.3f}, Unit           = milliseconds]\n")
    try:
        with open(path, "w", opener=open_private) as file:
            file.writelines(lines)
    except OSError as error:
        raise BadInputError(f"cannot write {path}: {error.strerror}") from error


def iso_now() -> str:
    return iso_time(now_ms())


def replication(metadata: LedgerMetadata) -> dict[str, Any]:
    return {
        "ensemble_size": metadata.ensemble_size,
        "write_quorum_size": metadata.write_quorum_size,
        "ack_quorum_size": metadata.ack_quorum_size,
        "digest": metadata.digest_type.name.lower() if metadata.digest_type is not None else None,
    }
