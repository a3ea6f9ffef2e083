"""Delivers keys one at a time, each after the previous one has had its full effect.

Textual routes a key to the widget that has the focus when the key arrives. In a burst such as `/orders`, the
letters would therefore run as commands, because the filter line gets the focus only some messages later.
Likewise, a new screen gets its size only with the next frame, and the keys that sort or scroll depend on it.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from textual import events
from textual.app import App
from textual.message_pump import MessagePump

from bkctl.runtime.tasks import wait_for

KEYS_MAX = 4_096  # further keys are dropped

# A key's effect may pass from a widget to a screen and on to a worker that opens a dialog.
_QUIET_PASSES = 3
_PASSES_MAX = 50
_HANDLER_S = 10.0  # a widget that is removed while it is waited for may never respond


class KeyQueue:
    """Holds the keys that have arrived. `run` passes them to `deliver`."""

    def __init__(self, app: App[Any], deliver: Callable[[events.Key], Awaitable[None]]) -> None:
        self._app = app
        self._deliver = deliver
        self._keys: asyncio.Queue[events.Key] = asyncio.Queue(KEYS_MAX)
        self._drawn_path: list[MessagePump] = []

    def put(self, event: events.Key) -> None:
        """Queue a key. A terminal sends Escape followed at once by a letter or digit as one key with Alt."""
        keys = [event]
        if event.key.startswith("alt+") and event.character is not None and event.character.isalnum():
            keys = [events.Key("escape", "\x1b"), events.Key(event.character, event.character)]
        with suppress(asyncio.QueueFull):
            for key in keys:
                self._keys.put_nowait(key)

    async def handled(self) -> None:
        """Wait until all keys so far have had their effect."""
        await self._keys.join()

    async def run(self) -> None:
        try:
            while True:
                key = await self._keys.get()
                try:
                    await self._wait_for_layout()
                    await self._deliver(key)
                    await self._settle()
                finally:
                    self._keys.task_done()
        finally:
            while not self._keys.empty():
                self._keys.get_nowait()
                self._keys.task_done()

    async def _wait_for_layout(self) -> None:
        """Wait for the next frame if the focus has moved. Other keys are not limited by the frame rate."""
        path = self._path()
        if path and path != self._drawn_path:
            await _called_back(self._app.screen.call_after_refresh)
        self._drawn_path = path

    async def _settle(self) -> None:
        """Follow the path on which messages bubble, until the path has stopped changing."""
        path, quiet = self._path(), 0
        for _ in range(_PASSES_MAX):
            for pump in path:
                await _called_back(pump.call_later)  # after the messages that it has received so far
            before, path = path, self._path()
            quiet = quiet + 1 if path == before else 0
            if quiet == _QUIET_PASSES:
                return

    def _path(self) -> list[MessagePump]:
        if not self._app.screen_stack:
            return []
        return list((self._app.focused or self._app.screen).ancestors_with_self)


async def _called_back(schedule: Callable[[Callable[[], None]], bool]) -> None:
    """Give a callback to a widget's `schedule` method, and wait until the widget calls it."""
    reached = asyncio.Event()
    if schedule(reached.set):
        await wait_for(reached, _HANDLER_S)
