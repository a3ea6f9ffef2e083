"""An empty value, as from an unset variable, never selects a default."""

import copy
import dataclasses
import os
import pickle
import shlex

import click
import pytest

from bkctl.cli.option_warnings import name_of
from bkctl.cli.parameters import takes_value
from bkctl.cli.traits import traits_of
from bkctl.client import BlockingBookKeeper, ClientSettings
from bkctl.errors import BadInputError
from bkctl.operations import BlockingBookKeeperAdmin
from bkctl.streams import BlockingLogNamespace
from tests.commands import CHANGING_LINES
from tests.support.sweeps import sweep
from tests.unit.cli.changing_fixtures import cluster
from tests.unit.cli.declared_traits import NODES

pytestmark = pytest.mark.slow

__all__ = ["cluster"]  # fixtures

COMMANDS = {" ".join(node.path): node for node in NODES if traits_of(node.command).changes}
NOT_TARGETS = {
    "--reason", "-password", "-b64password", "--delete", "--confirm", "--instanceid", "--columns", "--sort",
    "--filter", "--query",
}  # fmt: skip
OWN_ERRORS = {"--proxy-url": ["--proxy-url"], "--hdr-out": ["cannot write"]}  # raised while they are parsed
SELECTION = ("--context", "--metadata-uri", "--conf")
DELETE_STREAM = "log delete orders --confirm orders"


@pytest.fixture(autouse=True)
def _filled(cluster, tmp_path, monkeypatch):
    cluster.bring_back("filled")
    monkeypatch.chdir(tmp_path)  # an empty path would name the working directory
    monkeypatch.setattr(os, "fsync", lambda _: None)


def run(cluster, line):
    return cluster.run(*shlex.split(line.format(work=cluster.work, uri=cluster.uri)))


def assert_rejected(cluster, line, reason):
    before = cluster.everything()
    result = run(cluster, line)
    assert (result.code, f"nothing was changed, because {reason} is empty" in result.err) == (2, True), result
    assert cluster.everything() == before


def lines_with(value, node, words):
    """Yield the name of each parameter that selects something, and a valid line in which it has `value`."""
    start = words.index(node.path[-1], len(node.path) - 1) + 1
    given = node.command.make_parser(node.context).parse_args(words[start:])[0]
    for parameter in node.command.params:
        if not (parameter.opts and takes_value(parameter)):
            continue
        name = name_of(parameter)
        if name in NOT_TARGETS or (name in SELECTION and not parameter.expose_value):
            continue
        if isinstance(parameter, click.Option):
            yield name, [*words, parameter.opts[0], value]
        elif isinstance(word := given.get(parameter.name), str):
            at = words.index(word, start)
            yield name, [*words[:at], value, *words[at + 1 :]]
        else:
            yield name, [*words, value]


@sweep("command", COMMANDS, every=8)
def test_a_change_rejects_an_empty_value_of_every_option_and_argument(cluster, tmp_path, command):
    node, before = COMMANDS[command], cluster.everything()
    words = cluster.words(CHANGING_LINES[command].replace("{run}", "last"))
    for value in "", " ":
        lines = list(lines_with(value, node, words))
        if traits_of(node.command).cluster and {"-c", "-conf", "-u"}.isdisjoint(words):
            lines += [(option, [option, value, *words]) for option in SELECTION]
        for name, line in lines:
            result = cluster.run(*line)
            reasons = (f"because {name} is empty", "invalid value for", *OWN_ERRORS.get(name, ()))
            assert (result.code, any(each in result.err for each in reasons)) == (2, True), (line, result)
    assert (cluster.everything(), list(tmp_path.iterdir())) == (before, [])


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (f"{DELETE_STREAM} --namespace=", "--namespace"),
        (f"{DELETE_STREAM} --namespace '' --dry-run", "--namespace"),
        (f"repl -e \"{DELETE_STREAM} --namespace ''\"", "--namespace"),
        (f"repl -u {{uri}} -e \"{DELETE_STREAM} -C ''\"", "--context"),
        ("ledger delete 1,,3 --confirm 2", "an item of LEDGER"),
        ("shell -conf '' deleteledger -l 1 -f", "-conf"),
        ("shell deleteledger -ledgerid= -f", "--ledgerid"),
        ("shell recover , -f", "BOOKIE"),
        ("bookie format -c {work}/f.conf --confirm f -l ' , '", "--ledgers"),
        ("bookie format -c {work}/f.conf --confirm f --set ledgerDirectories=", "ledgerDirectories in --set"),
        ("bookie expand -c {work}/f.conf --set metadataServiceUri=", "metadataServiceUri in --set"),
        ("bookie start -conf {work}/missing.conf -ledgerdirs {work}/a ''", "--ledgers"),
    ],
)
def test_other_ways_to_give_an_empty_value_are_rejected(cluster, line, reason):
    assert_rejected(cluster, line, reason)


