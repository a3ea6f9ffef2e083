"""Runs a bookie in a thread, for commands that run in the test process."""

import asyncio
import threading
from collections.abc import Coroutine
from pathlib import Path
from typing import Any, Self

from bkctl.admin.component import AdminComponent
from bkctl.metadata.store import MetadataStore
from bkctl.server.environment import Environment
from bkctl.server.start_stop import BookieServer, start_bookie
from bkctl.storage.fs import Fs, OsFs
from tests.support.embedded_bookie import peers_of, settings_for
from tests.support.polling import TIMEOUT_S


class ThreadedBookie:
    """Runs in a thread with an event loop of its own, as commands have theirs."""

    def __init__(
        self, uri: str, directory: Path, *, peers: bool = False, fs: Fs | None = None, **settings: Any
    ) -> None:
        """With `peers`, the bookie reaches other bookies, and therefore scrubs."""
        self._has_peers, self._fs = peers, fs or OsFs()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self._thread.start()
        self._uri, self._settings = (
            uri,
            settings_for(directory, **{"bkctl.checkFirstAdds": "true", **settings}),
        )
        self.server: BookieServer
        self.call(self._start())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.end()

    def call(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(TIMEOUT_S)

    def skip_time(self, span_s: float) -> None:
        """Advance the clock of its event loop, so that the timers of this span expire at once."""

        async def skip() -> None:
            clock = self._loop.time
            self._loop.time = lambda: clock() + span_s  # type: ignore[method-assign]

        self.call(skip())

    async def _start(self) -> None:
        self._store = await MetadataStore.open(self._uri)
        peers = peers_of(self._store) if self._has_peers else None
        self.server = await start_bookie(
            self._settings, self._store, Environment(self._fs), AdminComponent(self._settings), peers
        )

    async def _stop(self) -> None:
        if not self.server.view.stopping:
            await self.server.stop()
        await self._store.close()

    def end(self) -> None:
        self.call(self._stop())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    @property
    def address(self) -> str:
        return str(self.server.address)
