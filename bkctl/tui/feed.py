"""The sources of snapshots for `bkctl top`: a live cluster poller or a recording."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from bkctl.errors import BadInputError, CorruptDataError
from bkctl.monitoring.poller import ClusterPoller
from bkctl.monitoring.recording import Recorder, Recording
from bkctl.monitoring.settings import STREAMS_EVERY_MS
from bkctl.monitoring.snapshot import LedgerQuery, Snapshot

Publish = Callable[[Snapshot], None]

REFRESH_MS_MIN, REFRESH_MS_MAX = 500, 60_000


class Feed(Protocol):
    """A source of snapshots. `position` is (current, total) in a recording, and None for a live cluster."""

    refresh_ms: int

    @property
    def position(self) -> tuple[int, int] | None: ...

    async def run(self, publish: Publish) -> None:
        """Publish snapshots until cancelled."""

    def select(self, query: LedgerQuery | None, ledger_id: int | None) -> None:
        """Choose the page of ledgers, and the ledger to collect in detail."""

    def watch_streams(self, wanted: bool) -> None:
        """Choose whether snapshots include the streams, whose figures cost reads on the bookies."""

    def refresh_soon(self) -> None: ...

    def set_refresh(self, refresh_ms: int) -> None: ...

    def set_paused(self, paused: bool) -> None:
        """Pause or resume a replay. A live feed continues to poll while the display is frozen."""

    def step(self, count: int) -> None:
        """Move `count` snapshots forward or back in a recording."""

    def now_ms(self) -> int:
        """Return the reference time for ages."""

    @property
    def recording(self) -> Path | None:
        """The file to which snapshots are being recorded, or None."""

    @property
    def error_text(self) -> str:
        """The error that stopped a recording, or an empty string."""

    def start_recording(self, path: Path) -> None:
        """Start recording to a new file.

        Raises OSError, or BadInputError if it exists or this is a replay.
        """

    def stop_recording(self) -> int:
        """Stop recording, and return the number of recorded snapshots."""

    async def close(self) -> None: ...


class LiveFeed:
    """A feed from a cluster poller. `recorder` receives every snapshot, even while the display is paused."""

    def __init__(
        self, poller: ClusterPoller, clock: Callable[[], int], recorder: Recorder | None = None
    ) -> None:
        self._poller = poller
        self._clock = clock
        self._recorder = recorder
        self._recorded = 0
        self.error_text = ""
        self.refresh_ms = poller.settings.refresh_ms
        self.watch_streams(False)

    @property
    def position(self) -> tuple[int, int] | None:
        return None

    async def run(self, publish: Publish) -> None:
        def keep(snapshot: Snapshot) -> None:
            if self._recorder is not None:
                self._record(self._recorder, snapshot)
            publish(snapshot)

        await self._poller.run(keep)

    def select(self, query: LedgerQuery | None, ledger_id: int | None) -> None:
        self._poller.select(query=query, ledger_id=ledger_id)

    def watch_streams(self, wanted: bool) -> None:
        self._shows_streams = wanted
        every_ms = STREAMS_EVERY_MS if wanted or self._recorder is not None else None
        if every_ms != self._poller.settings.streams_every_ms:
            self._poller.watch_streams(every_ms)

    def refresh_soon(self) -> None:
        self._poller.refresh_soon()

    def set_refresh(self, refresh_ms: int) -> None:
        self.refresh_ms = min(max(refresh_ms, REFRESH_MS_MIN), REFRESH_MS_MAX)
        self._poller.set_refresh(self.refresh_ms)

    def set_paused(self, paused: bool) -> None:
        """Do nothing, because polling continues while the display is paused."""

    def step(self, count: int) -> None:
        """Do nothing, because a live feed has no history to step through."""

    def now_ms(self) -> int:
        return self._clock()

    @property
    def recording(self) -> Path | None:
        return None if self._recorder is None else self._recorder.path

    def start_recording(self, path: Path) -> None:
        self._recorder, self._recorded, self.error_text = Recorder(path), 0, ""
        self.watch_streams(self._shows_streams)

    def stop_recording(self) -> int:
        recorder, self._recorder = self._recorder, None
        self.watch_streams(self._shows_streams)
        if recorder is not None:
            with suppress(OSError):  # `error_text` already reports a failed write
                recorder.close()
        return self._recorded

    def _record(self, recorder: Recorder, snapshot: Snapshot) -> None:
        """Record a snapshot. A write error, such as a full disk, stops only the recording."""
        try:
            recorder.record(snapshot)
            self._recorded += 1
        except OSError as error:
            self.stop_recording()
            self.error_text = f"recording to {recorder.path} ended: {error.strerror or error}"

    async def close(self) -> None:
        await self._poller.close()
        self.stop_recording()


class ReplayFeed:
    """A feed that replays a recording at one snapshot per `refresh_ms`, and stops at the last one."""

    error_text = ""

    def __init__(self, recording: Recording, refresh_ms: int) -> None:
        self._recording = recording
        self._index = 0
        self._taken_ms = 0
        self._paused = False
        self._moved = asyncio.Event()
        self.refresh_ms = refresh_ms

    @property
    def position(self) -> tuple[int, int] | None:
        return self._index + 1, len(self._recording)

    async def run(self, publish: Publish) -> None:
        shown = -1
        while True:
            if shown != self._index:
                shown = self._index
                try:
                    snapshot = self._recording.snapshot(shown)
                except CorruptDataError:
                    if shown + 1 == len(self._recording):
                        raise
                    self._index += 1  # skip a corrupt line
                    continue
                self._taken_ms = snapshot.taken_ms
                publish(snapshot)
            self._moved.clear()
            try:
                async with asyncio.timeout(None if self._paused else self.refresh_ms / 1000):
                    await self._moved.wait()
            except TimeoutError:
                self._index = min(self._index + 1, len(self._recording) - 1)

    def select(self, query: LedgerQuery | None, ledger_id: int | None) -> None:
        """Do nothing, because a recording contains only what was selected when it was made."""

    def watch_streams(self, wanted: bool) -> None:
        """Do nothing, because a recording always includes the streams."""

    def refresh_soon(self) -> None:
        self._moved.set()

    def set_refresh(self, refresh_ms: int) -> None:
        self.refresh_ms = min(max(refresh_ms, 100), REFRESH_MS_MAX)

    def set_paused(self, paused: bool) -> None:
        self._paused = paused
        self._moved.set()

    def step(self, count: int) -> None:
        self._index = min(max(self._index + count, 0), len(self._recording) - 1)
        self._moved.set()

    def now_ms(self) -> int:
        return self._taken_ms

    @property
    def recording(self) -> None:
        return None

    def start_recording(self, path: Path) -> None:
        raise BadInputError("cannot record while replaying a recording")

    def stop_recording(self) -> int:
        return 0

    async def close(self) -> None:
        self._recording.close()
