"""The invariants that must hold whatever the operator does. docs/internals/invariants.md lists them.

An acknowledged entry is *protected* unless the operator has deleted its ledger or accepted its loss, or a
fault has destroyed its last replica. A protected entry must stay on some bookie. It must also stay readable,
unless the metadata has gone back in time: then a read may fail, but it never returns other data, and the
ledger is never closed before an entry that was acknowledged when the backup or snapshot was taken.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field

from bkctl.formats import ledger_metadata
from bkctl.formats.loss_record import LossRecord
from bkctl.metadata.drivers.session import Change
from bkctl.metadata.recreation import VERSION_MARGIN
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import IMPORTING_KEY, BookieId, EntryId, LedgerId, LedgerMetadata, MetadataState
from tests.sim.operator.bookie import SimBookie
from tests.sim.operator.processes import Machines
from tests.sim.oracle import _LEGAL, _describe_metadata

NAME_KEY = "name"  # a key of the custom metadata, which distinguishes ledgers with the same id


@dataclass(slots=True, eq=False)
class Ledger:
    """What the oracle knows of one ledger."""

    name: str
    ledger_id: LedgerId = LedgerId(-1)  # noqa: RUF009
    path: str = ""
    metadata: LedgerMetadata | None = None  # the last that the store had
    version: int = -1  # the highest that its node had
    open_version: int = -1  # the highest that a writer can hold
    exists: bool = False
    sent: int = 0  # entries
    acknowledged: int = 0  # entries
    required: int | None = None  # after the metadata went back: the entries that its end must include
    protected: bool = True
    deleted_at: int = 0  # the number of its last deletion
    end_in_doubt: bool = False  # a bookie may be unable to say whether it had the last entries
    premature: bool = False  # it was created after a rollback, before every running bookie had checked that
    mixed: bool = False  # it shares its id with another ledger, in a way that a documented limit excuses
    unannounced: bool = False  # it reuses an id, and its creator has made no check
    hit: set[int] = field(default_factory=set)  # entries that lost a replica to a fault
    unreadable: set[int] = field(default_factory=set)  # entries that may have no replica in their write set
    destroyed: set[int] = field(default_factory=set)  # entries that may have no replica at all
    joined: set[tuple[BookieId, int]] = field(default_factory=set)  # the replicas that a move has assigned
    archived: int = 0  # entries in its export
    source: "Ledger | None" = None  # the exported ledger, if an import has created this one

    @property
    def is_importing(self) -> bool:
        return self.metadata is not None and IMPORTING_KEY in self.metadata.custom_metadata

    def payload(self, entry_id: int) -> bytes:
        return f"<entry {entry_id} of {(self.source or self).name}>".encode()

    def is_readable(self, entry_id: int) -> bool:
        """Return whether the entry must be readable once every bookie that still exists is running."""
        promised = self.protected and self.required is None and entry_id < self.acknowledged
        return promised and not self.premature and entry_id not in self.unreadable

    def write_set(self, entry_id: int) -> list[BookieId]:
        return [] if self.metadata is None else _write_set(self.metadata, entry_id)


def _write_set(metadata: LedgerMetadata, entry_id: int) -> list[BookieId]:
    ensemble = metadata.segment_at(EntryId(entry_id)).ensemble
    return [ensemble[i] for i in RoundRobinSchedule.of(metadata).write_set(EntryId(entry_id))]


class Oracle:
    """Watches every change of ledger metadata, and inspects the bookies' storage."""

    def __init__(self, machines: Machines, bookies: Sequence[SimBookie]) -> None:
        self._world = machines.world
        self._store = machines.store
        self._bookies = {bookie.bookie_id: bookie for bookie in bookies}
        self.ledgers: dict[str, Ledger] = {}
        self.deletions = 0  # of ledgers, so far
        self._wiped: set[BookieId] = set()  # by a fault
        self.is_rollback_unnoticed: Callable[[], bool] = lambda: False
        self.on_deleted: Callable[[Ledger], None] = lambda _ledger: None
        self._imported: dict[int, Ledger] = {}  # by creator token
        self._store.begin_session(self._changed)

    def add_bookie(self, bookie: SimBookie) -> None:
        self._bookies[bookie.bookie_id] = bookie

    def has(self, bookie_id: BookieId, ledger: Ledger, entry_id: int) -> bool:
        """Return whether the bookie has an intact replica of the entry."""
        entry = self._bookies[bookie_id].entry(ledger.ledger_id, entry_id)
        return entry is not None and entry.endswith(ledger.payload(entry_id))

    # -- metadata ------------------------------------------------------------------------------------

    def _changed(self, changes: Sequence[Change]) -> None:
        try:
            for path in dict.fromkeys(path for _, path in changes):
                if path.startswith("/ledgers/00/") and path[-5] == "L":
                    self._ledger_changed(path)
        except (
            AssertionError
        ) as error:  # the simulation ends here, and the writing process must not catch this
            self._world.failure = self._world.failure or error

    def _ledger_changed(self, path: str) -> None:
        node = self._store.find(path)
        if node is None:
            for ledger in self.ledgers.values():
                if ledger.exists and ledger.path == path:
                    self._world.log("metadata", f"{ledger.name} is deleted")
                    self.deletions = ledger.deleted_at = self.deletions + 1
                    ledger.exists = ledger.protected = False
                    ledger.unreadable |= ledger.hit  # a bookie may now collect the only intact replica
                    ledger.destroyed |= ledger.hit
                    self.on_deleted(ledger)
            return
        if not node.data:  # a restore on a flat store writes the data in a second step
            return
        after = ledger_metadata.decode(node.data)
        ledger = self._ledger_of(after)
        if not ledger.exists and not ledger.sent and node.version == 0:
            # A writer whose reply was lost repeats the creation. No entry was added to the first attempt.
            ledger.metadata, ledger.version, ledger.protected = None, -1, True
        before, returns = ledger.metadata, not ledger.exists
        ledger.path, ledger.ledger_id = path, LedgerId(int(path[-4:]) + 10_000 * int(path.split("/")[-2]))
        ledger.metadata, ledger.exists = after, True
        if before is None and ledger.required is None and self.is_rollback_unnoticed():
            ledger.premature = ledger.end_in_doubt = True
        if len(same_id := [other for other in self.ledgers.values() if other.path == path]) > 1:
            ledger.end_in_doubt = True  # a bookie that retains the earlier ledger does not serve this id
            if ledger.premature:
                self.mix(same_id, "id reused before a bookie has checked")
            elif returns and (replaced := [each for each in same_id if each.exists and each is not ledger]):
                assert replaced[0].unannounced or replaced[0].mixed, (
                    f"I20: a client of {ledger.name} has replaced the metadata of {replaced[0].name}"
                )
                self.mix(same_id, "a former writer replaces a node that began at version 0")
                replaced[0].exists, ledger.version = False, -1
        self._world.log(
            "metadata", f"{ledger.name} ({ledger.ledger_id}) v{node.version} {_describe_metadata(after)}"
        )
        assert not returns or node.version > ledger.version, (
            f"I20: {ledger.name} returns at version {node.version}, and had version {ledger.version} before"
        )
        ledger.version = max(ledger.version, node.version)
        if after.state is MetadataState.OPEN:
            ledger.open_version = max(ledger.open_version, node.version)
        for segment in after.segments:
            assert len(set(segment.ensemble)) == after.ensemble_size, f"I7: {ledger.name} has {segment}"
        if ledger.source is not None:
            has_end = after.closed and after.last_entry_id + 1 == ledger.sent
            assert has_end, f"I29: other clients can take {ledger.name} for a shorter ledger"
        if before is not None and not (ledger.mixed and returns):
            self._check_change(ledger, before, after)

    def _ledger_of(self, metadata: LedgerMetadata) -> Ledger:
        """Return the ledger with this metadata. An import creates a new one with the name of its source."""
        named, token = self.ledgers[metadata.custom_metadata[NAME_KEY].decode()], metadata.creator_token
        if IMPORTING_KEY in metadata.custom_metadata and token not in self._imported:
            name = f"{named.name}{len(self._imported) + 1}"
            self.ledgers[name] = self._imported[token] = Ledger(name, sent=named.archived, source=named)
        return self._imported.get(token, named)

    def mix(self, ledgers: Sequence[Ledger], limit: str) -> None:
        """Excuse a documented limit, which follows from requests that name a ledger only by its id."""
        self._world.covered[limit] += 1
        for ledger in ledgers:
            ledger.mixed, ledger.protected = True, False

    def _check_change(self, ledger: Ledger, before: LedgerMetadata, after: LedgerMetadata) -> None:
        legal = before.state is after.state or (before.state, after.state) in _LEGAL
        assert legal, f"I8: {ledger.name} was {before.state.name} and is {after.state.name}"
        self._check_given_up(ledger, before, after)
        if IMPORTING_KEY in before.custom_metadata and not ledger.is_importing:
            self._check_imported(ledger)
        assert not after.closed or after.last_entry_id < ledger.sent or ledger.mixed, (
            f"I2: {ledger.name} ends at entry {after.last_entry_id}, which its writer has never sent"
        )
        if before.closed:
            assert after.last_entry_id == before.last_entry_id, f"I3: the end of {ledger.name} has moved"
        elif after.closed and ledger.protected and LossRecord.of(after).end_ms is None:
            required = ledger.acknowledged if ledger.required is None else ledger.required
            assert after.last_entry_id + 1 >= required, (
                f"I1: {ledger.name} has {required} acknowledged entries, and ends at {after.last_entry_id}"
            )
        if before.state is after.state and not ledger.mixed:
            self._check_joined(ledger, before)
        if ledger.protected and before.state is after.state and not ledger.is_importing:
            self._check_replaced(ledger, before)

    def _check_imported(self, ledger: Ledger) -> None:
        """Check that an import has stored each entry on an ack quorum before it removes the marker."""
        ledger.acknowledged = ledger.sent
        for entry_id in range(ledger.sent):
            count = sum(self.has(bookie_id, ledger, entry_id) for bookie_id in ledger.write_set(entry_id))
            assert count >= ledger.metadata.ack_quorum_size, (
                f"I29: {ledger.name} has lost its marker, but entry {entry_id} has {count} replicas"
            )

    def _check_given_up(self, ledger: Ledger, before: LedgerMetadata, after: LedgerMetadata) -> None:
        """Check that the operator gives up only what is lost, and stop protecting that."""
        record = LossRecord.of(after)
        lost = set(record.entries - LossRecord.of(before).entries)
        cut_off = set[int]()
        if record.end_ms is not None and not before.closed:
            self._world.covered["end given up"] += 1
            cut_off = set(range(after.last_entry_id + 1, ledger.sent))
            lost |= {after.last_entry_id + 1}  # what follows a gap is discarded with it
        for entry_id in sorted(lost):
            self._world.covered["entry given up"] += entry_id <= after.last_entry_id
            assert not ledger.is_readable(entry_id), f"I22: entry {entry_id} of {ledger.name} was not lost"
        ledger.hit |= lost | cut_off
        ledger.unreadable |= lost | cut_off
        ledger.destroyed |= cut_off

    def _check_joined(self, ledger: Ledger, before: LedgerMetadata) -> None:
        """Check that a bookie which joins the write set of an entry does not serve another ledger's."""
        end = before.last_entry_id + 1 if before.closed else before.last_segment.first_entry_id
        others = [each for each in self.ledgers.values() if each.path == ledger.path and each is not ledger]
        for entry_id in range(end if others else 0):
            sources = _write_set(before, entry_id)
            if ledger.unannounced and any(self.has(b, other, entry_id) for b in sources for other in others):
                continue  # the limit in `check_read` applies to a source, and a copy reads like any reader
            for new in set(ledger.write_set(entry_id)).difference(sources):
                self._world.covered["bookie joins a reused id"] += 1
                is_given_up = entry_id in LossRecord.of(ledger.metadata).entries
                self._world.covered["bookie joins a reused id after a loss"] += is_given_up
                ledger.joined.add((new, entry_id))
                is_foreign = any(self.has(new, other, entry_id) for other in others)
                assert not is_foreign or self.has(new, ledger, entry_id) or self._bookies[new].retired, (
                    f"I2: {new} has joined {ledger.name} with entry {entry_id} of another ledger"
                )

    def _check_replaced(self, ledger: Ledger, before: LedgerMetadata) -> None:
        """Check that a bookie which joins the write set of an entry in a closed segment has that entry."""
        end = before.last_entry_id + 1 if before.closed else before.last_segment.first_entry_id
        for entry_id in set(range(end)) - ledger.hit:
            for new in set(ledger.write_set(entry_id)).difference(_write_set(before, entry_id)):
                self._world.covered["replica moved"] += 1
                # A write that names a discarded bookie is reverted, which the reads at the end confirm.
                assert self.has(new, ledger, entry_id) or self._bookies[new].retired, (
                    f"I16: {new} has replaced a bookie of {ledger.name}, and lacks entry {entry_id}"
                )

    def acknowledged(self, ledger: Ledger, entry_id: int) -> None:
        ledger.acknowledged = entry_id + 1
        metadata = ledger.metadata
        if metadata is not None and metadata.closed and ledger.required is None and ledger.protected:
            assert entry_id <= metadata.last_entry_id, (
                f"I4: entry {entry_id} of {ledger.name} is acknowledged after its end"
            )

    # -- the operator --------------------------------------------------------------------------------

    def acknowledged_now(self) -> dict[str, int]:
        """Return what `went_back` needs to know about a backup or snapshot that begins now."""
        return {name: ledger.acknowledged for name, ledger in self.ledgers.items()}

    def went_back(
        self,
        acknowledged: dict[str, int],
        *,
        versions_too: bool,
        concerns: Callable[[str], bool] = lambda _path: True,
    ) -> None:
        """Record that the store was replaced by a snapshot (`versions_too`), or emptied for a restore.

        `concerns` selects the ledgers by their paths, if only some shards were.
        """
        ledgers = [ledger for ledger in self.ledgers.values() if concerns(ledger.path)]
        for ledger in ledgers:
            then = acknowledged.get(ledger.name, 0)
            ledger.required = then if ledger.required is None else min(then, ledger.required)
            ledger.metadata, ledger.exists = None, False
            if versions_too:
                ledger.version = ledger.open_version = -1
            elif (
                ledger.version >= VERSION_MARGIN
            ):  # an earlier restore gave it that, and only the lost store knew
                ledger.version = ledger.open_version
        for path in dict.fromkeys(ledger.path for ledger in ledgers):
            if self._store.find(path) is not None:
                self._ledger_changed(path)

    def undetectable(self, bookie: SimBookie, next_ledger_id: int) -> None:
        """Excuse the documented limit: the store goes back before the bookie has raised its generation.

        The bookie then recognises only the ledgers whose ids the older store has not generated.
        """
        self._world.covered["rollback before a generation"] += 1
        for ledger in self.ledgers.values():
            if ledger.ledger_id < next_ledger_id:
                ledger.destroyed |= {e for e in range(ledger.sent) if self.has(bookie.bookie_id, ledger, e)}

    def returned(self, ledger: Ledger, deletions: int) -> None:
        """Record that a command, which began after the given number of deletions, has restored the ledger."""
        self._world.covered["ledger returned"] += 1
        ledger.protected = ledger.deleted_at <= deletions and not ledger.mixed

    def released(self, ledger_ids: Collection[int]) -> None:
        """Record that the operator gives up the ledgers with these ids that the store does not know."""
        self._world.covered["retained ledgers released"] += 1
        for ledger in self.ledgers.values():
            if ledger.ledger_id in ledger_ids and (ledger.premature or not ledger.exists):
                ledger.protected = False

    def disks_lost(self, bookie: SimBookie) -> None:
        self._wiped.add(bookie.bookie_id)
        for ledger in self.ledgers.values():
            ledger.end_in_doubt = True
            stored = [e for e in range(ledger.sent) if self.has(bookie.bookie_id, ledger, e)]
            self.fault(bookie, ledger, stored)

    def discarded(self, bookie: SimBookie) -> None:
        """Note that a decommissioned bookie takes along the replicas that the store did not know of."""
        for ledger in self.ledgers.values():
            if not ledger.protected or ledger.required is not None:
                ledger.end_in_doubt = True
                self.fault(bookie, ledger, range(ledger.sent))
            else:
                # Undo may have restored the ledger as under-replicated, without counting on this bookie.
                named = {
                    entry_id for entry_id in ledger.hit if bookie.bookie_id in ledger.write_set(entry_id)
                }
                self.fault(bookie, ledger, named | ledger.unreadable)

    def fault(self, bookie: SimBookie, ledger: Ledger, entry_ids: Collection[int]) -> None:
        """Record that the bookie is about to lose its replicas of these entries."""
        others = [bookie_id for bookie_id in self._bookies if bookie_id != bookie.bookie_id]
        # A garbage collection in progress may have verified the replica a moment ago.
        collecting = any(other.collecting for other in self._bookies.values())
        for entry_id in entry_ids:
            holders = {bookie_id for bookie_id in others if self.has(bookie_id, ledger, entry_id)}
            named = ledger.write_set(entry_id)
            ledger.hit.add(entry_id)
            if not ledger.protected or collecting or not holders:
                ledger.destroyed.add(entry_id)
                ledger.unreadable.add(entry_id)
            elif bookie.bookie_id not in named or holders.isdisjoint(named):
                ledger.unreadable.add(entry_id)  # the bookie may be the target of a move in progress

    # -- the end of the simulation ------------------------------------------------------------------------

    def check_stored(self) -> None:
        for ledger in self.ledgers.values():
            for entry_id in range(ledger.acknowledged if ledger.protected else 0):
                stored = any(self.has(bookie_id, ledger, entry_id) for bookie_id in self._bookies)
                assert stored or entry_id in ledger.destroyed, (
                    f"I21: entry {entry_id} of {ledger.name} was deleted from its last bookie"
                )

    def check_unrecoverable(self, ledger: Ledger, error: Exception) -> None:
        excused = not ledger.protected or ledger.required is not None or ledger.end_in_doubt or ledger.hit
        # A lost bookie stays registered for a moment, so a ledger that is created afterwards can name it.
        wiped = self._wiped.intersection(ledger.metadata.last_segment.ensemble if ledger.metadata else ())
        excused = excused or any(self._bookies[bookie_id].retired for bookie_id in wiped)
        assert excused, f"I14: {ledger.name} cannot be recovered: {error}"

    def check_read(self, ledger: Ledger, entry_id: int, result: bytes | Exception) -> None:
        if isinstance(result, bytes):
            self._world.covered["entry read"] += 1
            if ledger.unannounced and not all(
                self.has(b, ledger, entry_id) or (b, entry_id) in ledger.joined
                for b in ledger.write_set(entry_id)
            ):
                return  # a documented limit: a bookie that has missed the add may serve the earlier entry
            assert result == ledger.payload(entry_id), f"I2: entry {entry_id} of {ledger.name} is {result!r}"
        else:
            assert not ledger.is_readable(entry_id), f"I1: entry {entry_id} of {ledger.name}: {result}"
