"""For every list, all output formats give the rows that a plain reference computes from the full JSON."""

import csv
import io
import json
import random
import re
from dataclasses import dataclass, replace

import jmespath
import pytest
import yaml

from bkctl.cli.commands.pulsar import orphans
from tests.commands import LISTS
from tests.support.module_time import step_clock
from tests.support.sweeps import sweep
from tests.unit.cli.declared_traits import TRAITS
from tests.unit.cli.listed_cluster import listed

pytestmark = pytest.mark.slow

__all__ = ["listed"]  # fixtures

FORMATS = ("name", "jsonl", "json", "yaml", "csv", "table", "wide")


def command_of(line):
    return max((name for name in TRAITS if f"{line} ".startswith(f"{name} ")), key=len)


def without_sort(line):
    return re.sub(r" --sort \S+", "", line)


@dataclass(frozen=True)
class Choice:
    """A combination of row options. `condition` is a column, an operator and a value."""

    condition: tuple = ()
    sort: str = ""
    limit: int | None = None
    columns: tuple = ()
    query: str = ""

    def words(self):
        values = {
            "--filter": "".join(map(str, self.condition)),
            "--sort": self.sort,
            "--limit": self.limit,
            "--columns": ",".join(self.columns),
            "--query": self.query,
        }
        return [f"{option}={value}" for option, value in values.items() if value]

    def reference(self, rows):
        if self.condition:
            rows = [row for row in rows if holds(row, *self.condition)]
        if self.sort:
            key = self.sort.removeprefix("-")
            known = [row for row in rows if not is_missing(row.get(key))]
            known.sort(key=lambda row: padded(row[key]), reverse=self.sort.startswith("-"))
            rows = known + [row for row in rows if is_missing(row.get(key))]
        rows = rows[: self.limit]
        return picked(rows, self.columns) if self.columns else rows


def is_missing(value):
    return value in (None, "")


def padded(value):
    """Return a value in a form that sorts naturally. A number precedes any other character."""
    return (
        re.sub(r"\d+", lambda digits: "\0" + digits[0].zfill(30), value) if isinstance(value, str) else value
    )


def holds(row, key, symbol, wanted):
    value = "-" if is_missing(row.get(key)) else row[key]
    if symbol in ("==", "!=="):
        return (value == wanted) == (symbol == "==")
    return value != "-" and (value < wanted if symbol == "<" else value >= wanted)


def picked(rows, keys):
    return [{key: row.get(key) for key in keys} for row in rows]


def random_choice(chance, rows, keys):
    """Return a choice of all five options."""
    sample, key, queried = chance.choice(rows or [{}]), chance.choice(keys), chance.choice(keys[1:] or keys)
    value = "-" if is_missing(sample.get(key)) else sample[key]
    return Choice(
        (key, chance.choice(["<", ">="] if isinstance(value, int) else ["==", "!=="]), value),
        chance.choice(["", "-"]) + chance.choice(keys),
        chance.randint(1, max(len(rows) - 1, 1)),
        tuple(chance.sample(keys, chance.randint(1, len(keys)))),
        f"items[?{queried}!=`{json.dumps(sample.get(queried))}`].{keys[0]}",
    )


