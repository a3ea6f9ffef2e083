"""`bkctl bench` without a cluster: what a load measures, the journal by itself, comparisons."""

import asyncio
import ctypes
import json
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from bkctl.bench import load
from bkctl.bench.load import (
    InFlightWindow,
    Load,
    Measurement,
    Ticker,
    drive,
    drive_sequentially,
    write_hdr,
)
from bkctl.bench.processes import Processes, describe_machine, file_system_of
from bkctl.bench.scratch import scratch_ledgers
from bkctl.errors import BadInputError, NotEnoughBookiesError
from bkctl.runtime.histogram import Histogram
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.results import items

pytestmark = pytest.mark.slow

MS = 1_000_000


class Slow:
    """Takes one entry at a time and answers at once, but for the first one of `stalls`."""

    def __init__(self, stall_s: float, *stalls: int) -> None:
        self._stall_s = stall_s
        self._stalls = stalls
        self.in_flight = self.in_flight_max = 0

    def send(self, first: int, count: int) -> Iterator[tuple[asyncio.Future[None], range]]:
        numbers = range(first, first + count)
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.in_flight += count
        self.in_flight_max = max(self.in_flight_max, self.in_flight)

        def answer() -> None:
            self.in_flight -= count
            future.set_result(None)

        delay_s = self._stall_s if set(numbers) & set(self._stalls) else 0
        asyncio.get_running_loop().call_later(delay_s, answer)
        yield future, numbers


def driven(wanted: Load, slow: Slow) -> Measurement:
    measurement = Measurement(wanted)

    async def drive_it() -> None:
        nonlocal measurement
        measurement = Measurement(wanted)
        await drive(wanted, measurement, slow.send, "adding")

    asyncio.run(drive_it())
    return measurement


def slower_than(latencies: Histogram, limit_ns: int) -> int:
    return sum(count for value_ns, count in latencies.buckets() if value_ns > limit_ns)


def test_a_stall_counts_for_every_entry_that_was_due_during_it() -> None:
    measured = driven(Load(400, None, 1, 1, rate=1000.0), Slow(0.3, 50))
    assert measured.latencies.count == 400
    # 300 entries became due while nothing was sent: 200 of them waited for more than 100 ms
    assert slower_than(measured.latencies, 100 * MS) >= 195
    assert measured.latencies.max_ns >= 295 * MS


def test_without_a_rate_a_stall_counts_for_what_was_in_flight() -> None:
    measured = driven(Load(400, None, 1, 1), Slow(1.5, 50))
    assert measured.latencies.count == 400
    assert slower_than(measured.latencies, 1_450 * MS) == 1


async def test_an_interrupted_load_ignores_later_responses(
    caplog: pytest.LogCaptureFixture,
) -> None:
    wanted = Load(None, 60.0, 1, 1)
    window = InFlightWindow(wanted, Measurement(wanted))
    sent: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    window.add(sent, range(1))
    waiting = asyncio.create_task(window.wait_for_capacity(1))
    await asyncio.sleep(0)
    waiting.cancel()
    await asyncio.wait([waiting])
    sent.set_result(None)
    await asyncio.sleep(0)
    assert not caplog.records


def test_entries_that_were_due_and_not_sent_are_reported() -> None:
    measured = driven(Load(None, 0.4, 1, 1, rate=1000.0), Slow(1.0, 0))
    assert measured.latencies.count == 1
    assert measured.missed == 399


def test_a_rate_is_kept_and_nothing_is_missed(monkeypatch: pytest.MonkeyPatch) -> None:
    """In a time of its own: a machine that stands still for 10 ms at the end misses entries, and says so."""
    now_ns = 0

    async def wait(_ticker: Ticker, delay_ns: int) -> None:
        nonlocal now_ns
        now_ns += delay_ns
        await asyncio.sleep(0)

    def clock() -> int:
        nonlocal now_ns
        now_ns += 1  # no two looks at a clock are the same
        return now_ns

    monkeypatch.setattr(load, "time", SimpleNamespace(perf_counter_ns=clock, process_time_ns=clock))
    monkeypatch.setattr(Ticker, "wait", wait)
    measured = driven(Load(None, 0.3, 100, 10, rate=500.0), Slow(0))
    assert (measured.latencies.count, measured.missed) == (150, 0)
    assert measured.seconds >= 149 / 500


