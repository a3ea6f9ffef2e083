"""Runs the steps of garbage collection, so that a failure is reported and retried."""

import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

from bkctl.config.bookie import MIB, BookieSettings
from bkctl.config.fields import nominal
from bkctl.errors import BkctlError, MetadataStoreError
from bkctl.storage.fs import Fs, is_disk_full
from bkctl.storage.gc.directory import CompactionStoppedError
from bkctl.storage.gc.reserve import ReserveFiles
from bkctl.storage.ledger_storage import LedgerStorage
from bkctl.storage.pools import Cancel, run_in

log = logging.getLogger(__name__)

LEDGERS = "ledgers"  # the subject of the errors that concern no single directory
_INDEX_RESERVE_BYTES = 8 * MIB


class Attempts:
    """Keeps the last error of each step, and frees the reserve files if a step needs their space.

    Args:
        shared_fs: Does not wait for a directory that is offline.
        on_temporary_failure: Is called if a step should be retried soon.

    Attributes:
        errors: The error by subject and step, until that step succeeds.
        has_garbage: Whether the last search found any. If not, the reserve is kept, because the program that
            has filled the disk would just consume it.
    """

    def __init__(
        self,
        settings: BookieSettings,
        storage: LedgerStorage,
        shared_fs: Fs,
        on_temporary_failure: Callable[[], None],
    ) -> None:
        self.errors: dict[tuple[str, str], str] = {}
        self.has_garbage = False
        self._settings = settings
        self._storage = storage
        self._shared_fs = shared_fs
        self._on_temporary_failure = on_temporary_failure

    def error_of(self, subject: str) -> str:
        return next((text for (its_subject, _), text in self.errors.items() if its_subject == subject), "")

    def forget(self, subject: str) -> None:
        self.errors = {key: text for key, text in self.errors.items() if key[0] != subject}

    async def run(self, subject: str, step: str, work: Callable[[], Awaitable[object]]) -> str:
        """Do `work`, and return why it did not finish, or ""."""
        try:
            await self._with_reserve(work)
        except CompactionStoppedError:
            log.info("the garbage collection of %s was stopped; the next run continues it", subject)
            return f"the garbage collection of {subject} was stopped"
        except (BkctlError, OSError) as error:
            text = self.errors[subject, step] = f"{subject}: {error}"
            # BlockingIOError means that another directory is going offline or online.
            if isinstance(error, MetadataStoreError | BlockingIOError) or is_disk_full(error):
                self._on_temporary_failure()
            log.error("garbage collection of %s failed, the next run retries: %s", subject, error)
            return text
        self.errors.pop((subject, step), None)
        return ""

    async def _with_reserve(self, work: Callable[[], Awaitable[object]]) -> None:
        """Do `work`. If the disk is too full for it, release the reserve files and do it again."""
        try:
            await work()
        except (BkctlError, OSError) as error:
            if not (self.has_garbage and is_disk_full(error)):
                raise
            if not await run_in(self._storage.shared_pool, self._files().release, on_cancel=Cancel.ABANDON):
                raise
            await work()

    async def replenish_reserve(self) -> None:
        """Create the reserve files again, unless a step still fails."""
        files = self._files()

        def replenish() -> None:
            with suppress(OSError):
                files.replenish()

        if not self.errors:
            await run_in(self._storage.shared_pool, replenish, on_cancel=Cancel.ABANDON)

    def _files(self) -> ReserveFiles:
        settings, directories = self._settings, self._storage.directories
        size_bytes = settings.reserve_file_bytes
        if size_bytes < 0:
            size_bytes = nominal(settings.write_cache_mib) * MIB // len(directories) + _INDEX_RESERVE_BYTES
        ledger_currents = (directory.directory for directory in directories if not directory.offline)
        indexes = enumerate(settings.index_directories)
        index_currents = (Path(path, "current") for n, path in indexes if not directories[n].offline)
        return ReserveFiles(
            self._shared_fs, [*dict.fromkeys((*ledger_currents, *index_currents))], size_bytes
        )
