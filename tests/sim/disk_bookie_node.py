"""Mode C: a bookie with its whole storage on a simulated disk: journal, entry logs, indexes, checkpoints.

A crash is a power loss: the disk keeps what was synced, and a random part of the rest. The restart runs the
real code, and everything that was durable must be there (B5).
"""

import asyncio
import errno
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from bkctl.formats import index as index_format
from bkctl.formats import journal as journal_format
from bkctl.formats.entry import HEADER
from bkctl.server.integrity.preboot_check import LossAction, apply_loss_action
from bkctl.storage.checkpoint import Checkpointer
from bkctl.storage.gc.directory import DirectoryCollector
from bkctl.storage.journal.files import read_last_marks, replay
from bkctl.storage.journal.settings import JournalSettings
from bkctl.storage.ledger_storage import LedgerStorage, StorageSettings
from tests.sim.bookie_node import NEIGHBOURS_KEY, BookieNode
from tests.sim.disk import (
    Disk,
    Loss,
    SimEntryLogMetadataIndex,
    SimFs,
    SimLedgersIndex,
    SimLocationsIndex,
)
from tests.sim.storage_node import InlineExecutor, SteppedJournal
from tests.sim.world import MS
from tests.support.collection import compact_all, delete_dead, run_to_end

_JOURNAL_DIRECTORY = Path("/journal/current")
_LEDGERS = "/ledgers"
_CACHE_BYTES = 8 << 10  # two arenas: a few dozen entries fill one
_ENTRY_LOG_BYTES_MAX = 1800  # the header alone has 1024
_PIECE_BYTES_MIN = (0, 1, 300)  # an entry has about 150 bytes
_CHECKPOINT_US_MAX = 80 * MS
_COLLECTION = 0.1  # the probability of a garbage collection after a checkpoint
_FORCED = 0.5  # the probability that a garbage collection is forced
_NEIGHBOURS = 0.4  # the probability of adds to other ledgers before a checkpoint
_ALIVE_MAX = 0.95
_DISK_HOOKS = {  # by the kind of a change, and the last part of the file's name
    ("sync", "lastMark"): "mark written",
    ("create", "log"): "log rolled",
    ("link", "log"): "compaction renamed",
}


class DiskJournal(SteppedJournal):
    """A journal whose thread is simulated, so that each group commit takes virtual time."""

    node: "DiskBookieNode"
    busy = False
    group: Sequence[bytes] = ()  # what is being written

    def append(self, parts: Sequence[Any], token: Any | None, **how: Any) -> None:
        super().append(parts, token, **how)
        self.node.unsynced.append(b"".join(parts))
        if not self.busy:
            self.busy = True
            self.node.world.after(self.node.sync_delay(), self._work)

    def _work(self) -> None:
        node = self.node
        self.busy = False
        if node.journal is not self or not node.up:
            return  # scheduled by an earlier incarnation
        self.group, node.unsynced = node.unsynced, []
        try:
            self.step()
        except OSError:
            node.world.covered["journal fails"] += 1
            node.leave()
            return
        assert not self._unsynced
        self.note_durable()
        if node.unsynced and not self.busy:
            self.busy = True
            node.world.after(node.sync_delay(), self._work)

    def note_durable(self) -> None:
        """Record the entries as durable before they are acknowledged, because the next step may fail."""
        if not self._unsynced:
            self.node.keep(self.group)
            self.group = ()


class _NullRequester:
    """A requester that ignores its responses."""

    closed = False
    version2 = True

    def send(self, _data: bytes) -> None: ...

    def pause(self, _reason: str) -> None: ...

    def resume(self, _reason: str) -> None: ...


