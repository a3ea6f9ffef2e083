"""The pane in which a bkctl command runs.

A command that changes something first shows its dry run, and waits for `y`. It then runs on a terminal of its
own, so it prompts and shows progress exactly as it does on the command line.
"""

import asyncio
import enum
import re
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import ClassVar

from rich.text import Text
from textual import events
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.containers import Vertical
from textual.screen import ModalScreen
from textual.widgets import Static

from bkctl.errors import BkctlError
from bkctl.runtime.advice import join_quoted
from bkctl.tui import numbers
from bkctl.tui.actions import Action, Danger, command_of
from bkctl.tui.commands import INTERRUPT, CommandInfo, Commands, CommandTerminal, Outcome
from bkctl.tui.host import TopHost
from bkctl.tui.palette import styled
from bkctl.tui.text_pane import Lines, TextPane
from bkctl.tui.transcript import Transcript

_MARGIN = 4  # the columns of the border, the padding and the scroll marker
_TITLE_MARGIN = 6
_OPENING_LINES = 8  # the command, and any warnings before its output
_USAGE = 2  # the exit code of a command line that is wrong in itself
_PROMPT = re.compile(r"(\[y/N\]|:) \Z")
_TYPED = {"enter": "\n", "backspace": "\x7f", "ctrl+d": "\x04", "ctrl+u": "\x15"}


class _Phase(enum.Enum):
    READING = "Esc: stop and close"
    ASKING = "y: run it   x: copy the command   Esc: cancel"
    CHANGING = "Esc: interrupt"
    DONE = "r: run again   x: copy the command   Esc: close"


