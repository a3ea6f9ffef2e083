"""The entries of the command palette: every screen, bookie and ledger, and the display options."""

from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial

from textual.command import DiscoveryHit, Hit, Hits, Provider
from textual.content import Content
from textual.markup import escape

from bkctl.tui.chrome import TABS
from bkctl.tui.host import TopHost

_BOOKIES_MAX = 500


Entry = tuple[str, str, Callable[[], object]]  # a name, a description and a callback


def general_entries(top: TopHost) -> Iterator[Entry]:
    """Yield the screens and the display options."""
    for key, place, title in TABS:
        yield title.lower(), f"show this screen (key {key})", partial(top.run_action, f"goto({place!r})")
    yield "pause", "pause or resume (key p)", partial(top.run_action, "pause")
    yield "refresh now", "do not wait for the interval (key r)", partial(top.run_action, "refresh_now")
    yield "theme", "switch the colour theme (key t)", partial(top.run_action, "next_theme")
    yield "graphs", "braille, block or ascii (key g)", partial(top.run_action, "graph_style")
    yield "wide columns", "all columns, at full width (key w)", partial(top.run_action, "wide")
    yield "columns", "show or hide columns (key |)", partial(top.run_action, "columns")
    yield "zoom", "expand one box to the whole screen (key z)", partial(top.run_action, "zoom")
    yield "actions", "on the marked rows or the one under the cursor (key a)", partial(top.run_action, "act")
    yield "context", "switch to another cluster (key c)", partial(top.run_action, "context")
    yield "save", "what the screen lists, as json or csv (key o)", partial(top.run_action, "save")
    yield "record", "start or stop a recording (key R)", partial(top.run_action, "record")
    yield (
        "copy command",
        "copy the equivalent command (key x)",
        partial(top.run_action, "copy_command"),
    )
    yield "help", "all keys (key ?)", partial(top.run_action, "help")
    yield "quit", "exit (key q)", top.exit


def entry_named(top: TopHost, line: str) -> Callable[[], object] | None:
    """Return the callback for a line such as `bookies`, `ledger 42` or `bookie 10.0.0.5`, if it has one."""
    word, _, rest = line.partition(" ")
    if word in ("ledger", "lg") and rest.isascii() and rest.isdecimal() and len(rest) < 20:
        return partial(top.open_place, "ledger", str(int(rest)))
    if word == "bookie" and any(map(str.isdigit, rest)) and top.snapshot is not None:  # a verb has no digit
        known = [bookie.bookie_id for bookie in top.snapshot.bookies]
        found = [rest] if rest in known else [bookie_id for bookie_id in known if rest in bookie_id]
        if len(found) == 1:
            return partial(top.open_place, "bookie", found[0])
    line = "quit" if line == "q" else line
    return next((callback for name, _, callback in general_entries(top) if name == line), None)


class TopCommands(Provider):
    """Provides the command palette's entries to Textual."""

    @property
    def _top(self) -> TopHost:
        app = self.app
        assert isinstance(app, TopHost)
        return app

    def _named(self) -> Iterator[Entry]:
        top = self._top
        snapshot = top.snapshot
        if snapshot is None:
            return
        for bookie in snapshot.bookies[:_BOOKIES_MAX]:
            open_it = partial(top.open_place, "bookie", bookie.bookie_id)
            yield f"bookie {bookie.bookie_id}", snapshot.condition_of(bookie), open_it
        for row in () if snapshot.page.value is None else snapshot.page.value.rows:
            open_it = partial(top.open_place, "ledger", str(row.ledger_id))
            yield f"ledger {row.ledger_id}", escape(row.state.lower()), open_it

    async def discover(self) -> Hits:
        for name, words, action in general_entries(self._top):
            yield DiscoveryHit(name, action, help=words)

    async def search(self, query: str) -> AsyncIterator[Hit]:
        matcher = self.matcher(query)
        for name, words, action in [*general_entries(self._top), *self._named()]:
            score = matcher.match(name)
            if score > 0:
                shown = Content(name) if "[" in name else matcher.highlight(name)  # which parses markup
                yield Hit(score, shown, action, help=words)
        if query.startswith(("ledger ", "lg ")) and (callback := entry_named(self._top, query.strip())):
            yield Hit(1.0, Content(query.strip()), callback)