class Listing:
    """Compares the output of a line with the reference."""

    def __init__(self, cluster, line):
        self._cluster, self._line, self._keys = cluster, line, LISTS[line].columns.split()
        full = self._run("-o", "json")
        assert full.out, full
        self._code, self._rows = full.code, json.loads(full.out)["items"]
        assert self._rows or LISTS[line].empty
        self._first_key = re.match(r"\w+", self._run("-o", "csv").out)[0]

    def _run(self, *words):
        (self._cluster.work / "exported.tar").unlink(missing_ok=True)
        is_sorted = any(word.startswith("--sort") for word in words)
        return self._cluster.run(without_sort(self._line) if is_sorted else self._line, *words)

    def choose(self, chance, options):
        every = random_choice(chance, self._rows, self._keys)
        choice = Choice(**{name: getattr(every, name) for name in options})
        if TRAITS[command_of(self._line)].endless:  # it has no --query
            choice = replace(choice, query="", limit=every.limit if choice.query else choice.limit)
        if "--sort" in self._line and choice.sort:  # its own order varies, so there must be no ties
            choice = replace(choice, sort=f"-{self._keys[0]}")
        if self._first_key not in self._keys:
            choice = replace(choice, columns=every.columns)
        if choice.query and choice.columns:  # a query may use only the printed columns
            choice = replace(choice, columns=tuple(dict.fromkeys([*choice.columns, *self._keys])))
        return choice

    def check(self, choice, form):
        result = self._run(*choice.words(), "-o", form)
        context = self._line, choice.words(), form, result
        assert result.code == self._code, context
        rows, lines = choice.reference(self._rows), result.out.splitlines()
        keys, first_key = choice.columns or self._keys, (*choice.columns, self._first_key)[0]
        if choice.query:
            expected = jmespath.search(choice.query, {"items": rows})
            if form == "name":
                expected = list(map(str, expected))
            found = lines if form == "name" else parsed(result.out, form)
        elif form == "name":
            found = ["" if line == "None" else line for line in lines]
            expected = [text_of(row.get(first_key)) for row in rows]
        elif form == "csv":
            found = picked(csv.DictReader(io.StringIO(result.out)), keys)
            expected = [{key: text_of(row.get(key)) for key in keys} for row in rows]
        elif form in ("table", "wide"):
            found = [first_cell(line) for line in lines[1:]]
            expected = self._cells(first_key, rows)
        else:
            document = parsed(result.out, form)
            items = document if form == "jsonl" else document["items"]
            found, expected = items if choice.columns else picked(items, keys), picked(rows, keys)
        assert found == expected, context

    def _cells(self, key, rows):
        """Return the rows' values as the unfiltered table displays them."""
        lines = self._run("-o", "table", "--no-headers", "--columns", key).out.splitlines()
        cells = {row.get(key): first_cell(line) for row, line in zip(self._rows, lines, strict=True)}
        return [cells[row.get(key)] for row in rows]


def parsed(text, form):
    if form == "jsonl":
        return [json.loads(line) for line in text.splitlines()]
    return json.loads(text) if form == "json" else yaml.safe_load(text)


def text_of(value):
    return "" if value is None else str(value)


def first_cell(line):
    return line.split("  ")[0]


@pytest.fixture(autouse=True)
def _no_wait_for_brokers(monkeypatch):
    step_clock(monkeypatch, orphans, 3600)


def check_combinations(cluster, line, seed):
    listing, chance = Listing(cluster, line), random.Random(f"{line} {seed}")
    options = ["condition", "sort", "limit", "columns"]
    for option in (*options, "query"):  # shortcuts are most likely with -o name and a single option
        listing.check(listing.choose(chance, [option]), "name")
    for form in FORMATS[1:]:
        usable = [*options, "query"] if form in ("json", "jsonl", "yaml") else options
        listing.check(listing.choose(chance, chance.sample(usable, chance.randint(1, len(usable)))), form)


@sweep("line", LISTS, every=12)
def test_all_formats_select_the_same_rows(listed, line):
    check_combinations(listed, line, 0)


@sweep("seed", range(1, 7), every=3)
@pytest.mark.parametrize("line", ["ledger list", "log list", "ledger read 101"])
def test_shortcuts_select_the_same_rows(listed, line, seed):
    check_combinations(listed, line, seed)


@sweep("line", LISTS, every=12)
def test_no_list_ignores_an_unknown_column(listed, line):
    (listed.work / "exported.tar").unlink(missing_ok=True)
    result = listed.run(without_sort(line), "--sort", "nonsense")
    assert (result.code, "no column 'nonsense'" in result.err) == (2, True), result


