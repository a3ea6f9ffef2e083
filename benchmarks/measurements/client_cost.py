"""Compares the client's CPU time with that of another checkout, as a ratio that tolerates a busy machine.

    python -m benchmarks.measurements.client_cost ../baseline

One process loads both libraries, whose clients use the same three bookies. They alternate in random order, in
rounds of about a millisecond, so that other load affects both alike. The result is the median ratio of
adjacent rounds, with its 95 % confidence interval. Pass this checkout itself to see the remaining bias. Both
checkouts need `make native`.
"""

import argparse
import asyncio
import gc
import random
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AsyncExitStack
from importlib import import_module
from pathlib import Path

import uvloop

from tests.support.cluster import Cluster

_ENTRY, _RECORD = bytes(1024), bytes(100)

Load = Callable[[], Awaitable[object]]


def _select_library(checkout: Path) -> None:
    """Import bkctl from `checkout` from now on. Existing objects keep their own modules."""
    for name in [name for name in sys.modules if name.partition(".")[0] == "bkctl"]:
        del sys.modules[name]
    sys.path.insert(0, str(checkout))
    native = import_module("bkctl.native")
    if not Path(native.__path__[0]).is_relative_to(checkout):
        sys.exit(f"{checkout} is not a checkout of bkctl")
    if native.fallback_reason not in ("", native.DISABLED):
        sys.exit(f"run 'make native' in {checkout}")


async def _await_each(operations: Iterable[Awaitable[object]]) -> None:
    """Await the operations. Those of a list are already in flight, and those of a generator are not."""
    for operation in operations:
        await operation


async def _loads(checkout: Path, uri: str, name: str, exits: AsyncExitStack) -> dict[str, Load]:
    """Return the loads of one library. They leave no response or timer for the other one's round."""
    _select_library(checkout)
    streams = import_module("bkctl.streams")
    logs = await streams.LogNamespace.open(uri, bind=True, shape=streams.LedgerShape(3, 3, 3))
    await exits.enter_async_context(logs)
    async with await logs.client.create_ledger() as filled:
        await filled.append_many([_ENTRY] * 500)
    reader = await logs.client.open_ledger(filled.ledger_id)
    ledger = await logs.client.create_ledger(ack_quorum_size=3)
    stream = await logs.writer(name, options=streams.WriterOptions(visible_after_ms=3_600_000))
    loads: dict[str, Load] = {
        "single reads": lambda: _await_each(reader.read(n, n) for n in range(8)),
        "concurrent reads": lambda: asyncio.gather(*(reader.read(n, n) for n in range(64))),
        "range reads": lambda: reader.read(0, 499),
        "single adds": lambda: _await_each(ledger.add(_ENTRY) for _ in range(2)),
        "single records": lambda: _await_each(stream.write(_RECORD) for _ in range(2)),
        "pipelined records": lambda: _await_each([stream.append(_RECORD) for _ in range(500)]),
        "pipelined adds": lambda: _await_each([ledger.append(_ENTRY) for _ in range(200)]),
    }
    for load in loads.values():
        await load()  # while its lazy imports still find this library
    return loads


async def _ratio(old: Load, new: Load) -> float:
    spent_ns = {}
    for load in random.sample((old, new), 2):
        began_ns = time.thread_time_ns()
        await load()
        spent_ns[load] = time.thread_time_ns() - began_ns
    return spent_ns[new] / spent_ns[old]


async def _compare(uri: str, baseline: Path, rounds: int) -> None:
    async with AsyncExitStack() as exits:
        old = await _loads(baseline, uri, "old", exits)
        new = await _loads(Path(__file__).parents[2], uri, "new", exits)
        print("| load | CPU time | interval |\n| --- | ---: | ---: |")
        for name in new:
            changes = sorted([await _ratio(old[name], new[name]) - 1 for _ in range(rounds)])
            low = max(0, int(rounds / 2 - 0.98 * rounds**0.5))  # the median's rank is binomial
            interval = f"{changes[low]:+.1%} to {changes[~low]:+.1%}"
            print(f"| {name} | {changes[rounds // 2]:+.1%} | {interval} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("baseline", type=Path)
    parser.add_argument("--rounds", type=int, default=1000)
    options = parser.parse_args()
    gc.set_threshold(50_000)  # as in `bkctl bench write`
    with (
        tempfile.TemporaryDirectory() as directory,
        Cluster(Path(directory), 3, ["journalSyncData=false"]) as cluster,
    ):
        uvloop.run(_compare(cluster.uri, options.baseline.resolve(), options.rounds))


if __name__ == "__main__":
    main()
