"""Measures `bkctl top` and `bkctl ledger list` on a cluster with 100 bookies and 100,000 ledgers.

    python -m benchmarks.measurements.top_scale                      # figures of docs/admin/sizing.md
    python -m benchmarks.measurements.top_scale --ledgers 2000 20000

The bookies are fakes. The ledgers are either generated on demand (`made up`), or read from an SQLite store
that is written first. A frame lasts from the arrival of a snapshot until a 160x48 screen is rendered, and it
is measured while the ledger scan runs in the background, as in real use. Frames are reported both as the CPU
time of the drawing thread and as elapsed time, which includes other work.
"""

import argparse
import asyncio
import json
import os
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass

from textual import events

from benchmarks.measurements.many_ledgers import BOOKIES, shapes, write_ledgers
from bkctl.metadata.ledgers import LedgerResult
from bkctl.metadata.store import MetadataStore
from bkctl.monitoring.poller import ClusterPoller, wall_clock
from bkctl.monitoring.settings import PollerSettings
from bkctl.monitoring.snapshot import LedgerQuery
from bkctl.tui.app import TopApp, freeze_objects
from bkctl.tui.feed import LiveFeed
from bkctl.types import LedgerId, LedgerMetadata, MetadataState, Versioned
from tests.support.command_line import COMMAND
from tests.unit.monitoring.fake_source import FakeSource

SIZE = (160, 48)
FRAMES = 100
COMMANDS = (
    "ledger list -o jsonl",
    "ledger list -o table",
    "ledger list -o name",
    "ledger list --count",
    "ledger list --sort length",
    "top --once -o json",
)
SCREENS = {"1": "overview", "2": "bookies", "4": "ledgers", "7": "gc"}


@dataclass(slots=True)
class MadeUp(FakeSource):
    """A source that generates `count` ledgers on demand, so that they use no memory."""

    count: int = 0
    kinds: tuple[LedgerMetadata, ...] = ()

    def ledger_ids(self) -> Sequence[int]:
        return range(self.count)

    async def ledger(self, ledger_id: LedgerId) -> Versioned[LedgerMetadata]:
        return Versioned(self.kinds[ledger_id % len(self.kinds)], 0)

    async def lac(self, ledger_id: LedgerId, metadata: LedgerMetadata, bookie_id: object) -> int:
        return 99


@dataclass(slots=True)
class Stored(MadeUp):
    """A source that reads the ledger metadata from `store`."""

    store: MetadataStore | None = None

    def scan_ledgers(
        self, stray: Callable[[str], None], first: int, *, newest_first: bool
    ) -> AsyncIterator[list[LedgerResult]]:
        assert self.store is not None
        return self.store.ledgers.scan(stray, first=first, newest_first=newest_first)

    def read_ledgers(self, ledger_ids: Sequence[LedgerId]) -> AsyncIterator[list[LedgerResult]]:
        assert self.store is not None
        return self.store.ledgers.read_many(ledger_ids)

    async def ledger(self, ledger_id: LedgerId) -> Versioned[LedgerMetadata]:
        assert self.store is not None
        return await self.store.ledgers.read(ledger_id)


def made_up(ledgers: int, store: MetadataStore | None = None) -> MadeUp:
    kinds = tuple(shapes(BOOKIES))
    source = MadeUp(count=ledgers, kinds=kinds) if store is None else Stored(count=ledgers, store=store)
    source.add_bookies(BOOKIES)
    return source


