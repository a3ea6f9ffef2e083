"""Injects faults into the volumes of a cluster, and remembers what they may have destroyed."""

import random
from collections import Counter
from collections.abc import Collection, Iterator

from bkctl.formats import entry_log, index
from tests.sim.disk import Loss
from tests.sim.disks.bookie import Machine
from tests.sim.disks.oracle import Ledger
from tests.sim.disks.volumes import SECTOR_BYTES, Failure, File, Mounts, Volume

# The offsets of the fields from the position of an entry, which follows its size.
_FIELDS = {
    "size": range(-4, 0),
    "ledger": range(8),
    "entry": range(8, 16),
    "lac": range(16, 24),
    "digest": range(32, 36),
    "payload": range(52, 136),
}

Directory = tuple[Machine, int]


class Faults:
    """The faults of one simulation.

    Attributes:
        failed: The directories that have failed or were exchanged since the cluster last healed.
        unreadable: Those that have had a bad sector since then, which also fails the reads of its neighbours.
        outdated: Those of which a volume, or the journal, has become empty or older since then.
        unnoticed: The machines that have not served since all their working volumes were rolled back.
        renewed: The new volumes of the machines whose disks were all replaced in this round.
        store_restored: Whether the metadata store has gone back in this round.
        unscrubbed: The corruptions of each machine that no complete scrub has followed yet.
    """

    def __init__(self, mounts: Mounts, rng: random.Random) -> None:
        self.failed: set[Directory] = set()
        self.unreadable: set[Directory] = set()
        self.outdated: set[Directory] = set()
        self.unnoticed: set[Machine] = set()
        self.renewed: dict[Machine, list[Volume]] = {}
        self.store_restored = False
        self.unscrubbed = Counter[Machine]()
        self._mounts = mounts
        self._chance = rng
        self._interrupted: set[Volume] = set()  # those that have failed in this round
        self._snapshots: dict[Machine, list[Volume]] = {}
        self._logged: dict[tuple[Machine, Ledger], set[int]] = {}  # the entries that a rollback has left
        self._stale: dict[str, Volume] = {}  # the volume that last failed at each mount point, or was removed
        self._mount_points: list[Volume] = []  # uncovered by an unmount

    def end_round(self) -> None:
        self.store_restored = False
        for each in (self.failed, self.unreadable, self.outdated, self.unnoticed, self.unscrubbed):
            each.clear()
        self._interrupted, self._snapshots, self._logged, self.renewed = set(), {}, {}, {}

    @property
    def affected(self) -> set[Directory]:
        """The directories that may be unable to serve an entry."""
        return self.failed | self.unreadable | self.outdated

    def failed_numbers(self, machine: Machine) -> list[int]:
        return sorted(number for each, number in self.failed if each is machine)

    def is_sound(self, machine: Machine) -> bool:
        """Return whether all its volumes have worked and stayed current in this round."""
        return all(each is not machine for each, _ in self.failed | self.outdated)

    def may_have_destroyed(self, machine: Machine, ledger: Ledger) -> bool:
        """Return whether any replica may be gone. A disk that fails and returns destroys none."""
        return (machine, machine.directory_of(ledger.ledger_id)) in self.outdated | self.unreadable

    def rot(self, machine: Machine, ledger: Ledger, entry_id: int, field: str) -> bool:
        """Corrupt a flushed entry, its sector, or its log's header or map. Return whether there is one."""
        found = self._locate(machine, ledger, entry_id)
        if found is None:
            return False
        file, position = found
        journal_id = machine.journal_id_of(file)
        if journal_id is not None and (field not in _FIELDS or machine.may_replay(journal_id, position)):
            return False  # a corrupt journal is another subject; see tests/faults
        self.unscrubbed[machine] += 1
        if field == "sector":
            self._add_bad_sector(machine, file, position // SECTOR_BYTES)
            file.is_cached = self._chance.random() < 0.3
            self.unreadable.add((machine, machine.directory_of(ledger.ledger_id)))
        elif field in _FIELDS:
            self._flip(file, position + self._chance.choice(_FIELDS[field]))
            ledger.hit[machine.bookie_id].add(entry_id)
            ledger.rotten[machine.bookie_id].add(entry_id)
            file.rotten_ledger = ledger
        else:
            map_offset = int.from_bytes(file.durable[entry_log.MAP_OFFSET_AT : entry_log.MAP_COUNT_AT])
            in_map = field == "map" and entry_log.HEADER_BYTES < map_offset < len(file.durable)
            offsets = range(map_offset, len(file.durable)) if in_map else range(entry_log.FIELDS_END)
            self._flip(file, self._chance.choice(offsets))
        return True

    def _add_bad_sector(self, machine: Machine, file: File, sector: int) -> None:
        """Make a sector unreadable. The bookie need not keep the unindexed entries that this destroys."""
        readable = {key: self._in_logs(*key) for key in self._logged if key[0] is machine}
        file.bad_sectors.add(sector)
        for key, before in readable.items():
            self._logged[key] -= before - self._in_logs(*key)

    def _flip(self, file: File, offset: int) -> None:
        file.flip(offset, 1 << self._chance.randrange(8))

    def _locate(self, machine: Machine, ledger: Ledger, entry_id: int) -> tuple[File, int] | None:
        """Return the log and the position at which the mounted index has the entry."""
        paths = machine.paths(machine.directory_of(ledger.ledger_id))
        table = self._mounts[paths[-1]].indexes.get(f"{paths[-1]}/current/locations")
        value = table and table.values.get(index.entry_key(ledger.ledger_id, entry_id))
        if not value:
            return None
        log_id, position = entry_log.unpack_location(index.unpack_location_value(value))
        file = self._mounts[paths[0]].files.get(f"{paths[0]}/current/{entry_log.file_name(log_id)}")
        return (file, position) if file and position + _FIELDS["payload"].stop <= len(file.durable) else None

    def stored(self, machine: Machine, ledger: Ledger, entry_id: int) -> bytes | None:
        """Return a replica, intact or not, without the bookie's knowledge. An unreadable one is empty."""
        if (entry := machine.unflushed(ledger.ledger_id, entry_id)) is not None:
            return entry
        if (found := self._locate(machine, ledger, entry_id)) is None:
            return None
        file, position = found
        end = position + int.from_bytes(file.durable[position - entry_log.SIZE_BYTES : position])
        sectors = range(position // SECTOR_BYTES, (end - 1) // SECTOR_BYTES + 1)
        unreadable = any(bad in sectors for bad in file.bad_sectors) or end > len(file.durable)
        return b"" if unreadable else file.durable[position:end]

    def faulty(self, machine: Machine, ledger: Ledger) -> set[int]:
        """Return the entries that the bookie owes, and of which it has no intact replica."""
        owed = ledger.owed_by(machine.bookie_id)
        return {
            each for each in owed if not ledger.is_intact(each, self.stored(machine, ledger, each) or b"")
        }

    def corrupt_logs(self, machine: Machine, excused: Collection[Ledger]) -> list[str]:
        """Return the closed logs with a bad sector, or a corrupt entry of a ledger that is not excused."""
        files = (named for volume in machine.volumes for named in volume.files.items())
        found = [name for name, file in files if self._is_corrupt(file, excused)]
        return [name for name in found if name not in machine.open_logs]

    def _is_corrupt(self, file: File, excused: Collection[Ledger]) -> bool:
        return bool(file.bad_sectors) or (file.rotten_ledger not in (None, *excused))

    def fail(self, machine: Machine, number: int, how: str) -> None:
        """Let the volume of a ledger directory or of its index fail, or unmount it."""
        self.failed.add((machine, number))
        volume = self._mounts[self._chance.choice(machine.paths(number))]
        if volume not in self._mount_points:
            self._stale[volume.path] = volume
            self._interrupted.add(volume)
            if how == "unmount":
                self._mount_points.append(self._mounts.mount_empty(volume.path))
            else:
                volume.failure = Failure(how)

    def broken(self, machine: Machine) -> Iterator[int]:
        """Yield the numbers of the directories that the running bookie cannot use any more."""
        for number in range(len(machine.settings.ledger_directories)):
            volumes = [self._mounts[path] for path in machine.paths(number)]
            if any(volume.failure or machine.is_exchanged(volume.path) for volume in volumes):
                yield number

    def replace(self, machine: Machine, number: int) -> None:
        """Mount empty volumes for a ledger directory and its index."""
        self.failed.add((machine, number))
        self.outdated.add((machine, number))
        for path in machine.paths(number):
            if self._mounts[path] not in self._mount_points:
                self._stale[path] = self._mounts[path]
            self._mounts.mount_empty(path)

    def reappear(self, machine: Machine, number: int, share: float) -> bool:
        """Mount a share of a directory's stale volumes again, repaired, even over their replacements."""
        paths = [
            path for path in machine.paths(number) if path in self._stale and self._chance.random() < share
        ]
        self._mount_stale(machine, number, paths)
        return bool(paths)

    def repair(self, machine: Machine, number: int) -> None:
        """Mount the volumes of a directory again that have failed in this round."""
        paths = [path for path in machine.paths(number) if self._stale.get(path) in self._interrupted]
        self._mount_stale(machine, number, paths)

    def _mount_stale(self, machine: Machine, number: int, paths: list[str]) -> None:
        for path in paths:
            if self._stale[path] not in self._interrupted:
                self.outdated.add((machine, number))
            self.failed.add((machine, number))
            mounted = self._mounts[path]
            self._mounts[path] = volume = self._stale.pop(path)
            if volume is not mounted and volume.device == mounted.device and machine.process is not None:
                volume.device = self._mounts.new_device()  # the bookie keeps the covered device in use
            self.unscrubbed[machine] += any(self._is_corrupt(file, ()) for file in volume.files.values())
            if volume.failure is Failure.DEAD and machine.process is None:
                volume.lose_power(Loss.TAIL)
            volume.failure = None

    # -- copies and snapshots ------------------------------------------------------------------------

    def _subset(self, volumes: list[Volume], count_max: int) -> list[Volume]:
        return self._chance.sample(volumes, self._chance.randint(1, max(1, count_max)))

    def copy(self, machine: Machine) -> None:
        for volume in self._subset(machine.volumes, len(machine.volumes)):
            self._mounts[volume.path] = self._mounts.copy_of(volume.path)

    def snapshot(self, machine: Machine) -> None:
        """Save all volumes of a machine at one instant, with any part of their unsynced data."""
        loss = self._chance.choice(list(Loss))
        mounted = (each for each in machine.volumes if each not in self._mount_points)
        self._snapshots[machine] = [self._mounts.copy_of(volume.path, loss) for volume in mounted]

    def update_snapshot(self, machine: Machine) -> None:
        """Save some of the volumes again, so that the snapshot shows several instants."""
        earlier = {volume.path: volume for volume in self._snapshots[machine]}
        self.snapshot(machine)
        later = self._subset(self._snapshots[machine], len(self._snapshots[machine]) - 1)
        self._snapshots[machine] = [*(earlier | {volume.path: volume for volume in later}).values()]

    def has_snapshot(self, machine: Machine) -> bool:
        return machine in self._snapshots

    def renew(self, machine: Machine) -> None:
        self._snapshots[machine] = machine.volumes
        for volume in machine.volumes:
            self._mounts.mount_empty(volume.path)
            self._outdate(machine, volume.path)
        machine.create_directories()
        self.renewed[machine] = machine.volumes

    def roll_back(self, machine: Machine, which: str, ledgers: list[Ledger]) -> int:
        """Mount volumes of the snapshot, and return how many.

        See `MountSimulation.do_rollback` for `which`.
        """
        saved = self._snapshots.pop(machine)
        chosen = [volume for volume in saved if which == "all" or which in volume.path]
        chosen = chosen or self._subset(saved, len(saved) - (which == "some"))
        for volume in chosen:
            self._mounts[volume.path] = volume
            self._outdate(machine, volume.path)
        failed = [path for number in self.failed_numbers(machine) for path in machine.paths(number)]
        if all(volume in chosen or volume.path in failed for volume in machine.volumes):
            self.unnoticed.add(machine)
        files = (file for volume in machine.volumes for file in volume.files.values())
        self.unscrubbed[machine] += any(self._is_corrupt(file, ()) for file in files)
        self._logged |= {(machine, ledger): self._in_logs(machine, ledger) for ledger in ledgers}
        return len(chosen)

    def mount_renewed(self, machine: Machine) -> None:
        self._mounts.update((volume.path, volume) for volume in self.renewed[machine])
        self._logged = {key: logged for key, logged in self._logged.items() if key[0] is not machine}

    def _outdate(self, machine: Machine, path: str) -> None:
        numbers = range(len(machine.settings.ledger_directories))
        own = [number for number in numbers if path in machine.paths(number)]
        self.outdated.update((machine, number) for number in own or numbers)

    def _in_logs(self, machine: Machine, ledger: Ledger) -> set[int]:
        files = self._mounts[machine.paths(machine.directory_of(ledger.ledger_id))[0]].files
        logs = b"".join(file.readable() for name, file in files.items() if name.endswith(".log"))
        return {each for each in ledger.owed_by(machine.bookie_id) if ledger.payload(each) in logs}

    def deleted_since_rollback(self, machine: Machine, ledger: Ledger) -> set[int]:
        """Return the owed entries that have left the entry logs, whether or not an index knew them."""
        before = self._logged.get((machine, ledger), set()) - ledger.rotten[machine.bookie_id]
        return before.intersection(ledger.owed_by(machine.bookie_id)) - self._in_logs(machine, ledger)
