"""Every option has an effect or causes a warning, and a change asks before it acts on ambiguous input."""

import inspect
import io
import re
import sys

import click
import pytest

from bkctl.cli.ignored_options import rules_of
from bkctl.cli.option_checks import check_options, record_words
from bkctl.cli.option_warnings import name_of
from bkctl.cli.options import INHERITED, SHARED_OPTIONS, GlobalOptions
from bkctl.cli.traits import OUTPUT_OPTIONS, traits_of
from bkctl.types import MetadataState
from tests.unit.cli.declared_traits import NODES
from tests.unit.cli.results import items
from tests.unit.cli.terminal_output import four_bookies

pytestmark = pytest.mark.slow

__all__ = ["four_bookies"]  # fixtures

_COMMANDS = {" ".join(node.path): node.command for node in NODES if not isinstance(node.command, click.Group)}


@pytest.fixture
def warnings_of(capsys):
    """Return a function that checks a command with the named options, without running it."""

    def check(name, *given):
        command = _COMMANDS[name]
        own = {name_of(each): each.name for each in command.params if each.expose_value}
        context = click.Context(command, obj=GlobalOptions(given=frozenset(given).difference(own)))
        record_words(context, [])
        context.params = dict.fromkeys(own.values(), "value")
        for option in own.keys() & given:
            context.set_parameter_source(own[option], click.core.ParameterSource.COMMANDLINE)
        with context:
            check_options(name, context.params)
        return capsys.readouterr().err

    return check


def test_a_global_option_is_in_the_help_or_causes_a_warning(warnings_of):
    silent = set()
    for name, command in _COMMANDS.items():
        traits = traits_of(command)
        accepted = {spelling for each in command.params for spelling in each.opts}
        shown = {spelling for each in command.params if not each.hidden for spelling in each.opts}
        effective = {
            "--no-input",
            "--yes" if traits.changes else "--read-only",
            *(OUTPUT_OPTIONS if traits.rows else ()),
        }
        for option in accepted.intersection(map(name_of, SHARED_OPTIONS)) - shown - effective:
            if f"warning: {option} has no effect" not in warnings_of(name, option):
                silent.add(f"{name} {option}")
    assert silent == {
        "cluster up --context",
        "context add --read-only",  # it means --protect
        "repl --color",
        "repl --output",
        "repl --timeout",
        "repl --yes",
    }


def test_an_own_option_does_not_cause_the_warning_of_a_global_one(warnings_of):
    """Click gives a value to all options with the same parameter name, so both count as given."""
    shared = {each.name: name_of(each) for each in SHARED_OPTIONS}
    for name, command in _COMMANDS.items():
        for each in command.params:
            if each.expose_value and each.name in shared:
                assert "has no effect" not in warnings_of(name, name_of(each), shared[each.name]), name


def test_a_command_reads_each_of_its_own_options_or_warns(warnings_of):
    silent = set()
    for name, command in _COMMANDS.items():
        function = inspect.unwrap(command.callback)
        source = inspect.getsource(function)
        for each in command.params:
            is_own = each.expose_value and each.name in inspect.signature(function).parameters
            is_unread = is_own and len(re.findall(rf"(?<![\w-]){each.name}\b", source)) == 1
            if is_unread and "has no effect" not in warnings_of(name, name_of(each)):
                silent.add(f"{name} {name_of(each)}")
    # The first is the default, and the second selects the cluster like the global option.
    assert silent == {"ledger tail --follow", "gc accept-store --conf"}


@pytest.mark.parametrize("name", [name for name, command in _COMMANDS.items() if rules_of(command)])
def test_an_option_warns_only_in_the_combination_that_ignores_it(warnings_of, name):
    known = {name_of(each) for each in _COMMANDS[name].params if each.opts}
    for rule in rules_of(_COMMANDS[name]):
        assert rule.names - {"--query", "--no-headers"} <= known
        for option in rule.options:
            warning = f"warning: {option} has no effect"
            assert warning in warnings_of(name, option, *rule.beside[:1])
            if rule.beside or rule.without:
                assert warning not in warnings_of(name, option, *filter(None, [rule.without]))


def test_every_change_warns_that_row_options_do_not_limit_it(warnings_of):
    for name, command in _COMMANDS.items():
        traits = traits_of(command)
        if traits.changes and not name.startswith("shell "):
            for option in ("--filter", "--query"):
                assert f"warning: {option} only selects what is printed" in warnings_of(name, option), name