class DiskBookieNode(BookieNode):
    """A bookie on a simulated disk. `entries` has its durable entries, by ledger id and entry id."""

    def _boot(self, _journal: bytes) -> None:
        self.incarnation += 1
        self._requests = None
        if self.incarnation == 1:
            self.neighbour = self.ledger_id + 1
            self.deleted_neighbours: set[int] = set()
            self._new_disk()
        self.unsynced: list[bytes] = []
        self._checkpointing: asyncio.Task[None] | None = None
        self._checkpoint_wanted = False
        self.disk.operation = self._disk_step
        fs = SimFs(self.disk)
        # Each incarnation either turns journal files into entry logs, or copies some or all entries.
        piece_bytes_min = self._random.choice(_PIECE_BYTES_MIN)
        storage = self.storage = LedgerStorage(  # type: ignore[assignment]
            StorageSettings(
                [_LEDGERS],
                [_LEDGERS],
                write_cache_bytes=_CACHE_BYTES,
                read_cache_bytes=0,
                entry_log_bytes_max=_ENTRY_LOG_BYTES_MAX,
                index_bytes=1 << 10,
                journal_directory=_JOURNAL_DIRECTORY,
                piece_bytes_min=piece_bytes_min,
            ),
            fs,
            open_indexes=self._open_indexes,  # type: ignore[arg-type]  # of the simulation
            new_pool=InlineExecutor,
        )
        fs.mkdir(_JOURNAL_DIRECTORY)
        storage.open()
        for records in replay(_JOURNAL_DIRECTORY, fs, read_last_marks(fs, storage.current_directories, 0, 1)):
            storage.replay(records)
        if self.trace is not self._noted:
            apply_loss_action(storage, self.ledger_id, self.trace)
            self._noted = self.trace
        storage.flush_all()
        self.journal = journal = self._new_journal(fs)
        journal.start(1000)
        self.bookie = self.make_bookie()
        self.bookie.read_only = self.read_only
        for descriptor in storage.directories[0].ledgers.values():
            descriptor.key_journaled = True
        self._checkpointer = Checkpointer(storage, [journal], fs)
        self._check_durable()
        self._checkpoint_later()

    def _new_disk(self) -> None:
        self.disk = Disk()
        self.entries: dict[tuple[int, int], bytes] = {}
        self._noted = LossAction.NOTHING

    def start_empty(self, trace: LossAction) -> None:
        self.lost.update(self.entries)
        self._new_disk()
        super().start_empty(trace)

    def _new_journal(self, fs: SimFs) -> Any:
        def completed(tokens: list[Any]) -> None:
            journal.note_durable()
            self.completed(journal, tokens)  # type: ignore[arg-type]

        journal = DiskJournal(
            JournalSettings(
                directory=_JOURNAL_DIRECTORY,
                size_bytes_max=4096,
                preallocate_bytes=1024,
                backups_max=0,
                entry_log=True,
            ),
            fs,
            sector_bytes=512,
            completed=completed,
            failed=lambda error: None,
        )
        journal.node = self
        return journal

    def _disk_step(self, kind: str, name: str) -> None:
        hook = _DISK_HOOKS.get((kind, name.rpartition("/" if name.endswith("lastMark") else ".")[2]))
        if hook == "compaction renamed" and not any(path.suffix == ".compacted" for path in self.disk.names):
            hook = "journal linked"
        if hook is not None:
            self.hook(hook, self)

    def _open_indexes(self, index_current: Path, _block_cache: object) -> tuple[Any, Any]:
        ledgers = SimLedgersIndex(self.disk, index_current / "ledgers")
        return ledgers, SimLocationsIndex(self.disk, index_current / "locations")

    # -- what is durable -----------------------------------------------------------------------------

    def keep(self, group: Sequence[bytes]) -> None:
        data = b"".join(group)
        for record in journal_format.scan_records(data, 0, 6, at_end_of_file=True).records:
            if (
                record.kind is journal_format.RecordKind.ENTRY
                and record.ledger_id not in self.deleted_neighbours
            ):
                self.entries[record.ledger_id, record.entry_id] = record.body

    def _check_durable(self) -> None:
        """Check that the durable entries have survived a restart, and add the other survivors to them."""
        (directory,) = self.storage.directories
        wanted = list(self.entries)
        for ids, found in zip(wanted, directory.loader.load_entries(wanted), strict=True):
            assert isinstance(found, bytes), f"B5: {self.bookie_id} lost the durable entry {ids}: {found}"
        for ledger_id in self.fence_acknowledged if self.incarnation > 1 else ():
            descriptor = directory.ledgers.get(ledger_id)
            fenced = ledger_id in directory.tombstones if descriptor is None else descriptor.fenced
            assert fenced, f"B2: {self.bookie_id} unfenced"
        for ledger_id in directory.ledgers:
            ids = [(ledger_id, entry_id) for entry_id in directory.loader.load_entry_ids(ledger_id).tolist()]
            for key, body in zip(ids, directory.loader.load_entries(ids), strict=True):
                assert isinstance(body, bytes), f"B4: {self.bookie_id} cannot read entry {key}: {body}"
                self.entries.setdefault(key, body)  # it may have been corrupted since

    @property
    def durable_entries(self) -> dict[tuple[int, int], bytes]:
        return self.entries

    def collect(self) -> None:
        super().collect()
        if self.collected:
            self.unsynced.clear()  # none of these has to survive a restart

    # -- lifecycle -----------------------------------------------------------------------------------

    def crash(self) -> None:
        if self.up:
            self.world.log(self.bookie_id, "loses power")
            self.world.covered["bookie crash"] += 1
            self.up = False
            loss = self._random.choice(list(Loss))
            self.world.covered[f"disk keeps {loss.value}"] += 1
            self.disk = self.disk.after_power_loss(loss, self._random)
            self._waiting.clear()
            if self._checkpointing is not None:
                self._checkpointing.cancel()  # it would wait forever for the stopped journal

    def restart(self) -> None:
        if not self.up and not self.wiped:
            self.world.log(self.bookie_id, "is back")
            self.up = self.registered = True
            self.paused = False
            self._boot(b"")

    def fail_disk(self) -> None:
        """Make one of the next two syncs fail."""
        if not self.up:
            return  # the operator repairs it before the start
        left = [self._random.randint(1, 3)]

        def fail(kind: str, name: str) -> None:
            left[0] -= kind == "sync"
            if left[0] == 0 and kind == "sync":
                raise OSError(errno.EIO, "a simulated disk fails", name)

        self.disk.operation = fail

    def repair_disk(self) -> None:
        self.disk.operation = self._disk_step

    # -- checkpoints ---------------------------------------------------------------------------------

    def request_checkpoint(self) -> None:
        """Start a checkpoint, or queue it after the running one, as the server does."""
        self._checkpoint_wanted = True
        if self._checkpointing is None:
            self._checkpointing = asyncio.get_running_loop().create_task(self._checkpoints())

    def _write_neighbours(self) -> None:
        """Interleave another ledger's entries with those under test, and delete an older ledger."""
        self.neighbour += 1
        for entry_id in range(2):
            body = HEADER.pack(self.neighbour, entry_id, -1, 0) + bytes(100)
            self.bookie.add_entry(
                _NullRequester(),
                NEIGHBOURS_KEY,
                body,
                b"",
                recovery=True,
                high_priority=True,
                deferred_sync=False,
            )
        old = self.neighbour - self._random.randint(1, 2)
        if old > self.ledger_id and self.storage.ledger(old) is not None:
            self.bookie.delete_ledger(old)
            self.entries = {key: body for key, body in self.entries.items() if key[0] != old}
            self.deleted_neighbours.add(old)

    async def _checkpoints(self) -> None:
        incarnation, bookie = self.incarnation, self.bookie
        while self.incarnation == incarnation and self.up and self._checkpoint_wanted:
            self._checkpoint_wanted = False
            try:
                await self._checkpointer.checkpoint(bookie.resume_writers)
                self.world.covered["checkpoint"] += 1
            except OSError:  # the next run retries
                self.world.covered["checkpoint fails"] += 1
            if self.incarnation == incarnation and self.up:
                self.hook("checkpoint", self)
                if self.background and self._random.random() < _COLLECTION:
                    if self._random.random() < _FORCED:
                        with suppress(OSError):  # the next run retries
                            await self._checkpointer.end_journal_logs(bookie.resume_writers)
                    self._collect_logs()
        if self.incarnation == incarnation:
            self._checkpointing = None

    def _collect_logs(self) -> None:
        """Delete the entry logs without live entries, and compact the sparse ones."""
        (directory,), fs = self.storage.directories, SimFs(self.disk)
        (current,) = self.storage.current_directories
        closed = directory.closed_log_ids()
        if closed is None:
            return
        collector = DirectoryCollector(
            current,
            fs,
            directory,
            open_metadata=lambda: SimEntryLogMetadataIndex(self.disk, current / "metadata-cache"),  # type: ignore[arg-type,return-value]
            is_cleared=lambda _: True,  # this index is always the directory's own
        )
        try:
            run_to_end(collector.refresh(closed))
            for _size_bytes in delete_dead(collector):
                self.world.covered["entry log deleted"] += 1
            for _done in compact_all(collector, _ALIVE_MAX, _ENTRY_LOG_BYTES_MAX):
                self.world.covered["entry log compacted"] += 1
        except OSError:  # the next run retries
            self.world.covered["collection fails"] += 1

    def _checkpoint_later(self) -> None:
        incarnation = self.incarnation

        def now() -> None:
            if self.incarnation == incarnation and self.up and self.background:
                if self._random.random() < _NEIGHBOURS:
                    self._write_neighbours()
                self.request_checkpoint()
                self._checkpoint_later()

        self.world.after(MS + int(self._random.random() * _CHECKPOINT_US_MAX), now)

    # -- corruption ----------------------------------------------------------------------------------

    def rot(self, entry_id: int) -> bool:
        if not self.up or self.durable_entry(self.ledger_id, entry_id) is None or self.unsynced:
            return False
        (directory,) = self.storage.directories
        key = index_format.entry_key(self.ledger_id, entry_id)
        for cache in (directory.active, directory.flushing):
            position = cache.index.get(key) if cache is not None else None
            if cache is not None and position is not None:
                size = int.from_bytes(cache.view[position : position + 4])
                cache.view[position + 4 + size - 1] ^= 0x10
                return True
        return self._rot_on_disk(key, entry_id)

    def _rot_on_disk(self, key: bytes, entry_id: int) -> bool:
        (body,) = self.storage.directories[0].loader.load_entries([(self.ledger_id, entry_id)])
        if isinstance(body, bytes):
            for path, file in self.disk.names.items():
                at = file.data.find(body) if path.suffix == ".log" else -1
                if at >= 0:
                    file.data[at + len(body) - 1] ^= 0x10
                    file.durable = bytes(file.data[: len(file.durable)])
                    return True
        return False
