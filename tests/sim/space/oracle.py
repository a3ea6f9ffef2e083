"""The invariants about space. docs/internals/invariants.md lists them by number.

The oracle uses none of the product's figures. It knows the sizes of the files, the entries on the network and
in the bookies' storage, and the metadata.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence, Set
from dataclasses import dataclass

from bkctl.formats.underreplication import lock_path
from bkctl.types import BookieId, EntryId
from tests.sim.operator.oracle import Ledger, Oracle
from tests.sim.operator.processes import Machines, Process
from tests.sim.space.bookie import FiniteBookie, FiniteVolume
from tests.sim.space.plans import ENTRY_BYTES, JOURNAL_BYTES, Layout
from tests.sim.world import S

APPLICATION = "application"

_PAYLOAD = re.compile(rb"<entry (\d+) of (\w+)>")
_CLIENT_SHARE = 0.02  # of a volume's limit; copies must leave at least this to clients
_FITTING_SHARE = 0.85  # of a volume's limit; a copy that stays below this must be made
_IN_FLIGHT_US = S  # after this time, an entry that was sent is stored
_REPEATED_MAX = 2  # entries that a continued copy writes again, so that the target syncs its part
_OVERHEAD = 1.02  # for headers, and for the garbage that a major compaction leaves
_EMPTY_BYTES = ENTRY_BYTES // 2  # of the entry logs of an empty volume

type Replicas = Set[tuple[FiniteBookie, int]]  # with their ledger ids


class LargeLedger(Ledger):
    """A ledger whose entries take noticeable space."""

    def payload(self, entry_id: int) -> bytes:
        return super().payload(entry_id).ljust(ENTRY_BYTES)


@dataclass(frozen=True, slots=True)
class Repair:
    """The entries of one segment that a lost bookie should have."""

    ledger: Ledger
    ensemble: Sequence[BookieId]
    size_bytes: int


class SpaceOracle:
    """Watches the entries that bookies are sent. `on_copied` gets the sender and the target of each copy."""

    def __init__(self, machines: Machines, oracle: Oracle) -> None:
        self.on_copied: Callable[[Process, FiniteBookie], None] = lambda _sender, _target: None
        self._world, self._store, self._oracle = machines.world, machines.store, oracle
        self._bookies: dict[str, FiniteBookie] = {}
        self._added_at = defaultdict[FiniteBookie, list[int]](list)  # for each entry from a client
        self._copy_began_at: dict[FiniteBookie, int] = {}  # the latest, since the bookie was last full
        self._copied_at: dict[tuple[FiniteBookie, Ledger, int], int] = {}
        self._repeated = Counter[object]()  # entries, by copy
        self._locked_at: dict[str, int] = {}
        self._unfinished: dict[tuple[FiniteBookie, Ledger], tuple[int, int]] = {}  # its start, and an entry
        self._fault_at = 0
        machines.on_sent = self._note_sent
        self._store.begin_session(self._note_changes)

    def add_bookie(self, bookie: FiniteBookie) -> None:
        self._bookies[bookie.name] = bookie
        bookie.on_full = self._check_cause

    @property
    def _running(self) -> list[FiniteBookie]:
        return [bookie for bookie in self._bookies.values() if bookie.server is not None]

    @property
    def ledgers(self) -> list[Ledger]:
        return [ledger for ledger in self._oracle.ledgers.values() if ledger.exists]

    def _fail(self, message: str) -> None:
        """End the simulation from within a process, which might catch an exception."""
        self._world.failure = self._world.failure or AssertionError(message)

    # -- no move fills a bookie ----------------------------------------------------------------------

    def _note_changes(self, changes: Sequence[tuple[object, str]]) -> None:
        self._locked_at |= {path: self._world.now for _, path in changes if "/locks/" in path}
        for (target, ledger), (_, entry_id) in [*self._unfinished.items()]:
            if not ledger.exists or target.bookie_id in ledger.write_set(entry_id):
                del self._unfinished[target, ledger]

    def _note_sent(self, sender: Process, receiver: Process, data: bytes) -> None:
        if sender.name in self._bookies or (target := self._bookies.get(receiver.name)) is None:
            return
        position = 0
        while match := _PAYLOAD.search(data, position):
            position = match.start() + ENTRY_BYTES
            ledger, entry_id = self._oracle.ledgers[match[2].decode()], int(match[1])
            # The recovery of an open ledger writes as a client does, and so does the filling of a gap.
            is_finished = ledger.metadata.closed or entry_id < ledger.metadata.last_segment.first_entry_id
            if (
                sender.name == APPLICATION
                or not is_finished
                or target.bookie_id in ledger.write_set(entry_id)
            ):
                self._added_at[target].append(self._world.now)
            else:
                self._note_copied(sender, target, ledger, entry_id)

    def _note_copied(self, sender: Process, target: FiniteBookie, ledger: Ledger, entry_id: int) -> None:
        covered, volume = self._world.covered, target.volume_of(ledger.ledger_id)
        began_at = self._locked_at[lock_path("/ledgers", ledger.ledger_id)]
        if not target.is_full:
            self._copy_began_at[target] = max(began_at, self._copy_began_at.get(target, 0))
        covered["entry copied"] += 1
        covered["entry copied to a volume above 80 % of its limit"] += (
            volume.used_bytes > 0.8 * volume.limit_bytes
        )
        self._check_repetition(target, ledger, entry_id, began_at)
        if ledger.exists:
            earlier_at, _ = self._unfinished.get((target, ledger), (began_at, 0))
            covered["interrupted copy continued"] += earlier_at < began_at
            self._unfinished[target, ledger] = began_at, entry_id
        self.on_copied(sender, target)

    def _check_repetition(self, target: FiniteBookie, ledger: Ledger, entry_id: int, began_at: int) -> None:
        """Check that a copy skips what an earlier one has stored."""
        sent_at = self._copied_at.get((target, ledger, entry_id), began_at)
        self._copied_at[target, ledger, entry_id] = self._world.now
        if sent_at + _IN_FLIGHT_US < began_at and self._oracle.has(target.bookie_id, ledger, entry_id):
            copy = target, ledger, ledger.metadata.segment_at(EntryId(entry_id)), began_at
            self._repeated[copy] += 1
            if self._repeated[copy] > _REPEATED_MAX:
                self._fail(f"I33: the copy of {ledger.name} to {target.name} repeats entry {entry_id}")

    def _check_cause(self, bookie: FiniteBookie) -> None:
        """Check that clients have used up their share since the last copy to this bookie began."""
        self._world.covered["bookie filled by clients"] += 1
        if (began_at := self._copy_began_at.pop(bookie, None)) is not None:
            added_bytes = ENTRY_BYTES * sum(at > began_at - _IN_FLIGHT_US for at in self._added_at[bookie])
            if added_bytes < _CLIENT_SHARE * min(volume.limit_bytes for volume in bookie.volumes):
                self._fail(f"I31: copies have made {bookie.name} read-only, with {_usage(bookie)}")

    # -- what fits is completed ----------------------------------------------------------------------

    def _entry_ids(self, ledger: Ledger) -> range:
        return range(ledger.metadata.last_entry_id + 1 if ledger.metadata.closed else ledger.acknowledged)

    def could_hold(self, leaving: FiniteBookie) -> bool:
        """Return whether the other bookies could take a bookie's closed ledgers, if packed perfectly."""
        closed = (ledger for ledger in self.ledgers if ledger.metadata.closed)
        write_sets = [ledger.write_set(entry_id) for ledger in closed for entry_id in self._entry_ids(ledger)]
        moving = [write_set for write_set in write_sets if leaving.bookie_id in write_set]

        def entries_taken(bookie: FiniteBookie) -> int:
            limit = sum(volume.limit_bytes for volume in _distinct(bookie)) // ENTRY_BYTES
            free = max(0, limit - sum(bookie.bookie_id in write_set for write_set in write_sets))
            return min(free, sum(bookie.bookie_id not in write_set for write_set in moving))

        silent = (each.bookie_id for each in self._bookies.values() if each.server is None)
        if any(self._store.find(f"/ledgers/available/{bookie_id}") for bookie_id in silent):
            return True  # the space of a bookie that has just crashed is unknown
        return len(moving) <= sum(entries_taken(each) for each in self._bookies.values() if not each.retired)

    def _is_repairable(self, ledger: Ledger) -> bool:
        """Return whether each entry has a source, and a recovery can find the ledger's end."""
        lost = {bookie.bookie_id for bookie in self._bookies.values() if bookie.retired}
        metadata = ledger.metadata
        if not metadata.closed and len(lost & {*metadata.last_segment.ensemble}) >= metadata.ack_quorum_size:
            return False
        return all(
            any(self._oracle.has(each, ledger, entry_id) for each in ledger.write_set(entry_id))
            for entry_id in self._entry_ids(ledger)
        )

    def repairs(self) -> Iterator[Repair]:
        """Yield the repairs that closed ledgers still need."""
        lost = {bookie.bookie_id for bookie in self._bookies.values() if bookie.retired}
        for ledger in self.ledgers:
            counts = Counter(
                (ledger.metadata.segment_at(EntryId(entry_id)), bookie_id)
                for entry_id in (self._entry_ids(ledger) if ledger.metadata.closed else ())
                for bookie_id in ledger.write_set(entry_id)
                if bookie_id in lost
            )
            for (segment, _), entries in counts.items():
                yield Repair(ledger, segment.ensemble, entries * ENTRY_BYTES)

    def note_fault(self) -> None:
        """Excuse the copies in progress, which this fault may interrupt."""
        self._fault_at = self._world.now

    def unfinished_copy(self) -> str:
        """Describe an unfinished copy that no fault and no client has disturbed, or return ""."""
        for (target, ledger), (began_at, _) in self._unfinished.items():
            disturbed_at = max([self._fault_at, *self._added_at[target][-1:]])
            if began_at > disturbed_at and self._is_repairable(ledger):
                return f"I32: the copy of {ledger.name} to {target.name} does not end, with {_usage(target)}"
        return ""

    def fitting_repair(self, measure: Callable[[FiniteBookie, FiniteVolume], int]) -> str:
        """Describe a repair that plainly fits beside the bytes that `measure` counts, or return ""."""
        for repair in self.repairs():
            for bookie in self._running:
                if bookie.bookie_id in repair.ensemble or bookie.is_leaving or bookie.is_full:
                    continue
                volume = bookie.volume_of(repair.ledger.ledger_id)
                limit_bytes = volume.limit_bytes - JOURNAL_BYTES * (bookie.layout is Layout.SHARED)
                fits = measure(bookie, volume) + repair.size_bytes <= _FITTING_SHARE * limit_bytes
                if fits and self._is_repairable(repair.ledger):
                    what = f"{repair.size_bytes >> 10} KiB of {repair.ledger.name}"
                    return f"I32: {what} are not copied to {bookie.name}, which has {_usage(bookie)}"
        return ""

    def missing_replica(self) -> str:
        """Describe a replica that is missing although it has a source, or return ""."""
        for ledger in self.ledgers:
            missing = (
                f"I32: {bookie_id} lacks entry {entry_id} of {ledger.name}, although there is space"
                for entry_id in self._entry_ids(ledger)
                for bookie_id in ledger.write_set(entry_id)
                if not self._oracle.has(bookie_id, ledger, entry_id)
            )
            if (first := next(missing, "")) and self._is_repairable(ledger):
                return first
        return ""

    # -- space returns -------------------------------------------------------------------------------

    def deleted_entries(self) -> set[tuple[str, int, int]]:
        """Return the bookie, ledger id and entry id of what is still stored of deleted ledgers."""
        existing = {ledger.ledger_id for ledger in self.ledgers}
        return {
            (bookie.name, *key)
            for bookie in self._bookies.values()
            if bookie.server is not None
            for key in bookie.stored_entries()
            if key[0] not in existing
        }

    def undeleted_bytes(self, bookie: FiniteBookie, volume: FiniteVolume) -> int:
        """Return the size of what a volume stores of the existing ledgers, including superfluous replicas."""
        here = {each.ledger_id for each in self.ledgers if bookie.volume_of(each.ledger_id) is volume}
        return ENTRY_BYTES * sum(ledger_id in here for ledger_id, _ in bookie.stored_entries())

    def needed_replicas(self) -> Replicas:
        """Return what the running bookies must keep. A bookie deletes only whole ledgers."""
        return {
            (bookie, ledger.ledger_id)
            for bookie in self._running
            for ledger, entry_ids in self._stored(bookie)
            if self._is_needed(bookie, ledger, entry_ids)
        }

    def needed_bytes(self, bookie: FiniteBookie, volume: FiniteVolume, kept: Replicas = frozenset()) -> int:
        """Return the size of what a volume must keep, and of the `kept` replicas."""
        return ENTRY_BYTES * sum(
            len(entry_ids)
            for ledger, entry_ids in self._stored(bookie)
            if bookie.volume_of(ledger.ledger_id) is volume
            and ((bookie, ledger.ledger_id) in kept or self._is_needed(bookie, ledger, entry_ids))
        )

    def _stored(self, bookie: FiniteBookie) -> list[tuple[Ledger, list[int]]]:
        """Return each existing ledger with the ids of its entries on a bookie."""
        stored = defaultdict[int, list[int]](list)
        for ledger_id, entry_id in bookie.stored_entries():
            stored[ledger_id].append(entry_id)
        return [(ledger, stored[ledger.ledger_id]) for ledger in self.ledgers]

    def _is_needed(self, bookie: FiniteBookie, ledger: Ledger, entry_ids: Sequence[int]) -> bool:
        metadata = ledger.metadata
        if not metadata.closed or any(bookie.bookie_id in each.ensemble for each in metadata.segments):
            return True
        # All entries count, because an unindexed record may be any of them.
        for entry_id in self._entry_ids(ledger) if entry_ids else ():
            if not any(self._oracle.has(each, ledger, entry_id) for each in ledger.write_set(entry_id)):
                self._world.covered["part kept as the last replica"] += 1
                return True
        # A copy that has reached its end looks like a moved replica, which stays while the ledger lacks one.
        unrepaired = [each.ensemble for each in self.repairs() if each.ledger is ledger] if entry_ids else []
        ends = (end for segment, end in metadata.finished_segments() if segment.ensemble in unrepaired)
        skipped = metadata.ensemble_size - metadata.write_quorum_size
        return any(end - 1 - skipped <= entry_id < end for end in ends for entry_id in entry_ids)

    def surplus(self) -> str:
        """Describe a volume whose entry logs are larger than its live data, or return ""."""
        for bookie in self._running:
            for volume in _distinct(bookie):
                needed, stored = self.needed_bytes(bookie, volume), volume.log_bytes
                if stored > _OVERHEAD * needed + _EMPTY_BYTES:
                    return f"I33: {bookie.name} stores {stored >> 10} KiB for {needed >> 10} KiB of live data"
        return ""


def _distinct(bookie: FiniteBookie) -> list[FiniteVolume]:
    return [*{volume.root: volume for volume in bookie.volumes}.values()]


def _usage(bookie: FiniteBookie) -> str:
    return " and ".join(f"{v.used_bytes >> 10} of {v.limit_bytes >> 10} KiB used" for v in _distinct(bookie))
