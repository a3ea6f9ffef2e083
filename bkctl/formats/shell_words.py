r"""Splits a command line into words and operators, for `bkctl repl` and for the command line of `top`.

Quotes, backslashes, comments and `~` are those of a POSIX shell. The differences let common values do without
quotes, such as `--filter size>1G`, `zk://a;b/ledgers` and `--query items[*]|length(@)`:

- `<` and `>` redirect only at the start of a word.
- Within a word, `&` is text, and so is `;` unless a command of bkctl follows it.
- In the value of one of TEXT_OPTIONS, wildcards, braces and parentheses are text. So are `|` and `&&`,
  unless a command follows them.

A word that a POSIX shell would expand in another way has a `problem`, and must not be passed to a command.
"""

import re
from collections.abc import Callable, Iterator
from typing import NamedTuple

from bkctl.errors import BadInputError

LAST = "$_"
TEXT_OPTIONS = ("--query", "--filter", "--meta", "--set", "--reason", "--exec")

_BLANKS = re.compile(r"(?:\s|\\\n|#[^\n]*)*+")
_OPERATOR = re.compile(r"\|\||&&|\||;|2>&1(?!\w)|&>>?|[0-9]?(?:<<<?|<>|[<>]&|>\||>>|[<>])")
_SEPARATOR = re.compile(r"(\|\||&&|\||;)(?:\\\n)*([^\s|;]*)")  # and the text that follows it
_PIECE = re.compile(r"""'([^']*)'|"((?:[^"\\]|\\.)*+)"|\\(.)|(\$_|[\w/.-]+|[^'"\\])""", re.DOTALL)
_IN_DOUBLE_QUOTES = re.compile(r'\\(["\\$`\n])|(\$_|.)', re.DOTALL)
_HOME = re.compile(r"~[\w.-]*(?=/|\Z)")
_EXPANSION = re.compile(r"`|\$(?:[^\W_]\w*|_\w+|[{(\[?$!#@*'-])")
_PATTERN = re.compile(r"[*?()]|\{(?>[^{},]*?(?:,|\.\.))[^{}]*+\}")
_QUOTED = "'"  # stands for quoted text where a word is searched for syntax


class IncompleteError(BadInputError):
    """The text ends in the middle of a command, which the next line may continue."""


class CommandNames(NamedTuple):
    """Decides whether a word names a command of bkctl or of its shell, or an installed program."""

    is_own: Callable[[str], bool]
    is_program: Callable[[str], bool]


class Token(NamedTuple):
    """A word or an operator, and its place in the text.

    Attributes:
        pieces: The text of a word without its quotes, and None for each `$_`.
        home: The unquoted `~` or `~USER` with which a word begins.
        problem: The error message if a word has unsupported syntax.
    """

    start: int
    end: int
    operator: str = ""
    pieces: tuple[str | None, ...] = ()
    home: str = ""
    problem: str = ""

    @property
    def text(self) -> str:
        return self.expanded(LAST, str)

    def expanded(self, last: str, expand_home: Callable[[str], str]) -> str:
        text = "".join(last if piece is None else piece for piece in self.pieces)
        return expand_home(self.home) + text.removeprefix(self.home) if self.home else text


def tokens_of(text: str, names: CommandNames) -> Iterator[Token]:
    """Yield the tokens of one command line, which may have continuation lines. Raises IncompleteError."""
    at, previous = 0, ""
    while (blanks := _BLANKS.match(text, at)) and blanks.end() < len(text):
        start = blanks.end()
        if found := _OPERATOR.match(text, start):
            token = Token(start, found.end(), found[0])
        else:
            options = (
                each for each in TEXT_OPTIONS if each == previous or text.startswith(f"{each}=", start)
            )
            token = _word_at(text, start, next(options, ""), names)
        yield token
        at, previous = token.end, token.text


def split_command(text: str, expand_home: Callable[[str], str]) -> list[str]:
    """Return the words of a single command, without a leading `bkctl`. Raises BadInputError."""
    words = []
    for token in tokens_of(text, CommandNames(str.isalpha, str.isalpha)):
        if token.operator or None in token.pieces:
            raise BadInputError(
                f"this line is not a shell, so {token.operator or LAST} does not work; run it in a terminal"
            )
        if token.problem:
            raise BadInputError(token.problem)
        words.append(token.expanded("", expand_home))
    return words[1:] if words[:1] == ["bkctl"] else words


def unsupported(syntax: str) -> str:
    """Return the error message for syntax that only a POSIX shell has."""
    return (
        f"{syntax[:40]} is not supported here; put it in single quotes if it is text, or use your own shell"
    )


def _word_at(text: str, start: int, option: str, names: CommandNames) -> Token:
    """Read a word. `option` is the one of TEXT_OPTIONS whose value it is, or ""."""
    pieces: list[str | None] = []
    unquoted = double_quoted = ""
    at = start
    while at < len(text) and not _ends_word(text, at, option, names):
        if (found := _PIECE.match(text, at)) is None:
            raise IncompleteError("no escaped character" if text[at] == "\\" else "no closing quotation")
        at = found.end()
        single, double, escaped, plain = found.groups()
        if escaped == "\n":
            continue
        unquoted += plain or _QUOTED
        if double is None:
            pieces.append(None if plain == LAST else single or escaped or plain or "")
            continue
        for quoted, other in _IN_DOUBLE_QUOTES.findall(double):
            if quoted != "\n":
                pieces.append(quoted or (None if other == LAST else other))
                double_quoted += " " if quoted or other == _QUOTED else other
        double_quoted += " "
    home = _HOME.match(unquoted)
    problem = _find_problem(unquoted, double_quoted, option)
    if text[start:at].rstrip() == "\\" and not text[at:].strip():
        problem = "a backslash continues a line only as its last character; remove the space after it"
    return Token(start, at, "", tuple(pieces), home[0] if home else "", problem)


def _ends_word(text: str, at: int, option: str, names: CommandNames) -> bool:
    if (found := _SEPARATOR.match(text, at)) is None:
        return text[at].isspace()
    operator, following = found.groups()
    if operator != ";" and not option:
        return True
    if not following or following.startswith("#") or names.is_own(following):
        return True
    if operator == ";":
        return following.startswith("!")
    return names.is_program(following.removeprefix("!"))


def _find_problem(unquoted: str, double_quoted: str, option: str) -> str:
    if unquoted.startswith("&") or unquoted.endswith("&"):
        return unsupported("&")
    expandable = f"{unquoted} {double_quoted}"
    if option == "--query":
        expandable = expandable.replace("`", " ")  # they enclose the literals of JMESPath
    found = None if option == "--exec" else _EXPANSION.search(expandable)  # --exec may start a shell
    if found is None and not option and "://" not in unquoted:
        found = _PATTERN.search(unquoted)
    return unsupported(found[0]) if found else ""
