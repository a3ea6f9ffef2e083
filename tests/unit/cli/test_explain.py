"""`bkctl explain`: every code that a user may meet has its text, and is found by each of its names."""

import pytest

from bkctl import errors
from bkctl.cli.commands.explain.app import explanations
from bkctl.cli.exit_codes import BOOKIE_START_MEANINGS, BOOKIE_START_NEXT_STEPS, NEXT_STEPS, ExitCode
from bkctl.formats.result_code import ResultCode
from bkctl.monitoring.health_codes import EXPLANATIONS
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.json_output import items

# All constants of BKException.Code in Apache BookKeeper 4.18.0, but UNINITIALIZED.
JAVA = [*range(-25, 1), *range(-108, -99), -200, -999]


def names(bkctl: Bkctl, word: str) -> list[str]:
    return [item["name"] for item in items(bkctl, "explain", word)]


def test_no_code_lacks_a_text() -> None:
    found = list(explanations())
    assert [each for each in found if not each.meaning.endswith(".")] == []
    assert sorted(int(each.code) for each in found if each.kind == "client of BookKeeper") == sorted(JAVA)
    assert {each.code for each in found if each.kind == "health"} == set(EXPLANATIONS)
    assert (set(NEXT_STEPS), set(BOOKIE_START_NEXT_STEPS)) == (set(ExitCode), set(BOOKIE_START_MEANINGS))
    good = {"OK", "EOK", "DONE", "STOPPED", "CLOSED_PIPE"}
    assert {each.name for each in found if not each.next} == good


def test_each_error_class_is_found_by_its_name(bkctl: Bkctl) -> None:
    classes = [value for value in vars(errors).values() if isinstance(value, type)]
    raised = {cls for cls in classes if issubclass(cls, errors.BkctlError)}
    known = {name for each in explanations() for name in (each.name, *each.also)}
    assert {cls.__name__ for cls in raised} - known == {"BkctlError", "BookKeeperError"}


@pytest.mark.parametrize(
    ("word", "expected"),
    [
        ("-101", ["LedgerFencedException"]),
        ("BKLedgerFencedException", ["LedgerFencedException"]),
        ("ledgerfencederror", ["LedgerFencedException"]),
        ("504", ["EFENCED"]),
        ("5", ["NOT_AUTHORISED", "BOOKIE"]),
        ("disk-nearly-full", ["DISK_NEARLY_FULL"]),
    ],
)
def test_a_code_is_found_in_all_its_spellings(bkctl: Bkctl, word: str, expected: list[str]) -> None:
    assert names(bkctl, word) == expected


def test_a_bookie_says_of_a_code_what_its_client_says() -> None:
    by_name = {each.name: each for each in explanations()}
    assert by_name["EREADONLY"].next == by_name["WriteOnReadOnlyBookieException"].next
    assert {code.name for code in ResultCode} <= by_name.keys()


def test_a_person_reads_a_paragraph(bkctl: Bkctl) -> None:
    assert bkctl("explain", "EOK").out == (
        "0  EOK  (response of a bookie; 0 in protocol v3)\n  The request succeeded.\n"
    )
    unknown = bkctl("explain", "4711")
    assert (unknown.code, unknown.err) == (3, "bkctl: no code '4711'; 'bkctl explain' lists all\n")
