r"""Parses a line of the shell into pipelines, which `;`, `&&` and `||` connect.

Quotes, backslashes and comments are those of a POSIX shell. Unlike there, `<` and `>` redirect only at the
start of a word, and `;` separates only at the end of one. `--filter size>1G` and `zk://a;b/ledgers` therefore
need no quotes. The text of an external command is kept as it is, for the user's shell.
"""

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from bkctl.errors import BadInputError

LAST = "$_"
LINE_CHARS_MAX = 1 << 20

_CONNECTORS = (";", "&&", "||")
_AT_WORD_START = re.compile(r"\|\||&&|\||;|2>&1|2?>>?|<")
_WITHIN_WORD = re.compile(r"\|\||&&|\|")
_SEMICOLON = re.compile(r";(?:\s|\Z)")
_PIECE = re.compile(r"""'([^']*)'|"((?:[^"\\]|\\.)*+)"|\\(.)|(\$_|[^'"\\])""", re.DOTALL)
_IN_DOUBLE_QUOTES = re.compile(r'\\(["\\])|(\$_|.)', re.DOTALL)
_QUOTED = re.compile(r"""'[^']*'|"[^"]*"|\\.""")
_NESTING = dict.fromkeys(("for", "while", "until", "if", "{"), 1) | dict.fromkeys(("done", "fi", "}"), -1)


class Token(NamedTuple):
    """A word or an operator, and its place in the line. `pieces` has None where a word has `$_`."""

    start: int
    end: int
    operator: str = ""
    pieces: tuple[str | None, ...] = ()

    @property
    def text(self) -> str:
        return self.expanded(LAST)

    def expanded(self, last: str) -> str:
        return "".join(last if piece is None else piece for piece in self.pieces)


@dataclass(slots=True)
class Stage:
    """One command of a pipeline: the `script` of an external command, or words with their redirections."""

    script: str = ""
    words: list[Token] = field(default_factory=list)
    redirections: list[tuple[str, Token]] = field(default_factory=list)

    @property
    def uses_last(self) -> bool:
        return any(None in word.pieces for word in (*self.words, *(word for _, word in self.redirections)))


class Pipeline(NamedTuple):
    """Commands whose output flows from one to the next. `connector` precedes it."""

    connector: str
    stages: list[Stage]


def tokens_of(line: str, *, splits_words: bool) -> Iterator[Token]:
    """Yield the tokens before any comment. Raises BadInputError.

    With `splits_words`, `|` and `&&` are operators within a word too. Scripts have always been able to use
    them there as text, as in `--query items|length(@)`.
    """
    at = 0
    while at < len(line):
        if line[at].isspace():
            at += 1
        elif line[at] == "#":
            return
        elif found := _AT_WORD_START.match(line, at):
            yield Token(at, found.end(), found[0])
            at = found.end()
        else:
            word = _word_at(line, at, splits_words)
            yield word
            at = word.end


def _word_at(line: str, start: int, splits_words: bool) -> Token:
    pieces: list[str | None] = []
    at = start
    while at < len(line) and not line[at].isspace() and not _SEMICOLON.match(line, at):
        if splits_words and _WITHIN_WORD.match(line, at):
            break
        if (found := _PIECE.match(line, at)) is None:
            raise BadInputError(f"no {'escaped character' if line[at] == chr(92) else 'closing quotation'}")
        single, double, escaped, plain = found.groups()
        if double is not None:
            pieces += [
                quoted or (None if other == LAST else other)
                for quoted, other in _IN_DOUBLE_QUOTES.findall(double)
            ]
        else:
            pieces.append(None if plain == LAST else single or escaped or plain or "")
        at = found.end()
    return Token(start, at, "", tuple(pieces))


def parse_line(
    line: str, is_own: Callable[[str], bool], is_program: Callable[[str], bool], *, splits_words: bool
) -> list[Pipeline]:
    """Parse a line completely, before any of it runs. Raises BadInputError.

    A command is external if it begins with `!`. In a pipeline of several commands, that is also the case if
    its first word names a program, and not a command of bkctl (`is_own`).
    """
    if len(line) > LINE_CHARS_MAX or "\0" in line:
        raise BadInputError(f"a null character or more than {LINE_CHARS_MAX:,} characters")
    tokens = list(tokens_of(line, splits_words=splits_words))
    pipelines, at, is_script = [Pipeline(";", [])], 0, False
    while at < len(tokens):
        first, stages = tokens[at], pipelines[-1].stages
        has_mark = line[first.start] == "!"
        is_script = has_mark or (is_script and not is_own(first.text))
        end = _script_end(line, tokens, at, is_own) if is_script else _stage_end(tokens, at)
        if end == at:
            raise BadInputError(f"no command before '{first.operator}'")
        following = tokens[end].operator if end < len(tokens) else ""
        is_piped = bool(stages) or following == "|"
        if is_script or (is_piped and not is_own(first.text) and is_program(first.text)):
            stages.append(Stage(script=line[first.start + has_mark : tokens[end - 1].end] or ":"))
        else:
            stages.append(_own_stage(tokens[at:end]))
        if end + 1 == len(tokens) and following != ";":
            raise BadInputError(f"no command after '{following}'")
        if following in _CONNECTORS:
            pipelines.append(Pipeline(following, []))
        at = end + 1
    return [pipeline for pipeline in pipelines if pipeline.stages]


def _stage_end(tokens: list[Token], start: int) -> int:
    """Return the index of the operator that ends a command, or the number of tokens."""
    ends = (index for index in range(start, len(tokens)) if tokens[index].operator in (*_CONNECTORS, "|"))
    return next(ends, len(tokens))


def _script_end(line: str, tokens: list[Token], start: int, is_own: Callable[[str], bool]) -> int:
    """Like `_stage_end`, for the text after `!`.

    The user's shell gets everything up to the next command of bkctl, so that its variables and loops work.
    The commands that are piped into that one form a script of their own.
    """
    depth, connector, is_command = 0, None, True
    for index in range(start, len(tokens)):
        token = tokens[index]
        text = line[token.start : token.end].removeprefix("!")
        if token.operator in (*_CONNECTORS, "|") and depth <= 0:
            if any(is_own(each.text) or line[each.start] == "!" for each in tokens[index + 1 : index + 2]):
                return index if token.operator != "|" or connector is None else connector
            connector = connector if token.operator == "|" else index
        unquoted = _QUOTED.sub("", text)
        depth += unquoted.count("(") - unquoted.count(")") + (_NESTING.get(text, 0) if is_command else 0)
        is_command = bool(token.operator) or (is_command and text in ("", "do", "then", "else", "{"))
    return len(tokens)


def _own_stage(tokens: list[Token]) -> Stage:
    stage, remaining = Stage(), iter(tokens)
    for token in remaining:
        if not token.operator:
            stage.words.append(token)
            continue
        target = token if token.operator == "2>&1" else next(remaining, None)
        if target is None or (target.operator and target is not token):
            raise BadInputError(f"no file after '{token.operator}'")
        stage.redirections.append((token.operator, target))
    if [word.text for word in stage.words[:1]] == ["bkctl"]:
        del stage.words[0]
    if stage.redirections and not stage.words:
        raise BadInputError(f"no command for '{stage.redirections[0][0]}'")
    return stage
