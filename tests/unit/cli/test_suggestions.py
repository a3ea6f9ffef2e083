"""A suggested command addresses the same cluster as the command that prints it."""

import io
import shlex
import sys

import click
import pytest

from bkctl.cli.app import root_command
from bkctl.cli.confirm import note
from bkctl.cli.options import GlobalOptions
from tests.unit.cli.terminal_output import Terminal


def noted(monkeypatch, text, stream=Terminal, **options):
    monkeypatch.setattr(sys, "stderr", stream())
    options.setdefault("given", frozenset({"--context", "--metadata-uri", "--conf", "--proxy-url"}))
    with click.Context(root_command(), obj=GlobalOptions(**options)):
        note(text)
    return sys.stderr.getvalue().rstrip()


@pytest.mark.parametrize(
    "expected",
    [
        "why: bkctl -C prod ledger diagnose 7",
        "see 'bkctl -C prod bookie list', or run bkctl -C prod health again",
        "bkctl -C prod undo list; bkctl cookie diff -c FILE",
        "bkctl log recover -u other s",
        "bkctl context use test",
        "bkctl cluster up -d",
        "'bkctl cluster nuke' deleted a whole cluster",
        "see 'bkctl ledger list --help'",
        "a bkctl bookie does that, and bkctl accepts it",
        "bkctl bookie, or /opt/bkctl health",
    ],
)
def test_only_commands_that_need_a_cluster_get_the_selection(monkeypatch, expected):
    assert noted(monkeypatch, expected.replace(" -C prod", ""), context="prod") == expected


def test_values_are_quoted_and_have_no_password(monkeypatch):
    options = {"metadata_uri": "zk+null://me:secret@a;b/l", "proxy_url": "socks5://me:secret@p:1"}
    assert noted(monkeypatch, "bkctl health", **options) == (
        "bkctl -u 'zk+null://(hidden)@a;b/l' --proxy-url 'socks5://(hidden)@p:1' health"
    )


def test_a_file_selects_the_cluster_but_never_a_bookie(monkeypatch):
    text = noted(monkeypatch, "bkctl health; bkctl bookie format", bookie_conf="b.conf")
    assert text == "bkctl -c b.conf health; bkctl bookie format"


def test_a_command_that_could_select_a_bookie_gets_the_uri_of_the_file(bkctl, uri, monkeypatch, tmp_path):
    (conf := tmp_path / "b.conf").write_text(f"metadataServiceUri={uri}\n")
    monkeypatch.setenv("COLUMNS", "500")
    with monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", terminal := Terminal())
        bkctl("-c", str(conf), "gc", "pause", "--deletions")
    assert f"bkctl -u {uri} gc resume --deletions" in terminal.getvalue()


@pytest.mark.parametrize("case", [{"stream": io.StringIO}, {"given": frozenset()}], ids=["pipe", "repl"])
def test_pipes_and_inherited_selections_keep_the_text(monkeypatch, case):
    assert noted(monkeypatch, "bkctl health", context="prod", **case) == "bkctl health"


def test_the_next_step_of_health_runs_as_printed(bkctl, uri, monkeypatch):
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    line, *_ = (each for each in bkctl("health", "-u", uri).err.splitlines() if each.startswith("next, for"))
    words = shlex.split(line.partition(": bkctl ")[2])
    assert words[:2] == ["-u", uri]
    assert bkctl(*words).code == 0


def test_the_advice_of_an_error_has_the_selection(bkctl, uri, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(sys, "stderr", terminal := Terminal())
        bkctl("undo", "apply", "last", "-u", uri)
    assert f"bkctl -u {uri} undo list" in terminal.getvalue()
