"""The figures of a run count only tests that judge bkctl, and hide no failure."""

from pathlib import Path

from tests.upstream.classes import CLASSES, TestClass
from tests.upstream.expected import DIFFERENCES, NOT_APPLICABLE
from tests.upstream.report import Report
from tests.upstream.results import Results, parse_events

_TLS = TestClass("tls.TestTLS")


def _report(directory: Path, *runs: list[str], complete: bool = True) -> Report:
    results = Results(directory)
    for events in runs:
        results.add(_TLS.name, parse_events(events), complete=complete)
    return Report.of([_TLS], results)


def test_a_difference_counts_as_a_failure_and_a_test_without_bkctl_does_not_count(tmp_path: Path) -> None:
    events = [
        "passed\ta\tbookie\t",
        "passed\tb\tbookie,worker\t",
        "passed\tc\t\t",
        "skipped\td\t\tdisabled",
        "failed\ttestKeyMismatchFailure[1]\tbookie\tno start",
        "failed\ttestStartTLSServerNoKeyStore[1]\tbookie\tno start",
    ]
    report = _report(tmp_path, events)
    assert report.passed == {"bookies": 1, "autorecovery and bookies": 1}
    assert (report.applicable.total(), report.excluded.total(), report.problems) == (3, 3, [])


def test_a_hanging_test_an_obsolete_difference_and_an_unfinished_class_are_named(tmp_path: Path) -> None:
    events = ["passed\ttestKeyMismatchFailure[1]\tbookie\t", "started\ta\t\t"]
    report = _report(tmp_path, events, complete=False)
    assert report.listed_but_passed == ["TestTLS.testKeyMismatchFailure[1]"]
    assert report.problems == [
        "TestTLS has not run completely",
        "TestTLS.a failed (attempt 1): the test did not end",
    ]


def test_a_test_that_passes_only_when_repeated_is_named(tmp_path: Path) -> None:
    report = _report(
        tmp_path, ["failed\ta\tbookie\ttimed out", "passed\tb\tbookie\t"], ["passed\ta\tbookie\t"]
    )
    assert (report.passed.total(), report.repeated, report.problems) == (2, ["TestTLS.a"], [])


def test_the_listed_tests_belong_to_classes_that_run() -> None:
    listed = {test.partition(".")[0] for tests in (DIFFERENCES | NOT_APPLICABLE).values() for test in tests}
    assert listed <= {tested.simple_name for tested in CLASSES}
