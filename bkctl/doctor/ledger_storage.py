"""Checks that the ledger directories are in a storage format that bkctl's bookie supports."""

from pathlib import Path

from bkctl.config.bookie import BookieSettings
from bkctl.doctor.check import Check, CheckArea, CheckState
from bkctl.errors import BookieStartError, CorruptDataError
from bkctl.formats.directory_label import PublishedLabels
from bkctl.formats.directory_record import ServiceState
from bkctl.runtime.advice import Command
from bkctl.runtime.paths import is_directory, path_exists
from bkctl.server.directories.startup import plan_start, without_offline
from bkctl.storage.fs import OsFs
from bkctl.storage.index import LEDGERS_NAME, LOCATIONS_NAME, check_offline
from bkctl.storage.index.corruption import needs_rebuild
from bkctl.storage.storage_class import CHANGING_NAME, check_storage_class


def check_states(settings: BookieSettings) -> tuple[BookieSettings, list[Check]]:
    """Return the settings without the directories that a start would not open, and a result for each."""
    try:
        plan = plan_start(settings, OsFs(), PublishedLabels())
        refusal = plan.verdict.refusal
    except CorruptDataError as error:
        refusal = str(error)
    if refusal:
        what, _, fix = refusal.rpartition("; ")
        return settings, [Check(CheckArea.DISK, "state", CheckState.PROBLEM, "ledger directories", what, fix)]
    record = plan.record
    fix = "mount the current disk if you have it; otherwise the bookie restores the entries from the others"
    found = [
        Check(CheckArea.DISK, "state", CheckState.WARNING, f"directory {current.parent}", reason, fix)
        for current, reason in plan.verdict.stale.items()
    ]
    for path, entry in zip(settings.ledger_directories, record.entries, strict=True):
        if entry.state is ServiceState.OFFLINE:
            detail, fix = (
                f"is offline: {entry.reason}",
                f"replace its disk, and run '{Command('disk online')}'",
            )
            if needs_rebuild(entry.reason):
                detail, _, fix = detail.partition("; ")
        elif entry.state is ServiceState.RESTORING:
            detail, fix = (
                "is being restored",
                f"let the bookie run until '{Command('disk list')}' shows it as online",
            )
        else:
            continue
        found.append(Check(CheckArea.DISK, "state", CheckState.WARNING, f"ledger {path}", detail, fix))
    return without_offline(settings, record), found


def check_storage(settings: BookieSettings) -> list[Check]:
    """Return a result for each directory that would prevent startup. Unreadable ones are skipped."""
    found = []
    index_directories = settings.index_directories or settings.ledger_directories
    for ledgers, indexes in zip(settings.ledger_directories, index_directories, strict=False):
        current, index = Path(ledgers, "current"), Path(indexes, "current")
        try:
            detail = _obstacle(current, index)
        except OSError:  # reported by the disk checks
            continue
        if detail:
            what, _, fix = detail.rpartition("; ")
            found.append(Check(CheckArea.DISK, "storage", CheckState.PROBLEM, f"ledger {ledgers}", what, fix))
    return found


def check_indexes(settings: BookieSettings) -> list[Check]:
    """Return a result for each index of a stopped bookie that is too corrupt to be opened."""
    found = []
    for directory in settings.index_directories or settings.ledger_directories:
        for index in (Path(directory, "current", name) for name in (LEDGERS_NAME, LOCATIONS_NAME)):
            try:
                if any(index.iterdir()):
                    check_offline(index)
            except (BookieStartError, CorruptDataError, OSError) as error:
                if needs_rebuild(str(error)):  # the disk checks report other errors
                    what, _, fix = str(error).rpartition("; ")
                    found.append(
                        Check(CheckArea.DISK, "index", CheckState.PROBLEM, f"index {directory}", what, fix)
                    )
    return found


def _obstacle(current: Path, index: Path) -> str:
    """Return why a bookie could not start on this directory, or "". Raises OSError."""
    if path_exists(current / CHANGING_NAME):
        return f"a conversion of the index was interrupted; run '{Command('index convert')}' again"
    if is_directory(current) and is_directory(index):
        try:
            check_storage_class(current, index, OsFs())
        except BookieStartError as error:
            return str(error)
    return ""