@pytest.mark.parametrize(
    ("line", "warning"),
    [
        ("--yes version", "--yes has no effect on 'version', which never asks for confirmation"),
        (f"--yes {INHERITED} version", ""),
        (
            f"--yes {INHERITED} version --timeout 1",
            "--timeout has no effect on 'version', which has no time limit",
        ),
        ("ledger list --read-only --no-input", ""),
        ("ledger list --refresh 5", "--refresh has no effect without --watch"),
        (
            "ledger list --state open --state closed",
            "--state is given 2 times, but only the last value counts",
        ),
        ("ledger list --older-than 6M -q", "the M in '6M' means minutes"),
        ("autorecovery delay --limit 1 -q", ""),
    ],
)
def test_a_warning_does_not_fail_the_command(bkctl, uri, monkeypatch, line, warning):
    monkeypatch.setenv("BKCTL_METADATA_URI", uri)
    result = bkctl(*line.split())
    assert (result.code, len(result.err.splitlines())) == (0, bool(warning))
    assert warning in result.err


def give(monkeypatch, text, *, is_terminal=False):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
    for stream in (sys.stdin, sys.stderr):
        monkeypatch.setattr(stream, "isatty", lambda: is_terminal)


@pytest.mark.parametrize(
    "words",
    [
        "1 234 --filter ledger_id=1",
        "1 234 --limit 1",
        "1 234 --query items[0]",
        "1 234 --timeout 6M",
        "1,234",
    ],
)
@pytest.mark.parametrize(("answer", "flag"), [("n", "-q"), ("y", "-q"), ("", "--yes"), ("", "--no-input")])
def test_a_change_on_a_terminal_asks_after_an_ambiguous_input(
    bkctl, four_bookies, monkeypatch, words, answer, flag
):
    four_bookies.ledger(1)
    four_bookies.ledger(234)
    give(monkeypatch, answer, is_terminal=True)
    result = bkctl("ledger", "delete", *words.split(), "--confirm", "2", flag)
    assert (result.err.count("warning: "), result.err.count("[y/N]")) == (1, len(answer))
    assert (result.code, len(items(bkctl("ledger", "list", "-o", "json")))) == (
        (4, 2) if answer == "n" else (0, 0)
    )


@pytest.mark.parametrize("text", ["1 3\n2 3\n", "1\t3\n2\t3\n", "1,3\n2,\n", "1          3\n", "1\t3\n"])
def test_a_piped_table_is_not_a_list_of_targets(bkctl, four_bookies, monkeypatch, text):
    for ledger_id in (1, 2, 3):
        four_bookies.ledger(ledger_id, state=MetadataState.OPEN)
    for line, code in ("ledger recover - --yes", 2), ("rack set /r - --yes", 2), ("ledger show -", 0):
        give(monkeypatch, text)
        result = bkctl(*line.split())
        assert (result.code, "looks like a table" in result.err) == (code, True)
    assert len(items(bkctl("ledger", "list", "--state", "open", "-o", "json"))) == 3


@pytest.mark.parametrize("text", ["1 2 3\n", "1 2\n3\n", "1,\n2,\n3,\n", "  1  # a b\n2  # c d\n3  # e f\n"])
def test_other_layouts_remain_lists(bkctl, four_bookies, monkeypatch, text):
    for ledger_id in (1, 2, 3):
        four_bookies.ledger(ledger_id)
    give(monkeypatch, text)
    assert bkctl("ledger", "delete", "-", "--confirm", "3").code == 0


def test_a_change_with_piped_ids_asks_on_the_terminal(bkctl, four_bookies, monkeypatch, tmp_path):
    four_bookies.ledger(1)
    give(monkeypatch, "1")
    (tmp_path / "tty").write_text("n")
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    monkeypatch.setattr("os.ctermid", lambda: tmp_path / "tty")
    result = bkctl("ledger", "delete", "-", "--filter", "ledger_id=2", "--confirm", "1")
    assert (result.code, "[y/N]" in result.err) == (4, True)


def test_all_bookies_means_all_beside_a_configuration(bkctl, uri, four_bookies, tmp_path):
    conf = tmp_path / "a.conf"
    conf.write_text(f"bookieId=a\nmetadataServiceUri={uri}\n")
    assert bkctl("gc", "pause", "--all", "-c", str(conf), "-o", "name").out.split() == list("abcd")