async def test_waiting_for_due_entries_loads_the_c_library_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each load leaves garbage. The search for it would hold up adds, and count as the cluster's latency."""
    loads = Mock(wraps=ctypes.CDLL)
    monkeypatch.setattr(ctypes, "CDLL", loads)
    with closing(Ticker()) as ticker:
        for _ in range(10):
            await ticker.wait(1)
    assert loads.call_count <= 1


@pytest.mark.parametrize(("limit", "counts"), [((10, None), [10, 6, 2]), ((None, 1e-9), [])])
async def test_one_batch_after_the_other_needs_no_window(limit: tuple[Any, Any], counts: list[int]) -> None:
    wanted = Load(*limit, 4, 4)
    measurement = Measurement(wanted)
    asked: list[tuple[int, int]] = []

    async def do(number: int, count: int, _until_ns: float) -> int:
        asked.append((number, count))
        return measurement.record_sequential([0, 5], [min(4, count), 4])  # the second one has not begun

    await drive_sequentially(wanted, measurement, do, "reading")
    assert asked == [(4 * turn, count) for turn, count in enumerate(counts)]
    entries = sum(counts[:1])
    assert (measurement.latencies.count, measurement.latencies.sum_ns) == (entries, 5 * entries)


def test_no_more_is_in_flight_than_may_be() -> None:
    slow = Slow(0.001, *range(0, 1000, 7))
    assert driven(Load(1000, None, 20, 8), slow).latencies.count == 1000
    assert 12 < slow.in_flight_max <= 20


@pytest.mark.parametrize(
    ("wish", "entries", "seconds"), [("100", 100, None), ("2s", None, 2.0), ("0.5s", None, 0.5)]
)
def test_a_warm_up_is_entries_or_seconds(wish: str, entries: int | None, seconds: float | None) -> None:
    warm = Load(7, None, 5, 1).warm_up(wish)
    assert warm is not None
    assert (warm.entries, warm.seconds, warm.outstanding) == (entries, seconds, 5)


@pytest.mark.parametrize("wish", ["", "0", "0s", "-1", "1m", "2 s", "1e3", "9" * 40])
def test_any_other_warm_up_is_refused(wish: str) -> None:
    with pytest.raises(BadInputError, match="--warmup"):
        Load(7, None, 5, 1).warm_up(wish)


def test_a_batch_that_never_fits_is_refused(bkctl: Bkctl) -> None:
    result = bkctl("bench", "write", "--batch", "11", "--outstanding", "10")
    assert (result.code, result.err.count("\n")) == (2, 1)
    assert "a batch of 11 entries does not fit" in result.err


def test_hdr_percentiles_rise_to_all(tmp_path: Path) -> None:
    latencies = Histogram()
    for ms in (1, 2, 2, 50):
        latencies.record(ms * MS)
    write_hdr(tmp_path / "out", latencies)
    head, empty, *rows, mean, largest = (tmp_path / "out").read_text().splitlines()
    assert head.split() == ["Value", "Percentile", "TotalCount", "1/(1-Percentile)"]
    assert empty == ""
    assert [row.split()[1:] for row in rows] == [
        ["0.250000000000", "1", "1.33"],
        ["0.750000000000", "3", "4.00"],
        ["1.000000000000", "4", "inf"],
    ]
    assert [float(row.split()[0]) for row in rows] == pytest.approx([1, 2, 50], rel=0.008)
    assert "13.750" in mean
    assert "50.000" in largest
    with pytest.raises(BadInputError, match="cannot write"):
        write_hdr(tmp_path / "none" / "out", latencies)


