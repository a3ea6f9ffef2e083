"""`$_` never stands for an earlier object than the last one that a command named."""

import re

import click
import pytest

from bkctl.cli.commands.repl.last_object import LastObject, last_object_after
from bkctl.cli.parameters import takes_value
from bkctl.cli.result_ids import ResultIds
from bkctl.cli.shared.command_words import parse_command
from tests.unit.cli.declared_traits import NODES
from tests.unit.inspection.scripted_cluster import scripted_cluster

pytestmark = pytest.mark.slow

# An argument with any other placeholder is expected to name a ledger, a stream or a bookie.
OTHER_ARGUMENTS = {
    "", "A", "B", "BACKUP", "CODE", "COMMAND", "DIR", "DIRECTORY", "DURATION", "FILE", "HOST", "INSTANCE",
    "JOURNAL", "KEY", "LATER", "LOG", "NAME", "NAMESPACE", "PATH", "RACK", "RUN", "TARGET", "TOPIC", "URI",
}  # fmt: skip


def names_object(parameter):
    placeholder = re.match(r"\[?([A-Z]*)", parameter.metavar or "")[1]
    if isinstance(parameter, click.Argument):
        return placeholder not in OTHER_ARGUMENTS
    by_name = {"--ledger", "--stream", "--bookie", "--bookie-id", "--id"}.intersection(parameter.opts)
    return takes_value(parameter) and (by_name or placeholder in ("LEDGER", "STREAM", "BOOKIE"))


def naming_lines():
    for node in NODES:
        for parameter in filter(names_object, node.command.params):
            if parameter in node.arguments:
                yield " ".join([*node.path, *["2"] * (node.arguments.index(parameter) + 1)])
            else:
                yield " ".join([*node.path, parameter.opts[0], "2"])


@pytest.mark.parametrize("line", list(naming_lines()))
def test_a_command_that_names_an_object_replaces_or_clears_the_earlier_one(line):
    command = parse_command(line.split())
    for key in "ledger_id", "stream", "bookie_id":
        earlier = LastObject(key, "1")
        after = last_object_after(earlier, command, ResultIds(), failed=False, uses_last=False)
        assert after is None or after.id == "2"
        assert last_object_after(earlier, command, ResultIds(), failed=True, uses_last=False) is None


@pytest.mark.parametrize("line", ["ledger read 2:0", "ledger lac 0x2", "ledger replicas 2"])
def test_a_deletion_affects_the_ledger_that_was_named_last(bkctl, uri, line):
    with scripted_cluster(uri, 2) as cluster:
        for ledger_id in 1, 2:
            cluster.ledger(ledger_id, sizes=(2, 2, 2))
        assert (
            bkctl("repl", "-u", uri, "-e", f"ledger show 1; {line}; ledger delete $_ --confirm 1").code == 0
        )
    assert bkctl("ledger", "list", "-u", uri, "-o", "name").out == "1\n"


def test_the_number_of_a_local_bookie_cannot_be_mistaken_for_a_ledger():
    command = parse_command(["cluster", "bookie", "stop", "1"])
    assert last_object_after(None, command, ResultIds(), failed=False, uses_last=False) is None


def test_a_variable_that_begins_with_an_underscore_is_not_the_last_object(bkctl):
    assert "$_old is not supported" in bkctl("repl", "-e", "log create $_old").err
