"""Names that users choose reach a terminal escaped, and survive being pasted from a suggested command."""

import asyncio
import enum
import io
import json
import logging
import os
import re
import shutil
import subprocess
import sys

import click
import pytest
import yaml

from bkctl.cli.options import GlobalOptions, Output
from bkctl.cli.progress import progress
from bkctl.cli.render import Column, RowWriter, colored
from bkctl.cli.row_batch import RowBatch
from bkctl.cli.stdin_lists import parse_list
from bkctl.errors import BadInputError
from bkctl.formats import bookie_id
from bkctl.metadata.store import MetadataStore
from bkctl.runtime import log_format
from bkctl.runtime.advice import Command, quote, readdress
from tests.support.format_check import check_format
from tests.unit.cli.terminal_output import terminal

pytestmark = pytest.mark.slow

__all__ = ["terminal"]  # fixtures

REVERSED = "a\u202eb[red]"
ESCAPED = "a\\u202eb[red]"


@pytest.mark.parametrize(
    "line",
    [
        "log subscribers NAME", "log show NAME", "log list", "log lag", "log lag NAME", "log read NAME",
        "log verify NAME", "log recover NAME", "log create NAME", "log delete NAME", "log show xNAME",
        "log delete NAME --dry-run", "log truncate NAME --older-than 1d", "log list --namespace /NAME",
        "log subscribers NAME --set NAME=1,0,0", "log subscribers NAME --forget NAME", "log bind /NAME",
        "metadata tree /", "metadata get /NAME", "rack set /NAME b1:3181 --yes", "undo list", "context list",
        "context show NAME", "context use NAME", "context rm NAME", "doctor conf -c NAME", "explain NAME",
        "bookie config lint -c NAME", "ledger list --filter NAME", "NAME",
    ],
)  # fmt: skip
def test_a_name_reaches_a_terminal_escaped(bkctl, terminal, uri, monkeypatch, tmp_path, line):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BKCTL_METADATA_URI", uri)
    monkeypatch.setattr(sys, "stdin", io.StringIO("n\n"))
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    (tmp_path / REVERSED).write_text(f"{REVERSED}=1\njournalDirectories={REVERSED}\n")
    assert bkctl("log", "bind").code == bkctl("log", "create", REVERSED).code == 0
    bkctl("context", "add", REVERSED, uri)
    result = terminal(*line.replace("NAME", REVERSED).split())
    assert "\u202e" not in result.out + result.err


@pytest.mark.system
@pytest.mark.parametrize(
    "name", ["a$(touch ran)", "a;touch ran", "`touch ran`'\"\\", "a  b", "a\nb'\\", REVERSED, "\udcff1", "~"]
)
def test_a_pasted_name_is_the_same_and_runs_nothing(name, tmp_path):
    shown = log_format.message_line(io.StringIO(), logging.ERROR, " ".join(quote(name).split()))
    shell = [shutil.which("bash"), "-c", f"printf %s {shown}"]
    assert subprocess.run(shell, cwd=tmp_path, capture_output=True, check=True).stdout == os.fsencode(name)
    assert not (tmp_path / "ran").exists()


def test_the_advice_to_confirm_quotes_the_name(bkctl, uri):
    name = "orders$(touch${IFS}ran)"
    assert bkctl("log", "bind", "-u", uri).code == bkctl("log", "create", name, "-u", uri).code == 0
    assert f"--confirm '{name}'" in bkctl("log", "delete", name, "-u", uri).err


@pytest.mark.parametrize("name", ["a b", "a\tb"])
def test_a_received_command_keeps_its_quoted_argument(name):
    text = f"see '{Command('log show', name)}'"
    assert readdress(text) == text


def test_only_the_status_symbol_of_a_line_keeps_its_colour():
    symbol = colored("✗", "red")
    shown = log_format.fit_terminal(f"{symbol} {symbol} {REVERSED}\n", io.StringIO())
    assert shown == f"{symbol} \\x1b[31m✗\\x1b[0m {ESCAPED}\n"