def test_an_empty_root_of_a_java_flag_is_rejected(cluster):
    result = run(cluster, "bookie start -c {work}/missing.conf -z 127.0.0.1:1 -m ''")
    assert (result.code, "'-m' requires an argument" in result.err) == (2, True)


def test_an_empty_variable_is_rejected_unless_the_option_is_given(cluster, monkeypatch):
    monkeypatch.setenv("BKCTL_LOG_NAMESPACE", "")
    assert_rejected(cluster, DELETE_STREAM, "BKCTL_LOG_NAMESPACE")
    assert run(cluster, "log list -o name").code == 2
    assert run(cluster, f"{DELETE_STREAM} --namespace /logs").code == 0


def test_an_empty_bookie_conf_does_not_select_the_current_context_for_a_shell_command(
    bkctl, uri, monkeypatch
):
    assert bkctl("context", "add", "current", uri).code == 0
    monkeypatch.setenv("BOOKIE_CONF", "")
    result = bkctl("shell", "autorecovery", "-disable")
    assert (result.code, "because BOOKIE_CONF is empty" in result.err) == (2, True)
    assert bkctl("shell", "whatisinstanceid").code == 2
    assert bkctl("-C", "current", "shell", "autorecovery", "-disable").code == 0


@pytest.mark.parametrize(
    "line",
    [
        "ledger create --columns '' --sort ''",
        "ledger create --meta key=",
        "ledger create -C '' -u {uri}",
        "ledger delete 1,3, --confirm 2",
        "ledger delete ,1,3 --confirm 2",
        "log create ,",
        "bookie maintenance start d --reason '' --dry-run",
        "bookie config set bookieId= -c {work}/f.conf --yes",
        "bookie format -c {work}/f.conf --set indexDirectories= --dry-run",
        "bookie format -c {work}/f.conf --set zkServers= --dry-run",
        "context add new {uri} -C ''",
    ],
)
def test_an_empty_value_that_selects_no_default_is_accepted(cluster, line):
    result = run(cluster, line)
    assert (result.code, "empty" in result.err) == (0, False), result


@pytest.mark.parametrize(
    ("line", "option"),
    [
        ("log list -o name", "--namespace"),
        ("log subscribers orders -o name", "--namespace"),
        ("log read orders --subscriber me", "--namespace"),
        ("ledger list -o name", "--bookie"),
        ("ledger list -o name", "--match"),
        ("journal list -c {work}/f.conf", "--journal"),
    ],
)
def test_a_reading_command_rejects_an_empty_value(cluster, line, option):
    result = run(cluster, f"{line} {option} ''")
    assert (result.code, result.out, f"{option} is empty" in result.err) == (2, "", True)


@pytest.mark.parametrize("connect", [BlockingBookKeeper, BlockingBookKeeperAdmin, BlockingLogNamespace])
def test_the_library_rejects_an_empty_instance_id(cluster, connect):
    for value in "", " ":
        with pytest.raises(BadInputError, match="instance_id must be a str, not an empty one"):
            connect(cluster.uri, instance_id=value)
    connect(cluster.uri, instance_id=None).close()


def test_copies_of_settings_without_an_instance_id_remain_valid():
    settings = ClientSettings()
    for each in settings, copy.deepcopy(settings), pickle.loads(pickle.dumps(settings)):
        assert dataclasses.replace(each, add_timeout_ms=1).instance_id == ""
        assert ClientSettings(**dataclasses.asdict(each)) == settings


def test_the_library_takes_no_empty_selection_for_its_default(cluster):
    cluster.done("ledger delete 1 3 --confirm 2")
    (record,) = (cluster.work / "state/bkctl/changes").glob("*.1.jsonl")
    with BlockingBookKeeperAdmin(cluster.uri) as admin:
        for empty in "", [], set(), iter(()):
            with pytest.raises(BadInputError):
                admin.plan_undo(record, ledger_ids=empty)
            with pytest.raises(BadInputError):
                admin.plan_rolling_restart("restart {bookie}", empty)
        with pytest.raises(BadInputError, match="empty"):
            admin.rotate_backups("", keep=1)
        for default in None, ():  # a program may pass on the default of 0.7.0
            assert admin.plan_undo(record, ledger_ids=default).steps == admin.plan_undo(record).steps
            restart = "restart {bookie}"
            assert admin.plan_rolling_restart(restart, default) == admin.plan_rolling_restart(restart)
    for arguments in {"path": ""}, {"bind": True, "servers": ""}:
        with pytest.raises(BadInputError):
            BlockingLogNamespace(cluster.uri, **arguments)
