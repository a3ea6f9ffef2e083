"""Runs the same Java client on each kind of bookie, for the measurements that a directory lacks.

The clusters of a phase stay up, and take turns at each workload. The speed of a virtual machine changes
within minutes, so only measurements that are close in time can be compared. One JVM runs the clients of all
clusters, because two JVMs compile the same code differently, and their speed can then differ by a fifth.

The Python client follows the Java client on the same bookies and ledgers, so that one measurement of the Java
client serves the comparisons of both the bookies and the clients.
"""

import asyncio
import contextlib
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import groupby
from pathlib import Path

from benchmarks.peers import results
from benchmarks.peers.cells import KIB, REPLICATION, Cell
from benchmarks.peers.checkouts import Checkout
from benchmarks.peers.checks import checked, delete
from benchmarks.peers.clients import BkctlClient, JavaClient, LoadProcess, Row
from benchmarks.peers.cold import read_cold, write_cold_ledgers
from benchmarks.peers.cpu_speed import ProcessorWatch
from benchmarks.peers.jit import SETTLED_CORES, JitWatch
from benchmarks.peers.plan import APACHE, QUICK, Durations, Measurement, Setup, in_order, timed_load
from benchmarks.peers.worlds import World, disk_mb_per_s, require_space, world
from bkctl.bench.processes import describe_machine, file_system_of
from bkctl.errors import BkctlError
from tests.interop.apache import Apache
from tests.support.zookeeper_server import ZooKeeperServer

_FAILURES = (AssertionError, BkctlError, OSError)
_COLLECTED_BYTES_MIN = 100 << 20  # less garbage than this does not affect the next workload
_WARM_UP_LEDGERS_MAX = 50  # creating more would take time and run no other code


def pending(home: Path, setups: Sequence[Setup], runs: int) -> list[Measurement]:
    """Return the measurements that have no valid result, in their order."""
    done = {(row["run"], row["contender"], row["cell"]) for row in results.load(home) if "error" not in row}
    return [
        each for each in in_order(setups, runs) if (each.run, each.setup.name, each.cell.name) not in done
    ]


def measure(
    home: Path,
    apache: Apache,
    checkouts: Mapping[str, Checkout],
    setups: Sequence[Setup],
    durations: Durations,
    runs: int,
    identity: Row,
) -> None:
    """Append the pending results to `home`."""
    commits = {side: checkout.commit for side, checkout in checkouts.items()}
    server = ZooKeeperServer(apache.class_path)
    try:
        server.start()
        for (cold, _), group in groupby(pending(home, setups, runs), key=lambda each: each.phase):
            measurements = list(group)
            machine = describe_machine(file_system_of(home))
            machine |= {key: identity[key] for key in ("apache", "java")}
            machine["commit"] = ", ".join(f"{commit} ({side})" for side, commit in commits.items())
            if durations != QUICK:
                require_space(home)
                machine["disk_mb_per_s"] = round(disk_mb_per_s(home))
            with contextlib.ExitStack() as stack:
                jvm = stack.enter_context(contextlib.closing(LoadProcess(apache, home / "client.log")))
                clusters: dict[str, _Loads] = {}
                python_clients: dict[str, BkctlClient] = {}
                has_apache = any(each.setup.side == APACHE for each in measurements)
                for name, setup in {each.setup.contender.name: each.setup for each in measurements}.items():
                    contender = replace(setup.contender, name=f"{name}-cold" if cold else name)
                    uri = f"zk+hierarchical://{server.hosts}/{contender.name}"
                    program = checkouts[setup.side].program if setup.side in checkouts else ()
                    cluster = stack.enter_context(world(contender, apache, uri, home, program))
                    cluster.start(*cluster.bookies)
                    # bkctl has no JIT compiler, and the rounds on the Java bookies warm up the client.
                    rounds_max = 1 if has_apache and setup.side != APACHE else durations.rounds_max
                    loads = clusters[name] = _Loads(
                        cluster, JavaClient(jvm, cluster, "v2"), replace(durations, rounds_max=rounds_max)
                    )
                    if setup.side in checkouts:
                        python_clients[name] = BkctlClient(cluster, checkouts[setup.side].python)
                    own = [each.cell for each in measurements if each.setup.contender.name == name]
                    cells = list({cell.name: cell for cell in own}.values())
                    if cold:
                        loads.prepare_cold(cells, len(own))
                    else:
                        loads.warm_up(cells)
                for run, setup, cell in measurements:
                    name = setup.contender.name
                    row = _row(clusters[name], cell, python_clients[name] if setup.python else None)
                    common = {"run": run, "contender": setup.name, "identity": identity, "machine": machine}
                    results.append(home, row | common)
                    outcome = row.get("error") or f"{row['per_s']:,.0f}/s, p99 {row['p99_ms']} ms"
                    print(f"{run} {setup.name:19} {cell.name:22} {outcome}", file=sys.stderr, flush=True)
    finally:
        server.close()


def _row(loads: "_Loads", cell: Cell, python: BkctlClient | None) -> Row:
    """Return the result of one measurement, or its error."""
    try:
        return {"cell": cell.name, **loads.warmed, **loads.measure(cell, python)}
    except _FAILURES as error:
        return {"cell": cell.name, "error": " ".join(f"{type(error).__name__}: {error}".split())[:500]}


