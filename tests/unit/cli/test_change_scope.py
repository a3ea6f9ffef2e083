"""Each way to request a change opens exactly one change scope."""

import io
from unittest.mock import Mock

import pytest

from bkctl.operations import BlockingBookKeeperAdmin
from bkctl.runtime import change_scope

pytestmark = pytest.mark.slow


@pytest.fixture
def labels(uri, monkeypatch):
    """Return a function that lists the labels of the outermost scopes so far."""
    variable = Mock(wraps=change_scope._label)
    monkeypatch.setattr(change_scope, "_label", variable)
    monkeypatch.setenv("BKCTL_METADATA_URI", uri)
    return lambda: [call.args[0] for call in variable.set.call_args_list]


@pytest.mark.parametrize("line", ["rack set /r1 b1:3181 --yes", "shell metaformat -n -f"])
def test_a_changing_command_is_one_change(bkctl, labels, line):
    assert bkctl(*line.split()).code == 0
    assert labels() == [f"bkctl {line}"]


@pytest.mark.parametrize("line", ["rack show", "rack set /r1 b1:3181 --dry-run", "cluster nuke --plan"])
def test_reads_and_dry_runs_are_no_changes(bkctl, labels, line):
    assert bkctl(*line.split()).code == 0
    assert labels() == []


def test_each_line_of_the_repl_is_one_change(bkctl, labels, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("autorecovery off\nshell metaformat -n -f\n"))
    assert bkctl("repl").code == 0
    assert labels() == ["bkctl autorecovery off", "bkctl shell metaformat -n -f"]


def test_a_changing_method_is_one_change(uri, labels):
    BlockingBookKeeperAdmin.format(BlockingBookKeeperAdmin.plan_cluster_removal(uri))
    with BlockingBookKeeperAdmin(uri) as admin:
        admin.replicate(admin.plan_replication([]))
    assert labels() == ["BookKeeperAdmin.format", "BookKeeperAdmin.replicate"]
