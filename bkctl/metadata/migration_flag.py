"""Tracks the flag with which Pulsar announces the migration of its metadata.

The flag is read after a `sync` on each connection and then watched, so a request normally costs no extra
round trip. A store delivers a watch event before the response to any later request, so `read` never returns a
state that is older than a response that the caller has received.
"""

import asyncio
from collections.abc import Callable

from bkctl.errors import MetadataAccessError, NoNodeError
from bkctl.formats.pulsar_migration import Migration, Phase, decode_flag
from bkctl.metadata.api import MetadataTree, SessionState, Stat, WatchEvent, urgently


class MigrationFlag:
    """The most restrictive of the flags that one session obeys. COMPLETED is final.

    `on_change` receives the previous state after each change of `state`.
    """

    def __init__(self, tree: MetadataTree, on_change: Callable[[Migration], None]) -> None:
        self.state = Migration()
        self._tree = tree
        self._on_change = on_change
        self._paths: list[str] = []
        self._watched: set[str] = set()
        # `state` is current while it was read after the last invalidation.
        self._invalidations = self._read_after = 0
        self._reading: asyncio.Task[None] | None = None
        self._is_started = False
        tree.on_session(self._session_changed)

    def add(self, path: str) -> None:
        """Obey the flag at `path` too."""
        if path not in self._paths:
            self._paths.append(path)
            self._invalidations += 1

    def start(self) -> None:
        """Keep `state` current in the background."""
        self._is_started = True
        self._read_in_background()

    def stop(self) -> None:
        """Start no further reads. Closing the tree fails a read in flight."""
        self._is_started = False
        self._on_change = lambda _before: None  # a bookie never frees a frozen reference cycle

    async def read(self, *, fresh: bool = False) -> Migration:
        """Return the current state. `fresh` reads the flag again instead of relying on its watch.

        Raises MetadataStoreError if the flag has to be read and the store is unavailable.
        """
        if fresh and self._paths:
            self._invalidations += 1
        wanted = self._invalidations
        while self._read_after < wanted and not self.state.completed:
            reading = self._start_reading()
            await asyncio.wait([reading])
            # The end of `asyncio.run` cancels the shared read, but a caller may need it for its clean-up.
            if not reading.cancelled():
                reading.result()
        return self.state

    def _start_reading(self) -> "asyncio.Task[None]":
        if self._reading is None or self._reading.done():
            self._reading = asyncio.create_task(self._read_flags(), name="read Pulsar's migration flag")
            self._reading.add_done_callback(self._reading_ended)
        return self._reading

    def _reading_ended(self, task: "asyncio.Task[None]") -> None:
        if self._reading is task:
            self._reading = None
        # After a failure, the next request or the next connection reads the flag.
        if not task.cancelled() and task.exception() is None:
            self._read_in_background()

    def _read_in_background(self) -> None:
        is_stale = self._read_after < self._invalidations and not self.state.completed
        if is_stale and self._is_started and self._tree.session_state is SessionState.CONNECTED:
            self._start_reading()

    async def _read_flags(self) -> None:
        invalidations, paths = self._invalidations, list(self._paths)

        async def read() -> list[Migration]:
            return [await self._read_flag(path) for path in paths]

        with urgently():  # every request waits for the flag
            flags = await self._tree.after_sync("/", read)
        found = max(flags, key=lambda flag: list(Phase).index(flag.phase))
        before, self.state, self._read_after = self.state, found, invalidations
        if found != before:
            self._on_change(before)

    async def _read_flag(self, path: str) -> Migration:
        try:
            if await self._watch(path) is None:
                return Migration()
            return decode_flag((await self._tree.get(path)).data, path)
        except NoNodeError:
            return Migration()
        except MetadataAccessError:
            return Migration(Phase.COPYING, fault=f"there is no permission to read its flag {path}")

    async def _watch(self, path: str) -> Stat | None:
        """Look up `path`, and keep exactly one watch on it."""
        if path in self._watched:
            return await self._tree.exists(path)
        self._watched.add(path)  # before the call, because the watch can fire before this task resumes
        try:
            return await self._tree.exists(path, self._flag_changed)
        except BaseException:
            self._watched.discard(path)
            raise

    def _flag_changed(self, event: WatchEvent) -> None:
        self._watched.discard(event.path)
        self._invalidations += 1
        self._read_in_background()

    def _session_changed(self, _state: SessionState) -> None:
        if self._paths:
            self._invalidations += 1
            self._read_in_background()
