"""A generator changes only the text between its markers."""

import pytest

from tools.pages.markdown import replace_parts

BEGIN, END = "<!-- a: begin -->", "<!-- a: end -->"


def test_the_prose_around_a_part_is_kept() -> None:
    replaced = replace_parts(f"first\n{BEGIN}old{END}\nlast\n", {"a": "new\n"})
    assert replaced == f"first\n{BEGIN}\n\nnew\n\n{END}\nlast\n"


@pytest.mark.parametrize("text", ["", BEGIN, END, END + BEGIN, (BEGIN + END) * 2])
def test_a_part_without_exactly_one_pair_of_markers_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match=BEGIN):
        replace_parts(text, {"a": "new\n"})
