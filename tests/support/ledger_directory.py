"""A small ledger directory with its garbage collector."""

from pathlib import Path

from bkctl.formats import entry_log as fmt
from bkctl.formats.index import entry_key
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.entry_log import log_ids
from bkctl.storage.fs import OsFs
from bkctl.storage.gc.compaction import CompactionResult
from bkctl.storage.gc.directory import DirectoryCollector
from bkctl.storage.index import EntryLogMetadataIndex
from bkctl.storage.ledger_storage import LedgerStorage, StorageSettings
from tests.support.collection import compact_all, delete_dead, run_to_end

KEY = b"k" * 20
KIB = 1024


def entry_of(ledger_id: int, entry_id: int, mark: int = 0) -> bytes:
    return entry_key(ledger_id, entry_id) + bytes(16) + bytes([mark]) * 900


class Disk:
    """One ledger directory with its garbage collector. An entry log holds about seven entries."""

    def __init__(
        self,
        path: Path,
        fs: OsFs | None = None,
        log_bytes: int = 8 * KIB,
        read_cache_bytes: int = 0,
        read_cache_bytes_max: int = 0,
        cache_bytes: int = 640 * KIB,
    ) -> None:
        self.current = path / "current"
        self.fs = fs or OsFs()
        self.storage = LedgerStorage(
            StorageSettings(
                [path],
                [path],
                cache_bytes,
                read_cache_bytes,
                entry_log_bytes_max=log_bytes,
                read_cache_bytes_max=read_cache_bytes_max,
            ),
            self.fs,
        )
        self.storage.open()
        self.directory: DirectoryStorage = self.storage.directories[0]
        self.log_bytes = log_bytes
        self.cleared: set[int] | None = None  # by default all, because the index is the directory's own
        self.collector = DirectoryCollector(
            self.current,
            self.fs,
            self.directory,
            open_metadata=lambda: EntryLogMetadataIndex.open(self.current / "metadata-cache"),
            is_cleared=lambda ledger_id: self.cleared is None or ledger_id in self.cleared,
        )

    def add(self, ledger_id: int, *entry_ids: int, mark: int = 0) -> None:
        for entry_id in entry_ids:
            if ledger_id not in self.directory.ledgers:
                self.directory.create_ledger(ledger_id, KEY)
            assert self.directory.active.put(ledger_id, entry_id, entry_of(ledger_id, entry_id, mark))

    def flush(self) -> None:
        assert self.directory.rotate()
        self.directory.flush()
        self.directory.release()

    def delete(self, *ledger_ids: int) -> None:
        for ledger_id in ledger_ids:
            self.directory.delete_ledger(ledger_id)
        self.flush()

    def refresh(self) -> None:
        closed = self.directory.closed_log_ids()
        assert closed is not None
        run_to_end(self.collector.refresh(closed))

    def compact(self, ratio: float = 0.9, **settings) -> list[CompactionResult]:
        self.refresh()
        delete_dead(self.collector)
        return self.compact_only(ratio, **settings)

    def compact_only(self, ratio: float = 0.9, **settings) -> list[CompactionResult]:
        usable_bytes = self.fs.usable_bytes(self.current)
        return compact_all(self.collector, ratio, self.log_bytes, usable_bytes, **settings)

    def read(self, ledger_id: int, entry_id: int) -> bytes | Exception | None:
        cached = self.directory.cached_entry(ledger_id, entry_id)
        return cached or self.directory.loader.load_entries([(ledger_id, entry_id)])[0]

    def logs(self) -> list[int]:
        return log_ids(self.current, self.fs)

    def usage(self, log_id: int) -> tuple[int, int]:
        assert self.collector.usage is not None
        usage = self.collector.usage.logs[log_id]
        return usage.total_bytes, usage.live_bytes

    def damaged(self) -> list[int]:
        assert self.collector.usage is not None
        return sorted(self.collector.usage.damaged)

    def overwrite(self, log_id: int, position: int, data: bytes) -> None:
        with open(self.current / fmt.file_name(log_id), "r+b") as file:
            file.seek(position)
            file.write(data)

    def close(self) -> None:
        self.collector.close()
        self.storage.close()
