"""Watches values in the metadata tree continuously, by setting a new one-shot watch after each change."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial

from bkctl.errors import BookKeeperError, CorruptDataError, MetadataLostError, MetadataStoreError
from bkctl.metadata.api import MetadataTree, Watcher, WatchEvent
from bkctl.metadata.retry import RetryPolicy, is_temporary
from bkctl.runtime.tasks import cancel

RETRY_DELAY_MS = 200  # the delay after a failed read, as in Apache BookKeeper
_DEFECT_DELAY_S = 5

log = logging.getLogger(__name__)

Read = Callable[[Watcher], Awaitable[bool]]
"""Reads a value with the given watcher and delivers it. Returns False to stop watching."""


class WatchTasks:
    """The watch loops of one manager, which `close` cancels together."""

    def __init__(self, tree: MetadataTree) -> None:
        self._tree = tree
        self._tasks: set[asyncio.Task[None]] = set()

    def start(self, what: str, read: Read) -> Callable[[], None]:
        """Call `read` now and after each change, until it returns False or the returned function is called.

        `what` describes the value in log messages.
        """
        task = asyncio.create_task(_watch_loop(self._tree, what, read), name=f"follow {what}")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

        def cancel() -> None:
            task.cancel()

        return cancel

    async def close(self) -> None:
        """Cancel all watch loops and wait for them to end."""
        await cancel(self._tasks)


async def _watch_loop(tree: MetadataTree, what: str, read: Read) -> None:
    logged = ""
    while True:
        changed = asyncio.Event()
        with watching(tree, changed) as watcher:
            try:
                if not await RetryPolicy(tree, None).call(partial(read, watcher)):
                    return
            except (CorruptDataError, BookKeeperError) as exc:
                log.warning("cannot use %s until it changes: %s", what, exc)
            except MetadataLostError:  # the tree is closed
                return
            except MetadataStoreError as exc:
                if is_temporary(exc):
                    log.debug("reading %s again in %d ms: %s", what, RETRY_DELAY_MS, exc)
                elif str(exc) != logged:  # the watch continues, because its process may still serve data
                    logged = str(exc)
                    log.warning("cannot follow %s: %s", what, exc)
                await asyncio.sleep(RETRY_DELAY_MS / 1000)
                continue
            except Exception:  # an ended watch would leave its users waiting for a change forever
                log.exception("internal error while reading %s; trying again", what)
                await asyncio.sleep(_DEFECT_DELAY_S)
                continue
            await changed.wait()


@dataclass(frozen=True, slots=True)
class _EventWatcher:
    event: asyncio.Event

    def __call__(self, _event: WatchEvent) -> None:
        self.event.set()


def event_watcher(event: asyncio.Event) -> Watcher:
    """Return a watcher that sets `event` on any notification. All watchers of one event are equal."""
    return _EventWatcher(event)


@contextmanager
def watching(tree: MetadataTree, event: asyncio.Event) -> Iterator[Watcher]:
    """Provide a watcher that sets `event`, and remove its watches from `tree` when the block ends."""
    watcher = event_watcher(event)
    try:
        yield watcher
    finally:
        tree.unwatch(watcher)


async def watch_until(
    tree: MetadataTree, attempt: Callable[[asyncio.Event], Awaitable[bool]]
) -> asyncio.Event:
    """Repeat `attempt` with a new event until it returns True, and return that event.

    Only the watches of its `event_watcher` remain. The caller removes them with `watching`.
    """
    while True:
        event, succeeded = asyncio.Event(), False
        try:
            if succeeded := await attempt(event):
                return event
        finally:
            if not succeeded:
                tree.unwatch(event_watcher(event))
