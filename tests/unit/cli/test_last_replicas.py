"""A bookie's last replicas are not deleted unnoticed, even without a prompt."""

from contextlib import ExitStack
from dataclasses import replace
from unittest.mock import patch

import numpy as np
import pytest

from bkctl.__main__ import main
from bkctl.cli.exit_codes import ExitCode
from bkctl.client.transport.handshake import NO_CREDENTIALS
from bkctl.formats import cookie
from bkctl.formats.bookie_history import (
    GENERATION_NAME,
    RETAINED_NAME,
    decode_record,
    encode_ids,
    encode_record,
)
from bkctl.formats.result_code import ResultCode
from bkctl.operations.bookies.stop_check import check_stop
from bkctl.operations.metadata.undo_log import undo_files
from bkctl.types import MetadataState
from tests.unit.cli.metadata_fixtures import open_store
from tests.unit.cli.results import items
from tests.unit.cli.threaded_bookie import ThreadedBookie
from tests.unit.inspection.scripted_cluster import scripted_cluster

pytestmark = pytest.mark.slow


@pytest.fixture
def conf(uri, tmp_path):
    """Return the configuration of a stopped bookie, which has the only replica of ledger 7."""
    (entry := tmp_path / "ledgers/current/0.log").parent.mkdir(parents=True)
    entry.write_text("entry")
    with ThreadedBookie(uri, tmp_path / "running", bookieId="b"):
        assert main(["ledger", "write", "--id", "7", "--entry-per", "file", str(entry), "-u", uri]) == 0
    settings = {
        "metadataServiceUri": uri,
        "bookieId": "b",
        "journalDirectories": tmp_path / "journal",
        "ledgerDirectories": tmp_path / "ledgers",
    }
    (tmp_path / "b.conf").write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    return str(tmp_path / "b.conf")


def test_confirm_deletes_a_last_replica_only_with_accept_loss(bkctl, conf, tmp_path):
    words = ("bookie", "format", "-c", conf, "--confirm", "b")
    for refused in bkctl(*words), bkctl(*words, "--dry-run"):
        assert refused.code == ExitCode.REFUSED
        assert "1 entry of 1 ledger" in refused.err
    assert (tmp_path / "ledgers/current/0.log").exists()
    assert bkctl(*words, "--accept-loss").code == 0
    assert not (tmp_path / "ledgers/current").exists()
    assert bkctl(*words).code == 0, "an empty bookie has nothing to lose"


def test_the_forced_format_of_the_java_shell_names_the_loss(bkctl, conf):
    forced = bkctl("shell", "-conf", conf, "bookieformat", "-n", "-f")
    assert forced.code == 0
    assert "on no running bookie" in forced.err


@pytest.mark.parametrize(("instance_id", "reason"), [(None, "no running bookie"), ("x", "another cluster")])
def test_the_cookie_decides_whose_data_is_deleted(bkctl, conf, tmp_path, instance_id, reason):
    stored = cookie.make_cookie("b", ["/j"], ["/l"], instance_id)
    (tmp_path / "ledgers/current/VERSION").write_bytes(cookie.encode(stored))
    refused = bkctl("bookie", "format", "-c", conf, "--bookie-id", "mistyped", "--confirm", "mistyped")
    assert (refused.code, reason in refused.err) == (ExitCode.REFUSED, True)


@pytest.fixture
def cluster(uri):
    """Return the running bookies a and b. Bookie c is stopped."""
    with scripted_cluster(uri) as cluster:
        cluster.store("available/c", None)
        cluster.store("cookies/c", cookie.encode(cookie.make_cookie("c", ["/j"], ["/l"], None)))
        yield cluster


@pytest.fixture
def format_c(bkctl, uri, tmp_path):
    (tmp_path / "d/current").mkdir(parents=True)
    (tmp_path / "d/current/0.log").write_text("entry")
    words = ("bookie", "format", "-u", uri, "-j", str(tmp_path / "d"), "-l", str(tmp_path / "d"))
    return lambda name="c": bkctl(*words, "--bookie-id", name, "--confirm", name, "--dry-run")


