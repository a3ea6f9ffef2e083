"""Keeps a bookie's journals within their file systems, as `planner` decides."""

import logging
import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

from bkctl.errors import CorruptDataError
from bkctl.server.gc import planner
from bkctl.server.gc.policy import GcPolicy
from bkctl.server.gc.pressure import Disk
from bkctl.storage.journal.writer import Journal

log = logging.getLogger(__name__)


class JournalSpace:
    """Sizes the journal files, ends them early, and decides when backups must be deleted.

    `paths` are the configured directories of `journals`.
    """

    def __init__(
        self,
        policy: GcPolicy,
        paths: Sequence[str],
        journals: Sequence[Journal],
        request_checkpoint: Callable[[], None],
    ) -> None:
        self.policy = policy
        self._journals = dict(zip(paths, journals, strict=True))
        self._configured_bytes = [journal.file_bytes_max for journal in journals]
        self._request_checkpoint = request_checkpoint
        self._disks: Mapping[str, Disk] = {}

    def adapt(self, disks: Mapping[str, Disk]) -> list[Journal]:
        """Adapt the journals to their disks, and return those that lack space for their backups."""
        self._disks, short = disks, []
        for (path, journal), configured_bytes in zip(
            self._journals.items(), self._configured_bytes, strict=True
        ):
            if (disk := disks.get(path)) is None:
                continue
            journal.file_bytes_max = min(configured_bytes, disk.journal_bytes)
            journal.free_bytes_min = planner.journal_free_bytes_min(self.policy, disk)
            if disk.usable_bytes < journal.free_bytes_min:
                short.append(journal)
            can_roll = not (journal.ending or journal.waits_for_space)
            if can_roll and planner.should_roll_journal(self.policy, disk, journal.mark().offset):
                journal.end_file()
            if disk.pressure and journal.unreleased_files > 0:
                self._request_checkpoint()
        return short

    def add_bytes_max(self, imminent_bytes: float) -> float:
        """Return what adds may take until the next disk check from the journals that await a checkpoint."""
        sizes = (
            planner.add_bytes_max(self._disks[path], imminent_bytes / len(self._journals))
            for path, journal in self._journals.items()
            if path in self._disks and journal.unreleased_files
        )
        return min(sizes, default=math.inf)


def trim_backups(journals: Sequence[Journal]) -> bool:
    """Delete the backups for which there is no space, and return whether there were any. Blocks."""
    count = 0
    for journal in journals:
        with suppress(OSError, CorruptDataError):  # the next checkpoint reports it
            count += len(journal.trim_backups())
    if count:
        log.info("deleted %d old journal files to make space", count)
    return count > 0
