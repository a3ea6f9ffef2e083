"""A list on stdin or in a file yields exactly its words, or is rejected."""

import pytest

from bkctl.cli.arguments import parse_ledger_id
from bkctl.cli.stdin_lists import ListParser, parse_list
from bkctl.errors import BadInputError


@pytest.mark.parametrize(
    "text",
    [
        "1\n2\n3\n", "1 2 3", "1, 2, 3\n\n", "1,\n2,\n3,\n", "1\r2\r3\r", "1\r\n\r\n2\t\r\n3\r\n",
        "\ufeff1\n\ufeff2\n3", "# title\n  1  # a b\n2  #c,d\n3\n", "\"1\"\n'2'\n3\n",
    ],
)  # fmt: skip
def test_the_layouts_of_a_list(text):
    assert parse_list(text, "stdin", parse_ledger_id) == [1, 2, 3]


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("1 3\n2 3\n", 2), ("1 3\n2\n", 2), ("1\n2 345\n", 2), ("1   3\n", 1), ("1\t3\n", 1), ("1,3\n", 1),
        ("1\n2,345\n", 2), ("1\u202f234\n", 1), ("1\xa0234\n", 1), ("1\n\n,\n", 3),
    ],
)  # fmt: skip
def test_a_table_or_a_grouped_number_is_rejected_with_its_line(text, line):
    with pytest.raises(BadInputError, match=f"stdin, line {line}: "):
        parse_list(text, "stdin", parse_ledger_id)


@pytest.mark.parametrize("cell", ["#N/A", "#REF!", "#DIV/0!", "#NAME?"])
def test_the_error_of_a_spreadsheet_is_no_comment(cell):
    with pytest.raises(BadInputError, match="is not a ledger id"):
        parse_list(f"#2\n1\n{cell}\n", "stdin", parse_ledger_id)


def test_a_header_is_no_name():
    with pytest.raises(BadInputError, match="header of a table"):
        parse_list("BOOKIE\nb1:3181\n", "stdin", str)


def test_the_name_of_a_stream_stays_whole():
    names = ["#a", "a,b", "'c'", "d\xa0e", "f\u2028g", "h#i"]
    assert parse_list("\n".join(["# a comment", *names]), "stdin", str, verbatim=True) == names


def test_a_row_is_held_back_until_it_is_known_to_be_the_only_line():
    parser = ListParser("stdin", parse_ledger_id)
    assert (parser.feed("1 2\n"), parser.end()) == ([], [1, 2])
    assert ListParser("stdin", parse_ledger_id).feed("1\n") == [1]
