"""Rebuilds one ledger directory's locations index from its entry logs.

Invariants:

1. Logs are read in id order. If an entry occurs twice, the later occurrence wins.
2. No entry is lost silently, because the bookie would then deny that it exists. The rebuild fails on a
   corrupt log, and on an entry that is in the old index but in no log. With `skip_damaged` it continues, and
   puts every ledger that may have lost entries in limbo before installing the new index. If the old index
   cannot be compared, a missing log would leave no trace, so that applies to all ledgers.
3. Nothing is lost if a crash truncated an unsealed log, because the journal has those entries.

Source: upstream LocationsIndexRebuildOp, which skips what it cannot read, and checks no digests.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from bkctl.errors import CorruptDataError
from bkctl.formats.entry_log import ENTRY_BYTES_MIN, pack_location
from bkctl.formats.index import LEDGER_KEY_BYTES, ledger_key
from bkctl.offline.check import entry_log
from bkctl.offline.check.entry_log import LogReport, LogState
from bkctl.offline.digests import KnownDigests
from bkctl.offline.directories import BookieDirectories
from bkctl.offline.entry_logs import LogFile
from bkctl.offline.indexes import DbIndex
from bkctl.offline.repair.index_swap import IndexSwap
from bkctl.offline.repair.limbo import block_apache, put_in_limbo, require_integrity_check
from bkctl.runtime.advice import Command
from bkctl.runtime.paths import path_exists
from bkctl.storage.fs import Fs
from bkctl.storage.index import (
    LOCATIONS_NAME,
    LocationsIndex,
    open_locations_offline,
)
from bkctl.storage.index.database import new_block_cache

_BATCH_ENTRIES = 10_000
_BLOCK_CACHE_BYTES = 64 << 20  # for the new index's bloom filters during the comparison with the old one
_LOST_NAMED = 5

Progress = Callable[[int, int], None]
"""Receives the entry log bytes read and the entries found so far. It may raise TimeoutError."""


@dataclass(slots=True)
class LocationsRebuild:
    """The result of a rebuild in one ledger directory.

    Attributes:
        entries: The entries written to the index, including duplicates.
        unknown_entries: The entries of ledgers that the bookie has deleted.
        lost: The entries that are in the old index but in no log.
        not_compared: Why part of the old index could not be compared.
        limbo_ledgers: The number of ledgers put in limbo.
        backup: The new path of the old index, or None if there was none.
    """

    directory: Path
    logs: int = 0
    log_bytes: int = 0
    entries: int = 0
    unknown_entries: int = 0
    ledgers: int = 0
    damaged: list[LogReport] = field(default_factory=list)
    lost: int = 0
    lost_examples: list[tuple[int, int]] = field(default_factory=list)  # (ledger id, entry id)
    not_compared: str = ""
    limbo_ledgers: int = 0
    backup: Path | None = None

    def damage(self) -> str:
        """Describe the corruption that was found, or return ""."""
        found = []
        if self.damaged:
            first = self.damaged[0]
            why = first.error or (first.damages[0].detail if first.damages else first.state)
            at = f" at byte {first.damages[0].position}" if first.damages else ""
            found.append(f"{len(self.damaged)} corrupt entry logs, first {first.path}{at}: {why}")
        if self.lost:
            ledger_id, entry_id = self.lost_examples[0]
            found.append(
                f"{self.lost} entries of the old index are in no entry log, first entry {entry_id} of"
                f" ledger {ledger_id}"
            )
        return "; ".join(found)


class _NotWrittenError(Exception):
    """The new index cannot be written. A plain OSError would be mistaken for an unreadable log."""


@dataclass(slots=True)
class LocationsRebuilder:
    """Rebuilds the locations of `index` from `logs`, which must be sorted by id.

    `directories` are all directories of the bookie.
    """

    index: DbIndex
    logs: Sequence[LogFile]
    fs: Fs
    progress: Progress
    directories: BookieDirectories
    report: LocationsRebuild = field(init=False)
    _known: set[bytes] = field(init=False)
    _affected: set[bytes] | None = field(init=False, default_factory=set)  # may have lost entries; None: all
    _digests: KnownDigests = field(init=False, default_factory=KnownDigests)
    _keys: list[bytes] = field(init=False, default_factory=list)
    _locations: list[int] = field(init=False, default_factory=list)
    _found_ledgers: set[bytes] = field(init=False, default_factory=set)
    _unreported: int = field(init=False, default=0)  # entries since the last call of `progress`

    def __post_init__(self) -> None:
        """Load the known ledgers. Raises CorruptDataError if the ledgers index cannot be read."""
        self.report = LocationsRebuild(self.index.directory)
        self._known = {ledger_key(ledger_id) for ledger_id in known_ledgers(self.index)}

    def scan(self) -> LocationsRebuild:
        """Determine what the logs contain, without writing. Raises OSError if a directory cannot be read."""
        self._read_logs(None)
        return self.report

    def rebuild(self, stamp: str, *, skip_damaged: bool) -> LocationsRebuild:
        """Build the new index and install it.

        Raises:
            BadInputError: Ledgers need limbo, and no journal directory is given. Nothing was changed.
            CorruptDataError: There is corruption, and `skip_damaged` is not set. Nothing was changed.
            OSError: The disk is full or has failed. The complete old or new index is in place.
            BookieStartError: RocksDB cannot be opened.
        """
        current = self.index.directory / LOCATIONS_NAME
        with IndexSwap(current, stamp, self.fs) as new:
            locations = LocationsIndex.open(new.path, new_block_cache(_BLOCK_CACHE_BYTES))
            try:
                self._read_logs(locations)
                locations.sync()
                if path_exists(current):
                    self._compare(locations)
                else:
                    self.report.not_compared = "there is none"
            except _NotWrittenError as error:
                raise OSError(*error.args) from error
            finally:
                locations.close()
            damage = self.report.damage()
            if damage and not skip_damaged:
                raise CorruptDataError(
                    f"{self.index.directory}: {damage}; nothing was changed: restore the logs, or add"
                    " --skip-damaged to continue without them"
                )
            if self.report.not_compared:
                self._affected = None
            if damage or self.report.not_compared:
                block_apache(self.directories, self.fs)
                affected = None if self._affected is None else set(map(_ledger_id, self._affected))
                self.report.limbo_ledgers = put_in_limbo(self.index.directory, affected)
                require_integrity_check(self.directories.indexes[0])
            self.report.backup = new.install()
        return self.report

    def _read_logs(self, locations: LocationsIndex | None) -> None:
        report = self.report
        for log in self.logs:
            assert log.log_id is not None  # it was listed by its file name
            checked = self._read_log(log.path, log.log_id, locations)
            report.logs += 1
            report.log_bytes += log.size_bytes
            if checked.state not in (LogState.OK, LogState.EMPTY, LogState.TORN_TAIL):
                report.damaged.append(checked)
                self._note_affected(checked)
            self._report_progress(0)
        self._flush(locations)
        report.ledgers = len(self._found_ledgers)

    def _read_log(self, path: Path, log_id: int, locations: LocationsIndex | None) -> LogReport:
        base = pack_location(log_id, 0)
        report, known = self.report, self._known

        def found(positions: list[int], entries: list[bytes]) -> None:
            ledger = entries[0][:LEDGER_KEY_BYTES]
            self._unreported += len(entries)
            if ledger not in known:
                report.unknown_entries += len(entries)
                return
            self._found_ledgers.add(ledger)
            report.entries += len(entries)
            if locations is not None:
                self._keys += [entry[:ENTRY_BYTES_MIN] for entry in entries]
                self._locations += [base + position for position in positions]
            if self._unreported >= _BATCH_ENTRIES:
                self._flush(locations)
                self._report_progress(positions[-1])

        try:
            return entry_log.verify(path, self._digests, found)
        except TimeoutError:  # from --timeout; must not be handled as the OSError that it also is
            raise
        except OSError as error:
            return LogReport(path, LogState.UNREADABLE, error=error.strerror or str(error))

    def _flush(self, locations: LocationsIndex | None) -> None:
        if locations is not None and self._keys:
            try:
                locations.put(self._keys, self._locations)
            except OSError as error:
                raise _NotWrittenError(*error.args) from error
        self._keys, self._locations = [], []

    def _report_progress(self, log_bytes: int) -> None:
        """Report progress, with `log_bytes` of the current log read."""
        report, self._unreported = self.report, 0
        self.progress(report.log_bytes + log_bytes, report.entries + report.unknown_entries)

    def _note_affected(self, checked: LogReport) -> None:
        """Record which ledgers may have lost entries. Without a ledgers map, that is all of them."""
        damages = [*checked.damages, *(checked.digests.damages if checked.digests else ())]
        is_attributable = checked.has_map and checked.damage_count <= len(checked.damages)
        if self._affected is None or not is_attributable:
            self._affected = None
            return
        ledger_ids = {damage.ledger_id for damage in damages if damage.ledger_id is not None}
        for ledger_id in ledger_ids.union(checked.lost_by_ledger):
            if ledger_id >= 0:
                self._affected.add(ledger_key(ledger_id))

    def _compare(self, new: LocationsIndex) -> None:
        """Record the entries of the old index that the new one lacks."""
        report = self.report
        try:
            with open_locations_offline(self.index.directory) as old:
                for batch in old.records():
                    lost = {key for key, _ in batch if key[:LEDGER_KEY_BYTES] in self._known}
                    for found in new.records(batch[0][0], batch[-1][0] + b"\0"):  # including the last key
                        lost.difference_update(key for key, _ in found)
                    for key in sorted(lost):
                        self._note_lost(key)
                    self._report_progress(0)
        except TimeoutError:
            raise
        except (OSError, CorruptDataError) as error:
            report.not_compared = str(error)

    def _note_lost(self, key: bytes) -> None:
        self.report.lost += 1
        if len(self.report.lost_examples) < _LOST_NAMED:
            self.report.lost_examples.append((_ledger_id(key), int.from_bytes(key[LEDGER_KEY_BYTES:], "big")))
        if self._affected is not None:
            self._affected.add(key[:LEDGER_KEY_BYTES])


def known_ledgers(index: DbIndex) -> set[int]:
    """Return the ids of the bookie's ledgers. Raises CorruptDataError if they cannot be read."""
    known = set()
    try:
        for ledger_id, data in index.ledgers():
            if ledger_id is None or isinstance(data, Exception):
                raise CorruptDataError(f"ledger {ledger_id}: {data}")
            known.add(ledger_id)
    except (OSError, CorruptDataError) as error:
        raise CorruptDataError(
            f"{index.directory}: the ledgers index cannot be read: {error}; run "
            f"'{Command('index rebuild ledgers')}' first"
        ) from error
    return known


def _ledger_id(key: bytes) -> int:
    return int.from_bytes(key[:LEDGER_KEY_BYTES], "big")
