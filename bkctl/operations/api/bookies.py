"""The methods of `BookKeeperAdmin` that control a running bookie."""

from typing import TYPE_CHECKING

from bkctl.operations.api.base import AdminBase, changing
from bkctl.operations.bookies.common import (
    parse_bookie_id,
)
from bkctl.operations.progress import ProgressCallback

if TYPE_CHECKING:
    from bkctl.formats.scrub import ScrubStatus
    from bkctl.operations.bookies.control import BookieMode
    from bkctl.operations.bookies.scrub import ScrubControl


class BookieOperations(AdminBase):
    """Operations that control a running bookie."""

    async def bookie_mode(self, bookie_id: str) -> "BookieMode":
        """Ask a running bookie whether it accepts adds.

        Args:
            bookie_id: The bookie.

        Returns:
            Its mode, with the reasons if it is read-only.

        Raises:
            BookieHandleNotAvailableError: The bookie is not registered or does not respond.
            NotFoundError: It has neither an admin service nor an HTTP admin API.
        """
        from bkctl.operations.bookies.control import read_mode

        return await read_mode(self._store, parse_bookie_id(bookie_id), self._admin_access)

    @changing
    async def set_read_only(self, bookie_id: str, read_only: bool = True) -> "BookieMode":
        """Make a running bookie read-only until its next restart, or revert that.

        Args:
            bookie_id: The bookie.
            read_only: False removes only the operator's reason. A full disk still keeps the bookie read-only.

        Returns:
            The new mode.

        Raises:
            BookieHandleNotAvailableError: The bookie is not registered or does not respond.
            NotFoundError: It has neither an admin service nor an HTTP admin API.
        """
        from bkctl.operations.bookies.control import set_read_only

        return await set_read_only(self._store, parse_bookie_id(bookie_id), read_only, self._admin_access)

    @changing
    async def flush_bookie(self, bookie_id: str) -> float:
        """Flush a bookie's write cache to its entry logs and indexes, which shortens its next start.

        Args:
            bookie_id: The bookie.

        Returns:
            The milliseconds that the flush took.

        Raises:
            BookieHandleNotAvailableError: The bookie is not registered or does not respond.
            RefusedError: It has only Apache BookKeeper's HTTP API, which cannot do this.
        """
        from bkctl.operations.bookies.control import flush

        return await flush(self._store, parse_bookie_id(bookie_id), self._admin_access)

    async def scrub_status(self, bookie_id: str) -> "ScrubStatus":
        """Return the state of a bookie's scrubbing and repairs.

        Args:
            bookie_id: The bookie.

        Returns:
            Its progress, its counters, and the entries that it could not repair.

        Raises:
            BookieHandleNotAvailableError: The bookie is not registered or does not respond.
            RefusedError: It has only Apache BookKeeper's HTTP API.
        """
        return await self._scrub_control(bookie_id).status()

    @changing
    async def start_scrub(self, bookie_id: str, *, bytes_per_s: int = 0) -> "ScrubStatus":
        """Start a new scrub pass on a bookie, also if one is running or paused. `wait_for_scrub` awaits it.

        Args:
            bookie_id: The bookie.
            bytes_per_s: The rate limit for each ledger directory. With 0, the pass only yields to clients.

        Returns:
            Its status afterwards.

        Raises:
            BadInputError: The rate is out of range.
            BookieHandleNotAvailableError: The bookie is not registered or does not respond.
            RefusedError: Its scrubbing is disabled, or it has only Apache BookKeeper's HTTP API.
        """
        return await self._scrub_control(bookie_id).start(bytes_per_s)

    async def wait_for_scrub(
        self, bookie_id: str, *, progress: "ProgressCallback | None" = None
    ) -> "ScrubStatus":
        """Wait until a bookie's current scrub pass has ended or is paused.

        Args:
            bookie_id: The bookie.
            progress: Receives the progress of the pass.

        Returns:
            Its status then. Check `unrepaired` and `error`.

        Raises:
            BookieHandleNotAvailableError: The bookie is not registered or does not respond.
            RefusedError: It has only Apache BookKeeper's HTTP API.
        """
        return await self._scrub_control(bookie_id).wait(progress)

    @changing
    async def pause_scrub(self, bookie_id: str) -> "ScrubStatus":
        """Pause a bookie's scrubbing, also across restarts. It still repairs the corruption that reads meet.

        Args:
            bookie_id: The bookie.

        Returns:
            Its status afterwards.

        Raises:
            BookieHandleNotAvailableError: The bookie is not registered or does not respond.
            RefusedError: Its scrubbing is disabled, or it has only Apache BookKeeper's HTTP API.
        """
        return await self._scrub_control(bookie_id).pause()

    @changing
    async def resume_scrub(self, bookie_id: str) -> "ScrubStatus":
        """Resume a bookie's scrubbing where `pause_scrub` stopped it.

        Args:
            bookie_id: The bookie.

        Returns:
            Its status afterwards.

        Raises:
            BookieHandleNotAvailableError: The bookie is not registered or does not respond.
            RefusedError: Its scrubbing is disabled, or it has only Apache BookKeeper's HTTP API.
        """
        return await self._scrub_control(bookie_id).resume()

    def _scrub_control(self, bookie_id: str) -> "ScrubControl":
        from bkctl.operations.bookies.scrub import ScrubControl

        return ScrubControl(self._store, parse_bookie_id(bookie_id), self._admin_access)

    @changing
    async def set_log_level(self, bookie_id: str, level: str) -> str:
        """Change the log level of a running bookie until its next restart.

        Args:
            bookie_id: The bookie.
            level: "debug", "info", "warning" or "error".

        Returns:
            The level that the bookie reports.

        Raises:
            BadInputError: The level is unknown.
            BookieHandleNotAvailableError: The bookie is not registered or does not respond.
            RefusedError: It has only Apache BookKeeper's HTTP API, which cannot do this.
        """
        from bkctl.operations.bookies.control import set_log_level

        return await set_log_level(self._store, parse_bookie_id(bookie_id), level, self._admin_access)
