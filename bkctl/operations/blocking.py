"""A blocking `BookKeeperAdmin` for programs that do not use asyncio."""

import functools
from collections.abc import Callable, Coroutine
from typing import Any, Concatenate, ParamSpec, TypeVar, Unpack

from bkctl.client.blocking import Closeable, LoopThread
from bkctl.client.options import ClientOptions
from bkctl.operations.admin import BookKeeperAdmin

P = ParamSpec("P")
T = TypeVar("T")


def _blocking(
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate["BlockingBookKeeperAdmin", P], T]:
    """Return the blocking form of a method, with the same parameters, result type and docstring."""

    @functools.wraps(method)
    def wait(self: "BlockingBookKeeperAdmin", /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._loop.wait(method(self._admin, *args, **kwargs))

    return wait


def _blocking_static(function: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, T]:
    """Return the blocking form of a static method. Each call runs on an event loop of its own."""

    @functools.wraps(function)
    def wait(*args: P.args, **kwargs: P.kwargs) -> T:
        loop = LoopThread()
        try:
            return loop.wait(function(*args, **kwargs))
        finally:
            loop.stop()

    return wait


class BlockingBookKeeperAdmin(Closeable):
    """Offers every operation of `BookKeeperAdmin` as a method that waits for its result.

    A background thread runs the event loop and the progress callbacks, which therefore must not call this
    object. After fork(), the methods raise ClientClosedError in the child process.

    Args:
        metadata_uri: The metadata service URI of the cluster.
        context: Instead of a URI, the name of one of the user's contexts. Its client file provides the
            defaults of `settings`. If it is read-only, changes to the cluster raise RefusedError.
        **settings: The credential, TLS, placement and timeout options of `BookKeeper.connect`.

    Raises:
        BadInputError: The URI or a setting is invalid, or a key file cannot be used.
        NotFoundError: The context does not exist.
        NoClusterError: The metadata store contains no cluster at this URI.
        MetadataUnreachableError: The metadata store is unavailable.
    """

    def __init__(
        self, metadata_uri: str = "", *, context: str = "", **settings: Unpack[ClientOptions]
    ) -> None:
        self._loop = LoopThread()
        self._admin = self._loop.open(BookKeeperAdmin.connect(metadata_uri, context=context, **settings))

    def close(self) -> None:
        """Close the admin and stop its thread. Repeated calls have no effect."""
        self._loop.close(self._admin.close())

    health = _blocking(BookKeeperAdmin.health)
    list_bookies = _blocking(BookKeeperAdmin.list_bookies)
    autorecovery_status = _blocking(BookKeeperAdmin.autorecovery_status)
    gc_status = _blocking(BookKeeperAdmin.gc_status)

    plan_decommission = _blocking(BookKeeperAdmin.plan_decommission)
    plan_decommission_loss = _blocking(BookKeeperAdmin.plan_decommission_loss)
    decommission = _blocking(BookKeeperAdmin.decommission)
    plan_recovery = _blocking(BookKeeperAdmin.plan_recovery)
    preview_recovery = _blocking(BookKeeperAdmin.preview_recovery)
    recover_bookies = _blocking(BookKeeperAdmin.recover_bookies)
    plan_replication = _blocking(BookKeeperAdmin.plan_replication)
    replicate = _blocking(BookKeeperAdmin.replicate)
    plan_loss_acceptance = _blocking(BookKeeperAdmin.plan_loss_acceptance)
    accept_loss = _blocking(BookKeeperAdmin.accept_loss)
    plan_rebalance = _blocking(BookKeeperAdmin.plan_rebalance)
    rebalance = _blocking(BookKeeperAdmin.rebalance)
    check_stop = _blocking(BookKeeperAdmin.check_stop)
    verify_ledgers = _blocking(BookKeeperAdmin.verify_ledgers)
    check_replication = _blocking(BookKeeperAdmin.check_replication)
    probe = _blocking(BookKeeperAdmin.probe)
    ping = _blocking(BookKeeperAdmin.ping)
    self_test = _blocking(BookKeeperAdmin.self_test)
    plan_rename = _blocking(BookKeeperAdmin.plan_rename)
    rename_bookie = _blocking(BookKeeperAdmin.rename_bookie)
    plan_replacement = _blocking(BookKeeperAdmin.plan_replacement)
    replace_bookie = _blocking(BookKeeperAdmin.replace_bookie)
    bookie_mode = _blocking(BookKeeperAdmin.bookie_mode)
    set_read_only = _blocking(BookKeeperAdmin.set_read_only)
    flush_bookie = _blocking(BookKeeperAdmin.flush_bookie)
    scrub_status = _blocking(BookKeeperAdmin.scrub_status)
    start_scrub = _blocking(BookKeeperAdmin.start_scrub)
    wait_for_scrub = _blocking(BookKeeperAdmin.wait_for_scrub)
    pause_scrub = _blocking(BookKeeperAdmin.pause_scrub)
    resume_scrub = _blocking(BookKeeperAdmin.resume_scrub)
    set_log_level = _blocking(BookKeeperAdmin.set_log_level)

    start_maintenance = _blocking(BookKeeperAdmin.start_maintenance)
    check_maintenance = _blocking(BookKeeperAdmin.check_maintenance)
    stop_maintenance = _blocking(BookKeeperAdmin.stop_maintenance)
    list_maintenance = _blocking(BookKeeperAdmin.list_maintenance)
    plan_rolling_restart = _blocking(BookKeeperAdmin.plan_rolling_restart)
    preview_rolling_restart = _blocking(BookKeeperAdmin.preview_rolling_restart)
    rolling_restart = _blocking(BookKeeperAdmin.rolling_restart)

    list_directories = _blocking(BookKeeperAdmin.list_directories)
    plan_directory_offline = _blocking(BookKeeperAdmin.plan_directory_offline)
    take_directory_offline = _blocking(BookKeeperAdmin.take_directory_offline)
    bring_directory_online = _blocking(BookKeeperAdmin.bring_directory_online)

    list_events = _blocking(BookKeeperAdmin.list_events)

    list_ledgers = _blocking(BookKeeperAdmin.list_ledgers)
    count_ledgers = _blocking(BookKeeperAdmin.count_ledgers)
    plan_ledger_deletion = _blocking(BookKeeperAdmin.plan_ledger_deletion)
    delete_ledgers = _blocking(BookKeeperAdmin.delete_ledgers)
    pause_deletions = _blocking(BookKeeperAdmin.pause_deletions)
    resume_deletions = _blocking(BookKeeperAdmin.resume_deletions)
    export_ledgers = _blocking(BookKeeperAdmin.export_ledgers)
    check_ledger_archive = staticmethod(_blocking_static(BookKeeperAdmin.check_ledger_archive))
    import_ledgers = _blocking(BookKeeperAdmin.import_ledgers)

    backup_metadata = _blocking(BookKeeperAdmin.backup_metadata)
    rotate_backups = _blocking(BookKeeperAdmin.rotate_backups)
    preview_backup_rotation = _blocking(BookKeeperAdmin.preview_backup_rotation)
    diff_metadata = _blocking(BookKeeperAdmin.diff_metadata)
    diff_backups = staticmethod(_blocking_static(BookKeeperAdmin.diff_backups))
    verify_metadata = _blocking(BookKeeperAdmin.verify_metadata)
    verify_backup = staticmethod(_blocking_static(BookKeeperAdmin.verify_backup))
    plan_restore = staticmethod(_blocking_static(BookKeeperAdmin.plan_restore))
    restore = staticmethod(_blocking_static(BookKeeperAdmin.restore))
    plan_partial_restore = _blocking(BookKeeperAdmin.plan_partial_restore)
    partial_restore = _blocking(BookKeeperAdmin.partial_restore)
    export_ledger_metadata = _blocking(BookKeeperAdmin.export_ledger_metadata)
    plan_metadata_import = _blocking(BookKeeperAdmin.plan_metadata_import)
    import_ledger_metadata = _blocking(BookKeeperAdmin.import_ledger_metadata)
    list_undo_records = _blocking(BookKeeperAdmin.list_undo_records)
    last_undo_record = _blocking(BookKeeperAdmin.last_undo_record)
    inspect_undo_record = _blocking(BookKeeperAdmin.inspect_undo_record)
    plan_undo = _blocking(BookKeeperAdmin.plan_undo)
    undo = _blocking(BookKeeperAdmin.undo)
    check_migration = staticmethod(_blocking_static(BookKeeperAdmin.check_migration))
    repair_migration = staticmethod(_blocking_static(BookKeeperAdmin.repair_migration))
    plan_cluster_removal = staticmethod(_blocking_static(BookKeeperAdmin.plan_cluster_removal))
    nuke = staticmethod(_blocking_static(BookKeeperAdmin.nuke))
    format = staticmethod(_blocking_static(BookKeeperAdmin.format))
