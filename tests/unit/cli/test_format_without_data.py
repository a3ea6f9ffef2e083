"""`bookie format` beside empty directories, as on a machine whose disk is not mounted."""

from pathlib import Path

from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.threaded_bookie import ThreadedBookie


def test_the_cookie_of_a_ledgers_only_bookie_needs_consent(bkctl: Bkctl, uri: str, tmp_path: Path) -> None:
    with ThreadedBookie(uri, tmp_path / "unmounted", bookieId="b"):
        (lines := tmp_path / "lines").write_text("entry\n")
        assert bkctl("ledger", "write", "--entry-per", "file", str(lines), "-u", uri).code == 0
    (empty := tmp_path / "empty").mkdir()
    words = ("bookie", "format", "-u", uri, "-j", str(empty), "-l", str(empty), "--bookie-id", "b")
    words += ("--confirm", "b")
    assert bkctl(*words).code == 0
    refused = bkctl(*words, "--delete-cookie")
    assert (refused.code, "1 entry of 1 ledger is on no running bookie" in refused.err) == (4, True)
    assert bkctl("cookie", "show", "b", "-u", uri).code == 0
    assert bkctl(*words, "--delete-cookie", "--accept-loss").code == 0
    assert bkctl("cookie", "show", "b", "-u", uri).code == 3
