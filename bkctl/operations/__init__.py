"""Administrative operations as a library.

    from bkctl.operations import BookKeeperAdmin

`BlockingBookKeeperAdmin` offers the same operations without an event loop. The names in `__all__` are the
public interface; the modules of this package are internal.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from bkctl.formats.events import Event, Severity
    from bkctl.formats.maintenance import Reservation
    from bkctl.formats.scrub import ScrubStatus, UnrepairedEntries
    from bkctl.inspection.replica_faults import BadRange
    from bkctl.inspection.verify import EntrySample, LedgerVerification, VerificationScope
    from bkctl.operations.admin import BookKeeperAdmin
    from bkctl.operations.blocking import BlockingBookKeeperAdmin
    from bkctl.operations.bookies.accept_loss import LedgerLoss, LossPlan
    from bkctl.operations.bookies.control import BookieMode
    from bkctl.operations.bookies.decommission import DecommissionPlan, DecommissionResult
    from bkctl.operations.bookies.directories import LedgerDirectory, OfflinePlan
    from bkctl.operations.bookies.evacuation import EvacuationOutcome, PlannedLoss
    from bkctl.operations.bookies.lost_ends import LedgerEnd
    from bkctl.operations.bookies.maintenance import MaintenanceList, MaintenanceResult
    from bkctl.operations.bookies.ping import PingLatency, PingResult
    from bkctl.operations.bookies.probe import ProbeResult, ProbeState
    from bkctl.operations.bookies.rebalance import RebalancePlan
    from bkctl.operations.bookies.recover import AffectedLedgers, FragmentMove, MoveResult, RecoveryPlan
    from bkctl.operations.bookies.reload import ConfigReload, SettingChange
    from bkctl.operations.bookies.rename import RenamePlan, RenameResult, ReplacementPlan, ReplacementResult
    from bkctl.operations.bookies.replicate import ReplicationOutcome, ReplicationPlan, ReplicationResult
    from bkctl.operations.bookies.rolling_restart import (
        BookieRestart,
        PlannedRestart,
        RestartOutcome,
        RollingRestartPlan,
        RollingRestartResult,
    )
    from bkctl.operations.bookies.self_test import SelfTestCase, SelfTestResult
    from bkctl.operations.bookies.stop_check import BlockingLedger, StopCheck, StopReason
    from bkctl.operations.bookies.verify import MissingEntries, ReplicationCheck, VerificationResult
    from bkctl.operations.ledgers.delete import LedgerDeletionPlan, LedgerDeletionResult
    from bkctl.operations.ledgers.export import ExportedLedger, LedgerExportResult
    from bkctl.operations.ledgers.impact import LedgerImpact
    from bkctl.operations.ledgers.import_ import ImportedLedger, LedgerImportResult
    from bkctl.operations.ledgers.scan import LedgerCount, LedgerListing
    from bkctl.operations.metadata.backup_file import BackupResult
    from bkctl.operations.metadata.changes import NodeState
    from bkctl.operations.metadata.diff import MetadataDiff, NodeDifference
    from bkctl.operations.metadata.format import ClusterRemovalPlan, ClusterRemovalResult
    from bkctl.operations.metadata.ledger_file import MetadataExportResult, MetadataImportPlan
    from bkctl.operations.metadata.migration import MigrationCheck, MigrationFinding, MigrationRepair
    from bkctl.operations.metadata.nodes import NodeSubject
    from bkctl.operations.metadata.restore_plans import FullRestoreResult, PartialRestorePlan, RestorePlan
    from bkctl.operations.metadata.steps import RestoreResult, RestoreStep
    from bkctl.operations.metadata.undo_plans import UndoPlan
    from bkctl.operations.metadata.undo_records import UndoRecord
    from bkctl.operations.metadata.verify import MetadataVerification, NodeProblem
    from bkctl.operations.progress import Notice, Progress, ProgressCallback
    from bkctl.operations.status.autorecovery import AutorecoveryStatus
    from bkctl.operations.status.bookies import BookieInfo
    from bkctl.operations.status.gc import DiskUse, GcStatus
    from bkctl.operations.status.health import ClusterHealth, HealthProblem
    from bkctl.replicas.lost_entries import LostRange

__all__ = [
    "AffectedLedgers",
    "AutorecoveryStatus",
    "BackupResult",
    "BadRange",
    "BlockingBookKeeperAdmin",
    "BlockingLedger",
    "BookKeeperAdmin",
    "BookieInfo",
    "BookieMode",
    "BookieRestart",
    "ClusterHealth",
    "ClusterRemovalPlan",
    "ClusterRemovalResult",
    "ConfigReload",
    "DecommissionPlan",
    "DecommissionResult",
    "DiskUse",
    "EntrySample",
    "EvacuationOutcome",
    "Event",
    "ExportedLedger",
    "FragmentMove",
    "FullRestoreResult",
    "GcStatus",
    "HealthProblem",
    "ImportedLedger",
    "LedgerCount",
    "LedgerDeletionPlan",
    "LedgerDeletionResult",
    "LedgerDirectory",
    "LedgerEnd",
    "LedgerExportResult",
    "LedgerImpact",
    "LedgerImportResult",
    "LedgerListing",
    "LedgerLoss",
    "LedgerVerification",
    "LossPlan",
    "LostRange",
    "MaintenanceList",
    "MaintenanceResult",
    "MetadataDiff",
    "MetadataExportResult",
    "MetadataImportPlan",
    "MetadataVerification",
    "MigrationCheck",
    "MigrationFinding",
    "MigrationRepair",
    "MissingEntries",
    "MoveResult",
    "NodeDifference",
    "NodeProblem",
    "NodeState",
    "NodeSubject",
    "Notice",
    "OfflinePlan",
    "PartialRestorePlan",
    "PingLatency",
    "PingResult",
    "PlannedLoss",
    "PlannedRestart",
    "ProbeResult",
    "ProbeState",
    "Progress",
    "ProgressCallback",
    "RebalancePlan",
    "RecoveryPlan",
    "RenamePlan",
    "RenameResult",
    "ReplacementPlan",
    "ReplacementResult",
    "ReplicationCheck",
    "ReplicationOutcome",
    "ReplicationPlan",
    "ReplicationResult",
    "Reservation",
    "RestartOutcome",
    "RestorePlan",
    "RestoreResult",
    "RestoreStep",
    "RollingRestartPlan",
    "RollingRestartResult",
    "ScrubStatus",
    "SelfTestCase",
    "SelfTestResult",
    "SettingChange",
    "Severity",
    "StopCheck",
    "StopReason",
    "UndoPlan",
    "UndoRecord",
    "UnrepairedEntries",
    "VerificationResult",
    "VerificationScope",
]

# These are searched in order, so the entry points come before the implementations.
_MODULES = (
    "progress", "admin", "blocking", "bookies.accept_loss", "bookies.control", "bookies.decommission",
    "bookies.directories", "bookies.evacuation", "bookies.lost_ends", "bookies.maintenance", "bookies.ping",
    "bookies.probe", "bookies.rebalance", "bookies.recover", "bookies.reload", "bookies.rename",
    "bookies.replicate",
    "bookies.rolling_restart", "bookies.scrub", "bookies.self_test", "bookies.stop_check", "bookies.verify",
    "metadata.backup_file", "metadata.changes", "metadata.verify", "metadata.diff", "metadata.format",
    "metadata.ledger_file", "metadata.migration", "metadata.nodes", "metadata.restore_plans",
    "metadata.steps", "metadata.undo_plans", "metadata.undo_records", "ledgers.delete", "ledgers.export",
    "ledgers.impact", "ledgers.import_", "ledgers.scan", "audit",
    "status.autorecovery", "status.bookies", "status.gc", "status.health",
)  # fmt: skip


if not TYPE_CHECKING:  # a type checker would accept any name

    def __getattr__(name: str) -> Any:
        """Import a name on first use, because commands import parts of this package and must start fast."""
        if name in __all__:
            modules = (vars(import_module(f"{__name__}.{module}")) for module in _MODULES)
            return next(names[name] for names in modules if name in names)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
