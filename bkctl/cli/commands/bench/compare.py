"""`bkctl bench compare`: compares results from before and after a change, and how much single runs vary."""

import json
import statistics
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

import typer

from bkctl.cli.confirm import note
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.standard_input import InputFile
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError, RefusedError
from bkctl.runtime import text as user_text
from bkctl.runtime.text import count_of

_FILE_BYTES_MAX = 256 * 1024 * 1024
_RUNS_MAX = 100_000  # in one file
_FIGURE_MAX = 1e300
_RUNS_MIN = 3  # on each side; fewer runs do not show how much results vary

# Runs are comparable if these are equal. A key that a benchmark does not have is None.
_LOAD = (
    "benchmark", "operation", "entry_bytes", "ensemble_size", "write_quorum_size", "ack_quorum_size",
    "digest", "proto", "batch", "outstanding", "ledgers", "rate", "random", "lac_interval_ms", "alignment",
)  # fmt: skip
_MACHINE = ("cpus", "cpu_model", "memory_bytes", "kernel", "file_system", "python")

_FASTER, _SLOWER, _MORE, _LESS = "faster", "slower", "more", "less"
_RATES = ("adds_per_s", "reads_per_s", "deliveries_per_s", "per_s")
_TIMES = ("p50_ms", "p90_ms", "p99_ms", "p999_ms", "max_ms", "sync_p50_ms", "sync_p99_ms")
_AMOUNTS = (
    "missed", "cpu_us_per_add", "cpu_us_per_read", "cpu_us_per_delivery", "cpu_us_per_entry",
    "bookies_cpu_us_per_entry", "client_rss_bytes", "bookies_rss_bytes", "bookies_write_bytes",
)  # fmt: skip


def _figure(value: float) -> str:
    return f"{value:,.0f}" if abs(value) >= 1000 else f"{value:,.3g}"


def _ratio(value: float) -> str:
    return f"{value:.3f}"


_COLUMNS = [
    Column("metric"),
    Column("a", text=_figure),
    Column("b", text=_figure),
    Column("ratio", text=_ratio),
    Column("noise_low", text=_ratio),
    Column("noise_high", text=_ratio),
    Column("verdict"),
    Column("load"),
    Column("a_runs", wide=True),
    Column("b_runs", wide=True),
    Column("a_name", wide=True),
    Column("b_name", wide=True),
]


@Traits(cluster=False)
def compare(
    a: Annotated[Path, typer.Argument(click_type=InputFile(), metavar="A", help="Results from before.")],
    others: Annotated[
        list[Path],
        typer.Argument(
            click_type=InputFile(),
            metavar="B...",
            help="Results after the change. Each file is compared with A.",
        ),
    ],
    force: Annotated[
        bool, typer.Option("--force", help="Compare anyway, and skip loads that only one side has.")
    ] = False,
) -> None:
    """Compare benchmark results: `bkctl bench compare before.jsonl after.jsonl`.

    The files hold the output of `bkctl bench ... -o json` or `-o jsonl`, of any number of runs, or a JSON
    array of them. Collect them with `-o jsonl >> FILE`. `ratio` is the median of B divided by that of A;
    `noise_low` to `noise_high` is the range of ratios between single runs. A side is better only if there are
    three runs of each, and every run of one side beats every run of the other.
    """
    before = _read(a)
    rows: list[Row] = []
    for path in others:
        after = _read(path)
        _note_machines(a, before, path, after)
        for load, left, right in _pairs(a, before, path, after, force=force):
            names = {"a_name": str(a), "b_name": str(path)}
            rows += ({"load": load} | row | names for row in _compare_runs(left, right))
    emit("BenchComparisonList", rows, _COLUMNS)


@dataclass(frozen=True, slots=True)
class _Comparison:
    verdict: str
    ratio: float | None
    low: float | None
    high: float | None


def _read(path: Path) -> list[dict[str, Any]]:
    """Read the rows of a file; it may hold several documents. Raises BadInputError."""
    try:
        with path.open("rb") as file:
            data = file.read(_FILE_BYTES_MAX + 1)
        if len(data) > _FILE_BYTES_MAX:
            raise BadInputError(
                f"{path} is larger than {_FILE_BYTES_MAX} bytes; it cannot be benchmark results"
            )
        text = user_text.decode(data)
    except OSError as error:
        raise BadInputError(f"cannot read {path}: {error.strerror}") from error
    except UnicodeDecodeError:
        raise BadInputError(
            f"{path} is not UTF-8 or UTF-16; benchmark results are the output of `bkctl bench ... -o json`"
        ) from None
    rows = []
    for document in _documents(path, text):
        items = document.get("items", [document]) if isinstance(document, dict) else [document]
        for row in items if isinstance(items, list) else [items]:
            if not isinstance(row, dict) or not isinstance(row.get("benchmark"), str):
                raise BadInputError(
                    f"{path} contains something other than the output of `bkctl bench ... -o json`"
                )
            rows.append(row)
            if len(rows) > _RUNS_MAX:
                raise BadInputError(f"{path} has more than {_RUNS_MAX} results")
    if not rows:
        raise BadInputError(f"{path} has no results")
    return rows


