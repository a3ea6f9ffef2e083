"""The commands state how long a deletion can be undone, and `gc pause --deletions` extends that time."""

from pathlib import Path

import pytest

from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.filling_bookie import ME, filling_bookie
from tests.unit.cli.metadata_fixtures import in_store
from tests.unit.cli.results import items

pytestmark = pytest.mark.slow


def test_a_pause_while_the_bookie_is_down_keeps_a_deletion_reversible(
    bkctl: Bkctl, uri: str, tmp_path: Path
) -> None:
    with filling_bookie(bkctl, uri, tmp_path) as b:
        b.start()
        deletion = f"ledger delete {b.write(3)} --confirm 1"
        b.stop()
        for command in (f"{deletion} --dry-run", deletion, "undo list"):
            notes = b.run(command).err
            assert "can be undone for 10 minutes" in notes
            assert "Apache bookies promise no time" in notes
        assert "this pauses the deletion" in b.run("gc pause --deletions --dry-run").out
        for changed in (True, False):
            assert items(b.run("gc pause --deletions -o json")) == [
                {"deletions_paused": True, "changed": changed}
            ]
        assert b.problems()["DELETIONS_PAUSED"]["next"].startswith("bkctl gc resume --deletions")

        b.restart()
        result = b.collect()
        assert (result.code, "no ledger is deleted" in result.err) == (9, True)
        (row,) = items(b.run(f"gc status {ME} -o json"))
        assert (row["paused"], row["grace_ledgers"], row["grace_period_s"]) == (["deletions"], 1, 600)
        assert b.run("undo apply last --yes").code == 0

        assert b.run("gc resume --deletions --all --columns changed").code == 0
        assert "DELETIONS_PAUSED" not in b.problems()
        assert (b.collect().code, b.status.counters.deleted_ledgers, b.status.grace_ledgers) == (0, 0, 0)


@pytest.mark.parametrize(
    ("word", "message"), [("b1", "whole cluster"), ("--major", "two commands"), ("--read-only", "read-only")]
)
def test_a_rejected_pause_changes_nothing(bkctl: Bkctl, uri: str, word: str, message: str) -> None:
    result = bkctl("gc", "pause", "--deletions", word, "-u", uri)
    assert result.code != 0
    assert message in result.err
    assert "changes nothing" in bkctl("gc", "resume", "--deletions", "--dry-run", "-u", uri).out


def test_a_pause_beside_an_apache_bookie_is_partial(bkctl: Bkctl, uri: str) -> None:
    in_store(uri, lambda store: store.tree.create(f"{store.root}/available/java:3181", parents=True))
    result = bkctl("gc", "pause", "--deletions", "-q", "-u", uri)
    assert (result.code, "stop them to keep the ledgers: java:3181" in result.err) == (9, True)
    assert "this resumes" in bkctl("gc", "resume", "--deletions", "--dry-run", "-u", uri).out
