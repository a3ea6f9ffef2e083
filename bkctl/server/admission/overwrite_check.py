"""Keeps an add from replacing a stored entry with another payload.

An add carries only a ledger's id and key, so a second writer with the same id looks like the first. A
metadata store that has gone back in time creates such writers.

An add above the ledger's highest entry id replaces nothing, and stays on the fast path. Any other is compared
with the stored entry, and is held if that needs a disk. If the two differ, they *conflict*, and only then
does the add wait for the metadata store:

| A current store shows that | Result of the add |
|---|---|
| the stored entry is left over from a deleted ledger with this id | accepted |
| the two differ only in LAC and MAC, or the stored one fails the ledger's digest | accepted |
| neither is the case, but the other bookies of the write set store the added entry | accepted |
| none of these is the case | EFENCED |

The third row covers a slow bookie that has processed a deleted ledger's adds after the id was reused.

EFENCED ends a writer, whereas after EIO it would continue on other bookies. A connection's adds to a ledger
keep their order, and all those after a rejected conflict are conflicts too, because they would extend another
writer's ledger. Other connections are not affected.

A recovery add may carry a second writer's entry too, if the recovery has read it from a bookie that had
missed the rightful one. The same table applies, and its third row repairs that bookie. The add is also
accepted if the ledger does not place the entry on this bookie, whose entry is then no replica. EFENCED ends a
Java recovery, which would otherwise replace the bookie. The later adds of that recovery are conflicts too.

Source: none. Upstream stores whatever arrives last.
"""

import logging
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Protocol
from weakref import ref

from bkctl.errors import BookKeeperError, LedgerFencedError, WriteError
from bkctl.formats.entry import Digester, read_header
from bkctl.formats.entry_versions import is_version_of, may_be_version_with_mac
from bkctl.formats.index import ENTRY_KEY_BYTES, entry_key
from bkctl.formats.ledger_identity import identity_of, is_from_metadata, is_same, updated_identity
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.server.peer import Peer
from bkctl.storage.directory_storage import DirectoryStorage, LedgerDescriptor
from bkctl.types import DigestType, LedgerId, LedgerMetadata, MetadataState

log = logging.getLogger(__name__)

ADD_OVERHEAD_BYTES = 1024  # memory charged per held add
_WRITER_BYTES_MAX = 4 << 20  # also bounds the adds that one iteration of the event loop releases
_LOAD_COUNT_MAX = 256
_LOAD_BYTES_MAX = 1 << 20


@dataclass(frozen=True, slots=True)
class CurrentLedger:
    """What a store that is not older than the bookie's data has under a ledger's id.

    Attributes:
        metadata: None if there is no such ledger, or no such store.
        restored: Whether the ledger is older than a restore, so that it has no rightful writer.
    """

    metadata: LedgerMetadata | None = None
    restored: bool = False


class Lookup(Protocol):
    """The I/O of the check. Each method calls `then` once, on the event loop."""

    def read_disk[Result](
        self,
        directory: DirectoryStorage,
        load: Callable[[], Result],
        then: Callable[[Result | WriteError], None],
    ) -> None: ...

    def read_store(self, ledger_id: LedgerId, then: Callable[[CurrentLedger], None]) -> None: ...

    def read_digest_type(self, ledger_id: LedgerId, then: Callable[[DigestType | None], None]) -> None: ...

    def confirm(
        self, metadata: LedgerMetadata, entry: bytes, then: Callable[[bool], None], *, recovery: bool
    ) -> None: ...


def confirmations_needed(metadata: LedgerMetadata, *, recovery: bool) -> int:
    """Return how many other bookies must store an added entry for it to replace a different one.

    The remaining bookies are then no ack quorum, so the stored entry was never acknowledged in this ledger.
    An ack quorum of 1 allows no such proof. A recovery add may be the replica of any single bookie, so it
    also needs a majority.
    """
    majority = metadata.write_quorum_size // 2 + 1
    return max(RoundRobinSchedule.of(metadata).entry_coverage, majority if recovery else 1)


@dataclass(slots=True)
class HeldAdd:
    """An add that has passed all other checks.

    Attributes:
        store: Completes the add. Returns False if there is no capacity.
        reject: Fails the add.
        recovery: Whether it is a recovery add.
        current: The store's response to a request that was sent after the add had arrived.
        differs_from: The stored entry that it conflicts with, in case a disk destroys that during the wait.
        has_asked_peers: Whether the other replicas were compared with the add.
        is_confirmed: Whether they have shown that this recovery add may replace `differs_from`.
    """

    entry_id: int
    entry: bytes
    store: Callable[[], bool]
    reject: Callable[[BookKeeperError], None]
    recovery: bool
    current: CurrentLedger | None = None
    differs_from: bytes | None = None
    has_asked_peers: bool = False
    is_confirmed: bool = False


