"""Rebuilds one directory's ledgers index from the entry logs, the journals and the old index.

Invariants:

1. The new index has every ledger that appears in any of these, and all of them are fenced. It is impossible
   to know which were fenced, and a lost fence would let an old writer continue.
2. Master keys, explicit LACs, tombstones and flags come from the old index as far as it is readable; its
   blocks have checksums. A ledger without a master key gets the first one that a client sends.
3. Only the old index records which ledgers were in limbo. If it is not completely readable, or if corruption
   may hide ledgers, all ledgers are put in limbo.
4. The garbage collector's entry log metadata cache is deleted. It omits the ledgers that the old index
   lacked, so a log with only such ledgers would be deleted.

Source: upstream LedgersIndexRebuildOp. Upstream does not read the old index, puts the ledgers of every
journal into every directory, and writes 16-byte keys, which later take precedence over the bookie's own.
"""

import shutil
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from bkctl.errors import CorruptDataError
from bkctl.formats.index import (
    FLAG_NEEDS_INTEGRITY_CHECK,
    LEDGER_KEY_BYTES,
    LedgerData,
    unpack_ledger_data,
    unpack_ledger_key,
)
from bkctl.formats.journal import Stop
from bkctl.offline.check import entry_log
from bkctl.offline.check import journal as journal_check
from bkctl.offline.check.entry_log import LogState
from bkctl.offline.digests import KnownDigests
from bkctl.offline.directories import BookieDirectories
from bkctl.offline.entry_logs import LogFile, read_ledgers_map
from bkctl.offline.files import open_read_only
from bkctl.offline.journals import JournalFile
from bkctl.offline.repair.index_swap import IndexSwap
from bkctl.offline.repair.limbo import block_apache, require_integrity_check
from bkctl.runtime.paths import is_directory
from bkctl.storage.fs import Fs
from bkctl.storage.index import (
    ENTRY_LOG_METADATA_NAME,
    LEDGERS_NAME,
    LedgersIndex,
    open_ledgers_offline,
)
from bkctl.storage.journal.files import scan_untorn

_BATCH_LEDGERS = 10_000

Progress = Callable[[int, int], None]
"""Receives the bytes read and the number of ledgers found so far. It may raise TimeoutError."""


@dataclass(slots=True)
class OldLedgers:
    """The content of the old index. `problem` explains why it was not completely readable, or is ""."""

    ledgers: dict[int, LedgerData] = field(default_factory=dict)
    tombstones: list[int] = field(default_factory=list)
    flags: int = 0
    problem: str = ""


@dataclass(slots=True)
class LedgersRebuild:
    """The result of a rebuild in one ledger directory.

    Attributes:
        ledgers: The number of ledgers in the new index.
        added: How many of them the old index lacked.
        damaged: The corrupt files, each with a description.
        limbo_ledgers: The number of ledgers that are now in limbo.
        backup: The new path of the old index, or None if there was none.
    """

    directory: Path
    ledgers: int = 0
    added: int = 0
    with_key: int = 0
    files: int = 0
    file_bytes: int = 0
    damaged: list[tuple[Path, str]] = field(default_factory=list)
    old_problem: str = ""
    limbo_ledgers: int = 0
    backup: Path | None = None

    def damage(self) -> str:
        """Describe the corruption that was found, or return ""."""
        if not self.damaged:
            return ""
        path, detail = self.damaged[0]
        return f"{len(self.damaged)} corrupt entry logs and journals, first {path}: {detail}"


