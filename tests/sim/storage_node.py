"""A bookie's storage layer on a simulated disk: journal, caches, entry logs, indexes and checkpoints.

All classes are the production ones. `step` replaces the journal thread, and storage jobs run inline, so that
every run is deterministic.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from bkctl.errors import BookKeeperError
from bkctl.formats import index as index_format
from bkctl.formats.entry import HEADER, LAC_HEADER
from bkctl.server.bookie import Bookie
from bkctl.server.gc.survey import usage_of_open_logs
from bkctl.server.requests.missing_entry import missing_entry_error
from bkctl.storage.checkpoint import Checkpointer
from bkctl.storage.fs import SyncFailedError
from bkctl.storage.gc.directory import DirectoryCollector
from bkctl.storage.journal.files import journal_ids, read_last_marks, replay
from bkctl.storage.journal.settings import JournalSettings
from bkctl.storage.journal.writer import Journal
from bkctl.storage.ledger_storage import LedgerStorage, StorageSettings
from tests.sim.disk import (
    Disk,
    SimEntryLogMetadataIndex,
    SimFs,
    SimLedgersIndex,
    SimLocationsIndex,
)
from tests.support.collection import compact_all, delete_dead, run_to_end
from tests.support.embedded_bookie import WITHOUT_HISTORY

KEY = bytes(range(20))


class InlineExecutor(Executor):
    """A `DiskExecutor` that runs each job immediately in the caller's thread, so that none ages."""

    busy, oldest_ticks, unfinished = False, 0, frozenset()

    def __init__(self, _threads_max: int = 1, _name: str = "") -> None:
        self.tick = self.note_progress = self.abandon = lambda: None

    def submit(self, fn: Callable[..., Any], /, *arguments: Any, **named: Any) -> "Future[Any]":
        future: Future[Any] = Future()
        try:
            future.set_result(fn(*arguments, **named))
        except Exception as error:
            future.set_exception(error)
        return future

    def enqueue(self, outcome: Any, call: Callable[[], Any]) -> None:
        """Run the job through the event loop, so that a simulated one decides when."""

        def settle(done: asyncio.Future[Any]) -> None:
            if error := done.exception():
                outcome.set_exception(error)
            else:
                outcome.set_result(done.result())

        asyncio.get_running_loop().run_in_executor(self, call).add_done_callback(settle)

    def call(self, fn: Callable[..., Any], /, *arguments: Any) -> Any:
        return fn(*arguments)


class SteppedJournal(Journal):
    """A journal without a thread, whose queue is processed by `step`."""

    def __init__(self, settings: JournalSettings, *rest: Any, sector_bytes: int = 0, **calls: Any) -> None:
        """Ignore the sectors of this machine's disk, on which a simulation must not depend."""
        super().__init__(replace(settings, sector_bytes=sector_bytes), *rest, **calls)

    def start(self, now_ms: int, after_id: int = 0) -> None:
        ids = journal_ids(self._fs, self._settings.directory)
        self._open_file(max(ids[-1] if ids else now_ms, after_id) + 1)

    def step(self) -> None:
        """Commit the queued records. Raises the errors that would stop the journal and its bookie."""
        if not self._queue.empty():
            appends, _ = self._take()
            try:
                self._commit(appends, last=False)
            except SyncFailedError as failure:  # as the thread sees it
                raise failure.error from None

    def stop(self) -> None:
        self.step()


