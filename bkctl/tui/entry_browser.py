"""The widget that pages through, follows and searches the entries of a ledger or the records of a stream."""

import asyncio
import os
from collections.abc import Awaitable, Callable
from functools import partial
from typing import ClassVar

from rich.text import Text
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.containers import Container
from textual.worker import Worker

from bkctl.errors import BkctlError, NotFoundError, UnauthorizedAccessError
from bkctl.formats.dlsn import Dlsn
from bkctl.monitoring.entries.api import END, START, EntryLog, PasswordNeededError, Search
from bkctl.monitoring.entries.window import EntryWindow
from bkctl.runtime.text import count_of, one_line
from bkctl.tui.dialogs import Prompt
from bkctl.tui.entry_detail import EntryDetail
from bkctl.tui.entry_table import EntryTable
from bkctl.tui.host import TopHost
from bkctl.tui.palette import Palette, styled
from bkctl.tui.table import RowTable

HINTS = (("f", "follow"), ("/ n N", "search"), ("#", "go to"), ("h", "text, JSON, hex"))

_PAGE_ITEMS = 100
_FOLLOW_S = 0.5  # a follower reads the newest items at most this often, however fast they are written
_DETAIL_FROM = 12  # lines
_BESIDE_FROM = 130  # columns

_Work = Callable[[EntryWindow], Awaitable[None]]


