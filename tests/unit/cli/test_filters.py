"""--filter on the columns of all commands, and the selections of `ledger list`.

The fixture `bkctl` also checks every column with the values that any test makes a command print.
"""

import ast
import importlib
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest

from bkctl import cli
from bkctl.cli.render import Column
from bkctl.filters.values import ValueType
from bkctl.formats import service_uri
from bkctl.operations.ledgers import scan
from bkctl.runtime.timestamps import now_ms
from tests.support.filter_check import check_column
from tests.unit.cli.metadata_fixtures import in_store

pytestmark = pytest.mark.slow

DAY_MS = 86_400_000
TIME = "2026-03-10T11:30:15.250Z"
SAMPLES = {
    ValueType.TEXT: ["b1:3181"],
    ValueType.NUMBER: [0, 1_234_567],
    ValueType.SIZE: [0, 1540, 77 << 30],
    ValueType.RATIO: [0.0, 0.8147],
    ValueType.SECONDS: [0.25, 93_784],
    ValueType.MILLISECONDS: [0.4217, 12_000],
    ValueType.TIME: [TIME],
    None: ["text", 12, True, TIME, ["a", "b"], {"key": "value"}],
}


def columns_of_all_commands():
    """Return the columns that modules define as constants, and those that functions name literally."""
    root = Path(cli.__file__).parent
    for path in sorted(root.rglob("*.py")):
        if "Column" not in (source := path.read_text()):
            continue
        module = importlib.import_module(".".join(path.relative_to(root.parents[1]).with_suffix("").parts))
        for constant in vars(module).values():
            yield from (
                c for c in (constant if isinstance(constant, list | tuple) else ()) if type(c) is Column
            )
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Call) and getattr(node.func, "id", "") == "Column":
                try:
                    yield eval(ast.unparse(node), vars(module))
                except NameError:  # it depends on a local variable, as the members of the constants above do
                    continue


@pytest.mark.system
def test_every_column_accepts_its_displayed_values_and_rejects_nonsense():
    checked = 0
    for column in columns_of_all_commands():
        is_custom = column.text is not None and column.value_type is None
        for value in [None, *([] if is_custom else column.words or SAMPLES[column.value_type])]:
            check_column(column, {column.key: value})
        checked += 1
    assert checked > 1000


class Cluster:
    """A cluster with three registered bookies, which is enough to create ledgers."""

    def __init__(self, bkctl, uri):
        self.uri = uri
        self._bkctl = bkctl
        in_store(uri, self._register)

    async def _register(self, store):
        for number in (1, 2, 3):
            await store.tree.create(f"{store.root}/available/host-{number}:3181")

    def run(self, *words):
        return self._bkctl(*words, "-u", self.uri)


@pytest.fixture
def cluster(bkctl, uri):
    return Cluster(bkctl, uri)


def listed(cluster, *options):
    result = cluster.run("ledger", "list", *options, "-o", "name")
    assert result.code == 0, result
    return result.out.split()


def create(cluster, *options):
    return cluster.run("ledger", "create", *options, "-o", "name").out.strip()


def age_in_store(cluster, ledger_id, days):
    with closing(sqlite3.connect(service_uri.parse(cluster.uri).path)) as store, store:
        changed = store.execute(
            "UPDATE node SET ctime_ms = ctime_ms - ? WHERE path LIKE ?",
            (days * DAY_MS, f"%/L{int(ledger_id):04}"),
        )
        assert changed.rowcount == 1


def test_a_time_filter_selects_no_young_ledger_as_old(cluster):
    young = create(cluster)
    assert young not in listed(cluster, "--filter", "ctime<2020-01-01") + listed(
        cluster, "--filter", "age>30d"
    )
    assert young in listed(cluster, "--filter", "created>2020-01-01", "--filter", "age<1d")
    result = cluster.run("ledger", "list", "--filter", "ctime<yesterday", "-o", "name")
    assert (result.code, result.out) == (2, "")


@pytest.mark.fault("F74")
def test_older_than_needs_the_clocks_of_this_machine_and_of_the_store(cluster, monkeypatch):
    young, old = create(cluster, "--meta", "test=age"), create(cluster, "--meta", "test=age")
    options = "--meta", "test=age", "--older-than", "30d"
    assert listed(cluster, *options) == []
    monkeypatch.setattr(scan, "now_ms", lambda: now_ms() + 40 * DAY_MS)
    assert listed(cluster, *options) == []
    age_in_store(cluster, old, 40)
    assert listed(cluster, *options) == listed(cluster, *options, "--filter", f"ledger!={young}") == [old]
    assert cluster.run("ledger", "list", *options, "--count").out == "1\n"
    assert cluster.run("ledger", "list", "--older-than", "30").code == 2


def test_meta_selects_exact_values(cluster):
    audit = create(cluster, "--meta", "app=audit", "--meta", "zone=a")
    create(cluster, "--meta", "app=audit-keep", "--meta", "zone=a")
    assert listed(cluster, "--meta", "app=audit") == listed(
        cluster, "--meta", "zone=a", "--meta", "app=audit"
    )
    assert listed(cluster, "--meta", "app=audit") == [audit]
    assert listed(cluster, "--meta", "app=audit", "--meta", "zone=b") == []
    assert cluster.run("ledger", "list", "--meta", "app=audit", "--meta", "app=other").code == 2


@pytest.mark.parametrize("group", ["ledger", "autorecovery"])
@pytest.mark.parametrize("options", [(), ("--filter", "ledger>0")])
def test_count_prints_a_bare_number(bkctl, uri, group, options):
    assert bkctl(group, "list", "--count", *options, "-u", uri).out == "0\n"


def test_only_a_terminal_gets_plain_titles_and_no_empty_columns(cluster, monkeypatch):
    options = "ledger", "list", "--filter", f"ledger={create(cluster)}"
    released = cluster.run(*options).out
    assert released.startswith("LEDGER ID  STATE  ENSEMBLE SIZE  WRITE QUORUM SIZE")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("NO_COLOR", "1")
    monkeypatch.setenv("COLUMNS", "200")
    titles, row = cluster.run(*options).out.splitlines()
    assert titles.split() == ["LEDGER", "STATE", "E", "Qw", "Qa", "LAST", "ENTRY", "SIZE", "CREATED"]
    assert row.split().count("?") == 2  # the end of an open ledger is unknown, not empty
    assert cluster.run(*options, "-o", "table").out == released
    nothing = cluster.run("ledger", "list", "--meta", "no=ledger")
    assert (nothing.out, nothing.err) == ("", "no ledgers\n")
