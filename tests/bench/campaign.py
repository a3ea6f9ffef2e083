"""Runs the contenders in turn, and appends each validated result to `DIR/results.jsonl`."""

import asyncio
import json
import platform
import shutil
import signal
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from bkctl.bench.processes import Processes, describe_machine, file_system_of
from bkctl.errors import BkctlError
from tests.bench.cells import KIB, Cell, Contender, Scale
from tests.bench.checks import checked, delete
from tests.bench.clients import BkctlClient, Client, JavaClient, LoadProcess, Row
from tests.bench.cpu_speed import ProcessorWatch
from tests.bench.worlds import (
    TOOL_MEMORY,
    disk_mb_per_s,
    java,
    timed,
    until_it_answers,
    world,
)
from tests.interop.apache import Apache
from tests.support.zookeeper_server import ZooKeeperServer

_ROOM_BYTES = 40 << 30
_JOURNALLED = 20_000  # entries of 1 KiB that a killed bookie has to replay

# The order within a run: cells that need fresh bookies, then loads, and finally cells that restart bookies.
_ORDER = ("shell", "write", "tail", "read", "catch-up", "cold", "restart")


def require_space(home: Path) -> None:
    """Raise AssertionError if the disk of `home` is too small for one contender's run."""
    free = shutil.disk_usage(home).free
    assert free >= _ROOM_BYTES, f"{home}: {free >> 30} GiB are free, a run takes up to {_ROOM_BYTES >> 30}"


class Campaign:
    """A series of runs. `home` holds the results and, temporarily, the bookies' files."""

    def __init__(
        self, home: Path, cells: Sequence[Cell], contenders: Sequence[Contender], scale: Scale
    ) -> None:
        self._home = home
        self._cells = cells
        self._contenders = contenders
        self._scale = scale
        self.failures = 0

    def run(self, apache: Apache, runs: int) -> None:
        """Run the campaign, and rotate the order of the contenders between runs."""
        self._home.mkdir(parents=True, exist_ok=True)
        facts = {
            "apache": apache.version,
            "java": apache.java_version(),
            "platform": platform.machine(),
        }
        server = ZooKeeperServer(apache.class_path)
        try:
            server.start()
            began_ms = time.time_ns() // 1_000_000
            for run in range(1, runs + 1):
                shift = (run - 1) % len(self._contenders)
                for contender in [*self._contenders[shift:], *self._contenders[:shift]]:
                    cells = [cell for cell in self._cells if cell.takes(contender)]
                    uri = f"zk+hierarchical://{server.hosts}/bench-{contender.name}-{run}"
                    if cells:
                        if self._scale.entries is None:
                            require_space(self._home)
                        one = ContenderRun(self, contender, began_ms, run, self._scale, facts)
                        one.run(apache, uri, cells)
        finally:
            server.close()

    @property
    def home(self) -> Path:
        return self._home

    def record(self, row: Row) -> None:
        self.failures += "error" in row
        with (self._home / "results.jsonl").open("a") as results:
            results.write(json.dumps(row) + "\n")
        shown = row.get("error") or next((f"{row[key]:,.1f} {key}" for key in _SHOWN if key in row), "")
        print(f"{row['run']} {row['contender']:22} {row['cell']:28} {shown}", file=sys.stderr, flush=True)


_SHOWN = ("adds_per_s", "reads_per_s", "deliveries_per_s", "seconds")