class EntryBrowser(Container):
    """Browses the "ledger" or "stream" (`kind`) that is called `subject`.

    It starts at the item labelled `start`, or else follows an open ledger and shows a closed one from its
    beginning. Unless it `asks`, it leaves a ledger with a password closed.
    """

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("f", "follow", show=False),
        Binding("slash", "search", show=False),
        Binding("n", "search_again(1)", show=False),
        Binding("N", "search_again(-1)", show=False),
        Binding("number_sign", "go_to", show=False),
        Binding("h", "next_form", show=False),
        Binding("escape", "cancel_search", show=False),
    ]
    DEFAULT_CSS = """
    EntryBrowser { height: 1fr; }
    EntryBrowser EntryTable { height: 3fr; border-subtitle-color: $foreground; }
    EntryBrowser EntryDetail { height: 2fr; display: none; }
    EntryBrowser.detailed EntryDetail { display: block; }
    EntryBrowser.beside { layout: horizontal; }
    EntryBrowser.beside EntryTable, EntryBrowser.beside EntryDetail { width: 1fr; height: 1fr; }
    """

    def __init__(self, kind: str, subject: str, *, start: str = "", asks: bool) -> None:
        super().__init__()
        self._kind, self._subject, self._start_label, self._asks = kind, subject, start, asks
        self._noun, self._plural = ("entry", "entries") if kind == "ledger" else ("record", "records")
        self.table = EntryTable(self._noun)
        self.detail = EntryDetail(self._noun)
        self._window: EntryWindow | None = None
        self._work: Worker[None] | None = None  # only one task moves the window at a time
        self._is_paused = True
        self._following = False
        self._search: Search | None = None  # the one that is running
        self._searched_text = ""
        self._message, self._is_error = "", False

    def compose(self) -> ComposeResult:
        yield self.table
        yield self.detail

    @property
    def _top(self) -> TopHost:
        assert isinstance(self.app, TopHost)
        return self.app

    def resume(self, palette: Palette) -> None:
        """Start or continue. The screen calls this for each frame, because Textual may omit a show event."""
        self.table.palette = palette
        self.detail.set_palette(palette)
        if self._is_paused:
            self._is_paused = False
            self._run(self._follow if self._following else self._fill)
        self.on_resize()

    def pause(self) -> None:
        """Stop reading while the browser is not visible."""
        self._is_paused = True
        if self._search is not None:
            self._search, self._message = None, ""
        if self._work is not None:
            self._work.cancel()

    def on_resize(self) -> None:
        beside = self.size.width >= _BESIDE_FROM
        self.set_class(beside, "beside")
        self.set_class(beside or self.size.height >= _DETAIL_FROM, "detailed")
        self._draw()

    async def on_unmount(self) -> None:
        if self._window is not None:
            await self._window.log.close()

    # -- tasks -----------------------------------------------------------------------------------

    def _run(self, work: _Work) -> None:
        self._search = None
        self._work = self.run_worker(partial(self._guarded, work), group="window", exclusive=True)

    async def _guarded(self, work: _Work) -> None:
        try:
            if self._window is not None:
                await work(self._window)
            elif (log := await self._open()) is not None:
                self._window = EntryWindow(log)
                self.table.empty = f"no confirmed {self._plural}" if log.is_growing else f"no {self._plural}"
                await (self._begin if work == self._fill else work)(self._window)
        except BkctlError as error:
            self._following, self._search = False, None
            self.table.empty = one_line(str(error))
            self._say(str(error), error=True)

    async def _open(self) -> EntryLog | None:
        top, name = self._top, f"{self._kind} {self._subject}"
        logs, words = top.entry_logs, [f"The {name} has a password."]
        if logs is None:
            raise NotFoundError(top.why_no_entries)
        self.table.empty = "waiting for the bookies …"
        self.table.refresh()
        password = top.passwords.get(name)
        while True:
            try:
                is_stream = self._kind == "stream"
                log = await (
                    logs.stream(self._subject, password)
                    if is_stream
                    else logs.ledger(int(self._subject), password)
                )
            except PasswordNeededError:
                typed = (
                    await top.push_screen_wait(Prompt("password", words, secret=True)) if self._asks else None
                )
                if typed is None:
                    self.table.empty = f"the {name} has a password; press e to enter it"
                    self.table.refresh()
                    return None
                password, words = os.fsencode(typed), [words[0], "That password is wrong."]
            else:
                if password is not None:
                    top.passwords[name] = password
                return log

    def ask_for_password(self) -> None:
        if self._window is None:
            self._run(self._fill)

    async def _begin(self, window: EntryWindow) -> None:
        if self._start_label:
            await self._move(window.log.parse_position(self._start_label), window)
        elif window.log.is_growing:
            await self._follow(window)
        else:
            await self._move(START, window)

    async def _follow(self, window: EntryWindow) -> None:
        self._following, is_filled = True, False
        while self._following:
            try:
                is_growing = window.log.is_growing  # before the read, so that the last items are not missed
                await window.move_to_end(_PAGE_ITEMS)
                self._following = is_growing
                self._message = ""
                self._draw(window.items[-1].position if window.items else None)
                if not is_filled:
                    is_filled = True
                    await self._fill(window)
                if is_growing:
                    await asyncio.sleep(_FOLLOW_S)
                    await window.log.wait_for_items()
            except NotFoundError, PasswordNeededError, UnauthorizedAccessError:
                raise
            except BkctlError as error:
                self._say(f"waiting: {error}", error=True)
                await asyncio.sleep(2 * _FOLLOW_S)

    async def _move(self, position: Dlsn, window: EntryWindow) -> None:
        item = await window.move_to(position, _PAGE_ITEMS)
        if item is None and position != START:
            self._say(f"no confirmed {self._noun} is at or after that position", error=True)
        elif item is not None and not window.at_start:
            await window.extend_back(self.table.size.height + 1)  # so that the item appears in its context
        self._draw(None if item is None else item.position)
        await self._fill(window)

    async def _go_to(self, text: str, window: EntryWindow) -> None:
        position = window.log.parse_position(text)
        await window.log.refresh()
        await self._move(position, window)

    async def _fill(self, window: EntryWindow) -> None:
        """Load a screenful of items on both sides of the cursor."""
        while window.items:
            margin = max(self.table.size.height, 2)
            if self.table.cursor < margin and not window.at_start:
                await window.extend_back(_PAGE_ITEMS)
            elif len(window.items) - self.table.cursor <= margin and not window.at_end:
                await window.extend_forward(_PAGE_ITEMS)
            else:
                return
            self._draw()

    async def _find(self, search: Search, here: Dlsn, backwards: bool, window: EntryWindow) -> None:
        """Search from `here` to one end, and then from the other end."""
        self._search = search
        search.on_progress("")
        await window.log.refresh()
        for start, stop in ((here, None), (END if backwards else START, here)):
            found = await window.log.page(start, 1, backwards=backwards, stop=stop, search=search)
            if found.items:
                break
        self._search = None
        skipped = f"; {search.unreadable:,} could not be read" if search.unreadable else ""
        if not found.items:
            self._say(f"'{search.text}' is not in {count_of(search.searched, 'entry')}{skipped}", error=True)
            return
        self._say(f"found '{search.text}' in {self._noun} {found.items[0].label}{skipped}")
        await self._move(found.items[0].position, window)

    # -- drawing ---------------------------------------------------------------------------------

    def _say(self, message: str, *, error: bool = False) -> None:
        self._message, self._is_error = one_line(message), error
        self._draw_border()

    def _draw(self, cursor: Dlsn | None = None) -> None:
        if self._window is not None:
            self.table.show_items(self._window.items, cursor)
            self._select()
        self._draw_border()

    def _select(self) -> None:
        if self._window is not None and self.has_class("detailed"):
            self.detail.select(self._window.log, self.table.chosen)

    def _draw_border(self) -> None:
        palette = self.table.palette
        title = Text(self._plural if self._window is None else self._window.log.extent)
        self.table.border_title = title.append(" ● following" if self._following else "", palette.ok)
        self.table.border_subtitle = styled(self._message, palette.error if self._is_error else palette.text)

    # -- keys ------------------------------------------------------------------------------------

    def _navigate(self, work: _Work) -> None:
        self._following = False
        self._say("")
        self._run(work)

    def on_entry_table_moved(self, message: EntryTable.Moved) -> None:
        message.stop()
        self._select()
        if self._following:
            if self.table.cursor < len(self.table.rows) - 1:
                self._navigate(self._fill)
        elif self._window is not None and (self._work is None or self._work.is_finished):
            self._run(self._fill)

    def on_entry_table_jumped(self, message: EntryTable.Jumped) -> None:
        message.stop()
        self._navigate(self._follow if message.direction > 0 else partial(self._move, START))

    def on_row_table_beyond(self, message: RowTable.Beyond) -> None:
        message.stop()
        window = self._window
        if message.direction > 0 and window is not None and window.at_end and not self._following:
            self._navigate(self._follow)

    def action_follow(self) -> None:
        self._navigate(self._fill if self._following else self._follow)

    def action_next_form(self) -> None:
        self.detail.next_form()

    def action_go_to(self) -> None:
        def go(text: str | None) -> None:
            if text is not None:
                self._navigate(partial(self._go_to, text))

        example = "An entry id, such as 1500" if self._kind == "ledger" else "A position, such as 2,300,4"
        self.app.push_screen(Prompt(f"go to {self._noun}", [example]), go)

    def action_search(self) -> None:
        def search(text: str | None) -> None:
            if text is not None:
                self._searched_text = self.detail.highlighted = text
                self._start_search(backwards=False, skips=False)

        words = ["Text in a payload or a key. Lowercase text matches either case."]
        self.app.push_screen(Prompt(f"search the {self._plural}", words), search)

    def action_search_again(self, direction: int) -> None:
        if self._searched_text:
            self._start_search(backwards=direction < 0, skips=direction > 0)

    def _start_search(self, *, backwards: bool, skips: bool) -> None:
        def show_progress(label: str) -> None:
            at = f", at {label}" if label else ""
            self._say(f"searching … {count_of(search.searched, 'entry')}{at}; Esc cancels")

        search, chosen = Search(self._searched_text, show_progress), self.table.chosen
        here = START if chosen is None else chosen.position.following() if skips else chosen.position
        self._navigate(partial(self._find, search, here, backwards))

    def check_action(self, action: str, parameters: tuple[object, ...]) -> bool:
        return action != "cancel_search" or self._search is not None

    def action_cancel_search(self) -> None:
        self._navigate(self._fill)
        self._say("the search was cancelled")
