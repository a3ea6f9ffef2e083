"""The interactive prompt, with completion, highlighting, suggestions and a status line.

Only an interactive shell imports this module, because prompt_toolkit takes longer to load than most commands.
"""

import os
import shlex
import sys
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import suppress
from functools import partial

from prompt_toolkit import PromptSession
from prompt_toolkit.auto_suggest import AutoSuggestFromHistory
from prompt_toolkit.completion import CompleteEvent, Completer, Completion, PathCompleter, ThreadedCompleter
from prompt_toolkit.document import Document
from prompt_toolkit.enums import DEFAULT_BUFFER
from prompt_toolkit.filters import has_focus
from prompt_toolkit.formatted_text import StyleAndTextTuples
from prompt_toolkit.history import History
from prompt_toolkit.key_binding import KeyBindings, KeyPressEvent
from prompt_toolkit.lexers import Lexer
from prompt_toolkit.output import ColorDepth, create_output
from prompt_toolkit.styles import Style

from bkctl.cli import dynamic_completion
from bkctl.cli.commands.repl import history
from bkctl.cli.commands.repl.background import Background
from bkctl.cli.commands.repl.builtins import BUILTINS, SETTINGS
from bkctl.cli.commands.repl.session import Session
from bkctl.cli.commands.repl.shell import COMMAND_NAMES, is_own
from bkctl.cli.commands.repl.syntax import parse_lines
from bkctl.cli.dynamic_completion import Value
from bkctl.cli.shared.completer import PATH_KINDS, described_candidates
from bkctl.config.contexts import Context, Selection
from bkctl.errors import BadInputError, BkctlError
from bkctl.formats.shell_words import LAST, IncompleteError, Token, tokens_of
from bkctl.runtime.text import escape_lines, one_line

_SEPARATORS = ("|", ";", "&&", "||")
# The terminal's own colours are readable on its background, whether that is dark or light.
_STYLE = Style.from_dict(
    {
        "command": "bold",
        "option": "ansicyan",
        "quoted": "ansigreen",
        "operator": "ansimagenta bold",
        "healthy": "ansigreen",
        "unhealthy": "ansired",
        "unreachable": "ansired",
        "no-bookie-reachable": "ansired",
        "degraded": "ansiyellow",
    }
)


def entered_texts(session: Session) -> Generator[str]:
    """Yield each text that the user types or pastes, until Ctrl-D."""
    background = Background(session, lambda: prompt.app.invalidate())
    prompt: PromptSession[str] = PromptSession(
        completer=ThreadedCompleter(_Completer(background.values)),
        key_bindings=_key_bindings(_Completer(lambda kind: background.known_values(kind) or [])),
        lexer=_Lexer(),
        history=_History(),
        auto_suggest=AutoSuggestFromHistory(),
        prompt_continuation="> ",
        style=_STYLE,
        color_depth=ColorDepth.MONOCHROME if "NO_COLOR" in os.environ else None,
        output=create_output(always_prefer_tty=True),
        refresh_interval=30,  # for the age of the health, and for rechecks
    )
    _greet(session.cluster.selection)
    try:
        while True:
            context = session.cluster.context
            if context is not None:
                background.check_health()
            name = "bkctl" if context is None else _name_of(context) + " ro" * context.read_only
            with suppress(KeyboardInterrupt):
                text = prompt.prompt(
                    f"{name}> ", bottom_toolbar=partial(_status, session, context, background)
                )
                yield f"{text}\n"
    except EOFError:
        return
    finally:
        background.close()


def _name_of(context: Context) -> str:
    return one_line(context.label)


def _greet(context: Selection) -> None:
    if isinstance(context, BkctlError):
        where = f"bkctl: {one_line(str(context))}"
    else:
        uri = f" ({one_line(context.metadata_uri)})" if context.name else ""
        where = f"Cluster {_name_of(context)}{uri}\nTry 'health', 'bookie list' or 'ledger list'."
    sys.stderr.write(f"{escape_lines(where)}\n'help' explains this shell, and Ctrl-D leaves it.\n")


def _status(session: Session, context: Context | None, background: Background) -> StyleAndTextTuples:
    if context is None:
        return [("", " no cluster is selected")]
    background.recheck_problem()
    state, age = background.health()
    facts = (
        "read-only" if context.read_only else "",
        f"-o {session.options.output:s}" if session.options.output else "",
        "" if session.last is None else f"{LAST} = {one_line(session.last.id)}",
        f"exit code {session.code}" if session.code else "",
    )
    return [
        (f"class:{'-'.join(state.removesuffix('…').split())}", f" {state}{age} "),
        ("", "".join(f"  {fact} " for fact in (*facts, _name_of(context)) if fact)),
    ]


