"""A changing method of `BookKeeperAdmin` records the same result in the history as its command."""

import inspect
import shlex

import pytest

from bkctl.operations import BookKeeperAdmin, DecommissionResult, audit
from bkctl.operations.api import audited_call, base
from bkctl.operations.api.declaration import changes_only_files, unless_raised
from bkctl.operations.bookies import evacuation
from tests.commands import states
from tests.unit.cli.changing_fixtures import cluster

pytestmark = pytest.mark.slow

__all__ = ["cluster"]


def without_source(cluster):
    """Ledger 2 has entries only on the stopped bookie f."""
    for name in "ab":
        del cluster[name].entries[2][4]


def unrepairable(cluster):
    states.lost_entry(cluster)
    states.lost_copy(cluster)


def unbalanced(cluster):
    cluster.done("rack delete a b --yes")  # racks would restrict the moves
    states.full_disk(cluster)


def immovable(cluster):
    unbalanced(cluster)
    for bookie in cluster.bookies.values():
        bookie.entries.clear()


def backed_up_and_deleted(cluster):
    cluster.done("metadata backup {work}/backup.gz")
    cluster.done("ledger delete 1 2 --confirm 2")


def id_reused(cluster):
    backed_up_and_deleted(cluster)
    cluster.ledger(1, [b"other"], segments={0: "cde"})


def entries_collected(cluster):
    backed_up_and_deleted(cluster)
    for bookie in cluster.bookies.values():
        bookie.entries.pop(1, None)


CASES = [
    ("start_maintenance", "bookie maintenance start d", states.nothing, "succeeded"),
    ("start_maintenance", "bookie maintenance start a b c", states.nothing, "refused"),
    (
        "rolling_restart",
        "cluster rolling-restart d --exec 'false {{bookie}}' --yes",
        states.nothing,
        "failed",
    ),
    ("delete_ledgers", "ledger delete 1 3 --confirm 2", states.nothing, "succeeded"),
    ("delete_ledgers", "ledger delete 1 99 --confirm 2", states.nothing, "failed"),
    ("import_ledgers", "ledger import {work}/1.tar --new-ids", states.nothing, "succeeded"),
    ("import_ledgers", "ledger import {work}/1.tar", id_reused, "failed"),
    ("replace_bookie", "metadata replace-bookie f e --yes", states.copied_disk, "succeeded"),
    ("replace_bookie", "metadata replace-bookie f e --yes", states.nothing, "failed"),
    ("decommission", "bookie decommission f --yes", states.nothing, "succeeded"),
    ("decommission", "bookie decommission f --keep-cookie --yes", states.nothing, "succeeded"),
    ("decommission", "bookie decommission f --yes", without_source, "failed"),
    ("recover_bookies", "bookie recover f --yes", states.nothing, "succeeded"),
    ("recover_bookies", "bookie recover f --yes", without_source, "failed"),
    ("replicate", "autorecovery replicate 1 99 --yes", states.lost_copy, "succeeded"),
    ("replicate", "autorecovery replicate 1 --yes", unrepairable, "failed"),
    ("replicate", "autorecovery replicate 99 --yes", states.nothing, "failed"),
    ("rebalance", "cluster rebalance --yes", unbalanced, "succeeded"),
    ("rebalance", "cluster rebalance --yes", immovable, "failed"),
    ("check_replication", "autorecovery verify 1 --clear-healthy", states.nothing, "succeeded"),
    ("check_replication", "autorecovery verify 1 --clear-healthy", states.lost_copy, "failed"),
    ("undo", "undo apply {run} --yes", states.deleted, "succeeded"),
    ("undo", "undo apply {run} --yes", entries_collected, "failed"),
    (
        "partial_restore",
        "metadata restore {work}/backup.gz --ledger 1 --ledger 2 --yes",
        backed_up_and_deleted,
        "succeeded",
    ),
    (
        "partial_restore",
        "metadata restore {work}/backup.gz --ledger 1 --ledger 2 --yes",
        entries_collected,
        "failed",
    ),
    ("import_ledger_metadata", "metadata import 1 {work}/1.dump --yes", states.deleted, "succeeded"),
]


@pytest.fixture
def recorded(cluster, monkeypatch):
    """The events by subject. A method that a command calls records itself as if a program had called it."""
    events = {}

    async def append(reports):
        events.update((each.event.subject, each.event) for each in reports)

    cluster.bring_back("filled")
    monkeypatch.setenv("BKCTL_METADATA_URI", cluster.uri)
    monkeypatch.setenv("XDG_STATE_HOME", str(cluster.work / "state"))
    monkeypatch.setattr(evacuation, "_POLL_S", 0.001)
    monkeypatch.setattr(base, "current_change", lambda: "")
    monkeypatch.setattr(audited_call, "_destination", lambda _arguments: append)
    monkeypatch.setattr(audit, "append_in_new_session", lambda _uri, _settings, reports: append(reports))
    return events


@pytest.mark.system
@pytest.mark.parametrize(
    ("method", "line", "prepare", "result"), CASES, ids=[f"{c[0]}-{c[3]}" for c in CASES]
)
def test_a_method_and_its_command_record_the_same_result(
    bkctl, cluster, recorded, method, line, prepare, result
):
    prepare(cluster)
    ended = bkctl(*shlex.split(" ".join(cluster.words(line))))
    of_method = recorded.pop(f"BookKeeperAdmin.{method}", None)
    assert of_method is not None, ended
    (of_command,) = [event for subject, event in recorded.items() if line.startswith(subject)]
    assert (of_method.result, of_command.result) == (result, result), ended


def test_every_method_that_judges_its_result_has_a_case():
    judging = {
        name
        for name, method in inspect.getmembers(BookKeeperAdmin)
        if hasattr(method, "declaration")
        and method.declaration.succeeded is not unless_raised
        and method.declaration.changes_cluster is not changes_only_files  # the history omits these
    }
    assert judging == {case[0] for case in CASES}


def test_a_replacement_is_recorded_with_both_bookies(bkctl, recorded):
    bkctl("metadata", "replace-bookie", "f", "e", "--yes")
    assert "(old=f, new=e" in recorded["BookKeeperAdmin.replace_bookie"].text


def test_a_decommission_succeeds_despite_the_error_of_a_deleted_ledger():
    result = DecommissionResult(removed=True, errors={7: "its writer is active"})
    assert BookKeeperAdmin.decommission.declaration.outcome(result) == "succeeded"
