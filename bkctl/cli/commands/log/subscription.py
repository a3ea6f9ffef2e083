"""Commits the position of `log read --subscriber` and `log tail --subscriber`.

Invariant: a position is committed only after all records up to it have been flushed to stdout and, if that is
a pipe, read from it. A record may therefore be printed twice after a failure, but is never skipped.
"""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from bkctl.cli.confirm import note
from bkctl.cli.output_pipe import wait_until_read
from bkctl.errors import BkctlError, NotFoundError
from bkctl.formats.dlsn import Dlsn
from bkctl.metadata.retry import STORE_UNAVAILABLE
from bkctl.runtime import running_time
from bkctl.runtime.tasks import supervised
from bkctl.streams.retention import Upkeep

COMMIT_INTERVAL_S = 1.0
_LAST_COMMIT_S = 2.0  # how long a command that has failed or was interrupted tries to commit


class Subscription:
    """Commits the records that a command has written out.

    Attributes:
        flushed: The position to commit. The command advances it after each flush.
    """

    def __init__(self, upkeep: Upkeep, subscriber_id: str) -> None:
        self.flushed: Dlsn | None = None
        self._upkeep = upkeep
        self._subscriber_id = subscriber_id
        self._committed: Dlsn | None = None
        self._due_s = time.monotonic() + COMMIT_INTERVAL_S
        # A commit holds back the output. Otherwise the pipe might never be empty, and writes to a full one
        # would block the event loop between the steps of the commit.
        self._output = asyncio.Lock()

    async def wait_for_turn(self) -> None:
        """Wait until the command may write its next batch."""
        await asyncio.sleep(0)  # batches that were read ahead would otherwise delay signals
        await self._commit_if_due()

    @asynccontextmanager
    async def committing(self) -> AsyncIterator[None]:
        """Commit periodically while the block runs, and when it ends."""
        try:
            async with supervised(self._commit_periodically):
                yield
            await self._commit()
        except BrokenPipeError, NotFoundError:
            # The pipe's reader may have discarded what it read, and a new stream may have the same name.
            raise
        except BaseException:
            with suppress(BkctlError, OSError):  # the caller reports the original error
                async with running_time.timeout(_LAST_COMMIT_S):
                    await self._commit()
            raise

    async def _commit_periodically(self) -> None:
        """Commit while the command waits for records."""
        while True:
            await asyncio.sleep(self._due_s - time.monotonic())
            await self._commit_if_due()

    async def _commit_if_due(self) -> None:
        async with self._output:
            if time.monotonic() < self._due_s:
                return
            try:
                await self._commit()
            except STORE_UNAVAILABLE as error:
                note(f"warning: cannot commit the position of {self._subscriber_id} yet: {error}")
            self._due_s = time.monotonic() + COMMIT_INTERVAL_S

    async def _commit(self) -> None:
        position = self.flushed
        if position is not None and position is not self._committed:
            await wait_until_read()
            await self._upkeep.commit(self._subscriber_id, position)
            self._committed = position