@pytest.mark.system
def test_the_machine_is_reported_and_this_process_measured(tmp_path: Path) -> None:
    facts = describe_machine(file_system_of(tmp_path))
    assert list(facts) == [
        "cpus", "cpu_model", "memory_bytes", "load_1m", "kernel", "file_system", "python", "bkctl", "commit",
    ]  # fmt: skip
    assert facts["cpus"] >= 1
    assert facts["file_system"]
    root = Path(__file__).parents[3]
    head = subprocess.run(
        ["git", "-C", str(root), "rev-parse", "HEAD"], capture_output=True, text=True, check=False
    )
    if (root / ".git").exists() and head.returncode == 0:  # not so in a tree that was unpacked
        assert head.stdout.startswith(facts["commit"].removesuffix("-dirty"))
    else:
        assert facts["commit"] is None
    processes = Processes()
    processes.begin()
    began = time.process_time()
    while time.process_time() - began < 0.05:  # some ticks of the kernel's accounts
        pass
    costs = processes.result(10)
    assert costs["client_cpu_s"] > 0
    assert costs["client_rss_bytes"] > 10_000_000
    # nothing is known of bookies, which is not the same as nothing
    assert costs["bookies_cpu_s"] is None
    assert costs["bookies_cpu_us_per_entry"] is None


# -- the journal ---------------------------------------------------------------------------------

JOURNAL_KEYS = [
    "name", "benchmark", "entries", "seconds", "per_s", "mb_per_s", "p50_ms", "p90_ms", "p99_ms", "p999_ms",
    "max_ms", "mean_ms", "cpu_us_per_entry", "entry_bytes", "outstanding", "alignment", "syncs",
    "appends_per_sync", "sync_p50_ms", "sync_p90_ms", "sync_p99_ms", "sync_p999_ms", "sync_max_ms",
    "sync_mean_ms", "write_p50_ms", "write_p90_ms", "write_p99_ms", "write_p999_ms", "write_max_ms",
    "write_mean_ms", "journal_bytes", "started_at", "client_cpu_s", "client_rss_bytes", "client_write_bytes",
    "bookies_cpu_s", "bookies_cpu_us_per_entry", "bookies_rss_bytes", "bookies_write_bytes", "processes",
    "machine",
]  # fmt: skip


@pytest.mark.slow
def test_the_journal_is_measured_and_leaves_nothing(bkctl: Bkctl, tmp_path: Path) -> None:
    home = tmp_path / "disk"
    home.mkdir()
    (home / "16f.txn").write_bytes(b"of a bookie")
    sizes = ("--size", "100", "--size", "2000", "--outstanding", "1", "--outstanding", "50")
    rows = items(bkctl("bench", "journal", str(home), "-n", "200", *sizes, "-o", "json"))
    assert [row["name"] for row in rows] == ["100x1", "100x50", "2000x1", "2000x50"]
    for row in rows:
        assert list(row) == JOURNAL_KEYS
        assert row["entries"] == 200
        assert 0 < row["p50_ms"] <= row["p99_ms"] <= row["max_ms"]
        assert row["sync_p50_ms"] <= row["p50_ms"] or row["outstanding"] > 1
        assert row["journal_bytes"] >= 200 * (row["entry_bytes"] + 20)
    assert [row["appends_per_sync"] for row in rows if row["outstanding"] == 1] == [1.0, 1.0]
    assert all(row["appends_per_sync"] > 1 for row in rows if row["outstanding"] > 1)
    assert [path.name for path in home.iterdir()] == ["16f.txn"]


def test_a_journal_that_cannot_be_written_is_reported_in_one_line(bkctl: Bkctl, tmp_path: Path) -> None:
    for arguments in (
        (str(tmp_path / "nowhere"),),
        (str(tmp_path), "--alignment", "1000"),
        (str(tmp_path), "--size", "-1"),
    ):
        result = bkctl("bench", "journal", *arguments)
        assert result.code == 2
        assert "Traceback" not in result.err


# -- comparisons ---------------------------------------------------------------------------------


def run_of(adds_per_s: float, p99_ms: object = 5.0, **changes: Any) -> dict[str, Any]:
    row = {
        "ledger_id": 7, "benchmark": "write", "adds_per_s": adds_per_s, "p99_ms": p99_ms, "entry_bytes": 1024,
        "outstanding": 100, "batch": 10, "bookies_rss_bytes": None,
        "machine": {"cpus": 2, "kernel": "Linux 6.1"},
    }  # fmt: skip
    return row | changes


def results(path: Path, rows: list[dict[str, Any]], *, lines: bool = True) -> str:
    documents = rows if lines else [{"apiVersion": "bkctl/v1", "kind": "BenchWrite", "items": rows}]
    path.write_text("\n".join(json.dumps(document) for document in documents) + "\n")
    return str(path)


