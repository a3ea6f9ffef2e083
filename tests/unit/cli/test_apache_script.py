"""Command lines for Apache BookKeeper's script of the same name get a hint."""

import pytest

from bkctl.cli.apache_script import EQUIVALENTS, EQUIVALENTS_BY_FLAG, SCRIPT
from bkctl.cli.exit_codes import ExitCode
from tests.support.sweeps import sweep

FORMS = EQUIVALENTS | {
    f"{form} {flag} 1": equivalent
    for form, (equivalent, flags) in EQUIVALENTS_BY_FLAG.items()
    for flag in flags
}


@sweep(("form", "equivalent"), FORMS.items(), every=8)
def test_a_form_of_the_script_is_rejected_with_an_equivalent_that_exists(bkctl, form, equivalent):
    result = bkctl(*form.split())
    assert (result.code, result.out) == (ExitCode.USAGE, "")
    assert result.err.endswith(f"{SCRIPT}, a different program; use 'bkctl {equivalent}'\n")
    *words, alternatives = equivalent.split()
    for last in alternatives.split("|"):
        assert bkctl(*words, last, "--help").code == 0


@pytest.mark.parametrize(
    ("line", "hint"),
    [
        ("-u sqlite:///unused ledger simpletest -e 3", "use 'bkctl bench smoke'"),
        ("--service-uri sqlite:///unused bookies list", "use '--metadata-uri'"),
        ("tables create orders", "no table service"),
    ],
)
def test_global_flags_and_the_table_service_are_recognized(bkctl, line, hint):
    assert hint in bkctl(*line.split()).err


@pytest.mark.parametrize(
    "line",
    ["ledger show", "bookies list --nonsense", "bookies info b1 --nonsense", "ledger list -o table -x"],
)
def test_other_mistakes_keep_their_message(bkctl, line):
    result = bkctl(*line.split())
    assert result.code == ExitCode.USAGE
    assert SCRIPT not in result.err


def test_a_command_of_both_programs_runs_unless_its_meaning_differs(bkctl, uri, tmp_path):
    assert bkctl("bookies", "list", "-u", uri).code == 0
    options = ("-u", uri, "-j", str(tmp_path / "j"), "-l", str(tmp_path / "l"), "--bookie-id", "b1")
    result = bkctl("bookies", "init", *options)
    assert (result.code, "cluster init'" in result.err, "'bkctl bookie init'" in result.err) == (
        2,
        True,
        True,
    )
    assert SCRIPT not in bkctl("bookie", "init", *options).err


def test_the_help_mentions_the_script(bkctl):
    assert SCRIPT in bkctl("--help").out
