"""No command succeeds silently for a bookie, code, stream or topic that does not exist."""

import re
import socket

import click
import pytest

from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.traits import traits_of
from tests.unit.cli.changing_fixtures import cluster  # noqa: F401 # a fixture
from tests.unit.cli.declared_traits import NODES

pytestmark = pytest.mark.slow

KINDS = re.compile(r"\b(BOOKIE|CODE|REASON|STREAM|TOPIC|DIRECTORY)\b")
PARAMETERS = {
    f"{' '.join(node.path)}: {parameter.opts[0]}": (node, parameter)
    for node in NODES
    for parameter in node.command.params
    if parameter.opts and parameter.opts[0] != "--confirm" and KINDS.search(parameter.metavar or "")
}
# These introduce the name.
NEW_NAMES = {
    "cookie create: bookie", "shell cookie_create: bookie", "shell cookie_generate: bookie",
    "log create: streams", "log write: stream",
}  # fmt: skip
# These also apply to a bookie that has been removed or has not started yet, so they only warn.
WARNING = {
    "autorecovery list: --bookie", "ledger list: --bookie", "rack set: bookies",
    "shell listledgers: -bookieid", "shell listunderreplicated: -emr", "shell listunderreplicated: -mr",
}  # fmt: skip
# These need a local cluster, a bookie's admin service or Pulsar before they examine the name.
UNREACHED = {
    "cluster bookie kill: bookies", "cluster bookie logs: bookie", "cluster bookie start: bookies",
    "cluster bookie stop: bookies", "disk offline: directory", "disk online: directory", "pulsar show: topic",
    "pulsar why: topic",
}  # fmt: skip
VALUES = {
    "BOOKIE": "f", "LEDGER": "1", "FILE": "{work}/f.cookie", "DIRECTORY": "{work}/f/ledgers", "RACK": "/r1",
    "COMMAND": "true,{{bookie}}", "BACKUP": "{work}/backup.gz", "mode": "on", "level": "info",
}  # fmt: skip
FURTHER_WORDS = {
    "log truncate: stream": "--before 1,0,0",
    "bookie config diff: --against": "-c {work}/f.conf",
    "cookie diff: bookie": "-j {work}/f/journal -l {work}/f/ledgers",
}


@pytest.fixture
def unused_address():
    """Return an address at which nothing listens, because a command may try an unknown id as an address."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


def command_line(node, tested, name):
    words = list(node.path)
    for parameter in node.command.params:
        if parameter is tested or parameter.required:
            kind = re.search(r"\w+", parameter.metavar or parameter.name)[0]
            words += parameter.opts[:1] if isinstance(parameter, click.Option) else []
            words.append(name if parameter is tested else VALUES[kind])
    return " ".join([*words, "--yes" * traits_of(node.command).prompts, "--timeout 20"])


def test_the_exceptions_are_parameters():
    assert PARAMETERS.keys() >= NEW_NAMES | WARNING | UNREACHED


@pytest.mark.parametrize("case", sorted(PARAMETERS.keys() - NEW_NAMES - UNREACHED))
def test_an_unknown_name_is_reported(bkctl, cluster, unused_address, monkeypatch, case):  # noqa: F811
    node, parameter = PARAMETERS[case]
    name = unused_address if "BOOKIE" in parameter.metavar else "mistyped"
    cluster.bring_back("filled")
    monkeypatch.setenv("BKCTL_METADATA_URI", cluster.uri)
    if node.path[0] == "metadata":
        cluster.done("metadata backup {work}/backup.gz")
    result = bkctl(
        *cluster.words(command_line(node, parameter, name)), *cluster.words(FURTHER_WORDS.get(case, ""))
    )
    assert name in result.out + result.err
    assert (result.code == 0) == (case in WARNING), result


def test_a_bookie_that_only_a_ledger_names_is_verified(bkctl, cluster):  # noqa: F811
    cluster.bring_back("filled")
    cluster.store("cookies/f", None)
    result = bkctl("ledger", "verify", "2", "--bookie", "f", "-u", cluster.uri)
    assert (result.code, "unreachable" in result.out) == (ExitCode.PARTIAL, True)
