"""Sentences and descriptions on a terminal, and the tables that pipes and options keep."""

import json

import pytest

from bkctl.cli.shared import ledger_sentences as sentences
from bkctl.types import MetadataState
from tests.support.polling import eventually
from tests.unit.cli.terminal_output import WIDTH, four_bookies, terminal
from tests.unit.cli.threaded_bookie import ThreadedBookie

pytestmark = pytest.mark.slow

__all__ = ["four_bookies", "terminal"]  # fixtures

OPEN = MetadataState.OPEN


def test_ledger_show_names_the_ensembles_and_the_custom_metadata(terminal, four_bookies):
    four_bookies.ledger(7, segments={0: "abc", 4: "abd"}, custom_metadata={"team": b"billing"})
    four_bookies.store("available/c", None)
    out = terminal("ledger", "show", "7").out
    assert "team=billing\n" in out
    assert "entries 0-3: a, b, c (unavailable)\n" in out
    assert "entries 4-9: a, b, d\n" in out


def test_ledger_show_reads_the_lac_without_fencing(terminal, four_bookies):
    four_bookies.ledger(7, state=OPEN, lac=8)
    assert "  LAC       8\n" in terminal("ledger", "show", "7").out
    assert not any(bookie.fenced or bookie.changes for bookie in four_bookies.bookies.values())


def test_ledger_show_prints_the_metadata_although_bookies_are_down(terminal, four_bookies):
    four_bookies.ledger(7, state=OPEN, lac=8)
    four_bookies.down("a")
    out = terminal("ledger", "show", "7").out
    assert "at least 8, according to 2 of 3 bookies" in out
    assert "from entry 0: a (unresponsive), b, c\n" in out
    four_bookies.down("b", "c")
    result = terminal("ledger", "show", "7")
    assert (result.code, "LAC       unknown" in result.out) == (9, True)


def test_ledger_show_does_not_wait_for_a_bookie_that_never_responds(terminal, four_bookies, monkeypatch):
    monkeypatch.setattr("bkctl.cli.commands.ledger.show._LAC_TIMEOUT_S", 0.05)
    four_bookies.ledger(7, sizes=(1, 1, 1), state=OPEN)
    four_bookies["a"].wire.answer = lambda request: None
    assert "from entry 0: a (unresponsive)\n" in terminal("ledger", "show", "7").out


def test_a_pipe_keeps_the_row_and_contacts_no_bookie(bkctl, terminal, four_bookies):
    four_bookies.ledger(7, state=OPEN)
    piped = bkctl("ledger", "show", "7").out
    assert piped.startswith("LEDGER ID  STATE  ENSEMBLE SIZE  WRITE QUORUM SIZE")
    assert not any(bookie.wire.connections for bookie in four_bookies.bookies.values())
    assert terminal("ledger", "show", "7", "-o", "wide").out == bkctl("ledger", "show", "7", "-o", "wide").out


@pytest.mark.parametrize(
    ("options", "start"),
    [
        (("--columns", "state"), "STATE\nCLOSED\n"),
        (("--no-headers",), "7       CLOSED"),
        (("--filter", "state=closed"), "LEDGER  STATE"),
        (("--query", "items[0].ledger_id"), "7\n"),
    ],
)
def test_options_for_rows_and_columns_replace_the_description(terminal, four_bookies, options, start):
    four_bookies.ledger(7)
    assert terminal("ledger", "show", "7", *options).out.startswith(start)


def test_text_of_users_is_escaped_and_wrapped(terminal, four_bookies):
    four_bookies.ledger(7, custom_metadata={"a\nb": b"\x1b[2J[bold]", "note": b"word " * 40})
    out = terminal("ledger", "show", "7").out
    assert "a\\nb=\\x1b[2J[bold]\n" in out
    assert out.count("word") == 40
    assert max(map(len, out.splitlines())) <= WIDTH


def test_colours_follow_the_option_and_no_color(terminal, four_bookies, monkeypatch):
    four_bookies.ledger(7)
    four_bookies.store("available/c", None)
    assert "\x1b" not in terminal("ledger", "show", "7").out
    assert "c \x1b[31m(unavailable)\x1b[0m\n" in terminal("ledger", "show", "7", "--color", "always").out
    monkeypatch.delenv("NO_COLOR")
    assert terminal("ledger", "show", "7").out.startswith("\x1b[1mledger 7\x1b[0m\n")
    assert "\x1b" not in terminal("ledger", "show", "7", "--color", "never").out