def test_a_logged_traceback_is_escaped(monkeypatch):
    stream, root = io.StringIO(), logging.getLogger()
    monkeypatch.setattr(root, "handlers", [])
    log_format.log_to(stream, root.level, "%(message)s")
    root.critical("failed", exc_info=ValueError(REVERSED))
    assert stream.getvalue() == f"failed\nValueError: {ESCAPED}\n"


def test_a_progress_bar_shows_markup_as_text(monkeypatch):
    stream = io.StringIO()
    monkeypatch.setattr(stream, "isatty", lambda: True)
    monkeypatch.setattr(sys, "stderr", stream)
    monkeypatch.setenv("TERM", "xterm")
    with click.Context(click.Command("test"), obj=GlobalOptions()), progress(REVERSED, 1) as update:
        update(1, "[/x]")
    assert re.search(f"{re.escape(ESCAPED)}.*{re.escape('[/x]')}", stream.getvalue())


def printed(form, keys, rows, **options):
    stream = io.StringIO()
    writer = RowWriter("List", [*map(Column, keys)], GlobalOptions(output=form, **options), stream=stream)
    writer.write(rows)
    writer.end()
    return stream.getvalue()


@pytest.mark.parametrize("form", Output)
def test_every_format_prints_the_value_of_an_enum(form):
    state = enum.StrEnum("State", ["created"]).created
    text = printed(form, ["state", "all"], [{"state": state, "all": (state,)}])
    check_format(form, text, "List")
    assert "created" in text


@pytest.mark.parametrize("query", [None, "items[].text"])
def test_a_name_is_one_line_and_differs_from_all_others(query):
    plain = ["a", "a b", "a\\nb", "<a>", "a\u00a0b"]
    escaped = [f"a{each}b" for each in "\n\r\t\0\v\f\x1c\x85\u2028\u2029"] + ["\ufeffa", '<"a\\nb">', "a\n"]
    for rows in [{"text": each} for each in plain + escaped], RowBatch({"text": plain + escaped}):
        lines = printed(Output.NAME, ["text"], rows, query=query).splitlines()
        assert lines[: len(plain)] == plain
        assert [json.loads(line[1:-1]) for line in lines[len(plain) :]] == escaped


@pytest.mark.parametrize("query", [(), ("--query", "items[].stream")])
@pytest.mark.parametrize("name", ["a\u2028b", "a b", "a # b", "a ", "\ufeffa"])
def test_a_stream_of_another_client_is_not_read_back_as_others(bkctl, uri, monkeypatch, name, query):
    async def create():
        store = await MetadataStore.open(uri)
        await store.tree.create(f"/logs/{name}/<default>/ledgers", parents=True)
        await store.close()

    monkeypatch.setenv("BKCTL_METADATA_URI", uri)
    others = ["a", "a\\nb", "b"]
    assert bkctl("log", "bind").code == bkctl("log", "create", *others).code == 0
    asyncio.run(create())
    lines = bkctl("log", "list", "--names", "-o", "name", *query).out.splitlines(keepends=True)
    (line,) = set(lines) - {f"{each}\n" for each in others}
    assert (len(lines), json.loads(line[1:-2])) == (4, name)
    monkeypatch.setattr(sys, "stdin", io.StringIO(line))
    refused = bkctl("log", "lag", "-")
    assert (refused.code, "not a valid stream name" in refused.err) == (2, True)


@pytest.mark.parametrize("name", ["a,", "a,b", "'a'", "a #b", "a b"])
def test_an_invalid_bookie_id_is_not_read_back_as_another(name):
    (word,) = parse_list(printed(Output.NAME, ["bookie_id"], [{"bookie_id": name}]), "stdin", str)
    with pytest.raises(BadInputError):
        bookie_id.parse(word)


def test_yaml_escapes_an_undecodable_file_name():
    text = printed(Output.YAML, ["path"], [{"path": os.fsdecode(b"a\xff")}])
    assert yaml.safe_load(text)["items"] == [{"path": "a\\udcff"}]
