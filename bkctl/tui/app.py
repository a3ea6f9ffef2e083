"""The Textual application of `bkctl top`, which displays the snapshots of a feed.

The application handles key bindings and navigation. Each screen draws itself from a `Frame`.
"""

import gc
import os
from collections.abc import Sequence
from typing import Any, ClassVar

from rich.text import Text
from textual import events
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.containers import Container
from textual.css.query import NoMatches
from textual.driver import Driver
from textual.filter import LineFilter
from textual.geometry import Size
from textual.widgets import Input, Static

from bkctl.errors import BadInputError, BkctlError
from bkctl.filters.search import invert_filter
from bkctl.monitoring.causes import incidents_of
from bkctl.monitoring.entries.api import EntryLogs
from bkctl.monitoring.history import History
from bkctl.monitoring.snapshot import Snapshot
from bkctl.runtime.advice import PROGRAM, Command
from bkctl.tui import graphs, numbers, tasks
from bkctl.tui.actions import DIRECT_KEYS, key_name
from bkctl.tui.chrome import KeyLine, StateLine, TabLine, WhereLine
from bkctl.tui.command_palette import TopCommands
from bkctl.tui.commands import Commands
from bkctl.tui.contexts import Contexts
from bkctl.tui.dialogs import ColumnMenu
from bkctl.tui.feed import Feed
from bkctl.tui.frame import WINDOWS, Frame
from bkctl.tui.help import HelpPage
from bkctl.tui.host import TopHost
from bkctl.tui.key_queue import KeyQueue
from bkctl.tui.line_filters import AsciiOnly, NoControls
from bkctl.tui.palette import PALETTES, TERMINAL_PALETTE
from bkctl.tui.preferences import Preferences, TableLayout
from bkctl.tui.screens.bookie import BookieView
from bkctl.tui.screens.bookies import Bookies
from bkctl.tui.screens.disks import Disks
from bkctl.tui.screens.entries import Entries, Records
from bkctl.tui.screens.events import Events
from bkctl.tui.screens.ledger import LedgerScreen
from bkctl.tui.screens.ledgers import Ledgers
from bkctl.tui.screens.overview import Overview
from bkctl.tui.screens.problem import ProblemView
from bkctl.tui.screens.replication import ReplicationView
from bkctl.tui.screens.streams import Streams
from bkctl.tui.screens.view import TITLES, View
from bkctl.tui.table import RowTable
from bkctl.tui.terminal_driver import TerminalDriver

WIDTH_MIN, HEIGHT_MIN = 60, 16

_VIEWS: dict[str, type[View]] = {
    "overview": Overview,
    "bookies": Bookies,
    "bookie": BookieView,
    "ledgers": Ledgers,
    "ledger": LedgerScreen,
    "replication": ReplicationView,
    "gc": Disks,
    "streams": Streams,
    "events": Events,
    "problem": ProblemView,
    "entries": Entries,
    "records": Records,
}
_DEPTH_MAX = 16  # screens in the navigation history
_TICK_S = 1.0
_NOTIFIED_CHARS_MAX = 400  # of a copied command, so that its notification fits the screen
_REDRAW_MS = 2_500  # the screen is redrawn without a new snapshot only if its ages are this far out of date
_HINTED_KEYS = {"e": "entries", "l": "ledgers", "d": "describe"}


def freeze_objects() -> None:
    """Exclude existing objects from Python's cyclic garbage collector, which would spend 50 ms on them.

    Call it after the first screen has been drawn.
    """
    gc.collect()
    gc.freeze()


