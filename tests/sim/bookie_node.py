"""A bookie that runs the production request logic on a simulated journal.

`bkctl.server.bookie.Bookie` handles adds and fences, with the real write cache. A restart replays the journal
through the real record reader. Only the disk and time are simulated, and a crash keeps some of the unsynced
writes. `disk_bookie_node` has a bookie with the complete storage layer.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import numpy as np

from bkctl.errors import BookKeeperError, NoSuchEntryError, NoSuchLedgerError, WriteError
from bkctl.formats import index as index_format
from bkctl.formats import journal as journal_format
from bkctl.formats import request_v2 as v2
from bkctl.formats.availability import Availability
from bkctl.formats.bookie_identity import BookieIdentity
from bkctl.formats.disk_parts import estimate_capacity
from bkctl.formats.entry import HEADER
from bkctl.formats.request_v2 import RECOVERY_ADD, frames_in
from bkctl.formats.result_code import error_from_rc
from bkctl.quorum.lac import NEGATIVE
from bkctl.quorum.pending import entries_in
from bkctl.server.admission.fence_check import (
    ACCEPT_ALL,
    AddVerdict,
    FenceCheck,
    FenceCheckPendingError,
    VerdictCallback,
    decide_verdict,
)
from bkctl.server.admission.known_fences import KnownFences, OldLedgers
from bkctl.server.bookie import Bookie
from bkctl.server.integrity.preboot_check import LossAction, apply_loss_action, loss_action_for
from bkctl.server.requests.missing_entry import check_not_limbo, missing_entry_error
from bkctl.server.requests.reads import LAST_ENTRY, ReadProcessor
from bkctl.server.requests.v2 import RequestProcessor
from bkctl.server.requests.v3 import RequestProcessorV3
from bkctl.storage.cache_policy import CachePolicy
from bkctl.storage.corruption_reports import CorruptionReports
from bkctl.storage.device.directory_io import DirectoryIo
from bkctl.storage.device.scheduler import Scheduler
from bkctl.storage.directory_storage import DirectoryStorage, LedgerDescriptor
from bkctl.storage.entry_loader import EntryLoader
from bkctl.storage.ledger_states import LedgerStates
from bkctl.storage.ledger_storage import LedgerStorage
from bkctl.storage.read_cache import ReadCache
from bkctl.storage.replay_overflow import ReplayOverflow
from bkctl.storage.write_cache import WriteCache
from bkctl.types import BookieId, LedgerId, LedgerMetadata, Versioned
from tests.sim.second_writer import SimLookup
from tests.sim.storage_node import InlineExecutor
from tests.sim.world import MS, World
from tests.support.embedded_bookie import WITHOUT_HISTORY

if TYPE_CHECKING:
    from bkctl.server.requests.connection import Connection
    from tests.sim.cluster import Cluster
    from tests.sim.metadata_node import MetadataNode

_CACHE_BYTES = 128 << 10
_QUEUED_BYTES_MAX = 1 << 30
_FRAME_BYTES_MAX = 5 << 20
_VERSION = 6


NEIGHBOURS_KEY = bytes(range(20))  # the master key of all other ledgers


class SimJournal:
    """A journal whose group commits take virtual time. `synced` has the records that survive a crash."""

    def __init__(self, node: "BookieNode", synced: bytes) -> None:
        self._node = node
        self.synced = b""
        self.entries: dict[tuple[int, int], bytes] = {}  # durable ones
        self._keep(synced)
        self._queue: list[tuple[bytes, Any]] = []
        self._writing: list[tuple[bytes, Any]] = []
        self._is_held = False
        self.queued_bytes = self.unwritten = 0
        self.is_compiled = False

    def append(
        self, parts: Sequence[Any], token: Any, *, deferred: bool = False, placed: object = None
    ) -> None:
        self._queue.append((b"".join(parts), token))
        if deferred and token is not None:
            self._node.world.after(0, lambda: self._node.completed(self, [token]))
            self._queue[-1] = (self._queue[-1][0], None)
        self._begin()

    def hold_appends(self) -> None:
        self._is_held = True

    def release_appends(self) -> None:
        self._is_held = False
        self._begin()

    def _begin(self) -> None:
        if self._writing or self._is_held or not self._queue:
            return
        self._writing, self._queue = self._queue, []
        self._node.world.after(self._node.sync_delay(), self._sync)

    def _sync(self) -> None:
        if self._node.journal is not self:
            return  # scheduled by an earlier incarnation
        group, self._writing = self._writing, []
        self._keep(b"".join(data for data, _ in group))
        self._node.completed(self, [token for _, token in group if token is not None])
        if self._node.journal is self:
            self._begin()

    def _keep(self, data: bytes) -> None:
        self.synced += data
        for record in journal_format.scan_records(data, 0, _VERSION, at_end_of_file=True).records:
            if record.kind is journal_format.RecordKind.ENTRY:
                self.entries[record.ledger_id, record.entry_id] = record.body

    def survivors(self, keep: float) -> bytes:
        """Return the records that survive a crash: all synced ones, and some of the others."""
        unsynced = [data for data, _ in (*self._writing, *self._queue)]
        return self.synced + b"".join(unsynced[: int(keep * (len(unsynced) + 1))])


class _Loader(EntryLoader):
    """Finds nothing on disk."""

    def __init__(self, directory):
        self._directory, self._open_logs = directory, None
        self._overflow = directory.overflow

    def fetch(self, reads: list[bytes], _bytes_max: int) -> Any:
        return len(reads), b"", 0, 0, list(reads), 0  # all are declined, so the general path denies them

    def load_last_entry_id(self, _ledger_id: int) -> int:
        return -1

    def load_end_entry_ids(self, _ledger_id: int) -> list[int]:
        return []

    def load_entries(
        self, wanted: Sequence[tuple[int, int]], _bytes_max: int = 0
    ) -> list[bytes | Exception | None]:
        return [None] * len(wanted)

    def load_entry_ids(self, ledger_id: int) -> Any:
        return np.array(sorted(self._directory.active.entry_ids(ledger_id)), np.int64)

    def locations(self, keys: Sequence[bytes]) -> list[int | None]:
        return [None] * len(keys)

    def load_records(
        self, _ledger_id: int, _first_entry_id: int, _count_max: int, _bytes_max: int
    ) -> tuple[bytes, int]:
        return b"", 0


class _Directory(DirectoryStorage):
    """A ledger directory whose write cache holds every entry, so that it never flushes."""

    def __init__(self) -> None:
        LedgerStates.__init__(self, SimpleNamespace(states=tuple, tombstones=tuple))  # type: ignore[arg-type]
        self.active = WriteCache(_CACHE_BYTES)
        self.flushing = None
        self.read_cache = ReadCache(0)
        self.read_pool = InlineExecutor()  # type: ignore[assignment]
        self.io = DirectoryIo(Scheduler(), lambda: 0)
        self._frozen = None
        self.journal_logs = None
        self.cache_policy = CachePolicy(2 * _CACHE_BYTES, 0)
        self.overflow = ReplayOverflow(None)  # type: ignore[arg-type]
        self.corruption = CorruptionReports()
        self.held_bytes = 0
        self.write_cache_hits = 0
        self.loader = _Loader(self)


class MemoryStorage(LedgerStorage):
    """Directories without files."""

    def __init__(self, count: int = 1) -> None:
        self.directories = tuple(_Directory() for _ in range(count))
        self.shared_pool = InlineExecutor()  # type: ignore[assignment]
        self._keyless = Counter()
        self._only_journaled = set()

    def needs_integrity_check(self) -> bool:
        return any(ledger.limbo for ledger in self.directories[0].ledgers.values())

    def set_needs_integrity_check(self, needed: bool) -> None:
        """Ignore the flag, because there is only one ledger."""


class _HookedBookie(Bookie):
    """The production bookie, with a hook after each step at which a fault can be injected."""

    node: "BookieNode"

    def store_run(self, peer: Any, descriptor: Any, buffer: bytearray, position: int, *rest: Any) -> Any:
        recovery = int.from_bytes(buffer[position + 6 : position + 8]) & RECOVERY_ADD
        taken, size_bytes = super().store_run(peer, descriptor, buffer, position, *rest)
        if taken > position:
            self._taken(bool(recovery), [entry_id for entry_id, _ in entries_in(buffer[position:taken])])
        return taken, size_bytes

    def add_entry(self, *arguments: Any, recovery: bool, **named: Any) -> bool:
        taken = super().add_entry(*arguments, recovery=recovery, **named)
        if taken and arguments[1] is not NEIGHBOURS_KEY:
            self._taken(recovery, [HEADER.unpack_from(arguments[2])[1]])
        return taken

    def _taken(self, recovery: bool, entry_ids: Sequence[int]) -> None:
        node = self.node
        assert recovery or not node.fence_acknowledged or node.metadata.is_final(max(entry_ids)), (
            f"I4: {node.bookie_id} accepts an add after it has acknowledged a fence"
        )
        node.hook("recovery added" if recovery else "added", node)

    def fence(self, ledger_id: int, master_key: bytes, then: Callable[[], None]) -> LedgerDescriptor:
        node = self.node

        def durable() -> None:
            node.fence_acknowledged.add(ledger_id)
            then()
            node.hook("fence acknowledged", node)

        descriptor = super().fence(ledger_id, master_key, durable)
        node.hook("fenced", node)
        return descriptor


class _CheckedReads(ReadProcessor):
    node: "BookieNode"

    def read(self, peer: Any, ledger_id: int, entry_id: int, respond: Any, *, urgent: bool = False) -> None:
        if ledger_id != self.node.ledger_id:  # clients probe a bookie's features with another ledger id
            super().read(peer, ledger_id, entry_id, respond, urgent=urgent)
            return
        held = self.node.holds(entry_id)  # the read may miss an entry that arrives meanwhile

        def check(result: bytes | BookKeeperError) -> None:
            self.node.check_negative(entry_id, result, held=held)
            respond(result)

        super().read(peer, ledger_id, entry_id, check, urgent=urgent)


class BookieNode:
    """A simulated bookie, which calls `hook(name)` wherever a fault can be injected."""

    def __init__(
        self,
        world: World,
        bookie_id: BookieId,
        ledger_id: LedgerId,
        *,
        sync_us_max: int = 3 * MS,
        check_first_adds: bool = False,
    ) -> None:
        self.world = world
        self.bookie_id = bookie_id
        self.ledger_id = ledger_id  # the ledger under test
        self.sync_us_max = sync_us_max
        self.check_first_adds = check_first_adds
        self.metadata: MetadataNode  # set by the cluster
        self.cluster: Cluster  # likewise
        self.read_only = False
        self.registered = True  # has a session with the metadata store
        self.up = True
        self.paused = False
        self.background = True  # whether it runs periodic checkpoints
        self.wiped = False  # its cookie forbids a start
        self.lost: set[tuple[int, int]] = set()  # entries that it had before it was wiped
        self.lost_at = -1  # the time of the wipe
        self.trace = LossAction.NOTHING  # what the wipe means for the ledger under test
        self.restored = False  # whether it has restored the lost entries
        self._restored_on_disk = False
        self.collected = False  # it deleted the ledger
        self.incarnation = 0  # counts starts
        self._requests: RequestProcessor | None = None
        self.hook: Callable[[str, BookieNode], None] = lambda _name, _node: None
        self.leave: Callable[[], None] = self.crash  # called when the process exits by itself
        self.fence_acknowledged: set[int] = set()  # ledgers for which a fencing read has completed
        self._random = world.stream(f"disk {bookie_id}")
        self._waiting: list[Callable[[], None]] = []  # while paused
        self._boot(b"")

    def _boot(self, journal: bytes) -> None:
        self.incarnation += 1
        self._requests = None
        self.journal = SimJournal(self, journal)
        self.storage = MemoryStorage()
        self.bookie = self.make_bookie()
        self.bookie.read_only = self.read_only
        apply_loss_action(self.storage, self.ledger_id, self.trace)
        self.restored = self._restored_on_disk
        if self.restored and (descriptor := self.storage.ledger(self.ledger_id)) is not None:
            descriptor.directory.clear_limbo(descriptor)
        if journal:
            scan = journal_format.scan_records(journal, 0, _VERSION, at_end_of_file=True)
            assert not scan.end or scan.end.position == len(journal), scan.end
            self.storage.replay(scan.records)
            for descriptor in self.storage.directories[0].ledgers.values():
                descriptor.key_journaled = True

    def make_bookie(self) -> Bookie:
        bookie = _HookedBookie(
            self.storage,
            [self.journal],  # type: ignore[list-item]  # stands for the real one
            queued_bytes_max=_QUEUED_BYTES_MAX,
            request_checkpoint=self.request_checkpoint,
            fence_check=FenceCheck(self._look_up, held_bytes_max=_QUEUED_BYTES_MAX)
            if self.check_first_adds
            else None,
            **WITHOUT_HISTORY | {"overwrite_lookup": SimLookup(self)},
        )
        bookie.node = self
        if self.check_first_adds:
            self._scan()
        return bookie

    def _look_up(self, ledger_id: LedgerId, then: VerdictCallback) -> None:
        """Look up the ledger's metadata, as the server does for a first add."""
        incarnation, waiting = self.incarnation, True

        def respond(verdict: AddVerdict) -> None:
            nonlocal waiting
            if self.incarnation == incarnation and waiting:
                waiting = False
                self.run(lambda: then({ledger_id: verdict}))

        def on_metadata(current: Versioned[LedgerMetadata] | None) -> None:
            respond(decide_verdict(ledger_id, None if current is None else current.value, self.bookie_id))

        def overdue() -> None:
            if waiting and self.incarnation == incarnation and self._fences.suffice_for(ledger_id):
                self.world.covered["first add accepted early"] += 1
                respond(ACCEPT_ALL)

        self.world.covered["first add checked"] += 1
        self._read_metadata(on_metadata, lambda: waiting)
        self.world.after(15 * MS, overdue)
        self.world.after(60 * MS, overdue)

    def _scan(self) -> None:
        """Gather the evidence of `StartupScan`. No ledger is older than the first incarnation."""
        fences = self._fences = KnownFences(self.bookie_id, self.storage)
        if self.incarnation == 1:
            fences.old = OldLedgers()
            return

        def on_metadata(current: Versioned[LedgerMetadata] | None) -> None:
            fences.old = OldLedgers()
            if current is not None:
                fences.old.extend([self.ledger_id])
                fences.note_metadata(self.ledger_id, current.value)

        self._read_metadata(on_metadata, lambda: True)

    def _read_metadata(self, then: Callable[[Any], None], is_wanted: Callable[[], bool]) -> None:
        """Read the ledger's metadata, and retry for as long as this incarnation wants it."""
        incarnation = self.incarnation

        def ask() -> None:
            if self.incarnation != incarnation or not self.up or not is_wanted():
                return
            if self.registered:
                self.metadata.read(then, lambda: self.world.after(5 * MS, ask))
            else:
                self.world.after(20 * MS, ask)

        ask()

    def request_checkpoint(self) -> None:
        """Do nothing, because this bookie never flushes its cache."""

    async def flush(self) -> None:
        """Make the current state of the ledgers and their entries durable."""
        restored, synced = self.restored, asyncio.Event()
        self.journal.append((), synced.set)
        await synced.wait()
        self._restored_on_disk = restored

    @property
    def in_limbo(self) -> bool:
        """Whether it may have lost entries of the ledger."""
        return self.trace is not LossAction.NOTHING and not self.restored

    def accept(self, gone: Callable[["Connection"], None]) -> "Connection":
        """Return the server's end of a new connection (modes B and C)."""
        from bkctl.server.requests.connection import Connection
        from bkctl.server.requests.connection_memory import ConnectionLimits
        from bkctl.server.requests.memory_limiter import MemoryLimiter
        from bkctl.server.requests.rejection_log import RejectionLog

        if self._requests is None:
            reads = _CheckedReads(self.bookie)
            reads.node = self
            v3 = RequestProcessorV3(
                self.bookie,
                reads,
                lambda _awaited: estimate_capacity(1 << 40, 1 << 39),
                BookieIdentity(self.bookie_id),
            )
            self._requests = RequestProcessor(self.bookie, reads, v3, batch_read_bytes_max=_FRAME_BYTES_MAX)
            self._peer_memory = MemoryLimiter()
        return Connection(
            self._requests, ConnectionLimits(_FRAME_BYTES_MAX), self._peer_memory, gone, RejectionLog()
        )

    def sync_delay(self) -> int:
        return 1 + int(self._random.random() * self.sync_us_max)

    def completed(self, journal: SimJournal, tokens: list[Any]) -> None:
        if self.journal is journal and self.up:
            self.hook("synced", self)
            if self.journal is journal and self.up:
                self.bookie.completed(tokens)

    # -- lifecycle -------------------------------------------------------------------------------

    def crash(self) -> None:
        """Lose power. A random prefix of the unsynced writes survives."""
        if self.up:
            self.world.log(self.bookie_id, "crashes")
            self.world.covered["bookie crash"] += 1
            self.up = False
            keep = self._random.choice((0.0, self._random.random(), 1.0))
            # Replace the journal, so that no pending write of this incarnation completes.
            self.journal = SimJournal(self, self.journal.survivors(keep))
            self._waiting.clear()

    def fail_disk(self) -> None:
        """Make a write or sync fail. A bookie exits if its journal fails."""
        if self.up:
            self.leave()

    def repair_disk(self) -> None:
        """Cancel a pending disk failure."""

    def wipe(self) -> None:
        """Replace the disks with empty ones, so that the cookie check prevents a start."""
        self.crash()
        self.wiped = True
        self.lost_at = self.world.now

    def accept_empty(self) -> None:
        """Start with the empty disks, and put the ledger in limbo if its metadata requires that."""
        incarnation = self.incarnation

        def found(current: Versioned[LedgerMetadata] | None) -> None:
            if self.wiped and not self.up and self.incarnation == incarnation:
                self.start_empty(
                    LossAction.NOTHING if current is None else loss_action_for(current.value, self.bookie_id)
                )

        self.metadata.read(found)

    def start_empty(self, trace: LossAction) -> None:
        self.world.log(self.bookie_id, f"starts with empty disks, {trace.value}")
        self.world.covered[f"bookie starts empty, {trace.value}"] += 1
        self.lost.update(self.durable_entries)
        self.wiped, self.up, self.paused = False, True, False
        self.fence_acknowledged.clear()
        self.trace = trace
        self._restored_on_disk = False
        self._boot(b"")
        self.metadata.bookies_changed()

    def collect(self) -> None:
        """Delete the ledger, as garbage collection would."""
        if self.up and self.storage.ledger(self.ledger_id) is not None:
            self.world.log(self.bookie_id, "deletes the ledger")
            self.world.covered["bookie collects"] += 1
            self.collected = True
            self.bookie.delete_ledger(self.ledger_id)
            for key in [key for key in self.durable_entries if key[0] == self.ledger_id]:
                del self.durable_entries[key]
            self.request_checkpoint()

    def restart(self) -> None:
        if not self.up and not self.wiped:
            self.world.log(self.bookie_id, "is back")
            self.up = self.registered = True
            self.paused = False
            self._boot(self.journal.synced)

    def pause(self) -> None:
        self.paused = True

    def resume(self) -> None:
        self.paused = False
        waiting, self._waiting = self._waiting, []
        for request in waiting:
            self.run(request)

    def run(self, request: Callable[[], None]) -> None:
        """Process a request. A paused bookie defers it, and a crashed one drops it."""
        if self.paused:
            self._waiting.append(request)
        elif self.up:
            request()

    # -- requests --------------------------------------------------------------------------------

    def add(self, frames: bytes, respond: Callable[[int, BookKeeperError | None], None]) -> None:
        """Process complete v2 add frames, and call `respond(entry id, error or None)` once for each."""
        buffer = bytearray(frames)
        peer = _Peer(respond)
        for start, end in list(frames_in(frames)):
            if start < peer.taken:
                continue
            try:
                peer.taken = self.bookie.process_adds(peer, buffer, start, len(buffer))
                assert peer.taken > start, "the write cache of a simulated bookie is full"
            except FenceCheckPendingError as first:
                self._hold(peer, first.ledger_id, partial(self.add, frames[start:end], respond))
                peer.taken = end
            except BookKeeperError as error:
                respond(HEADER.unpack_from(buffer, start + v2.ADD_PREFIX.size)[1], error)
                peer.taken = end

    def _hold(self, peer: "_Peer", ledger_id: LedgerId, again: Callable[[], None]) -> None:
        assert self.bookie.fence_check is not None
        self.bookie.fence_check.hold(peer, ledger_id, 1, again)

    def add_deferred(
        self,
        key: bytes,
        entries: Sequence[tuple[int, bytes]],
        respond: Callable[[int, BookKeeperError | None], None],
    ) -> None:
        """Add entries with deferred sync, and acknowledge them before they are durable."""
        for entry_id, body in entries:
            self._add_one_deferred(key, entry_id, body, respond)

    def _add_one_deferred(
        self, key: bytes, entry_id: int, body: bytes, respond: Callable[[int, BookKeeperError | None], None]
    ) -> None:
        peer = _Peer(respond)
        try:
            taken = self.bookie.add_entry(
                peer,
                key,
                body,
                v2.AddResponse(0, self.ledger_id, entry_id).encode(),
                recovery=False,
                high_priority=False,
                deferred_sync=True,
            )
            assert taken, "the write cache of a simulated bookie is full"
        except FenceCheckPendingError as first:
            self._hold(peer, first.ledger_id, partial(self._add_one_deferred, key, entry_id, body, respond))
        except BookKeeperError as error:
            respond(entry_id, error)

    def read(self, ledger_id: int, entry_id: int) -> bytes | BookKeeperError:
        """Read an entry, or the last one for LAST_ENTRY. The response is the entry or an error."""
        found = self._read(ledger_id, entry_id)
        self.check_negative(entry_id, found, held=self.holds(entry_id))
        return found

    def _read(self, ledger_id: int, entry_id: int) -> bytes | BookKeeperError:
        try:
            descriptor = self.bookie.ledger(ledger_id)
        except NoSuchLedgerError as error:
            return error
        if entry_id == LAST_ENTRY:
            entry_id = descriptor.directory.cached_last_entry(ledger_id)
        key = index_format.entry_key(ledger_id, entry_id)
        entry = descriptor.directory.cached(key) if entry_id >= 0 else None
        return missing_entry_error(descriptor, entry_id) if entry is None else entry

    def list_entries(self, ledger_id: int, respond: Callable[[Availability | BookKeeperError], None]) -> None:
        """List the stored entries, as `Reads.availability` reports them."""
        try:
            descriptor = self.bookie.ledger(ledger_id)
            check_not_limbo(descriptor)
        except BookKeeperError as error:
            respond(error)
            return
        found = Availability.of(descriptor.directory.loader.load_entry_ids(ledger_id).tolist())
        self.bookie.force(ledger_id, lambda: respond(found))

    def holds(self, entry_id: int) -> bool:
        entries = self.durable_entries
        if entry_id >= 0:
            return (self.ledger_id, entry_id) in entries
        return any(ledger_id == self.ledger_id for ledger_id, _ in entries)

    def check_negative(self, entry_id: int, respond: bytes | BookKeeperError, *, held: bool) -> None:
        """Check that the bookie does not deny an entry that it stores or may have lost."""
        if held and not self.collected:
            assert not isinstance(respond, NEGATIVE), f"I12: {self.bookie_id} denies {entry_id}: {respond}"
        if self.in_limbo and not self.collected:
            assert not isinstance(respond, NEGATIVE), (
                f"B4: {self.bookie_id} may have lost {entry_id}: {respond}"
            )

    def fencing_read(
        self, ledger_id: int, entry_id: int, key: bytes, respond: Callable[[bytes | BookKeeperError], None]
    ) -> None:
        """Fence the ledger, and respond to the read once the fence is durable."""

        try:
            self.bookie.fence(ledger_id, key, lambda: respond(self.read(ledger_id, entry_id)))
        except BookKeeperError as error:
            respond(error)

    def lac(self, ledger_id: int) -> int | BookKeeperError:
        """Report the highest LAC that this bookie knows."""
        try:
            descriptor: LedgerDescriptor = self.bookie.ledger(ledger_id)
        except NoSuchLedgerError as error:
            return error
        if descriptor.max_lac is None:
            last = self.read(ledger_id, LAST_ENTRY)
            descriptor.max_lac = HEADER.unpack_from(last)[2] if isinstance(last, bytes) else -1
        return descriptor.max_lac

    def read_lac(self, ledger_id: int) -> tuple[bytes | None, bytes | None] | BookKeeperError:
        """Read the explicit LAC and the last entry. One of them may be missing."""
        try:
            packet = self.bookie.ledger(ledger_id).explicit_lac
        except NoSuchLedgerError as error:
            return NoSuchEntryError(str(error))
        last = self.read(ledger_id, LAST_ENTRY)
        if not isinstance(last, BookKeeperError):
            return packet, last
        return (packet, None) if packet is not None and isinstance(last, NoSuchEntryError) else last

    def long_poll(
        self,
        ledger_id: int,
        previous_lac: int,
        timeout_us: int,
        respond: Callable[[tuple[int, bytes | None] | BookKeeperError], None],
    ) -> None:
        """Wait for a LAC beyond `previous_lac`, a fence or the timeout, as the v3 handler does."""
        incarnation = self.incarnation

        def respond_now() -> None:
            if self.incarnation != incarnation or not self.up:
                return
            lac = self.lac(ledger_id)
            if isinstance(lac, BookKeeperError):
                respond(lac)
                return
            entry = self.read(ledger_id, previous_lac + 1) if lac > previous_lac else None
            respond((lac, entry if isinstance(entry, bytes) else None))

        lac = self.lac(ledger_id)
        if isinstance(lac, BookKeeperError) or lac > previous_lac:
            respond_now()
            return
        waiters, waits = self.bookie.lac_waiters, [True]

        def wake(_advanced: bool) -> None:
            waits.clear()
            self.world.after(0, respond_now)

        def expire() -> None:
            if waits:
                waiters.remove(ledger_id, waiter)
                wake(False)

        waiter = (previous_lac, wake)
        waiters.add(ledger_id, waiter)
        self.world.after(timeout_us, expire)

    def write_lac(
        self, ledger_id: int, lac: int, key: bytes, body: bytes, respond: Callable[[object], None]
    ) -> None:
        try:
            self.bookie.write_lac(ledger_id, lac, key, body, lambda: respond(None))
        except BookKeeperError as error:
            respond(error)

    def force(self, ledger_id: int, respond: Callable[[object], None]) -> None:
        self.bookie.force(ledger_id, lambda: respond(None))

    def rot(self, entry_id: int) -> bool:
        """Flip a bit of a stored entry, and return whether the entry exists."""
        cache = self.storage.directories[0].active
        position = cache.index.get(index_format.entry_key(self.ledger_id, entry_id))
        if position is None or not self.up:
            return False
        size = int.from_bytes(cache.view[position : position + 4])
        cache.view[position + 4 + size - 1] ^= 0x10  # in the payload, or in the digest if that is empty
        return True

    # -- what is stored, for the oracle ----------------------------------------------------------

    @property
    def durable_entries(self) -> dict[tuple[int, int], bytes]:
        """The entries that are certain to survive a crash, by ledger id and entry id."""
        return self.journal.entries

    def lost_entry(self, ledger_id: int, entry_id: int) -> bool:
        """Return whether a wipe has destroyed the entry, and it has not been restored since."""
        key = (ledger_id, entry_id)
        return key in self.lost and key not in self.durable_entries

    def durable_entry(self, ledger_id: int, entry_id: int) -> bytes | None:
        return self.durable_entries.get((ledger_id, entry_id))


class _Peer:
    """A stub connection for one request, which decodes v2 add responses."""

    closed = False
    version2 = True

    def __init__(self, respond: Callable[[int, BookKeeperError | None], None]) -> None:
        self._respond = respond
        self.taken = 0

    def send(self, data: bytes) -> None:
        for start in range(0, len(data), v2.RESPONSE.size):
            _, _, rc, _, entry_id = v2.RESPONSE.unpack_from(data, start)
            self._respond(entry_id, None if rc == 0 else error_from_rc(rc, WriteError, "add"))

    def drop(self) -> None:
        raise AssertionError("a bookie dropped a simulated connection")

    async def writable(self) -> None:
        raise AssertionError("not supported in a simulation")

    def pause(self, reason: str) -> None:
        raise AssertionError(f"a simulated bookie is full: {reason}")

    def resume(self, reason: str) -> None: ...
