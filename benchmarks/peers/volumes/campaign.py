"""Measures one bookie after the other, and saves each result. A failure ends only that bookie's turn."""

import sys
import time
import traceback
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import closing
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import NamedTuple

from benchmarks.peers import results
from benchmarks.peers.clients import LoadProcess, Row
from benchmarks.peers.conditions import rounded
from benchmarks.peers.volumes.loads import Loads
from benchmarks.peers.volumes.plan import LOADS, SETUPS, Sizes
from benchmarks.peers.volumes.report import defect
from benchmarks.peers.volumes.site import Product, running_site
from bkctl.bench.processes import describe_machine
from tests.interop.apache import Apache
from tests.support.zookeeper_server import ZooKeeperServer

_MEASURE: dict[str, Callable[[Loads], Row]] = {
    "single": Loads.single,
    "small": Loads.small,
    "alone": Loads.alone,
    "rereplication": Loads.rereplication,
    "backlog": Loads.backlog,
    "cold-reads": Loads.cold_reads,
    "one-ledger": Loads.one_ledger,
    "highest-rate": Loads.highest_rate,
    "compaction": Loads.compaction,
}
_PROGRESS = (
    "failed_adds", "adds_per_s", "p50_ms", "p99_ms", "side_mb_per_s", "sustained_mb_per_s", "disk_ms",
    "kib_per_add", "flushes_per_add", "cpu_us_per_add", "memory_mib",
)  # fmt: skip


class Turn(NamedTuple):
    run: int
    setup: str
    bookie: str


@dataclass(frozen=True, slots=True)
class Campaign:
    """The measurements for the directory `home`. `products` has the bookies by their names."""

    home: Path
    apache: Apache
    products: Mapping[str, Product]
    sizes: Sizes
    loads: Collection[str]
    warm_up_s: float

    def missing_loads(self, turn: Turn) -> list[str]:
        """Return the loads of which this turn has no valid result from the same code and settings."""
        wanted = turn.run, turn.bookie, self.products[turn.bookie].fingerprint
        saved = {
            row["cell"]
            for row in results.load(self.home)
            if (row["run"], row["contender"], row["fingerprint"]) == wanted and not defect(row)
        }
        return [load for load in LOADS if load in self.loads and f"{turn.setup}/{load}" not in saved]

    def run(self, turns: Sequence[Turn]) -> None:
        results.require_same(self.home, asdict(self.sizes))
        if not (remaining := list(filter(self.missing_loads, turns))):
            return
        with closing(ZooKeeperServer(self.apache.class_path, settings={"forceSync": "no"})) as store:
            store.start()
            while remaining:  # a failed turn may leave loads behind, so the next one gets a new client
                with closing(LoadProcess(self.apache, self.home / "client.log")) as jvm:
                    succeeded = True
                    while remaining and succeeded:
                        succeeded = self._measure(remaining.pop(0), store.hosts, jvm)

    def _measure(self, turn: Turn, hosts: str, jvm: LoadProcess) -> bool:
        name = f"{turn.setup}-{turn.bookie}-{turn.run}"
        uri, log = f"zk+hierarchical://{hosts}/{name}", self.home / f"{name}.log"
        remaining = self.missing_loads(turn)
        try:
            with running_site(SETUPS[turn.setup], self.products[turn.bookie], self.sizes, uri, log) as site:
                loads = Loads(site, jvm, self.sizes)
                warm_up = loads.warm_up(self.warm_up_s)
                while remaining:
                    loads.recover()
                    row = _MEASURE[remaining[0]](loads)
                    self._save(turn, remaining.pop(0), row | warm_up)
        except Exception as error:
            traceback.print_exc()
            for load in remaining:
                self._save(turn, load, {"error": f"{remaining[0]} failed with {error!r:.200}"})
            return False
        return True

    def _save(self, turn: Turn, load: str, row: Row) -> None:
        row |= {
            "run": turn.run,
            "contender": turn.bookie,
            "cell": f"{turn.setup}/{load}",
            "identity": asdict(self.sizes),
            "version": self.products[turn.bookie].version,
            "fingerprint": self.products[turn.bookie].fingerprint,
            "machine": "{cpus} cores of {cpu_model}, {kernel}".format_map(describe_machine(None)),
        }
        results.append(self.home, row)
        figures = (f"{key}={rounded(row[key])}" for key in _PROGRESS if key in row)
        print(time.strftime("%X"), turn.bookie, row["cell"], *figures, defect(row), file=sys.stderr)