def corrupt(cluster, name):
    cluster[name].entries[1][5] = cluster[name].entries[1][5][:-1] + b"?"


FAULTS = {
    "missed an entry": lambda cluster, name: cluster[name].entries[1].pop(5),
    "lost the ledger": lambda cluster, name: cluster[name].entries.clear(),
    "has a wrong digest": corrupt,
    "cannot read": lambda cluster, name: cluster[name].errors.update({(1, 5): ResultCode.EIO}),
    "does not respond": lambda cluster, name: cluster.down(name),
    "is not registered": lambda cluster, name: cluster.store(f"available/{name}", None),
}


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("sizes", [(3, 3, 2), (3, 3, 3)])
def test_a_format_needs_one_other_intact_replica(cluster, format_c, fault, sizes):
    cluster.ledger(1, sizes=sizes)
    FAULTS[fault](cluster, "a")
    assert format_c().code == 0
    FAULTS[fault](cluster, "b")
    refused = format_c()
    assert (refused.code, "on no running bookie (ledger 1)" in refused.err) == (ExitCode.REFUSED, True)
    assert not cluster.changes


def test_only_the_entries_of_the_formatted_bookie_count(cluster, format_c):
    cluster.ledger(1, sizes=(3, 2, 2))
    del cluster["a"].entries[1][3], cluster["b"].entries[1][3]
    assert format_c().code == 0
    del cluster["b"].entries[1][4]
    assert "1 entry of 1 ledger" in format_c().err


def test_an_end_that_only_the_stopped_bookie_may_know_is_a_possible_loss(bkctl, uri, cluster, format_c):
    cluster.ledger(1, state=MetadataState.OPEN)
    assert format_c().code == 0
    cluster.ledger(2, sizes=(2, 2, 1), segments={0: "ac"}, state=MetadataState.OPEN)
    refused = format_c()
    assert (refused.code, "the last entries of 1 unclosed ledger" in refused.err) == (ExitCode.REFUSED, True)
    assert "last_copy" in bkctl("bookie", "ok-to-stop", "c", "-u", uri, "-o", "json").out
    assert bkctl("bookie", "ok-to-stop", "c", "--for-restart", "-u", uri).code == 0


def test_a_bookie_that_has_lost_its_own_entries_is_no_other_replica(cluster, format_c):
    cluster.ledger(1, [], sizes=(2, 2, 2), segments={0: "ac"}, state=MetadataState.OPEN)
    assert format_c().code == 0
    cluster["a"].limbo = True
    assert format_c().code == ExitCode.REFUSED


def test_corrupt_metadata_is_a_possible_loss(cluster, format_c):
    cluster.store("00/0000/L0001", b"corrupt")
    refused = format_c()
    assert (refused.code, "1 ledger cannot be examined" in refused.err) == (ExitCode.REFUSED, True)


def test_entries_without_a_cookie_need_a_bookie_that_the_cluster_knows(cluster, format_c):
    assert (format_c().code, format_c("mistyped").code) == (0, ExitCode.REFUSED)


def format_all_below(bkctl, directory, uri):
    words = ("-u", uri, "-j", str(directory), "-l", str(directory), "--bookie-id", "b", "--confirm", "b")
    return bkctl("bookie", "format", *words)


def test_with_another_cluster_selected_only_an_empty_bookie_is_formatted(bkctl, conf, uri, tmp_path):
    ThreadedBookie(uri, tmp_path / "empty", bookieId="e").end()
    other = f"sqlite://{tmp_path}/other.db"
    assert bkctl("cluster", "init", "-u", other).code == 0
    refused = format_all_below(bkctl, tmp_path / "running", other)
    assert (refused.code, "another cluster" in refused.err) == (ExitCode.REFUSED, True)
    assert format_all_below(bkctl, tmp_path / "empty", other).code == 0


@pytest.mark.parametrize("removal", [("metadata", "format"), ("cluster", "nuke")])
def test_the_bookies_of_a_deleted_cluster_are_formatted_on_any_host(bkctl, conf, uri, tmp_path, removal):
    (planned,) = items(bkctl(*removal, "--dry-run", "-u", uri, "-o", "json"))
    assert bkctl(*removal, "--confirm", planned["instance_id"], "-u", uri).code == 0
    assert bkctl("cluster", "init", "-u", uri).code == 0
    for file in undo_files():
        file.unlink()
    assert format_all_below(bkctl, tmp_path / "running", uri).code == 0


