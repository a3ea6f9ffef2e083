"""What `make pulsar` prints at the end, and how it compares cursors."""

from tests.pulsar.owners import as_recovered
from tests.pulsar.worlds import Outcome, table


def test_a_failed_step_shows_and_those_that_did_not_run() -> None:
    outcomes = {
        "v2": Outcome({"start": 30.4, "batches": 2.0, "seek": 1.0}),
        "v3": Outcome({"start": 31.0}, {"batches": "lost"}),
    }
    rows = [line.rsplit(maxsplit=4)[-4:] for line in table(outcomes).splitlines()[1:3]]
    assert rows == [["30", "s", "31", "s"], ["batches", "2", "s", "FAILED"]]
    assert table(outcomes).splitlines()[3].split() == ["seek", "1", "s", "–"]


def test_the_beginning_of_a_ledger_that_is_gone_is_that_of_the_next_one() -> None:
    ledgers = [70, 1158]
    cursors = {"gone": "64:-1", "there": "70:-1", "read": "62:999", "newest": "1158:5", "ahead": "1160:-1"}
    assert as_recovered(ledgers, cursors) == (ledgers, cursors | {"gone": "70:-1"})
