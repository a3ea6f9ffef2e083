"""--query, --no-headers, --watch, and --count with --filter."""

import sys
from collections.abc import Coroutine
from typing import Any

import pytest

from bkctl.config.contexts import read_contexts
from bkctl.errors import MetadataUnreachableError
from tests.unit.cli.changing_fixtures import cluster
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.small_cluster import SmallCluster

pytestmark = pytest.mark.slow

__all__ = ["cluster"]  # fixtures


@pytest.fixture
def contexts(bkctl: Bkctl) -> None:
    for name in "ab":
        assert bkctl("context", "add", name, f"sqlite:///{name}.db").code == 0


@pytest.mark.usefixtures("contexts")
@pytest.mark.parametrize(
    ("options", "out"),
    [
        ("--query items[].name", '["a","b"]\n'),
        ("--query items[].name -o name", "a\nb\n"),
        ("--query items[].name -o jsonl --sort -name", '"b"\n"a"\n'),
        ("--query items[].name -o yaml", "- a\n- b\n"),
        ("--query length(items) --filter name=b", "1\n"),
        ("--query items[?current].name|[0] -o name", "a\n"),
        ("--query missing -o name", ""),
        ("--no-headers --columns name", "a\nb\n"),
        ("--no-headers --columns name -o csv", "a\nb\n"),
        ("--no-headers --filter name=c", ""),
    ],
)
def test_output(bkctl: Bkctl, options: str, out: str) -> None:
    result = bkctl("context", "list", *options.split())
    assert (result.code, result.out) == (0, out)


@pytest.mark.parametrize(
    "line",
    [
        "context list --query items[",
        "context list --query=",
        "context list --query abs(kind)",
        "context list --query kind -o csv",
        "events -f --query kind",
        "cluster status -w --query kind",
        pytest.param(f"context list --query {'(' * 5000}", id="nested"),
    ],
)
def test_an_unusable_query_is_rejected(bkctl: Bkctl, line: str) -> None:
    result = bkctl(*line.split())
    assert (result.code, result.out) == (2, "")
    assert "--query" in result.err.splitlines()[0]


@pytest.mark.usefixtures("contexts")
@pytest.mark.parametrize("on_terminal", [False, True])
def test_watch_repeats_and_survives_an_outage(
    bkctl: Bkctl, monkeypatch: pytest.MonkeyPatch, on_terminal: bool
) -> None:
    rounds = iter([None, MetadataUnreachableError("the store is down"), None, KeyboardInterrupt()])

    def read() -> object:
        if error := next(rounds):
            raise error
        return read_contexts()

    def skip_pause(pause: Coroutine[Any, Any, None]) -> None:
        pause.close()

    monkeypatch.setattr("bkctl.cli.commands.contexts.read_contexts", read)
    monkeypatch.setattr("bkctl.cli.watch.run", skip_pause)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: on_terminal)
    result = bkctl("context", "list", "-w", "--columns", "name", "--no-headers")
    assert result.code == 130
    if on_terminal:
        assert (result.out.count("\x1b[H"), result.out.count("a\x1b[K\nb\x1b[K\n")) == (3, 2)
        assert "the store is down" in result.out
    else:
        assert (result.out, result.err) == ("a\nb\n" * 2, "bkctl: the store is down\n")


def test_timeout_and_bad_input_end_a_watch(bkctl: Bkctl) -> None:
    assert bkctl("context", "list", "-w", "--refresh", "1h", "--timeout", "10ms").code == 124
    assert bkctl("context", "list", "-w", "--sort", "nothing").code == 2


def test_count_counts_the_matching_rows(cluster: SmallCluster) -> None:
    def names(*words: str) -> list[str]:
        result = cluster.run(*words, "-o", "name")
        assert result.code == 0, result
        return result.out.split()

    closed, every = names("ledger", "list", "--filter", "state=closed"), names("ledger", "list")
    assert 0 < len(closed) < len(every)
    assert names("ledger", "list", "--count", "--filter", "state=closed") == [str(len(closed))]
    assert names("ledger", "list", "--count", "--filter", "count>0") == [str(len(every))]
    assert names("ledger", "list", "--count", "--filter", "state=closed", "--filter", "count>99") == []
    assert names("autorecovery", "list", "--count", "--filter", "reason=placement") == ["0"]
