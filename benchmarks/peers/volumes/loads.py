"""Runs the loads on one bookie. Each writes new ledgers, and reads those of the earlier ones.

What a load reads or copies, apart from its adds, is its *side* load.
"""

import asyncio
import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from http import HTTPStatus
from http.client import HTTPConnection

from benchmarks.peers.clients import LoadProcess, Row
from benchmarks.peers.jit import JitWatch
from benchmarks.peers.volumes.entry_logs import bytes_by_ledger, grown_bytes, log_sizes
from benchmarks.peers.volumes.plan import LEDGERS, SMALL_ADDS_PER_S, SMALL_ENTRY_BYTES, Sizes
from benchmarks.peers.volumes.site import Site
from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId, EntryId, LedgerId, Segment
from tests.support.polling import eventually

_READERS, _BATCH = 50, 100
_STEADY_OUTSTANDING_S = 10  # twice the timeout of an add
_OUTSTANDING = 1000
_WARM_JIT_CORES = 0.25
_QUIET_S, _FLUSH_INTERVAL_S = 0.5, 12  # the latter with a margin
_RECORD_OVERHEAD_BYTES = 40  # the length, the entry's header and its CRC32C
_APACHE_LOG_MB = 1074  # it compacts only full logs


class Loads:
    """The loads of one site. `warm_up` comes first, and any others follow in the order of `plan.LOADS`."""

    def __init__(self, site: Site, jvm: LoadProcess, sizes: Sizes) -> None:
        self._site, self._jvm, self._sizes = site, jvm, sizes
        self._added_bytes = 0  # as records of an entry log
        self._has_failed_adds = False  # if so, the bookie may have stored more than `_added_bytes`
        self._is_flushed = False
        self._backlog: list[int] = []  # the ledgers of the steady adds, least recently used first
        self._samples: list[int] = []  # those that only `one_ledger` reads
        self._garbage: list[int] = []  # those that are deleted before the compaction

    def warm_up(self, seconds_max: float) -> Row:
        """Add and read small entries until the JIT compilers settle, and return how long that took."""
        began_s = time.monotonic()
        while time.monotonic() - began_s < seconds_max:
            jit = JitWatch([self._site.pid, self._jvm.pid])
            small = self._finish_adds(self._start_adds(2, SMALL_ENTRY_BYTES, _OUTSTANDING))["ledger_ids"]
            self._finish_reads(self._start_reads(small, 1))
            self._garbage += small
            if jit.cores() < _WARM_JIT_CORES:
                break
        return {"warm_up_s": time.monotonic() - began_s}

    def recover(self) -> None:
        """Wait until the bookie has stored the adds that timed out, and free the volumes' unused memory."""
        if self._has_failed_adds:
            self._await_flush()
        for volume in self._site.volumes.values():
            volume.trim()

    def single(self) -> Row:
        return self._flushed_adds(self._sizes.seconds / 3, SMALL_ENTRY_BYTES, outstanding=1, ledgers=1)

    def small(self) -> Row:
        outstanding = SMALL_ADDS_PER_S * _STEADY_OUTSTANDING_S
        return self._flushed_adds(self._sizes.seconds / 2, SMALL_ENTRY_BYTES, outstanding, SMALL_ADDS_PER_S)

    def alone(self) -> Row:
        self._ensure_backlog(1)  # so that the flushes have their usual size
        row = self._extend_backlog()
        self._samples = sorted(self._backlog[-LEDGERS:])[7::25]
        self._backlog = [each for each in self._backlog if each not in self._samples]
        return row | _cpu_cost(row)

    def rereplication(self) -> Row:
        """Give the backlog a second replica on a lost bookie, and restore that on a spare one."""
        self._ensure_backlog(2)
        cluster, source, ledger_ids = self._site.cluster, self._site.bookie.name, list(self._backlog)
        spare = cluster.add("spare", ["journalMaxBackups=0"], small=False)
        # On a file system of its own, its journal cannot become an entry log, where no copy would be counted.
        spare.directory.mkdir()
        journal = cluster.keep(tempfile.TemporaryDirectory(prefix="bkctl-spare-", dir="/dev/shm"))
        (spare.directory / "journal").symlink_to(journal)
        spare.start()
        asyncio.run(_set_ensembles(cluster.uri, ledger_ids, [source, "lost"]))
        command = [sys.executable, "-m", "bkctl", "-u", cluster.uri, "-q", "-y", "bookie", "recover", "lost"]
        # Its adaptive rate follows the spare's latency, which here depends on the shared processors.
        command += ["--rate", str(round(self._site.setup.steady_mb_per_s * 1e6))]
        self._site.ledgers.evict()
        idle_bytes = self._site.ledgers.counts.read_bytes
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as worker, ExitStack() as exits:
            exits.callback(worker.kill)
            eventually(lambda: self._site.ledgers.counts.read_bytes > idle_bytes + 1e6, "the copying begins")
            began_s = time.monotonic()
            with self._steady_adds() as row:
                with suppress(subprocess.TimeoutExpired):
                    row["side_failures"] = int(worker.wait(self._sizes.seconds) != 0)
                worker.kill()
                seconds = time.monotonic() - began_s
        row["side_disk_bytes"] = self._site.ledgers.counts.read_bytes - idle_bytes
        cluster.stop(spare.name)
        stored = bytes_by_ledger(spare.directory, {}, log_sizes(spare.directory))
        self._backlog[: len(ledger_ids)] = sorted(ledger_ids, key=stored.__contains__)
        asyncio.run(_set_ensembles(cluster.uri, ledger_ids, [source]))
        return row | _side(sum(stored[each] for each in ledger_ids), seconds)

    def backlog(self) -> Row:
        self._ensure_backlog(3)
        self._site.ledgers.evict()
        with self._steady_adds() as row:
            calls = self._start_reads(self._backlog, self._sizes.seconds)
        return row | self._finish_reads(calls)

    def cold_reads(self) -> Row:
        self._ensure_backlog(2)
        self._await_flush()
        self._site.ledgers.evict()
        with self._site.observed(self._jvm.pid) as row:
            row |= self._finish_reads(self._start_reads(self._backlog, self._sizes.seconds / 2))
        return row

    def one_ledger(self) -> Row:
        """Read a few ledgers one after the other, which lie too far apart to share any read-ahead."""
        if not self._samples:
            self.alone()
        self._await_flush()
        self._site.ledgers.evict()
        with self._site.observed(self._jvm.pid) as row:
            load = {"ledger_ids": self._samples, "readers": 1, "batch": _BATCH, "seconds": 120}
            row |= self._finish_reads({self._call("consume", load): self._samples})
        return row | {"disk_ms": row["ledgers_busy_ns"] / 1e6 / len(self._samples)}

    def highest_rate(self) -> Row:
        """Measure the rate that would remain after the write cache has filled.

        That is the volume's busy share in the last two thirds of the load, times the bytes that it stores
        in a busy second, which includes the final flush.
        """
        self._await_flush()
        volume, seconds = self._site.ledgers, self._sizes.seconds
        with self._site.observed(self._jvm.pid) as row:
            call = self._start_adds(seconds, self._sizes.entry_bytes, _OUTSTANDING)
            time.sleep(seconds / 3)
            began_s, before = time.monotonic(), volume.counts
            time.sleep(seconds * 2 / 3)
            busy_share = volume.counts.since(before).busy_ns / 1e9 / (time.monotonic() - began_s)
            row |= self._finish_adds(call)
            self._await_flush()
        self._garbage += row.pop("ledger_ids")[::2]
        stored = row["added_bytes"] * 1e3 / row["ledgers_busy_ns"] * min(1, busy_share)
        sustained = min(stored, row["added_mb_per_s"])
        return row | _costs(row) | {"sustained_mb_per_s": sustained, "ledgers_busy_percent": 100 * busy_share}

    def compaction(self) -> Row:
        """Delete every second ledger, and request a compaction. The bookie is killed afterwards."""
        site, home, seconds = self._site, self._site.bookie.directory, self._sizes.seconds
        while self._added_bytes / 1e6 < _APACHE_LOG_MB + seconds * site.setup.steady_mb_per_s:
            self._extend_backlog()
        self._await_flush()
        asyncio.run(_delete(site.cluster.uri, self._garbage))
        site.ledgers.evict()
        before, idle_bytes = log_sizes(home), site.ledgers.counts.read_bytes
        self._request_gc("PUT")
        eventually(lambda: grown_bytes(before, log_sizes(home)) > 1e6, "the compaction begins to copy")
        with self._steady_adds() as row:
            began_s, at_start = time.monotonic(), log_sizes(home)
            while (took_s := time.monotonic() - began_s) < seconds and self._is_collecting():
                time.sleep(min(1, seconds - took_s))
            at_end = log_sizes(home)
            row["side_disk_bytes"] = site.ledgers.counts.read_bytes - idle_bytes
        site.bookie.kill()
        stored = bytes_by_ledger(home, before, at_end) - bytes_by_ledger(home, before, at_start)
        earlier = range(min(self._backlog[-LEDGERS:]))
        del row["unflushed_mb"]  # the logs' sizes no longer show it
        return row | _side(sum(stored[each] for each in earlier), took_s)

    def _flushed_adds(
        self, seconds: float, size: int, outstanding: int, rate: float = 0, ledgers: int = LEDGERS
    ) -> Row:
        """Run adds on a flushed bookie, and count their costs up to the end of their own flush."""
        self._await_flush()
        with self._site.observed(self._jvm.pid) as row:
            row |= self._finish_adds(self._start_adds(seconds, size, outstanding, rate, ledgers))
            self._await_flush()
        self._garbage += row.pop("ledger_ids")
        return row | _costs(row)

    @contextmanager
    def _steady_adds(self) -> Iterator[Row]:
        """Start the adds, and yield a row. The end of the block waits for them, and fills the row."""
        rate = self._site.setup.steady_mb_per_s * 1e6 / self._sizes.entry_bytes
        outstanding = round(rate * _STEADY_OUTSTANDING_S)
        call = self._start_adds(self._sizes.seconds, self._sizes.entry_bytes, outstanding, rate)
        end_s = time.monotonic() + self._sizes.seconds
        with self._site.observed(self._jvm.pid) as row:
            yield row
            time.sleep(max(0, end_s - time.monotonic()))
            logged_bytes = self._logged_bytes()
            row |= self._finish_adds(call)
        row["unflushed_mb"] = max(0, self._added_bytes - logged_bytes) / 1e6
        ledger_ids, stride = row.pop("ledger_ids"), LEDGERS // _READERS
        self._garbage += ledger_ids[::2]
        # Concurrent readers must not be neighbours in the logs, or they would read the disk sequentially.
        self._backlog += [each for first in range(stride) for each in ledger_ids[first::stride]]

    def _ensure_backlog(self, rounds: int) -> None:
        while len(self._backlog) + len(self._samples) < rounds * LEDGERS:
            self._extend_backlog()
        self.recover()

    def _extend_backlog(self) -> Row:
        self.recover()
        with self._steady_adds() as row:
            pass
        assert row["added_bytes"], "the bookie acknowledges no adds"
        return row

    def _start_adds(
        self, seconds: float, size: int, outstanding: int, rate: float = 0, ledgers: int = LEDGERS
    ) -> int:
        load = {"seconds": seconds, "size": size, "outstanding": outstanding, "rate": rate}
        return self._call("produce", load | {"ledgers": ledgers})

    def _finish_adds(self, call: int) -> Row:
        row = self._jvm.answer(call, "ok")["ok"]
        overhead_bytes = (row["adds"] + len(row["ledger_ids"])) * _RECORD_OVERHEAD_BYTES
        self._added_bytes += row["added_bytes"] + row["first_bytes"] + overhead_bytes
        self._has_failed_adds |= row["failed_adds"] > 0
        self._is_flushed = False
        seconds = row["add_seconds"]
        return row | {
            "added_mb_per_s": row["added_bytes"] / 1e6 / seconds,
            "adds_per_s": row["adds"] / seconds,
        }

    def _start_reads(self, ledger_ids: Sequence[int], seconds: float) -> dict[int, Sequence[int]]:
        """Start half of the readers on the writer's connection. Return the ledgers of each call."""
        load = {"readers": _READERS // 2, "batch": _BATCH, "seconds": seconds}
        halves = {"writer": ledger_ids[::2], "reader": ledger_ids[1::2]}
        return {self._call("consume", load | {"ledger_ids": ids}, name): ids for name, ids in halves.items()}

    def _finish_reads(self, calls: dict[int, Sequence[int]]) -> Row:
        rows = [self._jvm.answer(call, "ok")["ok"] for call in calls]
        used = set().union(*calls.values()).difference(*(row["unread"] for row in rows))
        self._backlog.sort(key=used.__contains__)
        side = _side(sum(row["bytes"] for row in rows), max(row["seconds"] for row in rows))
        return side | {"side_failures": sum(row["failures"] for row in rows)}

    def _call(self, op: str, load: Row, client: str = "writer") -> int:
        settings = {
            "name": client,  # only equal settings share a connection
            "metadataServiceUri": self._site.cluster.uri,
            "useV2WireProtocol": True,
            "throttle": 0,
            "readEntryTimeoutSec": 30,
            "ensemblePlacementPolicy": "Traffic$WithoutSpare",
        }
        call = self._jvm.call(load | {"op": op, "client": settings})
        self._jvm.answer(call, "event")
        return call

    def _logged_bytes(self) -> int:
        return sum(log_sizes(self._site.bookie.directory).values())

    def _await_flush(self) -> None:
        """Wait until all entries are flushed, or for a whole interval if some stay in a journal."""
        if self._is_flushed:
            return
        periodic_flush_s = time.monotonic() + _FLUSH_INTERVAL_S

        def is_flushed() -> bool:
            is_logged = not self._has_failed_adds and self._logged_bytes() >= self._added_bytes
            is_due, busy_ns = time.monotonic() > periodic_flush_s, self._site.ledgers.counts.busy_ns
            time.sleep(_QUIET_S)
            return (is_logged or is_due) and self._site.ledgers.counts.busy_ns == busy_ns

        eventually(is_flushed, "the write cache is flushed, and the ledger volume is idle", 120)
        for volume in self._site.volumes.values():
            volume.sync()
        self._added_bytes, self._has_failed_adds, self._is_flushed = self._logged_bytes(), False, True

    def _is_collecting(self) -> bool:
        return json.loads(self._request_gc("GET"))["is_in_force_gc"] == "true"

    def _request_gc(self, method: str) -> bytes:
        with closing(HTTPConnection("127.0.0.1", self._site.http_port, timeout=60)) as connection:
            connection.request(method, "/api/v1/bookie/gc")
            response = connection.getresponse()
            assert response.status == HTTPStatus.OK, response.read()
            return response.read()


def _cpu_cost(row: Row) -> Row:
    """Return the observed bookie's CPU time for each add, unless adds have failed."""
    cpu_us = row["bookie_cores"] * row["seconds"] * 1e6
    return {} if row["failed_adds"] else {"cpu_us_per_add": cpu_us / row["adds"]}


def _costs(row: Row) -> Row:
    """Return `_cpu_cost`, and the I/O of all volumes for each add. The row must span the adds' flush."""
    if row["failed_adds"]:
        return {}

    def per_add(key: str) -> float:
        return (row[f"ledgers_{key}"] + row.get(f"journal_{key}", 0)) / row["adds"]

    return _cpu_cost(row) | {
        "kib_per_add": per_add("written_bytes") / 1024,
        "requests_per_add": per_add("writes"),
        "flushes_per_add": per_add("flushes"),
    }


def _side(size_bytes: int, seconds: float) -> Row:
    return {"side_bytes": size_bytes, "side_seconds": seconds, "side_mb_per_s": size_bytes / 1e6 / seconds}


async def _set_ensembles(uri: str, ledger_ids: Collection[int], names: Sequence[str]) -> None:
    segments = (Segment(EntryId(0), tuple(map(BookieId, names))),)
    store = await MetadataStore.open(uri)

    async def rewrite(ledger_id: LedgerId) -> None:
        found = await store.ledgers.read(ledger_id)
        changed = replace(
            found.value, ensemble_size=len(names), write_quorum_size=len(names), segments=segments
        )
        await store.ledgers.write(ledger_id, changed, found.version)

    try:
        await asyncio.gather(*(rewrite(LedgerId(each)) for each in ledger_ids))
    finally:
        await store.close()


async def _delete(uri: str, ledger_ids: Collection[int]) -> None:
    store = await MetadataStore.open(uri)
    try:
        await asyncio.gather(*(store.ledgers.delete(LedgerId(each)) for each in ledger_ids))
    finally:
        await store.close()
