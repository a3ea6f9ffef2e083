"""The methods of `BookKeeperAdmin` that control a running bookie, or change a bookie's id."""

from pathlib import Path
from typing import TYPE_CHECKING

from bkctl.client.arguments import NON_NEGATIVE, checked, integer, optional, whole_limit
from bkctl.operations.api.base import AdminBase, changing, undoable
from bkctl.operations.api.declaration import unless_raised
from bkctl.operations.bookies import control
from bkctl.operations.bookies.common import parse_bookie_id
from bkctl.operations.progress import ProgressCallback

if TYPE_CHECKING:
    from bkctl.config.reload import ConfigReload
    from bkctl.formats.scrub import ScrubStatus
    from bkctl.operations.bookies.control import BookieMode
    from bkctl.operations.bookies.rename import RenamePlan, RenameResult, ReplacementPlan, ReplacementResult
    from bkctl.operations.bookies.scrub import ScrubControl

SCRUB_RATE = integer(0, 1 << 50)  # in bytes per second


@checked(bytes_per_s=SCRUB_RATE, limit=optional(NON_NEGATIVE.then(whole_limit)))
class BookieOperations(AdminBase):
    """Operations that control a running bookie, or change a bookie's id."""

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
        return await control.read_mode(self._store, parse_bookie_id(bookie_id), self._admin_access)

    @changing(succeeded=unless_raised)
    async def set_read_only(self, bookie_id: str, read_only: bool = True) -> "BookieMode":
        """Make a running bookie read-only, or revert that.

        A restart also reverts it, unless the bookie has persistBookieStatusEnabled=true.

        Args:
            bookie_id: The bookie.
            read_only: False removes only the operator's reason. A full disk still keeps the bookie read-only.

        Returns:
            The new mode.

        Raises:
            BookieHandleNotAvailableError: The bookie is not registered or does not respond.
            NotFoundError: It has neither an admin service nor an HTTP admin API.
        """
        return await control.set_read_only(
            self._store, parse_bookie_id(bookie_id), read_only, self._admin_access
        )

    @changing(succeeded=unless_raised)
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
        return await control.flush(self._store, parse_bookie_id(bookie_id), self._admin_access)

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

    @changing(succeeded=unless_raised)
    async def start_scrub(self, bookie_id: str, *, bytes_per_s: int = 0) -> "ScrubStatus":
        """Start a new scrub pass on a bookie, also if one is running or paused. See also `wait_for_scrub`.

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

    @changing(succeeded=unless_raised)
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

    @changing(succeeded=unless_raised)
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

    @changing(succeeded=unless_raised)
    async def set_log_level(self, bookie_id: str, level: str) -> str:
        """Change the log level of a running bookie until its next reload or restart.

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
        return await control.set_log_level(self._store, parse_bookie_id(bookie_id), level, self._admin_access)

    async def plan_config_reload(self, bookie_id: str) -> "ConfigReload":
        """Have a running bookie validate its configuration file, without applying it.

        Args:
            bookie_id: The bookie.

        Returns:
            What `reload_config` would return.

        Raises:
            BkctlError: As for `reload_config`.
        """
        return await self._reload(bookie_id, dry_run=True)

    @changing(succeeded=unless_raised)
    async def reload_config(self, bookie_id: str) -> "ConfigReload":
        """Have a running bookie apply the rates, intervals, disk thresholds and log level of its file.

        Args:
            bookie_id: The bookie.

        Returns:
            The settings that were applied, that need a restart, or that are overridden.

        Raises:
            BadInputError: The file is unreadable or invalid. Nothing was changed.
            BookieHandleNotAvailableError: The bookie is not registered or does not respond.
            RefusedError: It has no file, cannot reload one, or would stop with the new thresholds.
        """
        return await self._reload(bookie_id, dry_run=False)

    async def _reload(self, bookie_id: str, *, dry_run: bool) -> "ConfigReload":
        from bkctl.operations.bookies.reload import reload_config

        return await reload_config(
            self._store, parse_bookie_id(bookie_id), self._admin_access, dry_run=dry_run
        )

    async def plan_rename(
        self, old: str, new: str, conf: str | Path, *, progress: ProgressCallback | None = None
    ) -> "RenamePlan":
        """Check that a stopped bookie on this machine can get another id.

        Args:
            old: The id that the bookie has.
            new: The id that it gets.
            conf: The bookie's configuration file, which must already result in the new id.
            progress: Receives progress events and warnings.

        Returns:
            The plan for `rename_bookie`.

        Raises:
            BadInputError: The ids are equal, or the file does not result in the new id.
            NotFoundError: Neither id has a cookie, or the data is not below the working directory.
            RefusedError: The bookie is running, or it has the only replica of an unclosed ledger's end.
            ConflictError: Another bookie has the new id, or the directories belong to another bookie.
        """
        from bkctl.config.bookie import load_bookie_settings
        from bkctl.operations.bookies import rename

        old_id, new_id, path = parse_bookie_id(old), parse_bookie_id(new), Path(conf)
        rename.require_new_id(old_id, new_id)
        settings = load_bookie_settings(path, {})
        rename.require_data_here(settings)
        empty = load_bookie_settings(path, {"journalDirectories": rename.NO_JOURNAL})
        rename.require_configured_id(path, control.resolve_own_bookie_id(empty), new_id)
        return await rename.plan_rename(self._store, settings, old_id, new_id, progress)

    @changing(succeeded=unless_raised, targets=("old", "new"))
    async def rename_bookie(
        self, plan: "RenamePlan", *, progress: ProgressCallback | None = None
    ) -> "RenameResult":
        """Change a stopped bookie's id in its directories, its ledgers and its cookie.

        The checks of the plan are repeated while the directories are locked. After an interruption the bookie
        does not start; plan and rename it again.

        Args:
            plan: A result of `plan_rename`.
            progress: Receives progress events and warnings.

        Returns:
            The number of ledgers, and the backups of the old cookie files.

        Raises:
            RefusedError: A process uses the directories, or a check of `plan_rename` fails now.
            ConflictError: Another bookie has got the new id since the plan.
        """
        from bkctl.operations.bookies.rename import rename_bookie, rename_rollback_hint
        from bkctl.operations.metadata.recording import undo_scope

        hint = rename_rollback_hint(plan)
        with undo_scope(self._store, "rename_bookie", rollback_hint=hint, progress=progress):
            return await rename_bookie(self._store, plan, progress)

    async def plan_replacement(
        self, old: str, new: str, *, limit: int | None = None, progress: ProgressCallback | None = None
    ) -> "ReplacementPlan":
        """Find the ledgers that name a bookie whose disks now run under another id.

        Args:
            old: A bookie that no longer runs.
            new: The running bookie that has its disks.
            limit: The most ledgers to change, or None for all.
            progress: Receives progress events and warnings.

        Returns:
            The plan for `replace_bookie`.

        Raises:
            BadInputError: The ids are equal.
            RefusedError: `old` is registered.
            NotFoundError: `new` is not registered.
        """
        from bkctl.operations.bookies.rename import plan_replacement

        return await plan_replacement(
            self._store, parse_bookie_id(old), parse_bookie_id(new), limit, progress
        )

    @undoable(succeeded=lambda result: not result.unchanged, targets=("old", "new"))
    async def replace_bookie(
        self,
        plan: "ReplacementPlan",
        *,
        ledgers_per_second: float = 0,
        dry_run: bool = False,
        progress: ProgressCallback | None = None,
    ) -> "ReplacementResult":
        """Name the new bookie in each planned ledger whose entries it has. Nothing is copied.

        Args:
            plan: A result of `plan_replacement`.
            ledgers_per_second: The limit for changes, or 0 for none.
            dry_run: Only check which ledgers could be changed.
            progress: Receives progress events.

        Returns:
            The changed ledgers, and the reason for each other one.

        Raises:
            RefusedError: The old bookie has registered since the plan.
            NotFoundError: The new bookie is no longer registered.
        """
        from bkctl.operations.bookies.rename import replace_bookie

        await self._require_bookies()
        return await replace_bookie(self._client, plan, ledgers_per_second, progress, apply=not dry_run)