class StorageNode:
    """One incarnation of a bookie's storage on `disk`.

    `acked` has every acknowledged entry, by ledger id and entry id. `fenced` and `explicit_lacs` have the
    acknowledged fences and explicit LACs.
    """

    def __init__(
        self,
        disk: Disk,
        *,
        journals: int = 1,
        ledgers: int = 1,
        entry_log_bytes_max: int = 4096,
        journal_bytes_max: int = 2048,
        piece_bytes_min: int = 0,
        sector_bytes: int = 512,
    ) -> None:
        """Create the node.

        For a positive `piece_bytes_min` with one journal and directory, see `journal_logs`.
        """
        self.disk = disk
        self.fs = SimFs(disk, sector_bytes)
        self._sector_bytes = sector_bytes
        self._journal_dirs = [Path(f"/journal-{number}/current") for number in range(journals)]
        self._journal_bytes_max = journal_bytes_max
        self._entry_log = piece_bytes_min > 0
        self._ledger_dirs = [f"/ledgers-{number}" for number in range(ledgers)]
        self.acked: dict[tuple[int, int], bytes] = {}
        self.sent: dict[tuple[int, int], list[bytes]] = {}  # every version, in order
        self.fenced: set[int] = set()
        self.deleting: set[int] = set()  # a checkpoint moves these to `deleted`
        self.deleted: set[int] = set()
        self.explicit_lacs: dict[int, bytes] = {}
        self.storage = LedgerStorage(
            StorageSettings(
                self._ledger_dirs,
                self._ledger_dirs,
                write_cache_bytes=32 << 10,
                read_cache_bytes=0,
                entry_log_bytes_max=entry_log_bytes_max,
                journal_directory=self._journal_dirs[0] if piece_bytes_min else None,
                piece_bytes_min=piece_bytes_min,
            ),
            self.fs,
            open_indexes=self._open_indexes,  # type: ignore[arg-type]  # of the simulation
            new_pool=InlineExecutor,
        )

    def _open_indexes(self, index_current: Path, _block_cache: object) -> tuple[Any, Any]:
        ledgers = SimLedgersIndex(self.disk, index_current / "ledgers")
        return ledgers, SimLocationsIndex(self.disk, index_current / "locations")

    def start(self) -> None:
        """Replay the journals. Raises the same errors as the start of a bookie."""
        for directory in self._journal_dirs:
            self.fs.mkdir(directory)
        self.storage.open()
        current = self.storage.current_directories
        count = len(self._journal_dirs)
        for number, directory in enumerate(self._journal_dirs):
            mark = read_last_marks(self.fs, current, number, count)
            for records in replay(directory, self.fs, mark):
                self.storage.replay(records)
        self.storage.flush_all()
        self.journals = [
            SteppedJournal(
                JournalSettings(
                    directory=directory,
                    size_bytes_max=self._journal_bytes_max,
                    preallocate_bytes=2 * self._sector_bytes,
                    backups_max=0,
                    entry_log=self._entry_log,
                ),
                self.fs,
                sector_bytes=self._sector_bytes,
                completed=self._completed,
                failed=lambda error: None,
            )
            for directory in self._journal_dirs
        ]
        for journal in self.journals:
            journal.start(1000)
        self.bookie = Bookie(
            self.storage,
            self.journals,
            queued_bytes_max=1 << 30,
            request_checkpoint=lambda: None,
            **WITHOUT_HISTORY,
        )
        # The workloads replace entries, as a bookie does once the other replicas have outvoted its own.
        self.bookie.overwrites.must_hold = lambda *_: False
        self._checkpointer = Checkpointer(self.storage, self.journals, self.fs)
        for directory in self.storage.directories:
            for descriptor in directory.ledgers.values():
                descriptor.key_journaled = True

    def _completed(self, tokens: list[Any]) -> None:
        self.bookie.completed(tokens)

    # -- requests ----------------------------------------------------------------------------------

    def add(self, ledger_id: int, entry_id: int, payload: bytes) -> None:
        """Queue an add, which the next `sync` acknowledges."""
        entry = HEADER.pack(ledger_id, entry_id, entry_id - 1, 0) + payload
        self.sent.setdefault((ledger_id, entry_id), []).append(entry)

        def durable() -> None:
            self.acked[ledger_id, entry_id] = entry

        peer = _Peer(durable)
        replaces = len(self.sent[ledger_id, entry_id]) > 1  # only a recovery add may do that
        taken = self.bookie.add_entry(
            peer, KEY, entry, b"ok", recovery=replaces, high_priority=False, deferred_sync=False
        )
        assert taken, "the test adds more than a cache holds"

    def fence(self, ledger_id: int) -> None:
        self.bookie.fence(ledger_id, KEY, lambda: self.fenced.add(ledger_id))

    def write_lac(self, ledger_id: int, lac: int) -> None:
        body = LAC_HEADER.pack(ledger_id, lac) + bytes(20)

        def durable() -> None:
            self.explicit_lacs[ledger_id] = body

        self.bookie.write_lac(ledger_id, lac, KEY, body, durable)

    def sync(self) -> None:
        for journal in self.journals:
            journal.step()

    def checkpoint(self) -> None:
        asyncio.run(self._checkpointer.checkpoint())

    def flush_caches(self) -> None:
        asyncio.run(self._checkpointer.flush_caches())

    def end_journal_logs(self) -> None:
        """Close the journal files that serve as entry logs, as a forced collection or a shutdown does."""

        async def end() -> None:
            ending = asyncio.create_task(self._checkpointer.end_journal_logs())
            await asyncio.sleep(0)
            self.sync()
            await ending

        asyncio.run(end())

    def delete(self, *ledger_ids: int) -> None:
        """Delete a ledger. The next checkpoint makes that durable."""
        for ledger_id in ledger_ids:
            self.deleting.add(ledger_id)
            self.bookie.delete_ledger(ledger_id)
        self.checkpoint()
        self.deleted.update(ledger_ids)

    def collect(self, ratio: float, *, end_newest: bool = False) -> None:
        """Delete unused entry logs, and compact those whose live share is below `ratio`.

        `end_newest` includes the current entry log, as on a full disk.
        """
        for number, directory in enumerate(self.storage.directories):
            current = self.storage.current_directories[number]
            collector = DirectoryCollector(
                current,
                self.fs,
                directory,
                open_metadata=lambda current=current: SimEntryLogMetadataIndex(  # type: ignore[misc]
                    self.disk, current / "metadata-cache"
                ),
                is_cleared=lambda _: True,  # this index is always the directory's own
            )
            usages = (
                usage_of_open_logs(directory.flusher.open_ledger_bytes(), directory) if end_newest else {}
            )
            closed = directory.closed_log_ids(ending=[i for i in usages if usages[i].garbage_bytes])
            assert closed is not None
            run_to_end(collector.refresh(closed))
            assert collector.usage is not None
            assert not collector.usage.damaged
            delete_dead(collector)
            for done in compact_all(collector, ratio, 4096):
                assert not done.damaged

    # -- contents ----------------------------------------------------------------------------------

    def read(self, ledger_id: int, entry_id: int) -> bytes | BookKeeperError | Exception:
        descriptor = self.storage.ledger(ledger_id)
        if descriptor is None:
            return BookKeeperError(f"no ledger {ledger_id}")
        entry = descriptor.directory.cached(index_format.entry_key(ledger_id, entry_id))
        if entry is None:
            (loaded,) = descriptor.directory.loader.load_entries([(ledger_id, entry_id)])
            return missing_entry_error(descriptor, entry_id) if loaded is None else loaded
        return entry

    def close(self) -> None:
        with suppress(BaseException):
            self.storage.close()


class _Peer:
    closed = False
    version2 = True

    def __init__(self, on_response: Callable[[], None]) -> None:
        self._deliver_response = on_response

    def send(self, _data: bytes) -> None:
        self._deliver_response()

    def drop(self) -> None: ...

    async def writable(self) -> None: ...

    def pause(self, reason: str) -> None: ...

    def resume(self, reason: str) -> None: ...