@pytest.mark.parametrize(
    ("line", "out"),
    [
        ("ledger list --sort -length --limit 1 -o name", "102\n"),
        ("ledger list --sort -length,-ledger --limit 2 -o name", "103\n102\n"),
        ("ledger list --query \"items[?state!='CLOSED'].ledger_id\" -o name", "99\n104\n"),
        ("ledger list --match '! state=closed' --count", "2\n"),
        ("ledger list --filter size=? -o name", "99\n104\n"),
        ("ledger read 101 --raw --filter payload~keep", "keep 10\nkeep 9\n"),
        ("ledger read 101 --raw --filter entry>2", "keep 9\nlast without newline"),
        ("ledger read 101 --raw --sort -entry --limit 2", "last without newline\nkeep 9\n"),
        ("ledger read 101 --raw --unconfirmed --filter confirmed=no", ""),
        ("ledger tail 101 --raw --filter payload~keep --limit 1", "keep 10\n"),
        ("ledger tail 101 --sort -entry --limit 1 --columns entry -o table", "ENTRY ID\n4\n"),
        ("log read orders --raw --filter payload~keep --sort payload", "keep 9\nkeep 10\n"),
        ("log tail orders --raw --filter length<5", "drop\n"),
    ],
)
def test_a_selection(listed, line, out):
    assert listed.done(line) == out


@pytest.mark.parametrize(
    "line",
    [
        "ledger read 101 --raw --filter nonsense=1",
        "ledger list --match ''",
        "ledger list --columns ledger --query items[?state]",
        "ledger list --filter age>6M",
        "ledger list --filter age>30",
        "ledger list --filter created>30d",
        "ledger list --match created>30d",
        "ledger list --filter ledger!=101,102",
        "ledger list --count --limit 1",
        "ledger read 101 --raw --query items[:1]",
        "metadata get 101 --raw --filter kind=x",
        "ledger list --match 'bookie=b2 bookie=b10'",
        "ledger list --query 'items[:0].nonsense(@)'",
        "ledger list --query 'items[:0].length(@, @)'",
    ],
)
def test_an_invalid_selection_prints_nothing(listed, line):
    result = listed.run(line)
    assert (result.code, result.out) == (2, "")


@pytest.mark.parametrize(
    ("line", "option"),
    [
        ("ledger read 101 --raw", "--output json"),
        ("log read orders --raw", "--query kind"),
        ("ledger read 101", "--no-headers"),
        ("cookie show b2 --raw", "--columns bookie_id"),
        ("autorecovery list --count --filter ledger>0", "--sort ledger"),
        ("ledger list -o name", "--columns ledger,state"),
    ],
)
def test_an_option_without_an_effect_warns(listed, line, option):
    plain, result = listed.run(line), listed.run(f"{line} {option}")
    assert (result.code, result.out, plain.err) == (0, plain.out, "")
    assert result.err.startswith(f"warning: {option.split()[0]} has no effect")


def test_a_report_sorts_all_ledgers_before_it_limits_them(listed):
    assert (
        listed.run("bookie ok-to-stop b2 b10 --sort -ledger --limit 1").out.splitlines()[-1].startswith("104")
    )


def test_a_query_that_fails_after_a_change_is_no_usage_error(listed):
    result = listed.run("ledger create --id 777 --query abs(kind)")
    listed.done("ledger recover 777 --yes")
    listed.done("ledger delete 777 --confirm 1")
    assert (result.code, result.out, '"ledger_id": 777' in result.err) == (1, "", True)


@pytest.mark.parametrize(
    ("stream", "options", "left"),
    [
        ("orders", "--query items[].payload", 0),
        ("orders", "--query @", 0),
        ("orders", "--query reverse(items)[].[dlsn,payload] --sort length", 0),
        ("orders", "--query items[0].payload --limit 1", 2),
        ("orders", "--raw --sort payload", 0),
        ("orders", "--query items[0].payload", None),
        ("orders", "--query items[0].[dlsn,txid,payload]", None),
        ("orders", "--query items[?length>`4`] --sort length", None),
        ("orders", "--query length(items)", None),
        ("orders", "--query kind", None),
        ("orders", "--raw --filter payload~keep", None),
        ("mixed", "--query items[].payload", None),  # the binary record has no such field
    ],
)
def test_a_subscriber_commits_only_what_it_prints(listed, stream, options, left):
    """`left` is the number of unread records afterwards, or None if the command must refuse."""
    read = f"log read {stream} --subscriber s{options.encode().hex()}"
    result = listed.run(f"{read} {options}")
    unread = listed.done(f"{read} --no-commit")
    if left is None:
        assert (result.code, result.out, unread) == (2, "", listed.done(f"log read {stream}"))
        assert "--no-commit" in result.err
    else:
        assert (result.code, len(unread.splitlines())) == (0, left)
