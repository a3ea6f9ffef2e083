"""Playing with the view inside a test: keys in, characters out."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import Any

from textual import events
from textual.events import Callback
from textual.message import Message
from textual.pilot import Pilot

from bkctl.monitoring.recording import Recording
from bkctl.monitoring.snapshot import LedgerQuery, Snapshot
from bkctl.tui.app import TopApp
from bkctl.tui.feed import Publish, ReplayFeed
from tests.unit.tui.virtual_app import run_app

_KEY_NAMES = {
    " ": "space",
    ".": "full_stop",
    ":": "colon",
    "=": "equals_sign",
    ">": "greater_than_sign",
    "!": "exclamation_mark",
    "<": "less_than_sign",
    "[": "left_square_bracket",
    "]": "right_square_bracket",
    "-": "minus",
    "/": "slash",
    "#": "number_sign",
    "|": "vertical_line",
    ",": "comma",
}
_FRAME_S = 0.02  # Textual draws 60 frames per second
STILL_MS = 3_600_000  # a recording that only moves when it is stepped


class StillFeed:
    """Publishes what a test gives it, and notes what is asked."""

    def __init__(self, *snapshots: Snapshot) -> None:
        self.refresh_ms = 2_000
        self.asked: list[tuple[LedgerQuery | None, int | None]] = []
        self.refreshed = 0
        self.paused = False
        self.watches_streams = False
        self.closed = False
        self.recording: Path | None = None
        self.error_text = ""
        self.later_ms = 0
        self._queue: asyncio.Queue[Snapshot | Exception] = asyncio.Queue()
        self._last_ms = 0
        for snapshot in snapshots:
            self.give(snapshot)

    def give(self, what: Snapshot | Exception) -> None:
        self._queue.put_nowait(what)

    @property
    def position(self) -> tuple[int, int] | None:
        return None

    async def run(self, publish: Publish) -> None:
        while True:
            what = await self._queue.get()
            if isinstance(what, Exception):
                raise what
            self._last_ms = what.taken_ms
            publish(what)

    def select(self, query: LedgerQuery | None, ledger_id: int | None) -> None:
        self.asked.append((query, ledger_id))

    def watch_streams(self, wanted: bool) -> None:
        self.watches_streams = wanted

    def refresh_soon(self) -> None:
        self.refreshed += 1

    def set_refresh(self, refresh_ms: int) -> None:
        self.refresh_ms = refresh_ms

    def set_paused(self, paused: bool) -> None:
        self.paused = paused

    def step(self, count: int) -> None:
        pass

    def now_ms(self) -> int:
        return self._last_ms + self.later_ms

    def start_recording(self, path: Path) -> None:
        self.recording = path

    def stop_recording(self) -> int:
        self.recording = None
        return 7

    async def close(self) -> None:
        self.closed = True


@dataclass(slots=True)
class Stage:
    app: TopApp
    pilot: Pilot[int]
    messages: int = 0  # that widgets got; what changes the picture is one

    def count(self, message: Message) -> None:
        if not isinstance(message, Callback):  # each pause sends some
            self.messages += 1

    async def press(self, *keys: str) -> None:
        for key in keys:
            await self.pilot.press(key)
            await self.handled()

    async def burst(self, *keys: str) -> None:
        """Deliver keys all at once, as a slow link does."""
        for key in keys:
            self.app.post_message(events.Key(_KEY_NAMES.get(key, key), key if len(key) == 1 else None))
        await self.handled()

    async def handled(self) -> None:
        """Wait until all messages, including those that they cause, are handled and drawn."""
        before = None
        while self.messages != before:
            before = self.messages
            await self.app.keys.handled()
            await asyncio.sleep(_FRAME_S)

    async def type(self, text: str) -> None:
        await self.burst(*text)

    async def until(self, condition: Callable[[], bool]) -> None:
        """Wait for what takes more than one turn."""
        try:
            async with asyncio.timeout(60):
                while not condition():
                    await self.pilot.pause(0.01)
        except TimeoutError as error:
            error.add_note(self.text)
            raise

    async def settled(self) -> None:
        """Wait until the picture stands still, in its colours, too."""
        same, before = 0, None
        while same < 3:
            await self.pilot.pause(0.03)
            await self.handled()
            now = self.app.screen._compositor.render_strips()
            same, before = same + 1 if now == before else 0, now

    @property
    def lines(self) -> list[str]:
        """What is on the screen."""
        strips = self.app.screen._compositor.render_strips()
        return ["".join(segment.text for segment in strip) for strip in strips]

    @property
    def text(self) -> str:
        return "\n".join(self.lines)

    @property
    def crumbs(self) -> str:
        return self.lines[2].split("   ")[0].strip()

    def colour_of(self, text: str, line: str = "") -> str:
        """The colour of `text` in the first line that has it, and also has `line`."""
        for strip in self.app.screen._compositor.render_strips():
            for segment in strip:
                if line in strip.text and text in segment.text and segment.style and segment.style.color:
                    return "dim" if segment.style.dim else segment.style.color.get_truecolor().hex
        raise AssertionError(f"{text} is not in a line with '{line}':\n{self.text}")

    def line_of(self, text: str) -> str:
        """The first line with it."""
        return next((line for line in self.lines if text in line), "")


Story = Callable[[Stage], Awaitable[None]]


def play(app: TopApp, story: Story, size: tuple[int, int] = (100, 30)) -> TopApp:
    """Run `story` with the app; returns it after its end."""

    async def run() -> None:
        def count(message: Message) -> None:
            if stage:
                stage.count(message)

        stage: Stage | None = None
        async with app.run_test(size=size, message_hook=count) as pilot:
            stage = Stage(app, pilot)
            await stage.handled()
            await story(stage)

    run_app(run())
    return app


def replayed(recording: Path, *, at: int = -1, start: str = "overview", **options: Any) -> TopApp:
    """The recording, played up to `at` (-1: its end) and kept there; its past is in the graphs."""
    opened = Recording(recording)
    feed = ReplayFeed(opened, STILL_MS)
    app = TopApp(feed, "prod", start=start, ticking=False, **options)
    index = at if at >= 0 else len(opened) + at
    for earlier in _snapshots(recording)[:index]:
        app.history.add(earlier)
    feed.step(index)
    return app


@cache
def _snapshots(recording: Path) -> tuple[Snapshot, ...]:
    """Read once for all tests."""
    opened = Recording(recording)
    try:
        return tuple(map(opened.snapshot, range(len(opened))))
    finally:
        opened.close()


def still(*snapshots: Snapshot, **options: Any) -> tuple[TopApp, StillFeed]:
    feed = StillFeed(*snapshots)
    return TopApp(feed, "prod", ticking=False, **options), feed


def later(snapshot: Snapshot, elapsed_ms: int = 2_000) -> Snapshot:
    return replace(snapshot, taken_ms=snapshot.taken_ms + elapsed_ms)