class _Loads:
    """Runs and validates the workloads on one cluster."""

    def __init__(self, cluster: World, client: JavaClient, durations: Durations) -> None:
        self._cluster = cluster
        self._client = client
        self._durations = durations
        self._ledger_ids: dict[int, int] = {}  # the ledgers to read, by their write quorum
        self._cold_ledger_ids: list[int] = []
        self._read_cells: list[Cell] = []
        self._seed = 0
        self.warmed: Row = {}  # describes the warm-up

    def warm_up(self, cells: Sequence[Cell]) -> None:
        """Warm up for workloads other than cold reads, and delete what that has written."""
        cells = [cell for cell in cells if cell.kind != "catch-up"] or cells  # it combines two others
        self._read_cells = [cell for cell in cells if cell.kind != "write"]
        ledger_id = self._fill(self._durations.read_entries // 10, REPLICATION["write"])
        written = self._run_until_warm(cells, ledger_id)
        asyncio.run(delete(self._cluster.uri, [ledger_id, *written]))
        self._cluster.collect_garbage()

    def _prepare_reads(self, write_quorum: int) -> int:
        """Write the ledger to read, warm up the caches and the JIT compilers on it, and return its id."""
        entries = self._durations.read_entries
        ledger_id = self._fill(entries, write_quorum)
        # Random reads alone need minutes to fill an Apache bookie's cache, because each miss reads ahead.
        self._client.read(ledger_id, {"outstanding": 300, "batch": 1, "entries": entries})
        if cells := [cell for cell in self._read_cells if cell.write_quorum == write_quorum]:
            self._run_until_warm(cells, ledger_id)
        return ledger_id

    def prepare_cold(self, cells: Sequence[Cell], count: int) -> None:
        """Write the ledgers for `count` measurements of cold reads, and warm up on another one."""
        ledger_id, *self._cold_ledger_ids = write_cold_ledgers(
            self._cluster, self._client, count + 1, self._durations.read_entries
        )
        # Random reads come first, so that they run the code for cache misses before the ledger is cached.
        self._run_until_warm(sorted(cells, key=lambda cell: "random" not in cell.load), ledger_id)

    def _run_until_warm(self, cells: Sequence[Cell], ledger_id: int) -> list[int]:
        """Run rounds of the workloads until all JIT compilers are idle, and return the new ledgers."""
        began, durations = time.monotonic(), self._durations
        seconds = durations.round_s / len(cells)
        written = []
        for _ in range(durations.rounds_max):
            jit = self._watch_jit()
            for cell in cells:
                load = timed_load(cell, durations) | {"warmup_seconds": None, "entries": None}
                load["seconds"] = min(seconds, load["seconds"])
                if cell.kind == "write":
                    load["ledgers"] = min(load["ledgers"], _WARM_UP_LEDGERS_MAX)
                    written += self._client.write(load)["ledger_ids"]
                elif cell.kind == "tail":
                    self._client.tail(load)
                else:
                    self._client.read(ledger_id, load)
            if (cores := jit.cores()) < SETTLED_CORES:
                break
        self.warmed = {"warm_up_s": round(time.monotonic() - began, 1), "warm_up_jit_cores": cores}
        return written

    def measure(self, cell: Cell, python: BkctlClient | None = None) -> Row:
        """Return the validated result of one workload. `per_s` is its adds or reads per second.

        The client is `python` if that is given, and otherwise the Java client.
        """
        self._seed += 1  # the same random reads again would find their entries cached
        load = timed_load(cell, self._durations) | {"seed": self._seed}
        if cell.kind == "cold":
            self._cluster.evict_files()
        elif cell.kind in ("read", "catch-up") and cell.write_quorum not in self._ledger_ids:
            self._ledger_ids[cell.write_quorum] = self._prepare_reads(cell.write_quorum)
        adds, jit = None, self._watch_jit()
        with ProcessorWatch() as processor:
            if cell.kind == "cold":
                row = read_cold(self._cluster, self._client, self._cold_ledger_ids.pop(), load)
            elif cell.kind == "tail":
                row = self._client.tail(load)
            elif cell.kind == "write":
                row = adds = (python or self._client).write(load)
            elif cell.kind == "read":
                row = self._read(self._ledger_ids[cell.write_quorum], load, python)
            else:
                row, adds = self._client.catch_up(self._ledger_ids[cell.write_quorum], load)
                row |= {f"meanwhile_{key}": adds[key] for key in ("p99_ms", "entries")} | {
                    "missed": adds["missed"]
                }
        row |= {
            "client_cpu_us": row.get("cpu_us_per_add", row.get("cpu_us_per_read")),
            "jit_cores": jit.cores(),
            "processor_us": processor.work_us,
            "stolen_cores": processor.stolen_cores,
        }
        assert row["entries"], "no entry completed"
        assert row["entry_bytes"] == load["size"], f"entries of {row['entry_bytes']} bytes"
        if adds is not None:
            ids, entries = adds.pop("ledger_ids"), adds["entries"] + adds["warmup_entries"]
            asyncio.run(checked(self._cluster.uri, ids, entries, load["size"]))
            asyncio.run(delete(self._cluster.uri, ids))
            if cell.kind == "write" and entries * load["size"] >= _COLLECTED_BYTES_MIN:
                self._cluster.collect_garbage()
        return row | {"per_s": row["entries"] / row["seconds"]}

    def _read(self, ledger_id: int, load: Row, python: BkctlClient | None) -> Row:
        if python is None:
            return self._client.read(ledger_id, load)
        row = python.read(ledger_id, load | {"warmup_seconds": self._durations.lead_s})
        # The clients choose different replicas, so refill the caches for the Java client's next workload.
        self._client.read(ledger_id, load | {"seconds": self._durations.lead_s})
        return row

    def _fill(self, entries: int, write_quorum: int) -> int:
        load = {"size": KIB, "outstanding": 1000, "entries": entries, "write": write_quorum}
        [ledger_id] = self._client.write(load)["ledger_ids"]
        return int(ledger_id)

    def _watch_jit(self) -> JitWatch:
        bookies = [process.pid for _, process in self._cluster.processes() if process]
        return JitWatch([self._client.pid, *bookies])
