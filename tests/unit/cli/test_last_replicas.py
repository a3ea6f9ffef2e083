"""A bookie's last replicas are not deleted unnoticed, even without a prompt."""

from unittest.mock import patch

import pytest

from bkctl.__main__ import main
from bkctl.cli.exit_codes import ExitCode
from bkctl.errors import DataUnknownError
from bkctl.formats import cookie
from bkctl.types import MetadataState
from tests.unit.cli.threaded_bookie import ThreadedBookie
from tests.unit.inspection.scripted_cluster import scripted_cluster


@pytest.fixture
def conf(uri, tmp_path):
    """Return the configuration of a stopped bookie, which has the only replica of ledger 7."""
    (entry := tmp_path / "ledgers/current/0.log").parent.mkdir(parents=True)
    entry.write_text("entry")
    bookie = ThreadedBookie(uri, tmp_path / "running", bookieId="b")
    try:
        assert main(["ledger", "write", "--id", "7", "--entry-per", "file", str(entry), "-u", uri]) == 0
    finally:
        bookie.end()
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


def test_a_bookie_that_has_lost_its_own_entries_is_no_other_replica(bkctl, uri, tmp_path):
    (tmp_path / "d/current").mkdir(parents=True)
    directories = ("-j", str(tmp_path / "d"), "-l", str(tmp_path / "d"))
    words = ("bookie", "format", "-u", uri, *directories, "--bookie-id", "z", "--confirm", "z", "--dry-run")
    with scripted_cluster(uri, 2) as cluster:
        cluster.ledger(1, [], sizes=(2, 2, 2), segments={0: "az"}, state=MetadataState.OPEN)
        assert bkctl(*words).code == 0
        with patch(
            "bkctl.client.transport.channel.BookieChannel.read_lac", side_effect=DataUnknownError("x")
        ):
            assert bkctl(*words).code == ExitCode.REFUSED


def test_an_unreadable_cookie_neither_skips_the_check_nor_prevents_the_format(bkctl, conf):
    words = ("bookie", "format", "-c", conf, "--confirm", "b")
    with patch("bkctl.offline.cookies.read_version_bytes", side_effect=OSError("bad sector")):
        assert bkctl(*words).code == ExitCode.REFUSED
        assert bkctl(*words, "--accept-loss").code == 0
