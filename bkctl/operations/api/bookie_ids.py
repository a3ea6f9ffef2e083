"""The methods of `BookKeeperAdmin` that change a bookie's id."""

from pathlib import Path
from typing import TYPE_CHECKING

from bkctl.operations.api.base import AdminBase, changing, undoable
from bkctl.operations.bookies.common import (
    parse_bookie_id,
    require_non_negative,
)
from bkctl.operations.progress import ProgressCallback

if TYPE_CHECKING:
    from bkctl.operations.bookies.rename import RenamePlan, RenameResult, ReplacementPlan, ReplacementResult


class BookieIdOperations(AdminBase):
    """Operations that change a bookie's id."""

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
            NotFoundError: Neither id has a cookie.
            RefusedError: The bookie is running, or it has the only replica of an unclosed ledger's end.
            ConflictError: Another bookie has the new id, or the directories belong to another bookie.
        """
        from bkctl.config.bookie import load_bookie_settings
        from bkctl.operations.bookies import rename
        from bkctl.operations.bookies.control import resolve_own_bookie_id

        old_id, new_id, path = parse_bookie_id(old), parse_bookie_id(new), Path(conf)
        rename.require_new_id(old_id, new_id)
        settings = load_bookie_settings(path, {})
        empty = load_bookie_settings(path, {"journalDirectories": rename.NO_JOURNAL})
        rename.require_configured_id(path, resolve_own_bookie_id(empty), new_id)
        return await rename.plan_rename(self._store, settings, old_id, new_id, progress)

    @changing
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

        require_non_negative(limit=limit)
        return await plan_replacement(
            self._store, parse_bookie_id(old), parse_bookie_id(new), limit, progress
        )

    @undoable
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

        require_non_negative(ledgers_per_second=ledgers_per_second)
        return await replace_bookie(self._client, plan, ledgers_per_second, progress, apply=not dry_run)
