"""The admin library connects by context name, and reports what the commands report."""

import json

import pytest

from bkctl.errors import BadInputError, NotFoundError, RefusedError, UnauthorizedAccessError
from bkctl.operations import BlockingBookKeeperAdmin
from tests.unit.cli.threaded_bookie import ThreadedBookie
from tests.unit.operations.sqlite_cluster import write_ledger

pytestmark = pytest.mark.slow


@pytest.fixture
def bookie(bkctl, tmp_path, uri):
    (tmp_path / "token").write_text("t" * 32)
    (tmp_path / "tokens").write_text(f"operator: {'t' * 32}")
    (tmp_path / "client.conf").write_text(f"bkctl.adminToken={tmp_path}/token")
    assert bkctl("context", "add", "prod", uri, "--client-conf", str(tmp_path / "client.conf")).code == 0
    with ThreadedBookie(uri, tmp_path, **{"bkctl.adminTokens": str(tmp_path / "tokens")}) as running:
        yield running


def items(bkctl, line):
    return json.loads(bkctl(*line.split(), "-C", "prod", "-o", "json").out)["items"]


def test_the_credentials_of_a_context_apply_only_to_its_admin(bookie, uri):
    with BlockingBookKeeperAdmin(context="prod") as admin, BlockingBookKeeperAdmin(uri) as anonymous:
        assert admin.gc_status("bookie-1").paused == []
        assert "BOOKIE_UNCHECKED" not in [each.code for each in admin.health().problems]
        assert "BOOKIE_UNCHECKED" in [each.code for each in anonymous.health().problems]
        with pytest.raises(UnauthorizedAccessError):
            anonymous.gc_status("bookie-1")


def test_the_library_and_the_commands_agree(bkctl, bookie, uri):
    bookie.call(write_ledger(uri, [b"entry"]))
    with BlockingBookKeeperAdmin(context="prod") as admin:
        assert items(bkctl, "gc pause bookie-1")[0]["paused"] == admin.gc_status("bookie-1").paused != []
        assert [(each.state, each.address) for each in admin.list_bookies()] == [("rw", bookie.address)]
        bookie.call(bookie.server.stop())
        health = admin.health()
        assert health.state == "unhealthy"
        assert [(each.code, each.next_command) for each in health.problems] == [
            (row["code"], row["next"]) for row in items(bkctl, "health --detail")
        ]
        assert admin.health(mute=["BOOKIE_LOST", "NO_WRITABLE_BOOKIE"]).state == "ok"
        status = admin.autorecovery_status()
        assert (status.running, status.underreplicated) == (False, 1)


def test_a_bookie_in_maintenance_is_maint_for_people_and_keeps_its_state_for_programs(bkctl, bookie):
    assert items(bkctl, "bookie maintenance start bookie-1 --ignore new_ledgers")
    bookie.call(bookie.server.stop())
    for line in ("bookie list", "bookie show bookie-1"):
        assert " maint " in bkctl(*line.split(), "-C", "prod").out
        assert ",lost," in bkctl(*line.split(), "-C", "prod", "-o", "csv").out
        assert [(row["state"], row["maintenance"]) for row in items(bkctl, line)] == [("lost", True)]
    assert items(bkctl, "bookie list --filter state=lost")
    assert "1 maint, 0 down, 0 lost" in bkctl("health", "-C", "prod").err
    assert "1 maint, 0 down, 0 lost" in bkctl("cluster", "status", "-C", "prod").out
    assert [(row["lost"], row["maintenance"]) for row in items(bkctl, "cluster status")] == [(1, 1)]


def test_a_read_only_context_rejects_changes(bkctl, uri, tmp_path):
    assert bkctl("context", "add", "view", uri, "--read-only").code == 0
    with BlockingBookKeeperAdmin(context="view") as admin:
        assert admin.list_bookies() == admin.check_replication() == []
        assert admin.backup_metadata(tmp_path / "backup.gz").ledgers == 0
        for change in (
            admin.self_test,
            lambda: admin.set_read_only("b1"),
            lambda: admin.start_maintenance("b1"),
            lambda: admin.probe("b1", write=True),
            lambda: admin.ping(write=True),
            lambda: admin.check_replication(clear_markers=True),
        ):
            with pytest.raises(RefusedError, match="read-only"):
                change()


def test_exactly_one_known_cluster_must_be_named(uri):
    with pytest.raises(NotFoundError, match="no context 'other'"):
        BlockingBookKeeperAdmin(context="other")
    for arguments in ({}, {"metadata_uri": uri, "context": "other"}):
        with pytest.raises(BadInputError, match="either"):
            BlockingBookKeeperAdmin(**arguments)
