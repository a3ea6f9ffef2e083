"""Parses text into command lines, and these into pipelines, which `;`, `&&` and `||` connect.

Typed, pasted and piped text, files and --execute all use `parse_lines`. The text of an external command is
kept as it is, for the user's shell.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple

from bkctl.errors import BadInputError
from bkctl.formats.shell_words import CommandNames, IncompleteError, Token, tokens_of, unsupported

LINE_CHARS_MAX = 1 << 20

_CONTINUATIONS_MAX = 1_000  # the command is parsed again after each
_LINE_END = re.compile(r"\r{0,2}\n|\r")
_CONNECTORS = (";", "&&", "||")
_REDIRECTIONS = ("<", ">", ">>", "2>", "2>>", "2>&1")
_SPELLINGS = {"\\q": "exit", "?": "help"}
_BLOCK_STARTS = ("if", "for", "while", "until", "case", "function", "{", "(")
_NO_BLOCKS = "conditions and loops are not supported, except on one line after '!'; use a shell script"
_BARE_FILTER = re.compile(r"--filter[ =]([^=<>~]+)$")
_QUOTED = re.compile(r"""'[^']*'|"[^"]*"|\\.""")
_NESTING = dict.fromkeys(("for", "while", "until", "if", "{"), 1) | dict.fromkeys(("done", "fi", "}"), -1)


class BlockError(BadInputError):
    """The following lines may belong to a command that cannot be parsed, so none of them may run."""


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


class CommandLine(NamedTuple):
    """A line with its continuation lines. It has either `pipelines` or an `error`."""

    number: int
    text: str
    pipelines: list[Pipeline]
    error: BadInputError | None = None


def parse_lines(texts: Iterable[str], names: CommandNames) -> Iterator[CommandLine]:
    """Yield each command line as soon as it is complete. Each of `texts` has one or more whole lines."""
    pending: CommandLine | None = None
    for number, line in enumerate(_lines_of(texts), 1):
        first, text = (number, line) if pending is None else (pending.number, f"{pending.text}\n{line}")
        try:
            parsed = CommandLine(first, text, _parse_line(text, names))
        except BadInputError as error:
            parsed = CommandLine(first, text, [], error)
        pending = parsed if isinstance(parsed.error, IncompleteError) else None
        if pending is None:
            yield parsed
    if pending is not None:
        yield pending


def _lines_of(texts: Iterable[str]) -> Iterator[str]:
    for text in texts:
        lines = _LINE_END.split(text)
        if text.endswith(("\n", "\r")):
            lines.pop()
        for line in lines:
            yield line.removeprefix("\ufeff")


def _parse_line(line: str, names: CommandNames) -> list[Pipeline]:
    """Parse a line completely, before any of it runs. Raises BadInputError.

    A command is external if it begins with `!`. In a pipeline of several commands, that is also the case if
    its first word names a program, and not a command of bkctl.
    """
    if len(line) > LINE_CHARS_MAX or line.count("\n") > _CONTINUATIONS_MAX:
        raise BlockError(
            f"a command has more than {LINE_CHARS_MAX:,} characters or {_CONTINUATIONS_MAX:,} lines;"
            " is a quotation not closed?"
        )
    tokens = list(tokens_of(line, names))
    if tokens and tokens[-1].operator in ("|", "&&", "||"):
        raise IncompleteError(f"no command after '{tokens[-1].operator}'")
    _reject_blocks(line, tokens)
    if "\0" in line:
        raise BadInputError("a null character; save the script as UTF-8")
    is_own, is_program = names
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
            stages.append(_own_stage(line, tokens[at:end]))
        if following in _CONNECTORS:
            pipelines.append(Pipeline(following, []))
        at = end + 1
    return [pipeline for pipeline in pipelines if pipeline.stages]


def _reject_blocks(line: str, tokens: list[Token]) -> None:
    """Raise BlockError for a here-document, and for a block that a POSIX shell would continue."""
    for token, following in pairwise(tokens):
        if token.operator == "<<" and following.text.lstrip("-").isidentifier():
            raise BlockError("here-documents are not supported; use < FILE or a pipe")
    ending = [line[token.start : token.end] for token in tokens[-2:]]
    if ending in ([";", "do"], [";", "then"]) or ending[-1:] == ["{"]:
        raise BlockError(_NO_BLOCKS)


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


def _own_stage(line: str, tokens: list[Token]) -> Stage:
    first = tokens[0]
    typed = line[first.start : first.end]
    if typed in _BLOCK_STARTS:
        raise BlockError(_NO_BLOCKS)
    if typed in _SPELLINGS:
        tokens = [Token(first.start, first.end, pieces=(_SPELLINGS[typed],)), *tokens[1:]]
    for token in tokens:
        if token.problem or token.operator not in ("", *_REDIRECTIONS):
            raise BadInputError(token.problem or unsupported(token.operator))
    stage, remaining = Stage(), iter(tokens)
    for token in remaining:
        if not token.operator:
            stage.words.append(token)
            continue
        target = token if token.operator == "2>&1" else next(remaining, None)
        if target is None or (target.operator and target is not token):
            raise BadInputError(f"no file after '{token.operator}'")
        if column := _BARE_FILTER.search(" ".join(word.text for word in stage.words[-2:])):
            raise BadInputError(
                f"'{token.operator}' would redirect the command; write the filter without spaces:"
                f" {column[1]}{token.operator}VALUE"
            )
        stage.redirections.append((token.operator, target))
    if [word.text for word in stage.words[:1]] == ["bkctl"]:
        del stage.words[0]
    if stage.redirections and not stage.words:
        raise BadInputError(f"no command for '{stage.redirections[0][0]}'")
    return stage