@dataclass(slots=True)
class _Writer:
    """One connection's adds to one ledger. It exists while adds are held, and after a conflict."""

    peer: Peer
    ledger: LedgerDescriptor
    adds: deque[HeldAdd] = field(default_factory=deque)
    size_bytes: int = 0
    loading: set[int] = field(default_factory=set)  # the entries being read, except those stored meanwhile
    has_conflicted: bool = False
    is_rejected: bool = False
    reuses_id: bool = False
    expected_entry_id: int | None = None  # see `OverwriteCheck.suspect`
    rejected_rewrite: int | None = None  # the entry whose recovery add was rejected, until the next attempt
    has_macs: bool | None = None  # None until a recovery add has needed the ledger's digest type


class OverwriteCheck:
    """Holds the adds that may replace an entry, and decides about them on the event loop.

    Args:
        when_capacity_available: Calls its argument once a write cache may have capacity again.
        on_released: Is called after held adds have completed.

    Attributes:
        conflicts: The number of adds that were rejected because of a conflict.
    """

    def __init__(
        self,
        lookup: Lookup,
        *,
        held_bytes_max: int,
        when_capacity_available: Callable[[Callable[[], None]], None],
        on_released: Callable[[], None],
    ) -> None:
        self.conflicts = 0
        self.held_bytes = 0
        self._lookup = lookup
        self._held_bytes_max = held_bytes_max
        self._when_capacity_available = when_capacity_available
        self._on_released = on_released
        self._writers: dict[LedgerDescriptor, dict[Peer, _Writer]] = {}

    def is_watching(self, peer: Peer, ledger: LedgerDescriptor) -> bool:
        """Return whether all of the peer's adds to this ledger must be held."""
        return peer in self._writers.get(ledger, ())

    def must_hold(self, peer: Peer, ledger: LedgerDescriptor, entry_id: int, entry: bytes) -> bool:
        """Return whether memory alone does not show that this add may be stored now."""
        if ledger.watched and self.is_watching(peer, ledger):
            return True
        if entry_id > ledger.highest_entry_id:
            return False
        if entry_id in ledger.leftovers:
            return True
        stored = ledger.directory.cached_entry(ledger.ledger_id, entry_id)
        return ledger.may_be_indexed(entry_id) if stored is None else not is_version_of(stored, entry)

    def has_capacity(self, peer: Peer, ledger: LedgerDescriptor) -> bool:
        """Return whether another add may be held. Conflicts may wait long, so they get half of the memory."""
        writer = self._writers.get(ledger, {}).get(peer)
        if writer is None or not writer.adds:
            return self.held_bytes < self._held_bytes_max
        bytes_max = self._held_bytes_max // 2 if writer.has_conflicted else self._held_bytes_max
        return self.held_bytes < bytes_max and writer.size_bytes < _WRITER_BYTES_MAX

    def hold(self, peer: Peer, ledger: LedgerDescriptor, add: HeldAdd) -> None:
        """Complete the add after the peer's earlier ones, even if the peer disconnects."""
        writer = self._watch(peer, ledger)
        writer.adds.append(add)
        self._charge(writer, len(add.entry) + ADD_OVERHEAD_BYTES)
        if len(writer.adds) == 1:
            self._process(writer, {})

    def suspect(self, peer: Peer, ledger: LedgerDescriptor, first_entry_id: int) -> None:
        """Reject the adds with which the peer continues an earlier ledger that had this id.

        The connection may carry the new writer instead. That one begins with a LAC below `first_entry_id`,
        because it cannot have confirmed an entry before it has sent it here.
        """
        self._watch(peer, ledger).expected_entry_id = first_entry_id

    def replace_writer(self, peer: Peer, ledger: LedgerDescriptor) -> None:
        """Make `peer` the writer of a ledger with leftovers, and suspect the connection that wrote them."""
        former = None if ledger.writer is None else ledger.writer()
        if former is not None and former is not peer and not former.closed:
            self.suspect(former, ledger, 0)
        ledger.writer = ref(peer)

    def _watch(self, peer: Peer, ledger: LedgerDescriptor) -> _Writer:
        writers = self._writers.setdefault(ledger, {})
        if peer not in writers:
            writers[peer] = _Writer(peer, ledger)
            ledger.watched = True
        return writers[peer]

    def note_stored(self, ledger: LedgerDescriptor, entry_id: int) -> None:
        """Invalidate the disk reads of an entry that has just been stored in a watched ledger."""
        for writer in self._writers[ledger].values():
            writer.loading.discard(entry_id)

    def forget_peer(self, peer: Peer) -> None:
        """Forget the conflicts of a peer that has disconnected."""
        for writer in [writers[peer] for writers in self._writers.values() if peer in writers]:
            self._remove_if_finished(writer)

    def forget_ledger(self, ledger: LedgerDescriptor) -> None:
        """Forget the conflicts of a ledger that was deleted."""
        for writer in list(self._writers.get(ledger, {}).values()):
            self._remove_if_finished(writer)

    def _charge(self, writer: _Writer, size_bytes: int) -> None:
        writer.size_bytes += size_bytes
        self.held_bytes += size_bytes

    def _remove_first(self, writer: _Writer) -> None:
        """Remove an add after it has completed, because its response can lead to a call of `hold`."""
        self._charge(writer, -len(writer.adds.popleft().entry) - ADD_OVERHEAD_BYTES)

    def _remove_if_finished(self, writer: _Writer) -> None:
        ledger = writer.ledger
        has_verdict = writer.is_rejected or (writer.reuses_id and bool(ledger.leftovers))
        has_verdict |= writer.expected_entry_id is not None or writer.rejected_rewrite is not None
        if writer.adds or (has_verdict and not writer.peer.closed and is_in_service(ledger)):
            return
        writers = self._writers.get(ledger, {})
        if writers.get(writer.peer) is writer:
            del writers[writer.peer]
            if not writers:
                del self._writers[ledger]
                ledger.watched = False

    # -- decisions ---------------------------------------------------------------------------------

    def _process(self, writer: _Writer, loaded: dict[int, bytes | None]) -> None:
        """Complete adds until one has to wait. `loaded` has the entries that were just read from disk."""
        ledger = writer.ledger
        if not is_in_service(ledger):
            self._reject_all(writer, WriteError(f"ledger {ledger.ledger_id} is no longer served here"))
        elif ledger.initial_entry_id is None:
            load = partial(ledger.directory.loader.load_last_entry_id, ledger.ledger_id)
            self._lookup.read_disk(ledger.directory, load, partial(self._on_last_entry_id, writer))
            return
        while writer.adds:
            complete = self._complete_rewrite if writer.adds[0].recovery else self._complete_first
            if not complete(writer, loaded):
                return
        self._remove_if_finished(writer)

    def _complete_first(self, writer: _Writer, loaded: dict[int, bytes | None]) -> bool:
        """Store or reject the oldest add, or else start what it needs and return False."""
        ledger, add = writer.ledger, writer.adds[0]
        if writer.expected_entry_id is not None and read_header(add.entry).lac >= writer.expected_entry_id:
            add.reject(LedgerFencedError(f"ledger {ledger.ledger_id} was deleted, and its id was reused"))
            self._remove_first(writer)
            return True
        writer.expected_entry_id = None
        replaces_leftover = writer.reuses_id and add.entry_id in ledger.leftovers
        conflicts = writer.is_rejected
        if not (conflicts or replaces_leftover) and add.entry_id <= ledger.highest_entry_id:
            if not self._compare(writer, loaded):
                return False
            conflicts = add.differs_from is not None
        if conflicts and add.current is None:
            self._read_store(writer)
            return False
        if conflicts and self._ask_peers(writer):
            return False
        if conflicts:
            self._reject_conflict(writer)
        elif not self._store_first(writer):
            return False
        # A later event may have rejected the add, which then leaves the leftover in place.
        elif ledger.leftovers and ledger.directory.cached_entry(ledger.ledger_id, add.entry_id) == add.entry:
            ledger.directory.shrink_leftovers(ledger, add.entry_id, read_header(add.entry).lac)
        return True

    def _complete_rewrite(self, writer: _Writer, loaded: dict[int, bytes | None]) -> bool:
        """Do as `_complete_first` does, for a recovery add."""
        ledger, add = writer.ledger, writer.adds[0]
        rejected = writer.rejected_rewrite
        # Another recovery sends the rejected entry again, or knows that it is confirmed.
        if rejected is not None and read_header(add.entry).lac < rejected < add.entry_id:
            self._reject_rewrite(writer)
            return True
        writer.rejected_rewrite = None
        if add.entry_id > ledger.highest_entry_id or add.entry_id in ledger.leftovers or add.is_confirmed:
            return self._store_first(writer)
        if not self._compare(writer, loaded):
            return False
        if add.differs_from is None:
            return self._store_first(writer)
        if may_be_version_with_mac(add.differs_from, add.entry):  # every recovery of such a ledger gets here
            if writer.has_macs is None:
                self._lookup.read_digest_type(
                    LedgerId(ledger.ledger_id), partial(self._on_digest_type, writer)
                )
                return False
            if writer.has_macs:
                return self._store_first(writer)
        if add.current is None:
            self._read_store(writer)
            return False
        if _is_new_ledger(ledger, add.current):
            return self._store_first(writer)
        if add.current.metadata is not None and not add.has_asked_peers:
            add.has_asked_peers = True
            then = partial(self._on_rewrite_confirmation, writer)
            self._lookup.confirm(add.current.metadata, add.entry, then, recovery=True)
            return False
        log.error(
            "rejected a recovery add that differs from the stored entry %d of ledger %d; one of them comes"
            " from a second writer, so check whether the metadata store has gone back in time",
            add.entry_id,
            ledger.ledger_id,
        )
        writer.rejected_rewrite = add.entry_id
        self._reject_rewrite(writer)
        return True

    def _compare(self, writer: _Writer, loaded: dict[int, bytes | None]) -> bool:
        """Set `differs_from` of the oldest add, or else start to load the stored entry and return False."""
        ledger, add = writer.ledger, writer.adds[0]
        stored = ledger.directory.cached_entry(ledger.ledger_id, add.entry_id)
        if stored is None and ledger.may_be_indexed(add.entry_id):
            if add.entry_id not in loaded:
                self._load_entries(writer)
                return False
            stored = loaded[add.entry_id] or add.differs_from
        conflicts = stored is not None and not is_version_of(stored, add.entry, _digester(ledger, add))
        add.differs_from = stored if conflicts else None
        return True

    def _store_first(self, writer: _Writer) -> bool:
        """Complete the oldest add, or else wait for capacity and return False."""
        if is_complete := writer.adds[0].store():
            self._remove_first(writer)
        else:
            self._when_capacity_available(partial(self._resume, writer, {}))
        return is_complete

    def _reject_rewrite(self, writer: _Writer) -> None:
        self.conflicts += 1
        message = f"ledger {writer.ledger.ledger_id} has another entry {writer.rejected_rewrite}"
        writer.adds[0].reject(LedgerFencedError(message))
        self._remove_first(writer)

    def _reject_conflict(self, writer: _Writer) -> None:
        ledger, add = writer.ledger, writer.adds[0]
        if not writer.is_rejected:
            log.error(
                "rejected a second writer of ledger %d, which tried to replace entry %d; check whether the"
                " metadata store has gone back in time, or a client reuses ledger ids",
                ledger.ledger_id,
                add.entry_id,
            )
        writer.is_rejected, writer.reuses_id = True, False
        assert add.current is not None
        if add.current.metadata is None or add.current.metadata.state is not MetadataState.OPEN:
            ledger.writer_checked = False  # so that the fence check stops this writer on a new connection
        self.conflicts += 1
        add.reject(LedgerFencedError(f"ledger {ledger.ledger_id} has the entries of another writer"))
        self._remove_first(writer)

    def _reject_all(self, writer: _Writer, error: WriteError) -> None:
        while writer.adds:
            writer.adds[0].reject(error)
            self._remove_first(writer)

    # -- lookups -----------------------------------------------------------------------------------

    def _resume(self, writer: _Writer, loaded: dict[int, bytes | None]) -> None:
        count = len(writer.adds)
        self._process(writer, loaded)
        if len(writer.adds) < count:
            self._on_released()

    def _fail(self, writer: _Writer, error: WriteError) -> None:
        self._reject_all(writer, error)
        self._remove_if_finished(writer)
        self._on_released()

    def _on_last_entry_id(self, writer: _Writer, result: int | WriteError) -> None:
        if isinstance(result, WriteError):
            self._fail(writer, result)
            return
        if is_in_service(writer.ledger):
            writer.ledger.directory.set_initial_entry_id(writer.ledger, result)
        self._resume(writer, {})

    def _load_entries(self, writer: _Writer) -> None:
        ledger, directory = writer.ledger, writer.ledger.directory
        entry_ids = [
            add.entry_id
            for add in islice(writer.adds, _LOAD_COUNT_MAX)
            if ledger.may_be_indexed(add.entry_id) and not directory.is_unflushed(add.entry[:ENTRY_KEY_BYTES])
        ]
        writer.loading = set(entry_ids)
        load = partial(directory.loader.load_replaceable, ledger.ledger_id, entry_ids, _LOAD_BYTES_MAX)
        self._lookup.read_disk(directory, load, partial(self._on_entries, writer))

    def _on_entries(self, writer: _Writer, result: dict[int, bytes | None] | WriteError) -> None:
        if isinstance(result, WriteError):
            self._fail(writer, result)
        else:
            self._resume(writer, {entry_id: result[entry_id] for entry_id in writer.loading & result.keys()})

    def _read_store(self, writer: _Writer) -> None:
        ledger_id = LedgerId(writer.ledger.ledger_id)
        if not writer.has_conflicted:
            writer.has_conflicted = True
            log.warning(
                "an add differs from the stored entry %d of ledger %d, and waits for the metadata store",
                writer.adds[0].entry_id,
                ledger_id,
            )
        self._lookup.read_store(ledger_id, partial(self._on_current_ledger, writer, len(writer.adds)))

    def _on_current_ledger(self, writer: _Writer, count: int, current: CurrentLedger) -> None:
        ledger = writer.ledger
        for add in islice(writer.adds, count):
            add.current = current
        is_writer = not writer.adds[0].recovery
        if is_writer and current.metadata is not None and not current.restored and is_in_service(ledger):
            identity = updated_identity(ledger.identity, identity_of(current.metadata))
            if is_from_metadata(ledger.identity) and identity != ledger.identity:
                if _is_new_ledger(ledger, current):
                    ledger.directory.declare_leftovers(ledger, 0)
                ledger.directory.set_identity(ledger, identity)
                ledger.key_journaled = False  # so that the identity is durable with the next entry
            if writer.adds[0].entry_id in ledger.leftovers:
                writer.is_rejected, writer.reuses_id = False, True
                self.replace_writer(writer.peer, ledger)
        self._resume(writer, {})

    def _on_digest_type(self, writer: _Writer, digest_type: DigestType | None) -> None:
        writer.has_macs = digest_type is DigestType.MAC
        self._resume(writer, {})

    def _ask_peers(self, writer: _Writer) -> bool:
        """Compare the oldest add with the other replicas. Return False if that cannot help it."""
        add = writer.adds[0]
        assert add.current is not None
        if add.current.metadata is None or add.current.restored or add.has_asked_peers or writer.is_rejected:
            return False
        add.has_asked_peers = True
        self._lookup.confirm(
            add.current.metadata, add.entry, partial(self._on_confirmation, writer), recovery=False
        )
        return True

    def _on_confirmation(self, writer: _Writer, is_confirmed: bool) -> None:
        ledger = writer.ledger
        if is_confirmed and is_in_service(ledger):
            ledger.directory.declare_leftovers(ledger, writer.adds[0].entry_id)
            writer.reuses_id = True
        self._resume(writer, {})

    def _on_rewrite_confirmation(self, writer: _Writer, is_confirmed: bool) -> None:
        writer.adds[0].is_confirmed = is_confirmed
        self._resume(writer, {})


