"""The columns and the ledger metadata that the benchmarks share."""

from collections.abc import Sequence

from bkctl.bench.load import PERCENTILES
from bkctl.cli.description import Description, emit_descriptions
from bkctl.cli.render import Column, Row

CREATOR = ["application=bkctl", "component=bench"]  # custom metadata, in case a ledger is left over
LEDGER_KEYS = ("ensemble_size", "write_quorum_size", "ack_quorum_size", "digest", "proto")
_NARROW_TIMES = ("p50_ms", "p99_ms", "p999_ms", "max_ms")
_COSTS = (
    "client_cpu_s",
    "client_rss_bytes",
    "client_write_bytes",
    "bookies_cpu_s",
    "bookies_cpu_us_per_entry",
    "bookies_rss_bytes",
    "bookies_write_bytes",
)


def decimal(value: float) -> str:
    return f"{value:.2f}"


def columns(rate: str, cpu: str, more: tuple[str, ...] = (), *, name: str = "ledger_id") -> list[Column]:
    """Return a benchmark's columns. `rate` and `cpu` are row keys, and `more` are keys for `-o wide`."""
    shown = [Column(name), Column("entries"), Column("seconds", text=decimal)]
    shown += [Column(rate, text=lambda value: f"{value:,.0f}"), Column("mb_per_s", text=decimal)]
    shown += [Column(key, text=decimal) for key in (*_NARROW_TIMES, cpu)]
    times = [key for key in (*PERCENTILES, "mean_ms") if key not in _NARROW_TIMES]
    return shown + [Column(key, wide=True) for key in (*times, "entry_bytes", *more, *_COSTS, "started_at")]


def emit_result(kind: str, row: Row, shown: Sequence[Column]) -> None:
    """Write the result of one benchmark. `shown` is the result of `columns`."""
    ledger, entries, seconds, rate, bandwidth, *times, cpu = (each for each in shown if not each.wide)
    unit, operation = rate.key.removesuffix("_per_s"), cpu.key.removeprefix("cpu_us_per_")
    latencies = (f"{each.key.removesuffix('_ms')} {each.cell(row)} ms" for each in times)
    fields = [
        ("ledger", ledger.cell(row)),
        ("entries", f"{entries.cell(row)} in {seconds.cell(row)} s"),
        ("throughput", f"{rate.cell(row)} {unit}/s, {bandwidth.cell(row)} MB/s"),
        ("latency", ", ".join(latencies)),
        ("CPU time", f"{cpu.cell(row)} microseconds per {operation}"),
    ]
    emit_descriptions(kind, [row], shown, lambda _: Description(f"benchmark of {unit}", fields))