def _documents(path: Path, text: str) -> Iterator[Any]:
    decoder, at = json.JSONDecoder(), 0
    while at < len(text):
        if text[at].isspace():
            at += 1
            continue
        try:
            document, at = decoder.raw_decode(text, at)
        except (ValueError, RecursionError) as error:
            line = text.count("\n", 0, getattr(error, "pos", at)) + 1
            raise BadInputError(f"{path}, line {line}: not JSON") from None
        yield from document if isinstance(document, list) else [document]  # `jq -s` makes an array


def _load(row: dict[str, Any]) -> str:
    """Describe the load of a run; the text is the same for the same load."""
    return " ".join(f"{key}={row[key]}" for key in _LOAD if row.get(key) is not None)


def _by_load(rows: Iterable[dict[str, Any]]) -> dict[str, list[dict[str, Any]]]:
    found: dict[str, list[dict[str, Any]]] = {}
    for row in rows:
        found.setdefault(_load(row), []).append(row)
    return found


def _pairs(
    a: Path, before: list[dict[str, Any]], b: Path, after: list[dict[str, Any]], *, force: bool
) -> list[tuple[str, list[dict[str, Any]], list[dict[str, Any]]]]:
    """Yield (load, runs of A, runs of B). Raises RefusedError for a load that only one side has."""
    left, right = _by_load(before), _by_load(after)
    single = [*left.keys() ^ right.keys()]
    if not single:
        return [(load, runs, right[load]) for load, runs in left.items()]
    if not force:
        load = min(single)
        where, other = (a, b) if load in left else (b, a)
        raise RefusedError(
            f"different loads: {other} has no run of `{load}`, as {where}; --force compares anyway"
        )
    if len(left) == len(right) == 1:
        [(load, runs)], [(other_load, other_runs)] = left.items(), right.items()
        return [(f"{load} / {other_load}", runs, other_runs)]
    note(f"skipped: {count_of(len(single), 'load')} that only one of {a} and {b} has")
    return [(load, runs, right[load]) for load, runs in left.items() if load in right]


def _note_machines(a: Path, before: list[dict[str, Any]], b: Path, after: list[dict[str, Any]]) -> None:
    def values_of(rows: list[dict[str, Any]], key: str) -> set[str]:
        return {str(row["machine"].get(key)) for row in rows if isinstance(row.get("machine"), dict)}

    differing = [key for key in _MACHINE if values_of(before, key) != values_of(after, key)]
    if differing:
        note(f"{a} and {b} come from different machines: {', '.join(differing)} differ")


def _compare_runs(left: list[dict[str, Any]], right: list[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    """Yield a row for each metric that both sides have."""
    for metrics, up, down in (
        (_RATES, _FASTER, _SLOWER),
        (_TIMES, _SLOWER, _FASTER),
        (_AMOUNTS, _MORE, _LESS),
    ):
        for metric in metrics:
            before, after = _values(left, metric), _values(right, metric)
            if not before or not after:
                continue
            judgement = _judge(before, after, up, down)
            yield {
                "metric": metric,
                "a": statistics.median(before),
                "b": statistics.median(after),
                "ratio": judgement.ratio,
                "noise_low": judgement.low,
                "noise_high": judgement.high,
                "verdict": judgement.verdict,
                "a_runs": len(before),
                "b_runs": len(after),
            }


def _values(rows: list[dict[str, Any]], metric: str) -> list[float]:
    values = [row.get(metric) for row in rows]
    numbers = [v for v in values if isinstance(v, int | float) and not isinstance(v, bool)]
    return [float(number) for number in numbers if 0 <= number < _FIGURE_MAX]


def _judge(before: list[float], after: list[float], up: str, down: str) -> _Comparison:
    """Compare values that are 0 or more. `up` is the verdict for an increase, `down` for a decrease."""
    median = statistics.median(before)
    ratio = statistics.median(after) / median if median else None
    low = min(after) / max(before) if max(before) else None
    high = max(after) / min(before) if min(before) else None
    if min(len(before), len(after)) < _RUNS_MIN:
        verdict = "too few runs"
    elif min(after) > max(before):
        verdict = up
    elif max(after) < min(before):
        verdict = down
    else:
        verdict = "within noise"
    rounded = (None if value is None else round(value, 4) for value in (ratio, low, high))
    return _Comparison(verdict, *rounded)