class TopApp(TopHost):
    """The `bkctl top` application.

    It exits with 0, or with 1 if the feed fails, in which case `error` holds the cause. After a context
    switch, `next_context` names the context that the caller should show.
    """

    TITLE = f"{PROGRAM} top"
    ENABLE_COMMAND_PALETTE = True
    COMMANDS = {TopCommands}  # noqa: RUF012 as Textual declares it
    CSS = """
    Screen { background: $background; }
    ModalScreen { background: $background 60%; }
    ModalScreen:ansi, CommandPrompt { background: transparent; }
    #body { height: 1fr; }
    #filter { height: 1; border: none; padding: 0 1; background: $panel; display: none; }
    #too-small { display: none; padding: 0; }
    .small #too-small { display: block; }
    .small StateLine, .small TabLine, .small WhereLine, .small #body, .small KeyLine, .small Toast {
        display: none;
    }
    """
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("1", "goto('overview')", show=False),
        Binding("2", "goto('bookies')", show=False),
        Binding("3", "goto('bookie')", show=False),
        Binding("4", "goto('ledgers')", show=False),
        Binding("5", "goto('ledger')", show=False),
        Binding("6", "goto('replication')", show=False),
        Binding("7", "goto('gc')", show=False),
        Binding("8", "goto('streams')", show=False),
        Binding("9", "goto('events')", show=False),
        Binding("question_mark,f1", "help", show=False),
        Binding("slash", "filter", show=False),
        Binding("escape", "back", show=False),
        Binding("s", "sort(1)", show=False),
        Binding("S", "reverse", show=False),
        Binding("exclamation_mark", "inverse", show=False),
        Binding("less_than_sign", "sort(-1)", show=False),
        Binding("greater_than_sign", "sort(1)", show=False),
        Binding("p,space", "pause", show=False),
        Binding("r", "refresh_now", show=False),
        Binding("plus,equals_sign", "scale_interval(0.5)", show=False),
        Binding("minus", "scale_interval(2)", show=False),
        Binding("g", "graph_style", show=False),
        Binding("G", "graph_window", show=False),
        Binding("t", "next_theme", show=False),
        Binding("w", "wide", show=False),
        Binding("z", "zoom", show=False),
        Binding("a", "act", show=False),
        Binding("c", "context", show=False),
        Binding("o", "save", show=False),
        Binding("R", "record", show=False),
        Binding("x", "copy_command", show=False),
        Binding("colon", "command_line", show=False),
        Binding("ctrl+p", "command_palette", show=False),
        Binding("m", "mark", show=False),
        Binding("P", "problem", show=False),
        Binding("vertical_line", "columns", show=False),
        *(Binding(key, f"direct({key!r})", show=False) for key in DIRECT_KEYS),
        Binding("left_square_bracket", "step(-1)", show=False),
        Binding("right_square_bracket", "step(1)", show=False),
        Binding("q", "leave", show=False),
        Binding("ctrl+c", "leave", show=False, priority=True),
    ]

    def __init__(
        self,
        feed: Feed,
        cluster: str,
        *,
        start: str = "overview",
        ticking: bool = True,
        commands: Commands | None = None,
        entry_logs: EntryLogs | None = None,
        why_no_entries: str = "a recording contains no entries",
        preferences: Preferences | None = None,
        contexts: Contexts | None = None,
        ascii_only: bool = False,
    ) -> None:
        """Create the application.

        Args:
            cluster: the name of its context, or else its address.
            start: the first screen.
            ticking: redraw between snapshots, so that ages stay current.
            commands: runs commands. Without it, those that only read are offered for copying.
            entry_logs: reads entries. Without it, the browser shows `why_no_entries`.
            contexts: enables the context switch.
            ascii_only: the terminal cannot show other characters.
        """
        self._own_filters = [NoControls(), AsciiOnly()] if ascii_only else [NoControls()]
        # Without `ansi_color`, Textual paints shades of grey for NO_COLOR.
        super().__init__(ansi_color=True if "NO_COLOR" in os.environ else None)
        self.commands = commands
        self.entry_logs = entry_logs
        self.why_no_entries = why_no_entries
        self.passwords = {}
        self.keys = KeyQueue(self, super().on_event)
        self._preferences = preferences or Preferences()
        self._lines: list[str] = []  # entered after `:`
        self._own_reads_ms: int | None = None
        self._drawn_ms = 0
        self.contexts = contexts
        self.next_context: str | None = None
        self.cluster = cluster
        self._start = start
        self.feed = feed
        self._ticking = ticking
        self._notified_error = ""
        self.history = History()
        self.snapshot: Snapshot | None = None  # the snapshot being displayed
        self._held: Snapshot | None = None  # the latest snapshot received while paused
        self.paused = False
        self.error: BkctlError | None = None
        chosen = next((each for each in PALETTES if each.name == self._preferences.theme), PALETTES[0])
        self.palette = TERMINAL_PALETTE if self.no_color else chosen
        self._graph_style = "ascii" if ascii_only else graphs.STYLES[0]
        self._window = WINDOWS[2]
        self._views: list[View] = []  # the navigation stack; the last view is displayed
        self._filter_texts: dict[View, str] = {}
        self._last_subject = {"bookie": "", "ledger": ""}

    # -- the widgets -----------------------------------------------------------------------------

    def get_driver_class(self) -> type[Driver]:
        chosen = super().get_driver_class()
        return TerminalDriver if issubclass(TerminalDriver, chosen) else chosen

    def get_line_filters(self) -> Sequence[LineFilter]:
        return [*self._own_filters, *super().get_line_filters()]

    def compose(self) -> ComposeResult:
        yield StateLine(self.cluster)
        yield TabLine()
        yield WhereLine()
        yield Container(id="body")
        yield Input(placeholder="filter: words, !word, column>value", id="filter", select_on_focus=False)
        yield KeyLine()
        yield Static("", id="too-small", markup=False)

    async def on_mount(self) -> None:
        for palette in PALETTES:
            self.register_theme(palette.theme())
        self.theme = self.palette.name
        self._fit(self.size)  # there is no resize event for the first size
        await self._enter([self._new_view(self._start)])
        self.run_worker(self._follow(), name="feed", exit_on_error=True)
        self.run_worker(self.keys.run(), name="keys")
        if self._ticking:
            self.set_interval(_TICK_S, self._tick)
        for problem in self._preferences.problems:
            self.notify(problem, severity="warning", timeout=15, markup=False)

    async def on_event(self, event: events.Event) -> None:
        if isinstance(event, events.Key) and not event.is_forwarded and event.key != "ctrl+c":
            self.keys.put(event)
        else:
            await super().on_event(event)

    def on_descendant_focus(self) -> None:
        self._draw_where()

    async def _follow(self) -> None:
        try:
            await self.feed.run(self._publish)
        except BkctlError as error:
            self.error = error
            self.exit(1)

    async def on_unmount(self) -> None:
        await self.feed.close()
        if self.entry_logs is not None:
            await self.entry_logs.close()

    def on_resize(self, event: events.Resize) -> None:
        self._fit(event.size)

    def _fit(self, size: Size) -> None:
        """If the terminal is too small, show only a message that says so."""
        small = size.width < WIDTH_MIN or size.height < HEIGHT_MIN
        self.screen_stack[0].set_class(small, "small")
        words = f"{size.width}x{size.height}: needs {WIDTH_MIN}x{HEIGHT_MIN}; q quits"
        self.query_one("#too-small", Static).update(words)
        self.call_after_refresh(self._draw)  # the status line depends on the size of the screen

    # -- frames ----------------------------------------------------------------------------------

    def _publish(self, snapshot: Snapshot) -> None:
        self.history.add(snapshot)
        if snapshot.streams.value or (self._views and self._view.reads_entries):
            self._own_reads_ms = snapshot.taken_ms
        stepped = self.feed.position is not None
        if self.feed.error_text != self._notified_error:
            self._notified_error = self.feed.error_text
            if self.feed.error_text:
                self.notify(self.feed.error_text, severity="error", timeout=15, markup=False)
        if self.paused and not stepped:
            self._held = snapshot
        else:
            self.snapshot = snapshot
        self._draw()

    def _tick(self) -> None:
        if self.feed.now_ms() - self._drawn_ms >= _REDRAW_MS:
            self._draw()

    @property
    def _can_draw(self) -> bool:
        # A timer can fire while `_enter` waits for the old screen to go, before the new one is mounted.
        return bool(self._views) and self._view.is_attached and not self._exit and self.is_running

    def _draw(self) -> None:
        if self.snapshot is None or not self._can_draw:
            return
        self._drawn_ms = self.feed.now_ms()
        frame = Frame(
            self.snapshot,
            self.history,
            max(self.feed.now_ms(), self.snapshot.taken_ms),
            self.palette,
            self._graph_style,
            self._window,
            self._own_reads_ms,
        )
        for table in self._view.query(RowTable):
            table.set_wide(self._preferences.wide)
        self._view.show(frame)
        self.query_one(StateLine).show(frame, self._mode)
        self._draw_where()

    def _draw_where(self) -> None:
        if not self._can_draw:
            return
        crumbs = [f"{TITLES[_screen_name(v)]} {v.subject}".strip() for v in self._views]
        root = _screen_name(self._views[0])
        self.query_one(TabLine).show(root, self.palette)
        try:
            status, hints = self._status(), self._hints()
        except NoMatches:  # the widgets do not exist yet, or no longer
            status, hints = "", []
        self.query_one(WhereLine).show(crumbs, self._filter_texts.get(self._view, ""), status, self.palette)
        self.query_one(KeyLine).show(hints, self.palette)

    def _status(self) -> Text | str:
        table = self._view.table_in_use
        if table is None or not table.marked_rows:
            return self._view.status
        text = f"{len(table.marked_rows):,} marked"
        if elsewhere := len(table.marked_elsewhere):
            text += f", {elsewhere:,} on other pages"
        return Text(text, self.palette.warning)

    def _hints(self) -> list[tuple[str, str]]:
        here = _screen_name(self._view)
        actions = tasks.offered_actions(self, self._view.selection)
        keys = [a.key for a in actions if a.key in _HINTED_KEYS and (a.place is None or a.place[0] != here)]
        replay = [] if self.feed.position is None else [("[ ]", "step")]
        return [*replay, *self._view.hints, *((key, _HINTED_KEYS[key]) for key in keys)]

    @property
    def _mode(self) -> str:
        words = []
        if self.is_web or (self.commands is not None and self.commands.read_only):
            words.append("read-only")
        if self.feed.position is not None:
            number, count = self.feed.position
            words.append(f"replay {number}/{count}")
        if self.feed.recording is not None:
            words.append("rec")
        if self.paused:
            words.append("paused")
        return " ".join(words)

    # -- navigation ------------------------------------------------------------------------------

    @property
    def _view(self) -> View:
        return self._views[-1]

    def _new_view(self, place: str, subject: str = "") -> View:
        view = _VIEWS[place](subject)
        if isinstance(view, Ledgers) and view.initial_filter:
            self._filter_texts[view] = view.initial_filter
        return view

    async def _enter(self, views: list[View]) -> None:
        """Replace the navigation stack with `views`, and display the last one."""
        body = self.query_one("#body", Container)
        for view in self._views:
            view.end_zoom()
        if self._views and self._view.reads_entries:
            self._own_reads_ms = self.feed.now_ms()
        self._end_filter()
        gone = [view for view in self._views if view not in views]
        self._views = views
        for view in gone:
            self._filter_texts.pop(view, None)
            await view.remove()
        for view in views:
            view.display = view is views[-1]
            if not view.display:
                view.cover()
        if not self._view.is_attached:
            await body.mount(self._view)
            for table in self._view.query(RowTable):
                table.arrange_as(self._preferences.tables.get(self._table_name(table), TableLayout()))
        self._view.take_focus()
        self._update_selection()
        self._draw()
        self.call_after_refresh(self._draw)  # only now does the screen know its size

    def _update_selection(self) -> None:
        view = self._view
        ledger_id = None
        if isinstance(view, LedgerScreen) and view.subject.isdecimal():
            ledger_id = int(view.subject)
        if _screen_name(view) in self._last_subject:
            self._last_subject[_screen_name(view)] = view.subject
        self.feed.watch_streams(isinstance(view, Streams))
        self.feed.select(view.asked, ledger_id)

    async def open_place(self, place: str, subject: str = "") -> None:
        """Open a screen on top of the current one, to which Esc returns."""
        if self._view.subject == subject and _screen_name(self._view) == place:
            self._view.reopen()
            return
        await self._enter([*self._views[-_DEPTH_MAX:], self._new_view(place, subject)])

    async def on_view_goto(self, message: View.Goto) -> None:
        await self.open_place(message.place, message.subject)

    async def on_tab_line_clicked(self, message: TabLine.Clicked) -> None:
        await self.action_goto(message.place)

    def on_view_asked(self) -> None:
        self._update_selection()

    async def on_view_run(self, message: View.Run) -> None:
        await tasks.perform(self, message.action)

    async def action_problem(self) -> None:
        incidents = [] if self.snapshot is None else incidents_of(self.snapshot)
        if incidents:
            await self.open_place("problem", incidents[0].name)
        else:
            self.notify("no problem is known", timeout=2)

    async def action_goto(self, place: str) -> None:
        if place in self._last_subject:
            await self._goto_last(place)
        elif _screen_name(self._views[0]) == place:
            await self._enter(self._views[:1])
        else:
            await self._enter([self._new_view(place)])

    async def _goto_last(self, place: str) -> None:
        """Open the most recently viewed bookie or ledger, or else the first one."""
        subject = self._last_subject[place]
        if not subject and self.snapshot is not None:
            page = self.snapshot.page.value
            if place == "bookie" and self.snapshot.bookies:
                subject = self.snapshot.bookies[0].bookie_id
            elif place == "ledger" and page is not None and page.rows:
                subject = str(page.rows[0].ledger_id)
        if subject:
            parent = {"bookie": "bookies", "ledger": "ledgers"}[place]
            await self._enter([self._new_view(parent), self._new_view(place, subject)])

    async def action_back(self) -> None:
        table = self._view.table_in_use
        if self._view.zoomed:
            self._view.end_zoom()
        elif not self.query_one("#filter", Input).display and table is not None and table.clear_marks():
            self._draw_where()
        elif self.query_one("#filter", Input).display or self._filter_texts.get(self._view):
            self._end_filter()
            self._set_filter("", asked=True)
        elif len(self._views) > 1:
            await self._enter(self._views[:-1])
        elif _screen_name(self._view) != "overview":
            await self._enter([self._new_view("overview")])

    # -- filtering and sorting -------------------------------------------------------------------

    def action_filter(self) -> None:
        if self._view.table is None:
            self.notify("this screen has nothing to filter", timeout=2)
            return
        line = self.query_one("#filter", Input)
        line.display = True
        line.value = self._filter_texts.get(self._view, "")
        line.cursor_position = len(line.value)
        line.focus()

    def action_inverse(self) -> None:
        """Invert the filter. If there is none, open the filter line with a leading `! `."""
        text = self._filter_texts.get(self._view, "")
        if text or self._view.table is None:
            self._set_filter(invert_filter(text), asked=True)
        else:
            self.action_filter()
            line = self.query_one("#filter", Input)
            line.value = "! "
            line.cursor_position = len(line.value)

    def on_input_changed(self, message: Input.Changed) -> None:
        if message.input.display:
            self._set_filter(message.value, asked=False)

    def on_input_submitted(self, message: Input.Submitted) -> None:
        if self._set_filter(message.value, asked=True):  # otherwise the user can correct the line
            self._end_filter()

    def _set_filter(self, text: str, *, asked: bool) -> bool:
        """Apply a filter, and return whether it is valid. An error is shown only once it is submitted.

        The ledger screen applies it only when it is submitted, because that starts a scan.
        """
        if asked or not isinstance(self._view, Ledgers):
            try:
                self._view.filter_by(text)
            except BadInputError as error:
                if asked:
                    self.notify(str(error), severity="error", markup=False)
                return False
        self._filter_texts[self._view] = text
        self._draw_where()
        return True

    def _end_filter(self) -> None:
        line = self.query_one("#filter", Input)
        if line.display:
            line.display = False
            self._view.take_focus()

    def action_sort(self, step: int) -> None:
        if (table := self._view.table_in_use) is not None:
            table.sort_next(step)

    def action_reverse(self) -> None:
        if (table := self._view.table_in_use) is not None:
            table.reverse()

    def action_wide(self) -> None:
        wide = self._preferences.wide = not self._preferences.wide
        self.notify("all columns; ← → move sideways" if wide else "the columns that fit", timeout=2)
        self._save_preferences()
        self._draw()

    def action_columns(self) -> None:
        if (table := self._view.table_in_use) is not None:
            self.push_screen(ColumnMenu(table, self.palette))

    def on_row_table_rearranged(self, message: RowTable.Rearranged) -> None:
        if self._view in message.table.ancestors:
            self._preferences.tables[self._table_name(message.table)] = message.table.layout_choice
            self._save_preferences()

    def _table_name(self, table: RowTable[Any]) -> str:
        return f"{_screen_name(self._view)}/{table.id or 'rows'}"

    def _save_preferences(self) -> None:
        try:
            self._preferences.save()
        except OSError as error:
            self._preferences.path = None  # one warning is enough
            self.notify(f"display options are not remembered: {error}", severity="warning", markup=False)

    def action_zoom(self) -> None:
        if self._view.zoomed:
            self._view.end_zoom()
        else:
            self._view.zoom()

    # -- other actions ---------------------------------------------------------------------------

    def action_pause(self) -> None:
        self.paused = not self.paused
        self.feed.set_paused(self.paused)
        if not self.paused and self._held is not None:
            self.snapshot, self._held = self._held, None
        self._draw()

    def action_refresh_now(self) -> None:
        self.feed.refresh_soon()

    def refresh_after_change(self, *, succeeded: bool) -> None:
        self.feed.refresh_soon()
        table = self._view.table
        if succeeded and table is not None and table.marked_elsewhere:
            table.clear_marks()  # the view cannot tell whether the rows on other pages still exist
            self._draw_where()

    def action_scale_interval(self, factor: float) -> None:
        self.feed.set_refresh(int(self.feed.refresh_ms * factor))
        if self.feed.position is None:
            self._preferences.refresh_ms = self.feed.refresh_ms
            self._save_preferences()
        self.notify(f"refresh every {self.feed.refresh_ms / 1000:g} s", timeout=2)

    def action_step(self, count: int) -> None:
        self.feed.step(count)

    def action_graph_style(self) -> None:
        styles = graphs.STYLES
        self._graph_style = styles[(styles.index(self._graph_style) + 1) % len(styles)]
        self._draw()

    def action_graph_window(self) -> None:
        self._window = WINDOWS[(WINDOWS.index(self._window) + 1) % len(WINDOWS)]
        self.notify(f"graphs show up to {numbers.span(self._window * self.feed.refresh_ms)}", timeout=2)
        self._draw()

    def action_next_theme(self) -> None:
        if self.no_color:
            self.notify("NO_COLOR is set, so there are no themes", timeout=3)
            return
        self.palette = PALETTES[(PALETTES.index(self.palette) + 1) % len(PALETTES)]
        self.theme = self._preferences.theme = self.palette.name
        self._save_preferences()
        self._draw()

    def action_copy_command(self) -> None:
        command, remark = self._view.equivalent
        if command:
            self.copy_command(command)
        if remark:
            self.notify(remark, severity="warning", timeout=6, markup=False)

    def copy_command(self, command: Command) -> None:
        line = str(command)
        self.copy_to_clipboard(line)
        shown = line if len(line) <= _NOTIFIED_CHARS_MAX else f"{line[:_NOTIFIED_CHARS_MAX]} …"
        self.notify(shown, title="as a command (copied)", timeout=6, markup=False)

    def action_save(self) -> None:
        self.run_worker(tasks.save(self, self._view, _screen_name(self._view)), group="errand")

    def action_record(self) -> None:
        self.run_worker(tasks.record(self), group="errand")

    def action_act(self) -> None:
        self.run_worker(tasks.act(self, self._view.selection), group="errand")

    async def action_direct(self, key: str) -> None:
        """Perform the action that has this key, without the menu."""
        selection = self._view.selection
        if action := next((a for a in tasks.offered_actions(self, selection) if a.key == key), None):
            await tasks.perform(self, action)
        elif selection is not None:
            words = f"{key_name(key)} does nothing for {selection.title} here; a lists the actions"
            self.notify(words, timeout=3, markup=False)

    def action_mark(self) -> None:
        table = self._view.table_in_use
        if table is not None and table.chosen is not None and self._view.can_mark(table.chosen):
            table.toggle_mark()
            self._draw_where()

    def action_command_line(self) -> None:
        self.run_worker(tasks.run_line(self, self._lines), group="errand")

    def action_context(self) -> None:
        self.run_worker(tasks.switch_context(self), group="context", exclusive=True)

    def leave_for(self, context: str) -> None:
        self.next_context = context
        self.exit(0)

    def action_help(self) -> None:
        self.push_screen(HelpPage(TITLES[_screen_name(self._view)], self._view.HELP))

    def action_leave(self) -> None:
        self.exit(0)


def _screen_name(view: View) -> str:
    return next(place for place, kind in _VIEWS.items() if type(view) is kind)
