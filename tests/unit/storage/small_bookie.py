"""Storage and one journal of a bookie, small enough to fill and to roll with a few entries."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from bkctl.formats import journal as journal_format
from bkctl.formats.index import entry_key
from bkctl.formats.small_files import LogMark
from bkctl.storage.checkpoint import Checkpointer
from bkctl.storage.fs import Fs
from bkctl.storage.journal.files import read_last_marks, replay
from bkctl.storage.journal.settings import JournalSettings
from bkctl.storage.journal.writer import Journal
from bkctl.storage.ledger_storage import LedgerStorage, StorageSettings

KEY = b"k" * 20
KIB = 1024


def entry_of(ledger_id: int, entry_id: int, size: int = 100, mark: int = 0) -> bytes:
    return entry_key(ledger_id, entry_id) + bytes(16) + bytes([mark, ledger_id % 256, entry_id % 256]) * size


class Bookie:
    """Storage and one journal, used as a bookie uses them.

    `entries_stay`: in the journals, which become entry logs; not with several directories.
    """

    entries_stay = False
    journal_bytes_max = 2 * KIB

    def __init__(self, root: Path, fs: Fs, directory_count: int, piece_bytes_min: int = 1) -> None:
        self.directories = [root / f"ledgers{i}" for i in range(directory_count)]
        self.journal_directory = root / "journal" / "current"
        entries_stay = self.entries_stay and directory_count == 1
        settings = StorageSettings(
            self.directories,
            self.directories,
            512 * KIB,
            64 * KIB,
            entry_log_bytes_max=4 * KIB,
            journal_directory=self.journal_directory if entries_stay else None,
            piece_bytes_min=piece_bytes_min,
        )
        self.storage = LedgerStorage(settings, fs)
        self.storage.open()
        self._fs = fs
        self.currents = self.storage.current_directories
        fs.mkdir(self.journal_directory)
        for records in replay(self.journal_directory, fs, read_last_marks(fs, self.currents, 0, 1)):
            self.storage.replay(records)
        self.storage.flush_all()
        self._synced = asyncio.Event()
        loop = asyncio.get_running_loop()
        journal_settings = JournalSettings(
            self.journal_directory,
            size_bytes_max=self.journal_bytes_max,
            preallocate_bytes=4 * KIB,
            backups_max=0,
            entry_log=entries_stay,
        )
        self.journal = Journal(
            journal_settings,
            fs,
            completed=lambda tokens: loop.call_soon_threadsafe(self._completed, tokens),
            failed=lambda error: loop.call_soon_threadsafe(self._synced.set),
        )
        self.journal.start(now_ms=1000)
        self.checkpointer = Checkpointer(self.storage, [self.journal], fs)

    def _completed(self, tokens: list[Any]) -> None:
        if tokens:
            self._synced.set()

    async def acknowledged(self) -> None:
        """Return once everything that was journaled so far is durable there, and its thread is idle.

        The second token comes after the journal has changed a full file: a step of its thread that
        must not meet a failure meant for the checkpoint.
        """
        for _ in range(2):
            self._synced.clear()
            self.journal.append((), "token")
            await asyncio.wait_for(self._synced.wait(), timeout=60)

    def _journal(self, ledger_id: int, record: bytes) -> None:
        logs = self.storage.directory_for(ledger_id).journal_logs
        self.journal.append((record,), None, placed=logs and logs.note_meta_record)

    def add(self, entry: bytes) -> None:
        ledger_id, entry_id = (int.from_bytes(entry[at : at + 8], "big") for at in (0, 8))
        descriptor = self.storage.ledger(ledger_id) or self.storage.directory_for(ledger_id).create_ledger(
            ledger_id, KEY
        )
        cache = descriptor.directory.active
        start = cache.used
        assert cache.put(ledger_id, entry_id, entry)
        self._journal(ledger_id, journal_format.ledger_key_record(ledger_id, KEY))
        self.journal.append((bytes(cache.view[start : cache.used]),), None, placed=cache.placed(start))

    def fence(self, ledger_id: int) -> None:
        descriptor = self.storage.ledger(ledger_id)
        assert descriptor is not None
        descriptor.directory.set_fenced(descriptor)
        self._journal(ledger_id, journal_format.fence_record(ledger_id))

    def set_explicit_lac(self, ledger_id: int, packet: bytes) -> None:
        descriptor = self.storage.ledger(ledger_id)
        assert descriptor is not None
        descriptor.directory.set_explicit_lac(descriptor, packet)
        self._journal(ledger_id, journal_format.explicit_lac_record(ledger_id, packet))

    def read(self, ledger_id: int, entry_id: int) -> bytes | Exception | None:
        directory = self.storage.directory_for(ledger_id)
        entry = directory.cached_entry(ledger_id, entry_id)
        return entry if entry is not None else directory.loader.load_entries([(ledger_id, entry_id)])[0]

    def mark_on_disk(self) -> LogMark:
        return read_last_marks(self._fs, self.currents, 0, 1)

    def close(self) -> None:
        self.journal.stop()
        self.storage.close()


@contextmanager
def opened(root: Path, fs: Fs, directory_count: int = 1, piece_bytes_min: int = 1) -> Iterator[Bookie]:
    bookie = Bookie(root, fs, directory_count, piece_bytes_min)
    try:
        yield bookie
    finally:
        bookie.close()
