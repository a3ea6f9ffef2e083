"""The nodes of autorecovery's gap check.

    timeline/gap-check      its progress (`formats.gap_check`)
    timeline/gap-checker    ephemeral: owned by the process that runs the check

The check has its own election, because the auditor may be Apache BookKeeper's. Backups omit `timeline`, so
all ledgers are checked again after a restore.
"""

import asyncio

from bkctl.errors import NoNodeError
from bkctl.formats import gap_check as fmt
from bkctl.formats.gap_check import GapCheckProgress
from bkctl.metadata.api import MetadataTree
from bkctl.metadata.generations import timeline_path
from bkctl.metadata.watcher import event_watcher, watch_until


class GapCheckNodes:
    """Elects the checking process, and stores its progress. Every coroutine may raise MetadataStoreError."""

    def __init__(self, tree: MetadataTree, root: str) -> None:
        self._tree = tree
        self.path = f"{timeline_path(root)}/gap-check"
        self._owner_path = f"{timeline_path(root)}/gap-checker"

    async def wait_until_elected(self) -> asyncio.Event:
        """Wait until this session runs the check, and return an event that is set when that is in doubt."""

        async def attempt(changed: asyncio.Event) -> bool:
            await self._tree.create_if_missing(self._owner_path, ephemeral=True)
            if (found := await self._tree.exists(self._owner_path, event_watcher(changed))) is not None:
                if found.owner == self._tree.session_id:
                    return True
                await changed.wait()
            return False

        return await watch_until(self._tree, attempt)

    async def read(self) -> GapCheckProgress | None:
        """Return the progress, or None if there is none. Raises CorruptDataError."""
        try:
            return fmt.decode((await self._tree.get(self.path)).data)
        except NoNodeError:
            return None

    async def write(self, progress: GapCheckProgress) -> None:
        """Store the progress. A former owner may overwrite it, which only repeats some checks."""
        await self._tree.set_or_create(self.path, fmt.encode(progress))