def is_vacant(ledger: LedgerDescriptor, entry_id: int) -> bool:
    """Return whether memory alone shows that the bookie does not store this entry."""
    return entry_id > ledger.highest_entry_id or not (
        ledger.may_be_indexed(entry_id)
        or ledger.directory.is_unflushed(entry_key(ledger.ledger_id, entry_id))
    )


def is_in_service(ledger: LedgerDescriptor) -> bool:
    """Return whether the ledger has neither been deleted nor gone offline."""
    return not ledger.directory.offline and ledger.directory.ledgers.get(ledger.ledger_id) is ledger


def _is_new_ledger(ledger: LedgerDescriptor, current: CurrentLedger) -> bool:
    """Return whether a conflict shows that the stored entries belong to an earlier ledger with this id."""
    if current.metadata is None or current.restored or not is_from_metadata(ledger.identity):
        return False
    identity = identity_of(current.metadata)  # if the two differ but cannot tell, the conflict proves it
    return identity != ledger.identity and not is_same(ledger.identity, identity)


def _digester(ledger: LedgerDescriptor, add: HeldAdd) -> Digester | None:
    """Return the digester of the stored entries, if the store has shown it."""
    metadata = None if add.current is None else add.current.metadata
    if metadata is None or metadata.password is None:
        return None
    return None if is_same(ledger.identity, identity_of(metadata)) is False else Digester.of(metadata)
