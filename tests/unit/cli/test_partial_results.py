"""A method of `BookKeeperAdmin` raises `PartialResultError` where its command exits with 9."""

import io
import pickle

import pytest

from bkctl.errors import MetadataAccessError, PartialResultError
from bkctl.metadata.drivers.sqlite import SqliteTree
from bkctl.operations import BlockingBookKeeperAdmin
from tests.commands import states
from tests.unit.cli.changing_fixtures import cluster
from tests.unit.cli.metadata_fixtures import in_store

pytestmark = pytest.mark.slow

__all__ = ["cluster"]  # fixtures


def stray_node(cluster, _monkeypatch):
    cluster.store("00/0000/Lstray", b"")


def apache_bookies(_cluster, _monkeypatch):
    """The scripted bookies register as Apache bookies do."""


def many_ledgers(_cluster, monkeypatch):
    monkeypatch.setattr("bkctl.monitoring.past_events.LEDGERS_MAX", 2)


def unreachable_bookie(cluster, _monkeypatch):
    cluster.store("available/unreachable", b"invalid")  # it has no address


def unreadable_node(cluster, monkeypatch):
    async def guarded(tree, paths):
        if "/secret" in paths:
            raise MetadataAccessError("no access")
        return await get_many(tree, paths)

    in_store(cluster.uri, lambda store: store.tree.create("/secret"))
    get_many = SqliteTree.get_many
    monkeypatch.setattr(SqliteTree, "get_many", guarded)


CASES = [
    ("ledger list", stray_node, lambda admin, _: admin.list_ledgers()),
    ("ledger list --count", stray_node, lambda admin, _: admin.count_ledgers()),
    ("ledger export 1 99 --to {work}/new", apache_bookies,
     lambda admin, _: admin.export_ledgers([1, 99], io.BytesIO())),
    ("gc pause --deletions", apache_bookies, lambda admin, _: admin.pause_deletions()),
    ("events --since 1970-01-01T00:00:00Z", many_ledgers, lambda admin, _: admin.list_events(ledgers=True)),
    ("cluster rebalance --yes", unreachable_bookie, lambda admin, _: admin.rebalance(admin.plan_rebalance())),
    ("autorecovery status", unreachable_bookie, lambda admin, _: admin.autorecovery_status()),
    ("metadata backup {work}/new", unreadable_node, lambda admin, _: admin.backup_metadata(io.BytesIO())),
    ("metadata backup --to {work}/new", unreadable_node, lambda admin, work: admin.rotate_backups(work)),
]  # fmt: skip


@pytest.mark.system
@pytest.mark.parametrize(("line", "prepare", "call"), CASES, ids=[case[0] for case in CASES])
def test_a_method_raises_where_its_command_exits_with_9(cluster, monkeypatch, line, prepare, call):
    cluster.bring_back("filled")
    prepare(cluster, monkeypatch)
    with BlockingBookKeeperAdmin(cluster.uri) as admin, pytest.raises(PartialResultError) as partial:
        call(admin, cluster.work)
    assert partial.value.result is not None
    ended = cluster.run(*cluster.words(line), "-o", "json")
    assert (ended.code, ended.out.endswith("]}\n")) == (9, True), ended


@pytest.mark.system
def test_a_replacement_fails_for_a_corrupt_ledger_that_may_name_the_bookie(cluster):
    cluster.bring_back("filled")
    states.copied_disk(cluster)
    cluster.store("00/0000/L0001", b"corrupt")
    with BlockingBookKeeperAdmin(cluster.uri) as admin:
        result = admin.replace_bookie(admin.plan_replacement("f", "e"))
    assert (result.replaced, list(result.unchanged)) == ([2], [1])


def test_the_result_reaches_another_process():
    copied = pickle.loads(pickle.dumps(PartialResultError("why", [1])))
    assert (str(copied), copied.result) == ("why", [1])
