"""Measures how bkctl's add rate scales with the workload on one machine, and draws it as SVG.

python -m benchmarks.peers curves DIR           # raw results into DIR/curves.jsonl
python -m benchmarks.peers draw DIR             # DIR/performance-*.svg from them
"""

import asyncio
import json
import statistics
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmarks.peers.cells import BKCTL, KIB
from benchmarks.peers.checks import delete
from benchmarks.peers.clients import BkctlClient, Row
from benchmarks.peers.picture import Line, chart
from benchmarks.peers.worlds import BOOKIES, World, world
from tests.interop.apache import Apache
from tests.support.zookeeper_server import ZooKeeperServer

RESULTS = "curves.jsonl"
_BASE: dict[str, Any] = {"size": KIB, "outstanding": 1000, "seconds": 3, "warmup_seconds": 1}
# The pause before each point. Without it, a virtual disk fell from 400 MB/s to between 40 and 190 after 8 GB,
# which would distort the later points of a curve.
_REST_S = 8
_FILL_ENTRIES = 250_000  # of 4 KiB: a GiB in each bookie


@dataclass(frozen=True, slots=True)
class Curve:
    """A series of loads. Each point has a label and load options, which may include `clients` and
    `stored`.
    """

    name: str
    title: str
    grows: str
    points: Sequence[tuple[str, Mapping[str, int]]]


CURVES = (
    Curve(
        "outstanding",
        "Adds of 1 KiB per second by adds outstanding",
        "outstanding",
        [(f"{n:,}", {"outstanding": n}) for n in (1, 4, 16, 64, 250, 1000, 2000, 4000)],
    ),
    Curve(
        "size",
        "MB of entries per second by the size of an entry, 1,000 outstanding, at most 16 MiB",
        "bytes",
        [
            (f"{size:,}", {"size": size, "outstanding": min(1000, (16 << 20) // size)})
            for size in (10, 100, KIB, 4 * KIB, 16 * KIB, 64 * KIB, 256 * KIB, KIB * KIB)
        ],
    ),
    Curve(
        "ledgers",
        "Adds of 1 KiB per second by the ledgers written in turn, 1,000 outstanding",
        "ledgers",
        # The warm-up covers each ledger's first add, which is more expensive.
        [
            (f"{n:,}", {"ledgers": n} | ({"warmup_entries": 2 * n} if n > 1000 else {}))
            for n in (1, 3, 10, 30, 100, 300, 1000, 3000, 10_000)
        ],
    ),
    Curve(
        "connections",
        "Adds of 1 KiB per second by clients, each with its connections; 1,000 outstanding together",
        "clients",
        [(f"{n:,}", {"clients": n, "outstanding": 1000 // n}) for n in (1, 2, 4, 8, 16)],
    ),
    Curve(
        "stored",
        "Adds of 1 KiB per second by what a bookie holds already, 1,000 outstanding",
        "GiB",
        [(f"{n:,}", {"stored": n}) for n in (0, 1, 2, 4, 8)],
    ),
)


def measure(home: Path, apache: Apache, runs: int, names: Sequence[str]) -> None:
    """Measure each curve `runs` times on its own cluster, and append the results as they arrive."""
    home.mkdir(parents=True, exist_ok=True)
    server = ZooKeeperServer(apache.class_path)
    server.start()
    try:
        for curve in CURVES:
            if curve.name in names:
                uri = f"zk+hierarchical://{server.hosts}/curve-{curve.name}"
                with world(BKCTL, apache, uri, home) as cluster:
                    cluster.start(*cluster.bookies)
                    for row in _measured(curve, cluster, runs):
                        with (home / RESULTS).open("a") as results:
                            results.write(json.dumps(row) + "\n")
                        print(_said(row), file=sys.stderr, flush=True)
    finally:
        server.close()


def _measured(curve: Curve, cluster: World, runs: int) -> Iterator[Row]:
    client = BkctlClient(cluster)
    warm_up = client.write({**_BASE, "seconds": 6})
    asyncio.run(delete(cluster.uri, warm_up["ledger_ids"]))  # otherwise compaction would copy it
    grows_once = any("stored" in load for _, load in curve.points)  # stored data accumulates
    stored = 0
    for outer in range(1 if grows_once else runs):
        for point, load in curve.points:
            stored = _fill(client, stored, load.get("stored", 0))
            for inner in range(runs if grows_once else 1):
                own = {key: value for key, value in load.items() if key not in ("clients", "stored")}
                time.sleep(_REST_S)
                rows = client.write_together({**_BASE, **own}, load.get("clients", 1))
                for row in rows:
                    asyncio.run(delete(cluster.uri, row["ledger_ids"]))
                if not grows_once:  # a forced collection would compact what is stored
                    cluster.collect_garbage()
                yield _row(curve, point, 1 + outer + inner, rows)


def _fill(client: BkctlClient, stored: int, wanted: int) -> int:
    for _ in range(stored, wanted):
        client.write({"size": 4 * KIB, "outstanding": 1000, "entries": _FILL_ENTRIES})
    return max(stored, wanted)


def _said(row: Row) -> str:
    """Format a progress line. CPU is in µs per add, for the client and for one bookie."""
    return (
        f"{row['run']} {row['curve']:12} {row['point']:>10} {row['adds_per_s']:10,.0f}/s"
        f"  p99 {row['p99_ms']:7.1f} ms  CPU {row['client_cpu_us']:5.1f} {row['bookie_cpu_us']:5.1f}"
    )


def _row(curve: Curve, point: str, run: int, rows: Sequence[Row]) -> Row:
    adds, entries = (sum(row[key] for row in rows) for key in ("adds_per_s", "entries"))
    return {
        "curve": curve.name,
        "point": point,
        "run": run,
        "adds_per_s": round(adds, 1),
        "mb_per_s": round(adds * rows[0]["entry_bytes"] / 1e6, 2),
        "p99_ms": max(row["p99_ms"] for row in rows),
        "client_cpu_us": statistics.mean(row["cpu_us_per_add"] for row in rows),
        "bookie_cpu_us": statistics.mean(row["bookies_cpu_s"] for row in rows) * 1e6 / entries / BOOKIES,
        "commit": rows[0]["machine"]["commit"],
    }


def draw(home: Path) -> list[Path]:
    """Draw each measured curve. Raises FileNotFoundError if there are no results."""
    rows = [json.loads(line) for line in (home / RESULTS).read_text().splitlines()]
    drawn = []
    for curve in CURVES:
        own = [row for row in rows if row["curve"] == curve.name]
        if own:
            drawn.append(home / f"performance-{curve.name}.svg")
            drawn[-1].write_text(picture(curve, own))
    return drawn


def picture(curve: Curve, rows: Sequence[Row]) -> str:
    """Return an SVG of a curve's median throughput, with its p99 latency on a second axis."""
    key, unit = ("mb_per_s", "MB/s") if curve.name == "size" else ("adds_per_s", "adds/s")
    points = [point for point, _ in curve.points if any(row["point"] == point for row in rows)]
    rates = Line(f"{unit}, left", "#1f6feb", [_median(rows, point, key) for point in points])
    times = Line(
        "99th percentile, ms, right", "#c2410c", [_median(rows, point, "p99_ms") for point in points]
    )
    return chart(curve.title, curve.grows, points, rates, times)


def _median(rows: Sequence[Row], point: str, key: str) -> float:
    return round(statistics.median(row[key] for row in rows if row["point"] == point), 2)