class ContenderRun:
    """One run of all cells of one contender, on a new cluster."""

    def __init__(
        self, campaign: Campaign, contender: Contender, began_ms: int, run: int, scale: Scale, facts: Row
    ) -> None:
        self._campaign = campaign
        self._contender = contender
        self._scale = scale
        self._told = {"contender": contender.name, "run": run, "campaign": began_ms}
        self._facts = facts
        self._ledger: int | None = None  # the ledger for the read loads

    def run(self, apache: Apache, uri: str, cells: Sequence[Cell]) -> None:
        self._apache = apache
        self._facts = {**self._facts, "disk_mb_per_s": round(disk_mb_per_s(self._campaign.home))}
        with world(self._contender, apache, uri, self._campaign.home) as self._world:
            for cell in [cell for cell in cells if cell.kind == "start"] or [Cell("start", "start", "")]:
                if not self._attempt(cell, lambda _: self._start(), recorded=cell in cells):
                    return
            self._client = self._new_client()
            try:
                loads = any(cell.kind not in ("start", "shell") for cell in cells)
                if loads and not self._attempt(Cell("warm-up", "write", ""), self._warm_up, recorded=False):
                    return
                for kind in _ORDER:
                    for cell in cells:
                        if cell.kind == kind:
                            self._attempt(cell, self._work_of(kind))
            finally:
                self._client.close()

    def _attempt(self, cell: Cell, work: Callable[[Cell], list[Row]], *, recorded: bool = True) -> bool:
        told = {"cell": cell.name, **self._told}
        began = time.monotonic()
        try:
            facts = describe_machine(file_system_of(self._world.home)) | self._facts
            with ProcessorWatch() as processor:
                rows = work(cell)
        except (AssertionError, BkctlError, OSError, TimeoutError) as error:
            self._campaign.record({**told, "error": f"{type(error).__name__}: {error}".splitlines()[0][:500]})
            return False
        took_s = round(time.monotonic() - began, 1)
        if not recorded:
            print(f"{self._told['run']} {self._contender.name:22} {cell.name}: {took_s} s", file=sys.stderr)
        found = {"cell_s": took_s, "processor_us": processor.work_us, "machine": facts}
        for row in rows if recorded else []:
            self._campaign.record(told | row | found)
        return True

    def _work_of(self, kind: str) -> Callable[[Cell], list[Row]]:
        return {
            "shell": self._shell,
            "write": self._write,
            "tail": self._tail,
            "read": self._read,
            "catch-up": self._catch_up,
            "cold": self._cold,
            "restart": self._restart,
        }[kind]

    def _new_client(self) -> Client:
        if self._contender.bookies == "bkctl":
            return BkctlClient(self._world)
        jvm = LoadProcess(self._apache, self._campaign.home / "client.log")
        return JavaClient(jvm, self._world, self._contender.proto)

    # -- bookies and tools -----------------------------------------------------------------------

    def _start(self) -> list[Row]:
        first, *others = self._world.bookies
        seconds = self._world.start(first)
        self._world.start(*others)
        time.sleep(self._scale.idle_s)
        processes = Processes(self._world.processes())
        processes.begin()
        time.sleep(self._scale.idle_s)
        return [{"seconds": round(seconds, 3), "idle_s": self._scale.idle_s, **processes.result(0)}]

    def _shell(self, cell: Cell) -> list[Row]:
        listing = cell.load["command"] == "list"
        if self._contender.bookies == "bkctl":
            words = ["-u", self._world.uri, "bookie", "list", "--rw"] if listing else ["--help"]
            return [timed([sys.executable, "-m", "bkctl", *words])]
        conf = getattr(self._world.bookies[0], "conf")  # noqa: B009
        words = ["listbookies", "-rw"] if listing else ["help"]
        main = "org.apache.bookkeeper.bookie.BookieShell"
        command = java(TOOL_MEMORY, self._apache.class_path, main, "-conf", str(conf), *words)
        return [timed(command)]

    def _restart(self, cell: Cell) -> list[Row]:
        entries = self._scale.entries or _JOURNALLED
        asyncio.run(delete(self._world.uri, self._client.write(_filling(entries))["ledger_ids"]))
        bookie = self._world.bookies[0]
        began = time.monotonic()
        if cell.load["signal"] == signal.SIGKILL.name.removeprefix("SIG"):
            bookie.kill()
        else:
            bookie.stop()
        stopped = time.monotonic()
        bookie.start(wait=False)
        until_it_answers(bookie)
        seconds = time.monotonic() - stopped
        self._world.start()  # wait until it is registered
        return [{"seconds": round(seconds, 3), "stop_s": round(stopped - began, 3), "journalled": entries}]

    # -- loads -----------------------------------------------------------------------------------

    def _warm_up(self, _cell: Cell) -> list[Row]:
        lasts = (
            {"entries": self._scale.entries}
            if self._scale.entries
            else {"seconds": self._scale.first_seconds}
        )
        row = self._client.write({"size": KIB, "outstanding": 1000, **lasts})
        asyncio.run(delete(self._world.uri, row["ledger_ids"]))
        self._world.collect_garbage()
        return []

    def _write(self, cell: Cell) -> list[Row]:
        row = self._checked(self._client.write({**cell.load, **self._scale.of(cell.load)}))
        self._world.collect_garbage()
        return [row]

    def _checked(self, row: Row) -> Row:
        entries = row["entries"] + row["warmup_entries"]
        wanted = self._scale.entries
        assert wanted is None or row["entries"] == wanted, f"{row['entries']} of {wanted} entries"
        ids = row.pop("ledger_ids")
        found = asyncio.run(checked(self._world.uri, ids, entries, row["entry_bytes"]))
        asyncio.run(delete(self._world.uri, ids))
        return row | {"checked_entries": found}

    def _tail(self, cell: Cell) -> list[Row]:
        lasts = self._scale.of(cell.load)
        if "entries" in lasts:  # fewer entries, because the rates are low
            lasts["entries"], lasts["warmup_entries"] = 50, 5
        row = self._client.tail({**cell.load, **lasts})
        wanted = lasts.get("entries") or round(lasts["seconds"] * cell.load["rate"])
        assert row["entries"] + row["missed"] == wanted, f"{row['entries']} of {wanted} entries delivered"
        return [row]

    def _ledger_to_read(self) -> int:
        if self._ledger is None:
            row = self._client.write(_filling(self._scale.read_entries))
            asyncio.run(checked(self._world.uri, row["ledger_ids"], self._scale.read_entries, KIB))
            [self._ledger] = row["ledger_ids"]
        return self._ledger

    def _read(self, cell: Cell) -> list[Row]:
        wanted = self._scale.random_reads if cell.load.get("random") else self._scale.read_entries
        if cell.load["outstanding"] == 1:
            wanted = max(1, wanted // 10)
        load = {**cell.load, "entries": wanted}
        if cell.kind == "read":
            load["warmup_entries"] = max(1, wanted // 5)
        row = self._client.read(self._ledger_to_read(), load)
        assert row["entries"] == wanted, f"{row['entries']} of {wanted} entries"
        assert row["entry_bytes"] == KIB, f"entries of {row['entry_bytes']} bytes"
        return [row]

    def _cold(self, cell: Cell) -> list[Row]:
        self._ledger_to_read()
        self._world.restart()
        self._world.evict_files()
        return self._read(cell)

    def _catch_up(self, cell: Cell) -> list[Row]:
        load = {
            **cell.load,
            "size": KIB,
            **self._scale.of(cell.load),
            "read_entries": self._scale.read_entries,
        }
        reads, adds = self._client.catch_up(self._ledger_to_read(), load)
        assert reads["entries"] == self._scale.read_entries, f"{reads['entries']} entries read"
        adds = self._checked(adds)
        named = {f"meanwhile_{key}": adds[key] for key in ("adds_per_s", "p50_ms", "p99_ms", "missed")}
        return [reads | named]


def _filling(entries: int) -> dict[str, Any]:
    return {"size": KIB, "outstanding": 1000, "entries": entries}
