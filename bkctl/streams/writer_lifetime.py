"""Keeps the lock of a stream's writer while it runs, and ends the writer in one way whatever stops it."""

import asyncio
import logging
from collections.abc import Callable

from bkctl.client.settings import ClientSettings
from bkctl.errors import MetadataStoreError, MetadataUnreachableError
from bkctl.metadata.retry import STORE_UNAVAILABLE
from bkctl.runtime import running_time
from bkctl.runtime.ending import Ending, Step, when_dropped
from bkctl.runtime.tasks import cancel, wait_for
from bkctl.streams.lock import WriterLock
from bkctl.streams.recovery import StreamLedgers
from bkctl.streams.sender import RecordSender
from bkctl.streams.store import stream_taken_error

_LOCK_RETRY_S = 1.0

log = logging.getLogger(__name__)


class WriterLifetime:
    """Owns the resources of a `LogWriter`, but does not refer to it, so that a program can drop it.

    The end starts when the sender stops for any reason, or begins to finish. Each step is limited to
    `add_timeout_ms`. `on_end` is called after the last one.
    """

    def __init__(
        self,
        sender: RecordSender,
        ledgers: StreamLedgers,
        lock: WriterLock,
        settings: ClientSettings,
        on_end: Callable[["WriterLifetime"], object],
    ) -> None:
        limit_s = settings.add_timeout_ms / 1000
        self.sender = sender
        self.ending = Ending(f"the writer of stream {sender.name}", limit_s, sender.is_progressing)
        self.ended = asyncio.Event()  # unlike `ending.wait`, waiting for this does not lift the time limit
        self._ledgers = ledgers
        self._lock = lock
        self._limit_s = limit_s
        self._store_timeout_ms = settings.store_patience_ms
        self._on_end = on_end
        self._forget_handle: Callable[[], object] | None = None
        self._is_reported = False  # whether `close` has no error left to report
        sender.on_stop = self._start

    # -- the lock ------------------------------------------------------------------------------------

    async def stop_on_eviction(self) -> None:
        try:
            await self._lock.wait_evicted()
        except MetadataStoreError as error:  # the lock waits out an outage, so this error is permanent
            self.sender.stop(error)
        else:
            self.sender.stop(stream_taken_error(self.sender.name))

    async def reacquire_lock(self) -> None:
        """Reacquire the lock after the session has expired, or stop if another writer has it."""
        sender = self.sender
        while not self.ending.started:
            try:
                await self._lock.check()
                return
            except STORE_UNAVAILABLE as error:  # no other writer can acquire it meanwhile
                log.info(
                    "stream %s: waiting for the metadata store to reacquire its lock: %s", sender.name, error
                )
                await wait_for(sender.stopped, _LOCK_RETRY_S)
            except Exception as error:
                sender.stop(error)

    # -- the causes of the end -----------------------------------------------------------------------

    @property
    def is_end_requested(self) -> bool:
        """Whether the writer was closed or abandoned, rather than only failed."""
        return self.sender.is_finishing or self._is_reported

    def close_when_dropped(self, handle: object) -> None:
        """Close rather than abandon a dropped writer, because the program may still await its records."""
        self._forget_handle = when_dropped(handle, self._start_close)

    async def close(self, *, ends_stream: bool = False) -> None:
        """Let the sender finish, and wait for the end. Raises the error that prevented it from finishing."""
        was_reported = self._is_reported
        self._start_close(ends_stream=ends_stream)
        await self.ending.wait()
        self._is_reported = True
        if not (self.sender.is_finished or was_reported):
            assert self.sender.error is not None
            raise self.sender.error

    def abandon(self) -> None:
        """Fail the pending records, and start the end."""
        self._is_reported = True
        self.sender.stop()

    def hurry(self) -> None:
        """Abandon the writer, or apply the time limit if it is already closing."""
        self.ending.hurry()
        if not self.sender.is_finishing:
            self.abandon()

    def _start_close(self, *, ends_stream: bool = False) -> None:
        self._start(self._await_finish)
        self.sender.continuation.shorten(self._limit_s)
        self.sender.finish(ends_stream=ends_stream)

    async def _await_finish(self) -> None:
        """Wait for the sender, until an outage of the store has stalled it for `open_timeout_ms`."""
        sender, timeout_ms = self.sender, self._store_timeout_ms
        if timeout_ms is not None:  # a continuing writer may tolerate more
            timeout_ms = max(timeout_ms, round(min(sender.continuation.limit_s, self._limit_s) * 1000))
        while sender.error is None:
            try:
                async with running_time.timeout(None if timeout_ms is None else timeout_ms / 1000):
                    await sender.wait_progress()
            except TimeoutError:
                if not self._ledgers.store_is_connected:
                    reason = f"the metadata store is unavailable after {timeout_ms} ms"
                    sender.stop(MetadataUnreachableError(f"cannot close stream {sender.name}: {reason}"))
                    await cancel(sender.tasks)

    # -- the end -------------------------------------------------------------------------------------

    def _start(self, finish: Step | None = None) -> None:
        self.ending.start(
            self._publish, self._await_tasks, self._release_ledgers, self._release_lock, finish=finish
        )

    async def _publish(self) -> None:
        self.sender.stop()
        await self.sender.publish()

    async def _await_tasks(self) -> None:
        if tasks := self.sender.tasks:
            await asyncio.wait(tasks)

    async def _release_ledgers(self) -> None:
        await cancel(self.sender.tasks)
        await asyncio.gather(self.sender.release_ledger(), self._ledgers.release())

    async def _release_lock(self) -> None:
        try:
            await self._lock.release()
        finally:
            if self._forget_handle is not None:
                self._forget_handle()
            self.ended.set()
            self._on_end(self)