@pytest.mark.parametrize(("retained", "code"), [([7], ExitCode.REFUSED), ([], 0)])
def test_a_retained_ledger_counts_as_a_possible_loss(bkctl, conf, uri, tmp_path, retained, code):
    assert bkctl("ledger", "delete", "7", "--confirm", "1", "-u", uri).code == 0
    (tmp_path / "ledgers/current" / RETAINED_NAME).write_bytes(encode_ids(np.array(retained, np.int64)))
    result = bkctl("bookie", "format", "-c", conf, "--confirm", "b")
    assert (result.code, "retains ledgers" in result.err) == (code, bool(retained))


def test_paused_deletions_protect_a_deleted_ledger_from_a_format(bkctl, conf, uri):
    assert bkctl("ledger", "delete", "7", "--confirm", "1", "-u", uri).code == 0
    assert bkctl("gc", "pause", "--deletions", "-u", uri).code == 0
    refused = bkctl("bookie", "format", "-c", conf, "--confirm", "b")
    assert (refused.code, "deletions are paused" in refused.err) == (ExitCode.REFUSED, True)


def change_generation(directory, **fields):
    (file,) = directory.glob(f"**/{GENERATION_NAME}")
    file.write_bytes(encode_record(replace(decode_record(file.read_bytes()), **fields)))


def test_an_older_store_does_not_show_that_a_bookie_is_empty(bkctl, conf, uri, tmp_path):
    assert bkctl("ledger", "delete", "7", "--confirm", "1", "-u", uri).code == 0
    change_generation(tmp_path / "running", generation=1000)
    refused = format_all_below(bkctl, tmp_path / "running", uri)
    assert (refused.code, "store is older" in refused.err) == (ExitCode.REFUSED, True)


def test_a_deleted_cluster_may_continue_in_a_restored_store(bkctl, conf, uri, tmp_path):
    (planned,) = items(bkctl("metadata", "format", "--dry-run", "-u", uri, "-o", "json"))
    assert bkctl("metadata", "format", "--confirm", planned["instance_id"], "-u", uri).code == 0
    change_generation(tmp_path / "running", restore_ids=(5,))
    refused = format_all_below(bkctl, tmp_path / "running", uri)
    assert (refused.code, "may exist elsewhere" in refused.err) == (ExitCode.REFUSED, True)


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_moved_replica_counts_if_its_successor_is_lost(bkctl, conf, uri, tmp_path, is_lost):
    with ExitStack() as successor:
        successor.callback(ThreadedBookie(uri, tmp_path / "next", bookieId="n").end)
        with ExitStack() as source:
            source.callback(ThreadedBookie(uri, tmp_path / "running", bookieId="b").end)
            assert bkctl("bookie", "recover", "b", "--yes", "-u", uri).code == 0
        if is_lost:
            successor.close()
        assert format_all_below(bkctl, tmp_path / "running", uri).code == (ExitCode.REFUSED if is_lost else 0)


def test_an_unreadable_cookie_neither_skips_the_check_nor_prevents_the_format(bkctl, conf):
    words = ("bookie", "format", "-c", conf, "--confirm", "b")
    with patch("bkctl.offline.cookies.read_version_bytes", side_effect=OSError("bad sector")):
        assert bkctl(*words).code == ExitCode.REFUSED
        assert bkctl(*words, "--accept-loss").code == 0


async def test_giving_up_a_directory_needs_a_listed_replica_although_all_bookies_acknowledged(cluster, uri):
    cluster.ledger(1, sizes=(2, 2, 2))
    cluster["b"].entries.clear()
    options = {"for_restart": False, "ensemble_size": 1, "trust_registration": False, "listed_max": 1}
    async with open_store(uri) as store:
        check = await check_stop(
            store, NO_CREDENTIALS, frozenset("a"), progress=None, permanent=True, **options
        )
    assert [each.reason for each in check.blocking_ledgers] == ["last_copy"]
