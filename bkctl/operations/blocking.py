"""A blocking `BookKeeperAdmin` for programs that do not use asyncio."""

from typing import Unpack

from bkctl.client.blocking import Closeable
from bkctl.client.loop_thread import LoopThread
from bkctl.client.options import ClientOptions
from bkctl.client.wrappers import (
    Wrapper,
    standalone,
    waiting,
)
from bkctl.operations.admin import BookKeeperAdmin


class BlockingBookKeeperAdmin(Wrapper[BookKeeperAdmin], Closeable):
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
        loop = LoopThread()
        super().__init__(loop, loop.open(BookKeeperAdmin.connect(metadata_uri, context=context, **settings)))

    def close(self) -> None:
        """Close the admin and stop its thread. Repeated calls have no effect."""
        self._loop.close(self._wrapped.close())

    health = waiting(BookKeeperAdmin.health)
    list_bookies = waiting(BookKeeperAdmin.list_bookies)
    autorecovery_status = waiting(BookKeeperAdmin.autorecovery_status)
    gc_status = waiting(BookKeeperAdmin.gc_status)

    plan_decommission = waiting(BookKeeperAdmin.plan_decommission)
    plan_decommission_loss = waiting(BookKeeperAdmin.plan_decommission_loss)
    decommission = waiting(BookKeeperAdmin.decommission)
    plan_recovery = waiting(BookKeeperAdmin.plan_recovery)
    preview_recovery = waiting(BookKeeperAdmin.preview_recovery)
    recover_bookies = waiting(BookKeeperAdmin.recover_bookies)
    plan_replication = waiting(BookKeeperAdmin.plan_replication)
    replicate = waiting(BookKeeperAdmin.replicate)
    plan_loss_acceptance = waiting(BookKeeperAdmin.plan_loss_acceptance)
    accept_loss = waiting(BookKeeperAdmin.accept_loss)
    plan_rebalance = waiting(BookKeeperAdmin.plan_rebalance)
    rebalance = waiting(BookKeeperAdmin.rebalance)
    check_stop = waiting(BookKeeperAdmin.check_stop)
    verify_ledgers = waiting(BookKeeperAdmin.verify_ledgers)
    check_replication = waiting(BookKeeperAdmin.check_replication)
    probe = waiting(BookKeeperAdmin.probe)
    ping = waiting(BookKeeperAdmin.ping)
    self_test = waiting(BookKeeperAdmin.self_test)
    plan_rename = waiting(BookKeeperAdmin.plan_rename)
    rename_bookie = waiting(BookKeeperAdmin.rename_bookie)
    plan_replacement = waiting(BookKeeperAdmin.plan_replacement)
    replace_bookie = waiting(BookKeeperAdmin.replace_bookie)
    bookie_mode = waiting(BookKeeperAdmin.bookie_mode)
    set_read_only = waiting(BookKeeperAdmin.set_read_only)
    flush_bookie = waiting(BookKeeperAdmin.flush_bookie)
    scrub_status = waiting(BookKeeperAdmin.scrub_status)
    start_scrub = waiting(BookKeeperAdmin.start_scrub)
    wait_for_scrub = waiting(BookKeeperAdmin.wait_for_scrub)
    pause_scrub = waiting(BookKeeperAdmin.pause_scrub)
    resume_scrub = waiting(BookKeeperAdmin.resume_scrub)
    plan_config_reload = waiting(BookKeeperAdmin.plan_config_reload)
    reload_config = waiting(BookKeeperAdmin.reload_config)
    set_log_level = waiting(BookKeeperAdmin.set_log_level)

    start_maintenance = waiting(BookKeeperAdmin.start_maintenance)
    check_maintenance = waiting(BookKeeperAdmin.check_maintenance)
    stop_maintenance = waiting(BookKeeperAdmin.stop_maintenance)
    list_maintenance = waiting(BookKeeperAdmin.list_maintenance)
    plan_rolling_restart = waiting(BookKeeperAdmin.plan_rolling_restart)
    preview_rolling_restart = waiting(BookKeeperAdmin.preview_rolling_restart)
    rolling_restart = waiting(BookKeeperAdmin.rolling_restart)

    list_directories = waiting(BookKeeperAdmin.list_directories)
    plan_directory_offline = waiting(BookKeeperAdmin.plan_directory_offline)
    take_directory_offline = waiting(BookKeeperAdmin.take_directory_offline)
    bring_directory_online = waiting(BookKeeperAdmin.bring_directory_online)

    list_events = waiting(BookKeeperAdmin.list_events)

    list_ledgers = waiting(BookKeeperAdmin.list_ledgers)
    count_ledgers = waiting(BookKeeperAdmin.count_ledgers)
    plan_ledger_deletion = waiting(BookKeeperAdmin.plan_ledger_deletion)
    delete_ledgers = waiting(BookKeeperAdmin.delete_ledgers)
    pause_deletions = waiting(BookKeeperAdmin.pause_deletions)
    resume_deletions = waiting(BookKeeperAdmin.resume_deletions)
    export_ledgers = waiting(BookKeeperAdmin.export_ledgers)
    check_ledger_archive = staticmethod(standalone(BookKeeperAdmin.check_ledger_archive))
    import_ledgers = waiting(BookKeeperAdmin.import_ledgers)

    backup_metadata = waiting(BookKeeperAdmin.backup_metadata)
    rotate_backups = waiting(BookKeeperAdmin.rotate_backups)
    preview_backup_rotation = waiting(BookKeeperAdmin.preview_backup_rotation)
    diff_metadata = waiting(BookKeeperAdmin.diff_metadata)
    diff_backups = staticmethod(standalone(BookKeeperAdmin.diff_backups))
    verify_metadata = waiting(BookKeeperAdmin.verify_metadata)
    verify_backup = staticmethod(standalone(BookKeeperAdmin.verify_backup))
    plan_restore = staticmethod(standalone(BookKeeperAdmin.plan_restore))
    restore = staticmethod(standalone(BookKeeperAdmin.restore))
    plan_partial_restore = waiting(BookKeeperAdmin.plan_partial_restore)
    partial_restore = waiting(BookKeeperAdmin.partial_restore)
    export_ledger_metadata = waiting(BookKeeperAdmin.export_ledger_metadata)
    plan_metadata_import = waiting(BookKeeperAdmin.plan_metadata_import)
    import_ledger_metadata = waiting(BookKeeperAdmin.import_ledger_metadata)
    list_undo_records = waiting(BookKeeperAdmin.list_undo_records)
    last_undo_record = waiting(BookKeeperAdmin.last_undo_record)
    inspect_undo_record = waiting(BookKeeperAdmin.inspect_undo_record)
    plan_undo = waiting(BookKeeperAdmin.plan_undo)
    undo = waiting(BookKeeperAdmin.undo)
    check_migration = staticmethod(standalone(BookKeeperAdmin.check_migration))
    repair_migration = staticmethod(standalone(BookKeeperAdmin.repair_migration))
    plan_cluster_removal = staticmethod(standalone(BookKeeperAdmin.plan_cluster_removal))
    nuke = staticmethod(standalone(BookKeeperAdmin.nuke))
    format = staticmethod(standalone(BookKeeperAdmin.format))