@pytest.mark.parametrize("lines", [True, False])
def test_a_comparison_is_stable_json(bkctl: Bkctl, tmp_path: Path, lines: bool) -> None:
    a = results(tmp_path / "a", [run_of(100, 5), run_of(110, 4), run_of(120, 9)], lines=lines)
    b = results(tmp_path / "b", [run_of(121, 6), run_of(132, 4), run_of(140, 20)], lines=lines)
    rows = items(bkctl("bench", "compare", a, b, "-o", "json"))
    load = "benchmark=write entry_bytes=1024 batch=10 outstanding=100"
    assert rows == [
        {
            "load": load, "metric": "adds_per_s", "a": 110, "b": 132, "ratio": 1.2, "noise_low": 1.0083,
            "noise_high": 1.4, "verdict": "faster", "a_runs": 3, "b_runs": 3, "a_name": a, "b_name": b,
        },
        {
            "load": load, "metric": "p99_ms", "a": 5, "b": 6, "ratio": 1.2, "noise_low": 0.4444,
            "noise_high": 5, "verdict": "within noise", "a_runs": 3, "b_runs": 3, "a_name": a, "b_name": b,
        },
    ]  # fmt: skip


def verdicts(bkctl: Bkctl, *arguments: str) -> dict[str, str]:
    rows = items(bkctl("bench", "compare", *arguments, "-o", "json"))
    return {f"{Path(row['b_name']).name} {row['metric']}": row["verdict"] for row in rows}


def test_a_verdict_knows_which_way_is_better(bkctl: Bkctl, tmp_path: Path) -> None:
    def runs(scale: float) -> list[dict[str, Any]]:
        return [run_of(n * scale, n * scale, bookies_rss_bytes=n * scale) for n in (100, 101, 102)]

    a, more, less = (results(tmp_path / name, runs(x)) for name, x in (("a", 1), ("more", 2), ("less", 0.5)))
    assert verdicts(bkctl, a, more, less) == {
        "more adds_per_s": "faster",
        "more p99_ms": "slower",
        "more bookies_rss_bytes": "more",
        "less adds_per_s": "slower",
        "less p99_ms": "faster",
        "less bookies_rss_bytes": "less",
    }


def test_two_runs_of_a_side_give_no_verdict(bkctl: Bkctl, tmp_path: Path) -> None:
    a = results(tmp_path / "a", [run_of(100)] * 5)
    b = results(tmp_path / "b", [run_of(900)] * 2)
    assert set(verdicts(bkctl, a, b).values()) == {"too few runs"}


def test_different_loads_are_refused_unless_forced(bkctl: Bkctl, tmp_path: Path) -> None:
    a = results(tmp_path / "a", [run_of(100)] * 3)
    b = results(tmp_path / "b", [run_of(900, outstanding=1)] * 3)
    both = results(tmp_path / "both", [run_of(50)] * 3 + [run_of(900, outstanding=1)] * 3)
    for pair in ((a, b), (a, both), (both, a)):
        refused = bkctl("bench", "compare", *pair)
        assert refused.code == 4
        assert "different loads" in refused.err
    [row] = items(bkctl("bench", "compare", a, b, "--force", "--filter", "metric=adds_per_s", "-o", "json"))
    assert row["ratio"] == 9
    assert "outstanding=100 /" in row["load"]
    forced = bkctl("bench", "compare", a, both, "--force", "--filter", "metric=adds_per_s", "-o", "json")
    assert [row["ratio"] for row in items(forced)] == [0.5]
    assert "skipped: 1 load" in forced.err


