"""Splits a list of ids or names from stdin or a file into words, and rejects a table or CSV.

A list has one word on each line, or all its words on a single line with spaces between them. Any other layout
may be a table, whose other columns would become targets.
"""

import re
from collections.abc import Callable

from bkctl.errors import BadInputError

_ADVICE = "give one on each line, as -o name prints them"
_BLANKS = " \t\r\n"  # other white space may be part of a stream's name, or group the digits of a number
_LINE_END = re.compile(r"\r\n?|\n")
_COMMENT = re.compile(r"(?:^|[ \t])#(?!N/A|[A-Z/0]+[!?]).*", re.DOTALL)  # not a spreadsheet's #REF!
_SPACED_COMMENT = re.compile(r"(?:^|[ \t])#[ \t].*", re.DOTALL)
_HEADERS = ("BOOKIE", "BOOKIE ID", "bookie_id", "STREAM", "LEDGER", "LEDGER ID", "ledger_id")


class ListParser[Item]:
    """Parses a list as its lines arrive. Both methods raise BadInputError, which names the line.

    Args:
        source: The origin of the list, such as "stdin".
        parse: Converts a word.
        verbatim: The words are names that may contain commas and quotes, and may begin with `#`.
    """

    def __init__(self, source: str, parse: Callable[[str], Item], *, verbatim: bool = False) -> None:
        self._source, self._parse, self._verbatim = source, parse, verbatim
        self._line_number = 0
        self._is_first = True
        self._held: list[Item] = []  # a first line with several words, which must remain the only line

    def feed(self, text: str) -> list[Item]:
        """Return the items in one or more complete lines, as far as they are known to be no table."""
        items: list[Item] = []
        for line in _LINE_END.split(text.removesuffix("\n").removesuffix("\r")):
            self._line_number += 1
            try:
                items += self._parse_line(line)
            except BadInputError as error:
                raise BadInputError(f"{self._source}, line {self._line_number}: {error}") from None
        return items

    def end(self) -> list[Item]:
        """Return the remaining items."""
        return self._held

    def _parse_line(self, line: str) -> list[Item]:
        comment = _SPACED_COMMENT if self._verbatim else _COMMENT
        line = comment.sub("", line.lstrip("\ufeff")).strip(_BLANKS)
        if not line:
            return []
        is_first, self._is_first = self._is_first, False
        if is_first and line in _HEADERS:
            raise BadInputError(f"'{line}' is the header of a table; print only the ids with -o name")
        words = line.split(" ")
        if self._held or "\t" in line or "" in words or (len(words) > 1 and not is_first):
            raise BadInputError(f"this looks like a table, whose columns would all be selected; {_ADVICE}")
        items = [self._parse(word if self._verbatim else _bare(word)) for word in words]
        if len(items) == 1:
            return items
        self._held = items
        return []


def parse_list[Item](
    text: str, source: str, parse: Callable[[str], Item], *, verbatim: bool = False
) -> list[Item]:
    """Return the items of a complete list. The other arguments are those of `ListParser`."""
    parser = ListParser(source, parse, verbatim=verbatim)
    return parser.feed(text) + parser.end()


def _bare(word: str) -> str:
    """Return an id without a final comma and without quotes. Raises BadInputError for a row of CSV."""
    word = word.removesuffix(",") or word
    if "," in word:
        raise BadInputError(f"'{word[:100]}' may be a row of CSV or one number instead of a list; {_ADVICE}")
    return word[1:-1] if len(word) > 2 and word[0] == word[-1] in "'\"" else word