@dataclass(slots=True)
class LedgersRebuilder:
    """Rebuilds the ledgers index in `index_directory` from its `logs` and all the bookie's `journals`.

    From the journals it uses only the ledgers that map to this directory, which is `number` of
    the bookie's `directories`.
    """

    index_directory: Path
    logs: Sequence[LogFile]
    journals: Sequence[JournalFile]
    fs: Fs
    progress: Progress
    number: int
    directories: BookieDirectories
    report: LedgersRebuild = field(init=False)
    _found: set[int] = field(init=False, default_factory=set)
    _old: OldLedgers = field(init=False)

    def __post_init__(self) -> None:
        self.report = LedgersRebuild(self.index_directory)
        self._old = read_old_ledgers(self.index_directory)

    def scan(self) -> LedgersRebuild:
        """Determine what a rebuild would write, without writing.

        Raises OSError for an unreadable directory.
        """
        for log in self.logs:
            self._read(log.path, log.size_bytes, partial(self._read_log, log))
        for journal in self.journals:
            self._read(journal.path, journal.size_bytes, partial(self._read_journal, journal))
        report = self.report
        report.old_problem = self._old.problem
        report.added = len(self._found - self._old.ledgers.keys())
        self._found.update(self._old.ledgers)
        report.ledgers = len(self._found)
        report.with_key = sum(any(data.master_key) for data in self._old.ledgers.values())
        report.limbo_ledgers = sum(bool(data.limbo) for _, data in self._ledgers())
        return report

    def rebuild(self, stamp: str, *, skip_damaged: bool) -> LedgersRebuild:
        """Build the new index and install it.

        Raises:
            CorruptDataError: There is corruption, and `skip_damaged` is not set. Nothing was changed.
            OSError: The disk is full or has failed. The complete old or new index is in place.
            BookieStartError: RocksDB cannot be opened.
        """
        report = self.scan()
        if report.damaged and not skip_damaged:
            raise CorruptDataError(
                f"{self.index_directory}: {report.damage()}; nothing was changed: restore it, or add"
                " --skip-damaged to continue without it"
            )
        with IndexSwap(self.index_directory / LEDGERS_NAME, stamp, self.fs) as new:
            ledgers = LedgersIndex.open(new.path)
            try:
                ledgers.write({}, [], new_tombstones=self._old.tombstones)
                batch: dict[int, LedgerData] = {}
                for ledger_id, data in self._ledgers():
                    batch[ledger_id] = data
                    if len(batch) == _BATCH_LEDGERS:
                        ledgers.write(batch, [])
                        batch = {}
                ledgers.write(batch, [])
                if flags := self._flags():
                    ledgers.set_flags(flags)
                ledgers.sync()
            finally:
                ledgers.close()
            if self._needs_limbo():
                block_apache(self.directories, self.fs)
                if self.number:
                    require_integrity_check(self.directories.indexes[0])
            for directory in {log.path.parent for log in self.logs}:
                _delete_usage_cache(directory / ENTRY_LOG_METADATA_NAME)
            report.backup = new.install()
        return report

    def _ledgers(self) -> Iterator[tuple[int, LedgerData]]:
        """Yield the ledgers of the new index."""
        limbo = self._needs_limbo()
        for ledger_id in sorted(self._found):
            old = self._old.ledgers.get(ledger_id, LedgerData(True, b""))
            yield ledger_id, replace(old, fenced=True, limbo=True if limbo else old.limbo)

    def _flags(self) -> int:
        """Return the storage flags, which only the first directory holds."""
        if self.number:
            return 0
        return self._old.flags | (FLAG_NEEDS_INTEGRITY_CHECK if self._needs_limbo() else 0)

    def _needs_limbo(self) -> bool:
        return bool(self._old.problem or self.report.damaged)

    def _read(self, path: Path, size_bytes: int, read: Callable[[], str]) -> None:
        """Process one file with `read`, which collects its ledgers and returns any corruption."""
        report = self.report
        try:
            damage = read()
        except TimeoutError:  # from --timeout; must not be handled as the OSError that it also is
            raise
        except (OSError, CorruptDataError) as error:
            damage = str(error)
        if damage:
            report.damaged.append((path, damage))
        report.files += 1
        report.file_bytes += size_bytes
        self.progress(report.file_bytes, len(self._found))

    def _read_log(self, log: LogFile) -> str:
        if log.header is not None and log.sealed:
            try:
                with open_read_only(log.path) as (read, size_bytes):
                    self._found.update(i for i in read_ledgers_map(read, size_bytes, log.header) if i >= 0)
                return ""
            except CorruptDataError:
                pass  # scanning the entries below gives the same result

        def found(_positions: list[int], entries: list[bytes]) -> None:
            self._found.add(int.from_bytes(entries[0][:LEDGER_KEY_BYTES], "big"))

        report = entry_log.verify(log.path, KnownDigests(), found)
        if report.state in (LogState.OK, LogState.EMPTY, LogState.TORN_TAIL):
            return ""
        return report.error or (report.damages[0].detail if report.damages else str(report.state))

    def _read_journal(self, journal: JournalFile) -> str:
        if not journal.size_bytes:
            return ""
        for scan in scan_untorn(self.fs, journal.path):
            self._take({record.ledger_id for record in scan.records})
            if scan.end is not None and scan.end.stop is Stop.BAD_RECORD:
                checked = journal_check.verify(journal.path, KnownDigests(), is_last=False)
                self._take(checked.ledgers_behind)
                return f"byte {scan.end.position}: {scan.end.detail}"
        return ""

    def _take(self, ledger_ids: Iterable[int]) -> None:
        count, number = len(self.directories.ledgers), self.number
        self._found.update(i for i in ledger_ids if i >= 0 and i % count == number)


def _delete_usage_cache(cache: Path) -> None:
    """Delete the metadata cache, so that the next garbage collection reads the logs. Raises OSError."""
    if is_directory(cache):
        shutil.rmtree(cache)


def read_old_ledgers(index_directory: Path) -> OldLedgers:
    """Read as much of the old index as possible, recording errors instead of raising them."""
    old = OldLedgers()
    if not is_directory(index_directory / LEDGERS_NAME):
        old.problem = "there is none"
        return old
    try:
        with open_ledgers_offline(index_directory) as index:
            old.flags = index.flags()
            old.tombstones = index.tombstones()
            for batch in index.records():
                for key, value in batch:
                    _take_record(old, key, value)
    except (OSError, CorruptDataError) as error:
        old.problem = str(error)
    return old


def _take_record(old: OldLedgers, key: bytes, value: bytes) -> None:
    try:
        ledger_id = unpack_ledger_key(key)
        if ledger_id >= 0:
            old.ledgers[ledger_id] = unpack_ledger_data(value)  # a 16-byte key sorts later, and wins
    except CorruptDataError as error:
        old.problem = str(error)