def test_another_machine_is_noted(bkctl: Bkctl, tmp_path: Path) -> None:
    a = results(tmp_path / "a", [run_of(100)] * 3)
    b = results(tmp_path / "b", [run_of(100, machine={"cpus": 64, "kernel": "Linux 6.1"})] * 3)
    told = bkctl("bench", "compare", a, b)
    assert told.code == 0
    assert "come from different machines: cpus differ" in told.err


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (b"", "has no results"),
        (b'{"apiVersion":"bkctl/v1","kind":"LedgerList","items":[]}', "has no results"),
        (b'{"benchmark":"write"}\n{"bench', "line 2: not JSON"),
        (b"[1, 2]", "something other than"),
        (b'{"items":[{"ledger_id":3}]}', "something other than"),
        (b'{"items":7}', "something other than"),
        (b"[" * 100_000, "not JSON"),
        (b'{"benchmark":"write","adds_per_s":' + b"9" * 5000 + b"}", "not JSON"),
        (b"\xff\xfe\x00", "not UTF-8"),
    ],
)
def test_files_that_are_not_results_are_rejected(
    bkctl: Bkctl, tmp_path: Path, text: bytes, words: str
) -> None:
    a = results(tmp_path / "a", [run_of(100)] * 3)
    (tmp_path / "b").write_bytes(text)
    result = bkctl("bench", "compare", a, str(tmp_path / "b"))
    assert result.code == 2
    assert words in result.err
    assert result.err.count("\n") == 1
    assert bkctl("bench", "compare", a, str(tmp_path / "nowhere")).code == 2


@pytest.mark.usefixtures("reachable_bookies")
async def test_a_load_that_is_called_off_while_its_ledger_is_made_leaves_none() -> None:
    """The store has the ledger already, and who asked for it does not know yet."""

    class Cluster:
        def __init__(self) -> None:
            self.ledgers: set[int] = set()
            self.making = asyncio.Event()

        async def create(self, _client: Any, **_options: Any) -> Any:
            self.ledgers.add(7)
            self.making.set()
            await asyncio.sleep(0.01)
            return SimpleNamespace(ledger_id=7)

        async def delete_ledger(self, ledger_id: int) -> None:
            self.ledgers.remove(ledger_id)

    cluster: Any = Cluster()

    async def load() -> None:
        async with scratch_ledgers(cluster, cluster, 1):
            raise AssertionError("it was called off")

    loading = asyncio.create_task(load())
    await cluster.making.wait()
    loading.cancel()
    with pytest.raises(asyncio.CancelledError):
        await loading
    assert cluster.ledgers == set()


@pytest.mark.usefixtures("reachable_bookies")
async def test_many_ledgers_are_made_together_and_an_error_leaves_none() -> None:
    class Cluster:
        def __init__(self) -> None:
            self.ledgers: set[int] = set()
            self.asked = self.making = self.most = 0

        async def create(self, _client: Any, **_options: Any) -> Any:
            self.asked, self.making = self.asked + 1, self.making + 1
            ledger_id, self.most = self.asked, max(self.most, self.making)
            await asyncio.sleep(0)
            self.making -= 1
            if ledger_id == 250:
                raise NotEnoughBookiesError("one has gone")
            self.ledgers.add(ledger_id)
            return SimpleNamespace(ledger_id=ledger_id)

        async def delete_ledger(self, ledger_id: int) -> None:
            self.ledgers.remove(ledger_id)

    cluster: Any = Cluster()
    with pytest.raises(NotEnoughBookiesError):
        async with scratch_ledgers(cluster, cluster, 10_000):
            raise AssertionError("a ledger is missing")
    assert cluster.ledgers == set()
    assert 10 < cluster.most <= cluster.asked < 1000


def test_figures_that_are_none_do_not_count(bkctl: Bkctl, tmp_path: Path) -> None:
    a = results(
        tmp_path / "a", [run_of(100)] * 3 + [run_of(x) for x in (float("nan"), -1, float("inf"), 10**400)]
    )
    b = results(tmp_path / "b", [run_of(100, p99_ms="fast")] * 3)
    rows = items(bkctl("bench", "compare", a, b, "-o", "json"))
    assert [(row["metric"], row["a"], row["a_runs"]) for row in rows] == [("adds_per_s", 100, 3)]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_results_may_be_a_json_array(bkctl: Bkctl, tmp_path: Path, encoding: str) -> None:
    a = results(tmp_path / "a", [run_of(100)] * 3)
    array = [run_of(200), {"kind": "Bench", "items": [run_of(200)] * 2}]
    (tmp_path / "b").write_text(json.dumps(array, indent=2), encoding)
    found = bkctl("bench", "compare", a, str(tmp_path / "b"), "--filter", "metric=adds_per_s", "-o", "json")
    assert [(row["b_runs"], row["verdict"]) for row in items(found)] == [(3, "faster")]
