"""Every option has an effect or is reported, and input that only appears to select something is rejected."""

import inspect
import io
import re
import sys
from collections import defaultdict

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
    """Return a function that checks a command with the named options, and returns what is reported."""

    def check(name, *given):
        command = _COMMANDS[name]
        own = {name_of(each): each.name for each in command.params if each.expose_value}
        context = click.Context(command, obj=GlobalOptions(given=frozenset(given).difference(own)))
        record_words(context, [])
        context.params = dict.fromkeys(own.values(), "value")
        for option in own.keys() & given:
            context.set_parameter_source(own[option], click.core.ParameterSource.COMMANDLINE)
        try:
            with context:
                check_options(name, context.params)
        except click.UsageError as error:
            return f"{capsys.readouterr().err}rejected: {error}"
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
            if not re.search(f"{option} (has no effect|would select)", warnings_of(name, option)):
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
            warning = f"{option} has no effect"
            assert re.search(f"{warning}|would select only", warnings_of(name, option, *rule.beside[:1]))
            if rule.beside or rule.without:
                assert warning not in warnings_of(name, option, *filter(None, [rule.without]))


def test_every_change_rejects_the_options_that_select_rows(warnings_of):
    for name, command in _COMMANDS.items():
        own = {name_of(each) for each in command.params if each.expose_value}
        traits = traits_of(command)  # the fixture sets every flag, which turns some changes into queries
        changes = traits.changes and traits.changes_if(defaultdict(lambda: "value"))
        for option in {"--filter", "--limit"} - own if changes else ():
            assert re.search(f"rejected: .*{option} ", warnings_of(name, option)), name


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
        ("autorecovery delay --limit 1 -q", ""),
    ],
)
def test_a_warning_does_not_fail_the_command(bkctl, uri, monkeypatch, line, warning):
    monkeypatch.setenv("BKCTL_METADATA_URI", uri)
    result = bkctl(*line.split())
    assert (result.code, len(result.err.splitlines())) == (0, bool(warning))
    assert warning in result.err


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("ledger delete 1 234 --confirm 2 --filter ledger_id=1", "--filter would select only"),
        ("ledger delete 1 234 --confirm 2 --limit 1 --dry-run", "--limit would select only"),
        ("ledger delete 1 234 --confirm 2 --query items[0]", "--query would select only"),
        ("ledger delete 1 234 --confirm 2 --query items[:1]", "--query would select only"),
        ("ledger delete 1 --confirm 1 --query items[?error]", "--query would select only"),
        ("ledger delete 1 --confirm 1 --query items[].state --columns ledger", "null for state"),
        ("ledger delete 1,234 --confirm 2", "1234 for one ledger, or add a final comma for several: 1,234,"),
        ("ledger delete 1 --confirm 2 --confirm 1", "--confirm is given 2 times"),
        ("shell deleteledger -l 1 -l 234 -f", "--ledgerid is given 2 times"),
        ("bookie readonly on --all --filter bookie=a", "--filter would select only"),
        ("gc pause a --all", "--all has no effect with BOOKIE"),
        ("ledger show 1,234", "looks like one number"),
        ("ledger list --state open --state closed", "--state is given 2 times"),
        ("ledger list --older-than 6M", "write 6m for minutes"),
        ("ledger tail 1 -n 1 --from 0", "-n has no effect with --from"),
        ("health --codes --mute GC_PAUSED", "--mute has no effect with --codes"),
        ("bookies init", "is ambiguous"),
    ],
)
def test_misleading_input_is_rejected_before_anything_happens(bkctl, four_bookies, line, reason):
    four_bookies.ledger(1)
    four_bookies.ledger(234)
    result = bkctl(*line.split(), "--yes", "-q")
    assert (result.code, result.out, reason in result.err) == (2, "", True), result
    assert len(items(bkctl("ledger", "list", "-o", "json"))) == 2


def test_a_filter_is_rejected_if_a_shell_command_changes_the_cluster(bkctl, uri):
    result = bkctl("-u", uri, "shell", "recover", "b1:3181", "-f", "--filter", "ledger_id=1")
    assert (result.code, "--filter would select only" in result.err) == (2, True)


@pytest.mark.parametrize(
    ("words", "out"),
    [
        ("1 --confirm 1 --query items[0].ledger_id", "1\n"),
        ("1 234 --confirm 2 --query items[].ledger_id", "1\n234\n"),
        ("1,234, --confirm 2 --sort -ledger", "234\n1\n"),
    ],
)
def test_a_change_accepts_the_options_that_hide_no_target(bkctl, four_bookies, words, out):
    four_bookies.ledger(1)
    four_bookies.ledger(234)
    result = bkctl("ledger", "delete", *words.split(), "-o", "name")
    assert (result.code, result.out, "warning" in result.err) == (0, out, False)


def test_a_writer_rejects_other_properties_than_those_of_its_ledger(bkctl, four_bookies, monkeypatch):
    ledger = bkctl("ledger", "create", "-E", "1", "-o", "name").out.strip()
    give(monkeypatch, "")
    result = bkctl("ledger", "write", ledger, "-", "-E", "3")
    assert (result.code, "which was created with 1" in result.err) == (2, True)
    assert bkctl("ledger", "write", ledger, "-", "-E", "1", "--dry-run").code == 0  # it is still unclaimed


def give(monkeypatch, text):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(text.encode())))


@pytest.mark.parametrize("text", ["1 3\n2 3\n", "1,3\n2,\n", "1\t3\n2\t\n"])
def test_a_piped_table_is_not_a_list_of_targets(bkctl, four_bookies, monkeypatch, tmp_path, text):
    for ledger_id in (1, 2, 3):
        four_bookies.ledger(ledger_id, state=MetadataState.OPEN)
    (file := tmp_path / "list").write_text(text)
    for line in (
        "ledger recover - --yes", "rack set /r - --yes", "ledger show -", f"ledger verify @{file}",
        f"bookie decommission a --yes --accept-loss {file}",
    ):  # fmt: skip
        give(monkeypatch, text)
        result = bkctl(*line.split())
        assert (result.code, result.out, "one on each line" in result.err) == (2, "", True), line
    assert len(items(bkctl("ledger", "list", "--state", "open", "-o", "json"))) == 3


def test_all_bookies_means_all_beside_a_configuration(bkctl, uri, four_bookies, tmp_path):
    conf = tmp_path / "a.conf"
    conf.write_text(f"bookieId=a\nmetadataServiceUri={uri}\n")
    assert bkctl("gc", "pause", "--all", "-c", str(conf), "-o", "name").out.split() == list("abcd")
