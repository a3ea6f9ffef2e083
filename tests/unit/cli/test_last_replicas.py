"""A bookie's last replicas are not deleted unnoticed, even without a prompt."""

import pytest

from bkctl.__main__ import main
from bkctl.cli.exit_codes import ExitCode
from tests.unit.cli.threaded_bookie import ThreadedBookie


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