def _key_bindings(completer: Completer) -> KeyBindings:
    keys = KeyBindings()

    @keys.add("enter", filter=has_focus(DEFAULT_BUFFER))
    def run_or_continue(event: KeyPressEvent) -> None:
        buffer = event.current_buffer
        lines = parse_lines([f"{buffer.text}\n"], COMMAND_NAMES)
        if any(isinstance(line.error, IncompleteError) for line in lines):
            buffer.cursor_position = len(buffer.text)
            buffer.insert_text("\n")
        else:
            buffer.validate_and_handle()

    @keys.add("tab")
    def complete(event: KeyPressEvent) -> None:
        """Insert a unique completion at once, before the keys that were typed after Tab."""
        buffer = event.current_buffer
        state, found = buffer.complete_state, []
        if state is None or state.current_completion is None:
            found = list(completer.get_completions(buffer.document, CompleteEvent(completion_requested=True)))
        if len(found) == 1:
            buffer.apply_completion(found[0])
            buffer.insert_text("" if found[0].text.endswith("/") else " ")
        elif state is not None:
            buffer.complete_next()
        else:
            buffer.start_completion(insert_common_part=True)

    return keys


class _History(History):
    def load_history_strings(self) -> Iterable[str]:
        return reversed(history.read_history())

    def append_string(self, string: str) -> None:
        """Remember each command line by itself, so that a recalled one is never a part of a command."""
        if string.startswith(" "):
            return
        for line in parse_lines([f"{string}\n"], COMMAND_NAMES):
            joined = line.text.replace("\\\n", "").replace("\n", " ")
            if joined and not history.is_private(joined):
                super().append_string(joined)

    def store_string(self, string: str) -> None:
        history.append_history(string)


def _tokens(line: str) -> list[Token]:
    """Return the tokens of a line that is being typed, without a last word whose quote is still open."""
    found: list[Token] = []
    with suppress(BadInputError):
        found.extend(tokens_of(line, COMMAND_NAMES))
    return found


class _Lexer(Lexer):
    def lex_document(self, document: Document) -> Callable[[int], StyleAndTextTuples]:
        return lambda number: list(_highlighted(document.lines[number]))


def _highlighted(line: str) -> Iterator[tuple[str, str]]:
    at, is_first = 0, True
    for token in _tokens(line):
        text = line[token.start : token.end]
        if token.operator or None in token.pieces:
            kind = "operator"
        elif is_first:
            kind = "command" if is_own(text) else ""
        else:
            kind = {"-": "option", "'": "quoted", '"': "quoted"}.get(text[0], "")
        yield "", line[at : token.start]
        yield f"class:{kind}", text
        at, is_first = token.end, token.operator in _SEPARATORS
    yield "", line[at:]


class _Completer(Completer):
    def __init__(self, cluster_values: Callable[[str], list[Value]]) -> None:
        self._cluster_values = cluster_values

    def get_completions(self, document: Document, complete_event: CompleteEvent) -> Iterator[Completion]:
        line = document.text_before_cursor.replace("\\\n", "").rpartition("\n")[2]
        tokens = _tokens(line)
        start = max(
            (index + 1 for index, each in enumerate(tokens) if each.operator in _SEPARATORS), default=0
        )
        current = tokens[start:]
        is_begun = bool(current) and current[-1].end == len(line) and not current[-1].operator
        if line[tokens[-1].end if tokens else 0 :].strip() or not (
            current or complete_event.completion_requested
        ):
            return  # the cursor is in a quote or a comment, or the command has not begun
        typed = line[current[-1].start :] if is_begun else ""
        begun = current.pop().text if is_begun else ""
        words = [each.text for each in current]
        kinds: list[str] = []

        def look_up(kind: str) -> list[Value]:
            kinds.append(kind)
            if kind in PATH_KINDS:
                return []
            found = dynamic_completion.local_values(kind, words)
            return self._cluster_values(kind) if found is None else found

        if current and (current[-1].operator or not is_own(words[0])):
            kinds.append("files")
        else:
            with suppress(BkctlError, OSError):  # an unreadable file offers nothing
                for value, about in _candidates(words[words[:1] == ["bkctl"] :], begun, look_up):
                    yield Completion(
                        value if "," in value else shlex.quote(value), -len(typed), value, one_line(about)
                    )
        if kinds and kinds[0] in PATH_KINDS and (is_begun or complete_event.completion_requested):
            paths = PathCompleter(only_directories=kinds[0] == "directories", expanduser=True)
            for path in paths.get_completions(Document(begun), complete_event):
                escaped = "".join(
                    char if char.isalnum() or char in "._-" else f"\\{char}" for char in path.text
                )
                yield Completion(escaped + "/" * path.display_text.endswith("/"), 0, path.display)


def _candidates(words: list[str], begun: str, look_up: Callable[[str], list[Value]]) -> list[Value]:
    found: list[Value]
    match words:
        case []:
            found = [(name, each.summary) for name, each in BUILTINS.items()]
            found += described_candidates([], begun, look_up)
        case ["use"]:
            found = look_up("contexts")
        case ["set"]:
            found = [(name, ", ".join(values)) for name, values in SETTINGS.items()]
        case ["set", name]:
            found = [(value, "") for value in SETTINGS.get(name, ())]
        case ["help", *rest]:
            found = described_candidates(rest, begun, lambda _kind: [])
        case _:
            found = [] if words[0] in BUILTINS else described_candidates(words, begun, look_up)
    return [each for each in found if each[0].startswith(begun)]
