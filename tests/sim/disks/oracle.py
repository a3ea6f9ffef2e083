"""What each bookie has promised, which replicas the faults have hit, and the invariants that follow.

An acknowledged entry is *doomed* once faults have hit every replica in its write set. Only then may it be
unreadable. Even then no bookie may deny it, and its ledger may not be closed before it.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any
from unittest.mock import patch

from bkctl.client.transport.channel import BookieChannel
from bkctl.errors import DigestMatchError, NoSuchEntryError, NoSuchLedgerError
from bkctl.formats import ledger_metadata
from bkctl.formats.entry import Digester
from bkctl.metadata.drivers.session import Change
from bkctl.storage.write_cache import WriteCache
from bkctl.types import BookieId, LedgerId, LedgerMetadata, MetadataState
from bkctl.wire.events import AddRejected, AddRunsStored
from tests.sim.operator.oracle import _write_set
from tests.sim.operator.processes import Machines
from tests.sim.oracle import _describe_metadata

DENIALS = (NoSuchEntryError, NoSuchLedgerError)
STALE_ENTRY_ID = 1000  # only a fenced writer adds it
PAYLOAD_BYTES = 100  # so that an entry log spans several sectors

Replicas = defaultdict[BookieId, set[int]]


def _none() -> Replicas:
    return defaultdict(set)


@dataclass(slots=True, eq=False)
class Ledger:
    """What the oracle knows of one ledger.

    Attributes:
        returned: Whether `undo` or a restore has brought its metadata back.
        held: The adds that each bookie has acknowledged.
        hit: The replicas that faults may have destroyed since the cluster last healed.
        rotten: The replicas that a bookie may serve with wrong bytes.
        fenced: The bookies that have responded to a fencing read.
    """

    ledger_id: LedgerId
    metadata: LedgerMetadata
    digester: Digester
    payload_bytes: int
    suffix: str = ""  # distinguishes its payloads from those of a deleted ledger with the same id
    exists: bool = True
    returned: bool = False
    recovered: bool = False
    sent: int = 0
    acknowledged: int = 0
    held: Replicas = field(default_factory=_none)
    hit: Replicas = field(default_factory=_none)
    rotten: Replicas = field(default_factory=_none)
    fenced: set[BookieId] = field(default_factory=set)
    returned_while_offline: set[BookieId] = field(default_factory=set)  # their directory missed the deletion

    def payload(self, entry_id: int) -> bytes:
        return f"<entry {entry_id} of {self.ledger_id}{self.suffix}>".encode().ljust(self.payload_bytes, b".")

    def is_intact(self, entry_id: int, entry: bytes) -> bool:
        try:
            return self.digester.open_entry(entry, self.ledger_id, entry_id) == self.payload(entry_id)
        except DigestMatchError:
            return False

    def owed_by(self, bookie_id: BookieId) -> list[int]:
        """Return the entries that this bookie has acknowledged, and that the metadata still places on it."""
        end = self.metadata.last_entry_id + 1 if self.metadata.closed else self.sent
        held = sorted(self.held[bookie_id]) if self.exists else ()
        return [e for e in held if e < end and bookie_id in _write_set(self.metadata, e)]

    def excuse_unneeded(self, bookie_id: BookieId) -> None:
        """Forget the promises of this bookie on which the current metadata does not rely."""
        owed = set(self.owed_by(bookie_id))
        self.hit[bookie_id] |= set(range(self.sent)) - owed
        self.held[bookie_id] = owed
        self.fenced.discard(bookie_id)

    def is_doomed(self, entry_id: int) -> bool:
        write_set = _write_set(self.metadata, entry_id)
        return not any(entry_id in self.held[each] and entry_id not in self.hit[each] for each in write_set)


class Oracle:
    """Watches the ledger metadata, the bookies' responses, and the entries that they store."""

    def __init__(self, machines: Machines) -> None:
        self._world = machines.world
        self._store = machines.store
        self.ledgers: dict[int, Ledger] = {}
        self.payload_bytes = PAYLOAD_BYTES  # of new ledgers
        self._with_id = defaultdict[int, list[Ledger]](list)  # including those whose id was reused
        self.written: set[BookieId] = set()  # the bookies that have acknowledged an add since their snapshot
        self._store.begin_session(self._changed)

    def require(self, condition: object, message: str) -> None:
        """End the simulation unless the condition holds. Unlike an exception, no process can catch this."""
        if not condition:
            self._world.failure = self._world.failure or AssertionError(message)

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Observe the responses to all clients, and every entry that a repair or a replay stores."""
        on_add_response, read_entry, put = (
            BookieChannel._on_add_response,
            BookieChannel.read_entry,
            WriteCache.put,
        )

        def add_response(channel: BookieChannel, event: Any) -> None:
            if not isinstance(event, AddRejected):
                for ledger_id, first, last in event.runs if isinstance(event, AddRunsStored) else [event]:
                    self.require(
                        last != STALE_ENTRY_ID,
                        f"I11: {channel.bookie_id} has forgotten the fence of ledger {ledger_id}",
                    )
                    self.ledgers[ledger_id].held[channel.bookie_id].update(range(first, last + 1))
                    self.written.add(channel.bookie_id)
            on_add_response(channel, event)

        async def read(channel: BookieChannel, ledger_id: int, entry_id: int, **options: Any) -> bytes:
            ledger, bookie_id = self.ledgers[ledger_id], channel.bookie_id
            owed = ledger.owed_by(bookie_id)
            fenced = ledger.fenced if options.get("fence_key") is not None else set()
            try:
                entry = await read_entry(channel, ledger_id, entry_id, **options)
            except DENIALS as error:
                fenced.add(bookie_id)
                for each in owed:
                    if entry_id in (each, -1):
                        self.check_response(ledger, bookie_id, each, error)
                raise
            fenced.add(bookie_id)
            return entry

        def checked_put(cache: WriteCache, ledger_id: int, entry_id: int, entry: bytes) -> bool:
            self.require(
                any(ledger.is_intact(entry_id, bytes(entry)) for ledger in self._with_id[ledger_id]),
                f"I2: a bookie stores a corrupt replica of entry {entry_id} of ledger {ledger_id}",
            )
            return put(cache, ledger_id, entry_id, entry)

        with (
            patch.multiple(BookieChannel, _on_add_response=add_response, read_entry=read),
            patch.object(WriteCache, "put", checked_put),
        ):
            yield

    def store_replaced(self, acknowledged: dict[Ledger, int]) -> None:
        """Follow the store back to a time at which these ledgers had so many acknowledged entries."""
        for ledger in self.ledgers.values():
            ledger.exists, ledger.acknowledged = False, acknowledged.get(ledger, 0)
            self._ledger_changed(
                ledger.ledger_id, self._store.find(f"/ledgers/00/0000/L{ledger.ledger_id:04}")
            )

    def _changed(self, changes: Sequence[Change]) -> None:
        for path in dict.fromkeys(path for _, path in changes):
            if path.startswith("/ledgers/00/") and path[-5] == "L":
                self._ledger_changed(LedgerId(int(path[-4:])), self._store.find(path))

    def _ledger_changed(self, ledger_id: LedgerId, node: Any) -> None:
        if node is None:
            self.ledgers[ledger_id].exists = False
            return
        after = ledger_metadata.decode(node.data)
        self._world.log("metadata", f"ledger {ledger_id} {_describe_metadata(after)}")
        known = self.ledgers.get(ledger_id)
        if known is None or known.metadata.custom_metadata != after.custom_metadata:
            suffix = "" if known is None else f"{known.suffix} again"
            self.ledgers[ledger_id] = Ledger(ledger_id, after, Digester.of(after), self.payload_bytes, suffix)
            self._with_id[ledger_id].append(self.ledgers[ledger_id])
        ledger = self.ledgers[ledger_id]
        if not ledger.exists:
            ledger.exists, ledger.returned, ledger.metadata = True, True, after
        before, ledger.metadata = ledger.metadata, after
        ledger.recovered |= after.state is MetadataState.IN_RECOVERY
        self._check_end(ledger)
        self.require(
            not before.closed or before.last_entry_id == after.last_entry_id,
            f"I3: the end of ledger {ledger_id} has moved",
        )
        for entry_id in range(before.last_entry_id + 1 if before.closed else 0):
            for joined in set(_write_set(after, entry_id)).difference(_write_set(before, entry_id)):
                self._world.covered["replica moved to another bookie"] += 1
                self.require(
                    entry_id in ledger.held[joined],
                    f"I16: {joined} has joined ledger {ledger_id}, and lacks entry {entry_id}",
                )

    def _check_end(self, ledger: Ledger) -> None:
        last = ledger.metadata.last_entry_id
        self.require(
            not ledger.metadata.closed or ledger.acknowledged <= last + 1,
            f"I1: ledger {ledger.ledger_id} ends at {last}, after {ledger.acknowledged} acknowledged adds",
        )

    def acknowledged(self, ledger: Ledger, entry_id: int) -> None:
        ledger.acknowledged = entry_id + 1
        self._check_end(ledger)

    def check_response(self, ledger: Ledger, bookie_id: BookieId, entry_id: int, response: Any) -> None:
        """Check the response to a read of an entry that the bookie owed when the read was sent."""
        what = f"entry {entry_id} of ledger {ledger.ledger_id}"
        if isinstance(response, bytes):
            allowed = ledger.is_intact(entry_id, response) or entry_id in ledger.rotten[bookie_id]
            self.require(allowed, f"I2: {bookie_id} serves a corrupt {what}, although its disk is sound")
        elif isinstance(response, DENIALS):
            self.require(entry_id not in ledger.owed_by(bookie_id), f"I12: {bookie_id} denies {what}")
        else:
            self._world.covered[f"read fails with {type(response).__name__}"] += 1