class CommandPane(ModalScreen[None]):
    """Runs `action`, and shows its output. Closing the pane stops a command that only reads."""

    DEFAULT_CSS = """
    CommandPane { align: center bottom; }
    CommandPane #box {
        width: 100%; height: 75%; min-height: 14;
        border: round $accent; background: $surface; padding-left: 1;
    }
    CommandPane #state { height: 1; }
    """
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("escape", "leave", show=False),
        Binding("q,n", "close", show=False),
        Binding("enter", "close_if_done", show=False),
        Binding("y,Y", "confirm", show=False),
        Binding("r", "again", show=False),
        Binding("u", "undo", show=False),
        Binding("x", "copy", show=False),
    ]

    def __init__(self, top: TopHost, commands: Commands, action: Action) -> None:
        super().__init__()
        self._top, self._commands, self._action = top, commands, action
        self._transcript = Transcript(top.size.width - _MARGIN)
        self._info = CommandInfo()
        self._phase = _Phase.DONE
        self._verdict = Text()
        self._started_s = 0.0
        self._keys: asyncio.Queue[str] = asyncio.Queue()
        self._is_answering = False
        self._undo: tuple[str, ...] = ()

    def compose(self) -> ComposeResult:
        with Vertical(id="box"):
            yield TextPane()
            yield Static(id="state", markup=False)

    def on_mount(self) -> None:
        self.set_interval(1.0, self._show_state)
        self._begin(self._action)

    # -- running ---------------------------------------------------------------------------------

    def _begin(self, action: Action) -> None:
        self._action, self._undo = action, ()
        try:
            self._info = self._commands.inspect(action.words)
        except BkctlError as error:
            self._transcript.begin(f"$ {action.command}")
            self._write(f"{error}\n")
            self._enter(_Phase.DONE, styled("✗ nothing was run", self._top.palette.error))
            return
        if self._info.is_dry_run:  # --read-only would refuse it
            self._start(_Phase.READING, partial(self._run_to_end, may_change=True))
        elif not self._info.changes or action.danger is Danger.CHECK or self._commands.read_only:
            self._start(_Phase.READING, partial(self._run_to_end, may_change=False))
        elif self._info.dry_run is not None:
            self._start(_Phase.READING, partial(self._preview, self._info.dry_run))
        else:
            self._write(
                "This command has no dry run. If it does not end by itself, it stops with this pane.\n"
            )
            self._ask("")

    def _start(self, phase: _Phase, work: Callable[[], Awaitable[None]]) -> None:
        self._started_s, self._keys, self._is_answering = time.monotonic(), asyncio.Queue(), False
        self._enter(phase, Text())
        self.run_worker(work)

    async def _preview(self, words: Sequence[str]) -> None:
        outcome = await self._run(words, may_change=True)
        if outcome.code == _USAGE:
            self._finish(outcome)
        else:
            self._ask(f"The dry run failed with exit code {outcome.code}. " if outcome.code else "")

    def _ask(self, warning: str) -> None:
        if self._action.effect:
            self._write(f"{self._action.effect}\n")
        # A dry run either begins with its summary, or prints rows and ends with it.
        start = self._transcript.start
        if any(
            line.startswith("dry run: ") for line in self._transcript.lines[start : start + _OPENING_LINES]
        ):
            self._output.move_to(start)
        else:
            self._output.at_end = True
        question = f"{warning}Nothing has changed yet. Press y to run it."
        self._enter(_Phase.ASKING, styled(question, f"bold {self._top.palette.warning}"))

    async def _run_to_end(self, *, may_change: bool) -> None:
        outcome = await self._run(self._action.words, may_change=may_change)
        if self._phase is _Phase.CHANGING:
            self._undo = outcome.undo or (() if outcome.code else self._action.undo)
            self._top.refresh_after_change(succeeded=outcome.code == 0)
        elif self._output.at_end:
            self._output.move_to(self._transcript.start)
        self._finish(outcome)

    async def _run(self, words: Sequence[str], *, may_change: bool) -> Outcome:
        self._transcript.begin(f"$ {command_of(words)}")
        self._output.at_end = True
        self._write("")
        size = self._top.size
        terminal = CommandTerminal(size.width - _MARGIN, size.height, self._write, self._keys)
        try:
            return await self._commands.run(words, terminal, may_change=may_change)
        except OSError as error:
            self._write(f"cannot start bkctl: {error.strerror or error}\n")
            return Outcome(1)

    def _finish(self, outcome: Outcome) -> None:
        palette = self._top.palette
        sign, style = ("✗", palette.error) if outcome.code else ("●", palette.ok)
        self._enter(_Phase.DONE, styled(f"{sign} exit code {outcome.code}", style))

    # -- drawing ---------------------------------------------------------------------------------

    @property
    def _output(self) -> TextPane:
        return self.query_one(TextPane)

    def _write(self, text: str) -> None:
        self._transcript.write(text)
        for output in self.query(TextPane):  # there is none once the pane has closed
            output.show(self._lines, self._top.palette)
        if self._is_prompting:
            self._show_state()

    def _lines(self, _width: int) -> Sequence[Lines]:
        dropped = self._transcript.dropped
        notice = Text(f"{dropped:,} earlier lines are omitted; x copies the command", self._top.palette.muted)
        return [[notice] if dropped else [], self._transcript.lines]

    def _enter(self, phase: _Phase, verdict: Text) -> None:
        self._phase, self._verdict = phase, verdict
        title = str(self._action.command)
        if len(title) > self._top.size.width - _TITLE_MARGIN:  # a long URI must not hide what is run
            title = f"{join_quoted(self._action.words)} on {self._top.cluster}"
        for box in self.query("#box"):
            box.border_title = Text(title)
            box.border_subtitle = f"{'u: undo   ' if self._undo else ''}{phase.value}"
        self._show_state()

    def _show_state(self) -> None:
        elapsed = numbers.span((time.monotonic() - self._started_s) * 1000)
        text = styled(f"running for {elapsed} …", self._top.palette.muted)
        if self._is_prompting:
            text = styled("Type your answer, and press Enter.", f"bold {self._top.palette.warning}")
        for state in self.query(Static):
            state.update(self._verdict or text)

    @property
    def _is_prompting(self) -> bool:
        lines = self._transcript.lines  # a long prompt may be wrapped before its last characters
        is_at_prompt = self._is_answering or (lines[-1] and _PROMPT.search("".join(lines[-2:])))
        return self._phase is _Phase.CHANGING and self._info.prompts and bool(is_at_prompt)

    # -- keys ------------------------------------------------------------------------------------

    def on_key(self, event: events.Key) -> None:
        """Pass typed text to a changing command. Text that precedes its prompt must not answer it."""
        typed = _TYPED.get(event.key) or (event.character if event.is_printable else None)
        if typed is None or self._phase is not _Phase.CHANGING:
            return
        event.stop()
        if self._is_prompting or not self._info.prompts:
            self._is_answering = typed != "\n"
            self._keys.put_nowait(typed)
            self._output.at_end = True

    def action_confirm(self) -> None:
        if self._phase is _Phase.ASKING:
            self._start(_Phase.CHANGING, partial(self._run_to_end, may_change=True))

    def action_again(self) -> None:
        if self._phase is _Phase.DONE:
            self._begin(self._action)

    def action_undo(self) -> None:
        if self._phase is _Phase.DONE and self._undo:
            self._begin(Action("undo", Danger.REVERSIBLE, self._undo))

    def action_copy(self) -> None:
        self._top.copy_command(self._action.command)

    def action_leave(self) -> None:
        if self._phase is _Phase.CHANGING:
            self._keys.put_nowait(INTERRUPT)
        else:
            self.dismiss(None)

    def action_close(self) -> None:
        if self._phase is not _Phase.CHANGING:
            self.dismiss(None)

    def action_close_if_done(self) -> None:
        if self._phase is _Phase.DONE:
            self.dismiss(None)
