"""The availability suite fails exactly if bkctl's bookies are reproducibly worse."""

import pytest

from tests.availability.results import (
    APACHE,
    BKCTL,
    RUNS_MAX,
    load,
    needs_another_run,
    regressions,
    save,
    summary,
    verdict,
)

TALLY = {
    "failed": {"add": 2},
    "stall_s": {"add": 1.0, "takeover": 10.0},
    "redelivered": 9,
    "rewound": 1,
    "lost": 0,
}


def run(**differences):
    return {APACHE: TALLY, BKCTL: TALLY | differences}


@pytest.mark.parametrize(
    ("differences", "expected"),
    [
        ({}, set()),
        ({"failed": {}, "rewound": 0}, set()),
        ({"failed": {"add": 3}}, {"add failures"}),
        ({"failed": {"read": 1}}, {"read failures"}),
        ({"stall_s": {"add": 3.0}}, set()),
        ({"stall_s": {"add": 3.1}}, {"add stall"}),
        ({"rewound": 2}, {"rewound subscriptions"}),
        ({"lost": 1}, {"lost entries"}),
    ],
)
def test_each_measure_is_compared_separately(differences, expected):
    assert regressions("row", [run(**differences)]) == expected


def test_a_worse_row_is_repeated_until_a_run_is_not_worse():
    worse = run(rewound=2)
    assert needs_another_run("row", [], 1)
    assert needs_another_run("row", [worse] * (RUNS_MAX - 1), 1)
    assert not needs_another_run("row", [worse] * RUNS_MAX, 1)
    assert not needs_another_run("row", [worse, run()], 1)
    assert needs_another_run("row", [worse, run(failed={"add": 3})], 1)


def test_no_repetition_excuses_a_lost_entry():
    assert regressions("row", [run(lost=1), run()]) == {"lost entries"}


def test_an_exception_covers_only_its_row_and_its_measures():
    stalled = run(stall_s={"takeover": 30})
    assert verdict("failover+expiry", [stalled]) == "worse, for safety"
    assert verdict("failover", [stalled]) == "worse: takeover stall"
    assert verdict("failover+expiry", [run(rewound=2)]) == "worse: rewound subscriptions"


def test_the_summary_includes_every_saved_run(tmp_path):
    save(tmp_path / "results.json", {"row": [run(failed={"add": 3, "read": 1}), run()]})
    assert summary(load(tmp_path / "results.json")["row"])["Failed"] == "2 / 2 to 4"