def test_a_failure_among_several_results_gets_its_own_sentence(terminal, four_bookies):
    four_bookies.ledger(7)
    result = terminal("ledger", "delete", "7", "8", "--confirm", "2")
    assert result.code == 9
    assert result.out.startswith("ledger 7: deleted\nledger 8: failed: ")


def test_only_scripts_get_a_column_for_hex_payloads(bkctl, terminal, four_bookies):
    four_bookies.ledger(7, [b"text", b"\xff"])
    assert terminal("ledger", "read", "7", "--hex").out.splitlines()[1].split()[-1] == "hex:74657874"
    assert bkctl("ledger", "read", "7", "-o", "table").out.splitlines() == [
        "ENTRY ID  LENGTH  PAYLOAD  PAYLOAD HEX",
        "0         4       text     -",
        "1         1       -        ff",
    ]


def test_wide_tables_and_data_have_the_sizes_that_a_terminal_shows(
    bkctl, terminal, uri, tmp_path, monkeypatch
):
    monkeypatch.setenv("BKCTL_METADATA_URI", uri)
    with ThreadedBookie(uri, tmp_path) as bookie:
        eventually(lambda: bookie.server.mode.policy.reports)
        assert "FREE" not in bkctl("disk", "list").out.partition("\n")[0]
        wide = bkctl("disk", "list", "-o", "wide").out
        assert wide.partition("\n")[0].endswith("RELEASED  USED RATIO  FREE BYTES  TOTAL BYTES")
        assert bkctl("disk", "list", "-o", "csv").out.partition("\n")[0].endswith("free_bytes,total_bytes")
        assert json.loads(bkctl("disk", "list", "-o", "jsonl").out)["free_bytes"] > 0
        shown = json.loads(bkctl("bookie", "show", "bookie-1", "-o", "jsonl").out)
        assert 0 < shown["used_ratio"] < 1
        assert f"{tmp_path}/ledgers" in bkctl("bookie", "show", "bookie-1", "-o", "wide").out
        asked = bkctl("disk", "list", "--filter", "free>1", "--columns", "total", "-o", "jsonl")
        assert json.loads(asked.out)["total_bytes"] > 0
    lost = terminal("bookie", "show", "bookie-1").out
    assert "lost (not registered)" in lost
    assert f"ledger dirs   {tmp_path}/ledgers\n" in lost


def test_data_has_what_a_terminal_shows_of_a_ledgers_bookies(bkctl, four_bookies):
    four_bookies.ledger(7, state=MetadataState.OPEN)
    four_bookies.store("available/b", None)
    row = json.loads(bkctl("ledger", "show", "7", "-o", "jsonl").out)
    assert (row["lac"], row["beyond_lac"], row["unavailable_bookies"]) == (8, 1, ["b"])
    assert "UNAVAILABLE" not in bkctl("ledger", "show", "7").out


def test_a_payload_that_looks_like_an_empty_cell_is_shown(terminal, four_bookies):
    four_bookies.ledger(7, [b"-"])
    assert terminal("ledger", "read", "7").out == "ENTRY  SIZE  PAYLOAD\n0      1 B   -\n"


def test_an_ensemble_that_does_not_fit_has_one_bookie_on_each_line(terminal, four_bookies, monkeypatch):
    four_bookies.ledger(7)
    four_bookies.store("available/b", None)
    monkeypatch.setenv("COLUMNS", "40")
    assert terminal("ledger", "show", "7").out.splitlines()[-4:] == [
        "  segments  entries 0-9:",
        "              a",
        "              b (unavailable)",
        "              c",
    ]


def test_a_fence_names_a_failed_bookie_once():
    row = {"ledger_id": 7, "state": "IN_RECOVERY", "lac_by_bookie": {"b:1": 8}}
    sentence = sentences.fenced(row | {"errors": {"a:1": "bookie a:1: connection refused"}})
    assert sentence == "ledger 7: fenced at LAC 8; not closed; a:1: connection refused"
