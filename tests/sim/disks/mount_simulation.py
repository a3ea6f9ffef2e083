"""Steps that swap, copy, roll back and remount the volumes of bookies."""

from functools import partial

from tests.sim.disk import Loss
from tests.sim.disks.bookie import Machine
from tests.sim.disks.simulation import Simulation

_DISK_CHECK_S = 10  # the default interval of the check, which simulations run only on request
_GENERATION_S = 31  # by then a running bookie has raised its generation after a write


class MountSimulation(Simulation):
    """The accidents and routines of an operator who handles volumes."""

    def do_round(self, seed: str) -> None:
        super().do_round(seed)
        self._synced_at_snapshot: dict[Machine, int] = {}

    def _shut_down(self, machine: Machine, how: str) -> None:
        if how == "stop" and machine.server is not None:
            self._finish(machine.process, machine.stop())
        machine.crash(self.rng.choice(list(Loss)))  # an unmount would sync, but a reboot need not

    def do_swap(self, word: str, how: str, other: str = "") -> None:
        """Swap two volumes of a bookie, or of two bookies. The start must fail, and change nothing."""
        self._settle()
        machines = [
            each for each in self._named(word) + self._named(other or word) if self.faults.is_sound(each)
        ]
        if len(machines) < 2:
            return
        first = self.rng.choice(machines[0].volumes).path
        others = [volume.path for volume in machines[1].volumes if volume.path != first]
        if not others:
            return
        machine, paths = machines[0], (first, self.rng.choice(others))
        for each in machines:
            self._shut_down(each, how)
        self.mounts.swap(*paths)
        before = [volume.contents() for volume in machine.volumes]
        machine.start(accept_missing=self.rng.random() < 0.5)
        self._settle()
        if machine.server is not None:  # report the loss, if there is one
            self._collect(machine)
            for ledger in self._existing():
                self._finish(self._application, self._probe(machine, ledger))
        assert machine.server is None, f"expect that {machine.name} does not start with {paths} swapped"
        named = all(path in str(machine.refusal) for path in paths[: 1 if other else 2])
        assert named, f"expect that the error names {paths}: {machine.refusal}"
        unchanged = before == [volume.contents() for volume in machine.volumes]
        assert unchanged, f"expect that a start with {paths} swapped changes nothing"
        self.mounts.swap(*paths)
        self.world.covered["swapped volumes rejected"] += 1

    def do_copy(self, word: str, how: str) -> None:
        """Move some volumes of a stopped bookie to new disks, faithfully."""
        self._settle()
        for machine in filter(self.faults.is_sound, self._named(word)):
            self._shut_down(machine, how)
            self.faults.copy(machine)
            self.world.covered["volumes copied"] += 1

    def do_snapshot(self, word: str, *when: str) -> None:
        for machine in self._named(word):
            self._inject(machine, "snapshot", when, partial(self._snapshot, machine))

    def _snapshot(self, machine: Machine) -> None:
        self.faults.snapshot(machine)
        self.oracle.written.discard(machine.bookie_id)
        synced, received = machine.journal_writes
        self._synced_at_snapshot[machine] = received if machine.server is None else synced

    def do_update_snapshot(self, word: str, *when: str) -> None:
        for machine in self._named(word):
            self._inject(machine, "later snapshot", when, partial(self._update_snapshot, machine))

    def _update_snapshot(self, machine: Machine) -> bool:
        if is_due := machine in self._synced_at_snapshot and self.faults.has_snapshot(machine):
            self.faults.update_snapshot(machine)
        return is_due

    def do_renew(self, word: str) -> None:
        """Replace all disks of a bookie. The old ones take the place of its snapshot."""
        self._settle()
        for machine in filter(self.faults.is_sound, self._named(word)):
            self._shut_down(machine, "crash")
            self.faults.renew(machine)
            machine.start(integrity_checking=True, accept_empty=True)
            self._settle()
            assert machine.server is not None, f"expect that {machine.name} runs: {machine.refusal}"
            self.world.covered["all disks replaced"] += 1

    def do_rollback(self, word: str, which: str, how: str) -> None:
        """End the generation by a `stop`, a `restart` or a `wait`, and return volumes to their snapshot.

        `which` is `all`, `any`, `some` (not all), or a role such as `index`. The bookie stays down. A `crash`
        ends no generation, unless the rollback could lose the last writes, as the fault model allows.
        """
        self._settle()
        for machine in self._named(word):
            if self.faults.has_snapshot(machine) and self._end_generation(machine, how):
                count = self.faults.roll_back(machine, which, self._existing())
                whole = count == len(machine.volumes)
                self.world.covered[f"{'all' if whole else 'some'} volumes rolled back"] += count > 0

    def _end_generation(self, machine: Machine, how: str) -> bool:
        """Return False if the bookie cannot end it, because it is down or has no usable ledger directory."""
        if how == "crash":
            is_quiet = self._synced_at_snapshot.get(machine) == machine.journal_writes[1]
            if is_quiet and self.faults.is_sound(machine):
                self.world.covered["rollback within a generation"] += 1
                self._shut_down(machine, how)
                return True
            how = "wait"
        if machine.server is None:
            return False
        unusable = {*self.faults.broken(machine), *machine.offline}
        if len(unusable) == self.plan.layout.directories:
            return False
        if how == "wait" and machine.bookie_id in self.oracle.written:
            self._sleep(_DISK_CHECK_S)
            if unusable:
                machine.check_disks()
            self._sleep(_GENERATION_S - _DISK_CHECK_S)
        elif how != "stop":
            machine.crash(None)
            self._start(machine)
            self._settle()
            if machine.server is None:
                return False
        self._shut_down(machine, how)
        return True

    def do_remount(self, word: str) -> None:
        """Repair the volumes that have failed in this round, and bring them online with `--keep-data`."""
        for machine in self._serving(word):
            for number in machine.offline:
                self.faults.repair(machine, number)
                self._request(machine, self._bring_online(machine, number, keep_data=True))
