"""Interactive tasks of `bkctl top`: saving rows, recording, running actions, and switching contexts.

Each task gathers its input through dialogs and reports its result in a notification.
"""

import io
import os
from dataclasses import replace
from pathlib import Path

from bkctl.errors import BadInputError, BkctlError
from bkctl.formats.shell_words import split_command
from bkctl.runtime.advice import Command
from bkctl.tui.actions import Action, Danger, Selection, actions_on
from bkctl.tui.command_palette import entry_named
from bkctl.tui.command_pane import CommandPane
from bkctl.tui.command_prompt import CommandPrompt
from bkctl.tui.dialogs import ActionMenu, ContextMenu, Prompt, Question
from bkctl.tui.host import TopHost
from bkctl.tui.numbers import whole
from bkctl.tui.saved_view import ENDINGS, as_csv, as_json, proposed_name, resolve_path, write_new
from bkctl.tui.screens.view import TITLES, View

_HISTORY_LINES = 100


async def save(top: TopHost, view: View, place: str) -> None:
    """Save the screen's current rows to a file, filtered and sorted as displayed."""
    snapshot, table = top.snapshot, view.table_in_use
    if snapshot is None or (table is None and view.whole is None):
        top.notify("nothing to save yet", timeout=3)
        return
    rows = [view.whole] if table is None else list(table.rows)
    items = rows if table is None else [view.document(row) for row in rows]
    texts = {".json": as_json(place, top.cluster, snapshot.taken_ms, items)}
    if table is not None:
        texts[".csv"] = as_csv(table.column_names, [table.values(row) for row in rows])
    kinds = " or ".join(texts)
    words = [f"{whole(len(rows))} rows, {kinds} depending on the file extension, into {_where(top)}"]
    value = proposed_name(place, snapshot.taken_ms, ENDINGS[0])
    while (name := await top.push_screen_wait(Prompt("save", words, value=value))) is not None:
        value, path = name, Path(name)
        text = texts.get(path.suffix.lower())
        if text is None:
            words = [words[0], f"'{name}' does not end in {kinds}"]
            continue
        if top.is_web:
            top.deliver_text(io.StringIO(text), save_filename=path.name)
            return
        try:
            path = resolve_path(path)
            write_new(path, text)
        except (BkctlError, OSError) as error:
            words = [words[0], _error_text(error)]
            continue
        top.notify(f"saved {path}", timeout=6, markup=False)
        return


async def record(top: TopHost) -> None:
    """Start recording to a new file in the working directory, or stop the current recording."""
    feed = top.feed
    if feed.recording is not None:
        path = feed.recording.absolute()
        count = feed.stop_recording()
        words = f"{whole(count)} snapshots in {path}; show them: {Command('top --replay', path)}"
        top.notify(words, title="recorded", timeout=10, markup=False)
        return
    if top.is_web:
        top.notify(f"a browser cannot record; use: {Command('top --record FILE')}", timeout=6, markup=False)
        return
    now_ms = feed.now_ms()
    try:
        path = resolve_path(Path(proposed_name("top", now_ms, ".jsonl")))
        feed.start_recording(path)
    except (BkctlError, OSError) as error:
        top.notify(_error_text(error), severity="error", timeout=8, markup=False)
    else:
        top.notify(f"to {path}, until R is pressed again", title="recording", timeout=6, markup=False)


def offered_actions(top: TopHost, selection: Selection | None) -> list[Action]:
    """Return the actions on a selection that this view can perform, or copy."""
    actions = [] if selection is None else actions_on(selection)
    if top.commands is None or top.commands.read_only:
        actions = [action for action in actions if not action.changes]
    if top.commands is None:
        actions = [replace(a, danger=Danger.COPY) if a.danger is Danger.CHECK else a for a in actions]
    return actions


async def act(top: TopHost, selection: Selection | None) -> None:
    """Show the action menu for a selection, and perform the chosen action."""
    if selection is None:
        top.notify("no bookie, ledger or stream under the cursor", timeout=3)
        return
    is_read_only = top.commands is None or top.commands.read_only
    title = selection.title + (" (read-only: nothing is changed)" if is_read_only else "")
    action = await top.push_screen_wait(ActionMenu(title, offered_actions(top, selection), top.palette))
    if action is not None:
        await perform(top, action)


async def perform(top: TopHost, action: Action) -> None:
    """Open the action's screen, or run its command. A view that cannot run commands copies it."""
    match action.words:
        case ("top", "--screen", place) if place in TITLES:
            action = replace(action, place=(place, ""))
    if action.place is not None:
        await top.open_place(*action.place)
    elif top.commands is None:
        top.copy_command(action.command)
    else:
        top.push_screen(CommandPane(top, top.commands, action))


async def run_line(top: TopHost, history: list[str]) -> None:
    """Request a line, and open the screen or run the bkctl command that it names."""
    line = await top.push_screen_wait(CommandPrompt(top, history))
    if line is None:
        return
    history[:] = [*(earlier for earlier in history if earlier != line), line][-_HISTORY_LINES:]
    if (entry := entry_named(top, line)) is not None:
        top.call_later(entry)
        return
    try:
        words = split_command(line, os.path.expanduser)
    except BadInputError as error:
        top.notify(str(error), severity="error", timeout=6, markup=False)
        return
    if words:
        await perform(top, Action(line, Danger.UNDECLARED, tuple(words)))


async def switch_context(top: TopHost) -> None:
    """Show the context menu and leave for the chosen context, after a warning if it cannot be reached."""
    if top.contexts is None:
        top.notify(
            f"a recording and a browser cannot switch; use: {Command('top -C NAME')}", timeout=6, markup=False
        )
        return
    try:
        choices = top.contexts.choices()
    except (BkctlError, OSError) as error:
        top.notify(_error_text(error), severity="error", timeout=8, markup=False)
        return
    if all(choice.current for choice in choices):
        top.notify(
            f"there is no other context; add one: {Command('context add NAME URI')}", timeout=6, markup=False
        )
        return
    choice = await top.push_screen_wait(ContextMenu(choices, top.palette))
    if choice is None or choice.current:
        return
    top.notify(f"connecting to {choice.name} …", timeout=5, markup=False)
    try:
        failure = await top.contexts.try_out(choice.name)
    except OSError as error:
        failure = f"cannot start bkctl: {_error_text(error)}"
    warnings = [f"{failure}\n\nIf that persists, top exits."] if failure else []
    if top.feed.recording is not None:
        warnings.append(f"The recording to {top.feed.recording} ends.")
    if not warnings or await top.push_screen_wait(Question(f"switch to {choice.name} anyway?", warnings)):
        top.leave_for(choice.name)


def _where(top: TopHost) -> str:
    try:
        return "the browser's downloads" if top.is_web else str(Path.cwd())
    except OSError:
        return "a working directory that no longer exists"


def _error_text(error: Exception) -> str:
    if isinstance(error, OSError) and error.strerror:
        return f"{error.filename or ''}: {error.strerror}".removeprefix(": ")
    return str(error)