async def watched(ledgers: int, uri: str | None) -> dict[str, float]:
    """Run `top` on such a cluster, and return its times and memory usage."""
    store = None if uri is None else await MetadataStore.open(uri)
    clock = wall_clock()
    settings = PollerSettings(refresh_wait_ms=2_000, timeout_ms=10_000)
    collector = ClusterPoller(made_up(ledgers, store), settings, clock)
    collector.select(query=LedgerQuery(sort="length", descending=True))
    result: dict[str, float] = {}
    app = TopApp(LiveFeed(collector, clock), "scale", ticking=False)
    began = time.process_time()
    async with app.run_test(size=SIZE) as pilot:
        await pilot.pause()
        while not _counted(app, ledgers):
            await asyncio.sleep(0.05)
        result["first_pass_s"] = time.process_time() - began
        for key in SCREENS:
            await pilot.press(key)
        freeze_objects()
        for key, name in SCREENS.items():
            await pilot.press(key)
            cpu_ms, wall_ms = await _frames(app, collector)
            for kind, times in (("cpu", cpu_ms), ("wall", wall_ms)):
                result[f"{name}_{kind}_p50_ms"] = times[len(times) // 2]
                result[f"{name}_{kind}_p99_ms"] = times[int(len(times) * 0.99)]
        result["key_p99_ms"] = (await _keys(app))[-2]
    if store is not None:
        await store.close()
    result["rss_mib"] = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
    return result


def _counted(app: TopApp, ledgers: int) -> bool:
    counts = None if app.snapshot is None else app.snapshot.counts.value
    if counts is None or not counts.complete:
        return False
    assert counts.ledgers == ledgers
    assert counts.open == sum(s.state is MetadataState.OPEN for s in shapes(BOOKIES)) * ledgers // 200
    return True


async def _frames(app: TopApp, collector: ClusterPoller) -> tuple[list[float], list[float]]:
    """Return the sorted CPU and elapsed times of frames during a ledger scan."""
    cpu_ms, wall_ms = [], []
    collector.scanner.begin()
    for _ in range(FRAMES):
        snapshot = await collector.refresh()
        cpu, wall = time.thread_time(), time.perf_counter()
        app._publish(snapshot)
        app.screen._compositor.render_strips()
        cpu_ms.append((time.thread_time() - cpu) * 1000)
        wall_ms.append((time.perf_counter() - wall) * 1000)
        await asyncio.sleep(0.02)
    return sorted(cpu_ms), sorted(wall_ms)


async def _keys(app: TopApp) -> list[float]:
    """Return the sorted elapsed times from a key to its rendered screen, for moves in each table."""
    wall_ms = []
    for screen in SCREENS:
        for number, key in enumerate([screen, *["down"] * 25]):
            began = time.perf_counter()
            app.keys.put(events.Key(key, None))
            await app.keys.handled()
            app.screen._compositor.render_strips()
            if number:
                wall_ms.append((time.perf_counter() - began) * 1000)
            await asyncio.sleep(0.05)
    return sorted(wall_ms)


def run_command(uri: str, words: str) -> tuple[float, float]:
    """Run a `bkctl` command, and return its CPU seconds and peak MiB."""
    process = subprocess.Popen([*COMMAND, *words.split(), "-u", uri], stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    assert process.returncode == 0, words
    return usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024


def in_a_process_of_its_own(ledgers: int, uri: str | None) -> dict[str, float]:
    """Run one measurement in a new process, so that earlier ones do not affect its memory usage."""
    command = [sys.executable, "-m", "benchmarks.measurements.top_scale", "--one", "--ledgers", str(ledgers)]
    result = subprocess.run(
        command + ([] if uri is None else ["--uri", uri]), stdout=subprocess.PIPE, check=True
    )
    found: dict[str, float] = json.loads(result.stdout)
    return found


def table(sizes: list[int]) -> None:
    say = sys.stdout.write
    say("| ledgers | from | first pass, CPU | frame p50, p99 in ms of CPU: " + ", ".join(SCREENS.values()))
    say(" | wall, worst p99 | key p99 | memory |\n|---|---|---|---|---|---|---|\n")
    with tempfile.TemporaryDirectory() as directory:
        uris = {}
        for ledgers in sizes:
            uris[ledgers] = f"sqlite://{directory}/{ledgers}.db"
            took_s = asyncio.run(write_ledgers(uris[ledgers], ledgers))
            sys.stderr.write(f"wrote {ledgers:,} ledgers in {took_s:.1f} s\n")
            for name, uri in (("made up", None), ("SQLite", uris[ledgers])):
                found = in_a_process_of_its_own(ledgers, uri)
                frames = ", ".join(
                    f"{found[f'{s}_cpu_p50_ms']:.0f}/{found[f'{s}_cpu_p99_ms']:.0f}" for s in SCREENS.values()
                )
                wall = max(found[f"{screen}_wall_p99_ms"] for screen in SCREENS.values())
                say(f"| {ledgers:,} | {name} | {found['first_pass_s']:.1f} s | {frames} | {wall:.0f} ms")
                say(f" | {found['key_p99_ms']:.0f} ms | {found['rss_mib']:.0f} MiB |\n")
                sys.stdout.flush()
        say("\n| command | ledgers | CPU | memory |\n|---|---|---|---|\n")
        for ledgers, uri in uris.items():
            for words in COMMANDS:
                took_s, mib = run_command(uri, words)
                say(f"| `bkctl {words}` | {ledgers:,} | {took_s:.1f} s | {mib:.0f} MiB |\n")
                sys.stdout.flush()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ledgers", type=int, nargs="+", default=[10_000, 100_000])
    parser.add_argument("--one", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--uri", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.one:
        found = asyncio.run(watched(arguments.ledgers[0], arguments.uri))
        sys.stdout.write(json.dumps(found))
    else:
        table(arguments.ledgers)
    return 0


if __name__ == "__main__":
    sys.exit(main())
