"""The rounds of a simulation about disks, generated from seeds or parsed from text.

In a round, `A`, `B`, `C` and `R` are its new ledgers, and `P` is the ledger that the previous round has left.
`A.0` is the first bookie in the ensemble with which `A` was created. A fault ends with a phase and a number,
such as `flush 3`: it then strikes before the fourth I/O call that the bookie makes during a flush.
"""

import enum
import random
from collections.abc import Callable
from dataclasses import astuple, dataclass, replace

from tests.sim.operator.plans import Step, with_cpu_limit

ROUNDS = 20  # consecutive seeds that share a cluster
ROT_FIELDS = ("size", "ledger", "entry", "lac", "digest", "payload", "payload", "header", "map")
_FAILURES = ("dead", "dead", "read-only", "sync", "unmount", "offline")


class Phase(enum.StrEnum):
    """What a bookie is doing when a fault strikes."""

    ADD = "add"
    COMMIT = "commit"  # the journal has written a group commit, and not yet synced it
    FENCE = "fence"
    FLUSH = "flush"
    HOLES = "holes"  # they precede a compaction, and leave it enough garbage at these sizes
    COMPACTION = "compaction"
    RELOCATION = "relocation"  # a compaction has published its log, and points the index to it
    REMOVAL = "removal"  # a compaction deletes its sources
    SCRUB = "scrub"
    REPAIR = "repair"
    OFFLINE = "offline"  # a directory is offline, and that is not yet recorded
    REPLACEMENT = "replacement"
    REFILL = "refill"  # the integrity check copies entries to a new disk
    START = "start"
    STOP = "stop"


@dataclass(frozen=True, slots=True)
class Layout:
    """The cluster of a simulation. All but the first two numbers are switches.

    A single directory shares its disk with the journal, whose files then become entry logs. It never fails.
    """

    bookies: int
    directories: int
    separate_indexes: int
    read_cache: int
    check_first_adds: int  # without this check, only its own record keeps a bookie from forgetting a fence


@dataclass(frozen=True, slots=True)
class Plan:
    """A layout and steps. Each round begins with `round SEED`, and ends with `heal`."""

    layout: Layout
    steps: tuple[Step, ...]

    @classmethod
    def parse(cls, text: str) -> "Plan":
        """Read what `str` writes. Lines that begin with `#` are comments."""
        head, *lines = (line for line in map(str.strip, text.splitlines()) if line and line[0] != "#")
        return cls(Layout(*map(int, head.split()[1::2])), tuple(map(Step.parse, lines)))

    def __str__(self) -> str:
        values = zip(Layout.__slots__, astuple(self.layout), strict=True)
        return "\n".join([" ".join(f"{name} {value}" for name, value in values), *map(str, self.steps)])


_CALLS_MAX = {  # about as many I/O calls as the phase makes
    Phase.ADD: 2,
    Phase.COMMIT: 2,
    Phase.FENCE: 2,
    Phase.FLUSH: 50,
    Phase.HOLES: 60,
    Phase.COMPACTION: 40,  # until its relocation
    Phase.RELOCATION: 8,
    Phase.REMOVAL: 2,
    Phase.SCRUB: 12,
    Phase.REPAIR: 12,
    Phase.OFFLINE: 14,
    Phase.REPLACEMENT: 40,
    Phase.REFILL: 14,
    Phase.START: 150,
    Phase.STOP: 60,
}
_LABEL_CALLS_PER_VOLUME = 16  # of a relocation, which commits two generations if the index is separate


class _Generator:
    def __init__(self, seed: int, layout: Layout) -> None:
        self.random = random.Random(f"{seed}/disks")
        self.one = lambda *choices: self.random.choice(choices)
        self.layout = layout
        self.quorums = self.one(*["2/2/2"] * 5, "2/2/1", *["3/2/2", "3/3/2"] * (layout.bookies > 2))

    def some(self, share: float, *lines: str) -> list[str]:
        return list(lines) if self.random.random() < share else []

    def write(self, name: str = "A", beside: str = "") -> str:
        digest = self.one("CRC32C", "CRC32C", "CRC32", "MAC")
        return f"write {name} {self.quorums} {digest} {self.random.randint(1, 5)} {beside}"

    def during(self, phase: Phase) -> str:
        """Choose an I/O call of a phase.

        The last steps of a compaction are short and the most dangerous. Their calls are counted separately,
        so that faults reach them however many calls the copy and concurrent work make.
        """
        if phase is Phase.COMPACTION:
            phase = self.one(phase, Phase.RELOCATION, Phase.REMOVAL)
        return self._call_of(phase)

    def _call_of(self, phase: Phase) -> str:
        calls_max = _CALLS_MAX[phase]
        if phase is Phase.RELOCATION and self.layout.separate_indexes:
            calls_max += _LABEL_CALLS_PER_VOLUME * (2 * self.layout.directories + 1)
        return f"{phase} {self.random.randrange(calls_max)}"

    def rot(self, bookie: str = "A.0", name: str = "A", when: str = "") -> str:
        what = self.one(*ROT_FIELDS, *["sector"] * 4)
        return f"rot {bookie} {name} {self.random.randrange(5)} {what} {when}"

    def fail(self, when: str = "", bookie: str = "A.0", name: str = "A") -> str:
        return f"fail {bookie} {name} {self.one(*_FAILURES)} {when}"

    def crash(self, when: str = "", bookie: str = "A.0") -> str:
        return f"crash {bookie} {self.one('kill', 'power', 'tear')} {when}"

    def fault(self, phase: Phase) -> str:
        when = self.during(phase)
        return self.one(
            self.fail(when), self.fail(when), self.rot(when=when), self.rot(when=when), self.crash(when)
        )

    def restart(self) -> list[str]:
        """Restart the bookie, perhaps with its stale disk, and perhaps with a fault during the start."""
        return [
            self.one(self.crash(), self.crash(), "stop A.0"),
            *self.some(0.4, "reappear A.0"),
            *self.some(0.2, self.fault(Phase.START)),
            "start",
        ]

    def aftermath(self) -> list[str]:
        """Let the bookie notice a failure, and replace the disk."""
        return [
            *self.some(0.15, self.fault(Phase.OFFLINE)),
            self.one("check A.0", "flush A.0"),
            *self.some(0.5, "probe"),
            *self.some(0.3, self.write("B")),
            *self.some(0.3, self.one("recover A", "add A 1", "fence A")),
            *self.some(0.25, *self.restart()),
            *self.some(0.25, self.fault(self.one(Phase.REPLACEMENT, Phase.REFILL))),
            f"{self.one('replace', 'replace', 'replace', 'reattach')} A.0",
            *self.some(0.15, *self.restart()),
            "probe",
        ]

    def anything(self) -> str:
        one = self.one
        bookie, name = one("A.0", "A.0", "A.1"), one("A", "A", "P")
        return one(
            self.write("B"), "add A 2", "close A", "fence A", "recover A", "delete P", "delete A", "read A",
            "probe", f"flush {bookie}", f"gc {bookie}", f"scrub {bookie}", f"check {bookie}",
            self.rot(bookie, name), self.fail("", bookie, name), self.crash("", bookie), "start",
            f"reappear {bookie}", f"replace {bookie}", "autorecovery",
        )  # fmt: skip

    # -- profiles ------------------------------------------------------------------------------------

    def faults_during_adds(self) -> list[str]:
        flushed = self.some(0.6, "flush A.0")
        return [self.write(), *flushed, self.fault(Phase.ADD), "add A 3", *self.aftermath()]

    def faults_during_fences(self) -> list[str]:
        fence = self.one("fence A", "fence A", "recover A")
        flushed = self.some(0.6, "flush A.0")
        return [self.write(), *flushed, self.fault(Phase.FENCE), fence, *self.aftermath()]

    def faults_during_flushes(self) -> list[str]:
        more = [*self.some(0.6, "flush A.0"), self.one("add A 2", "fence A", "close A")]
        return [self.write(), *more, self.fault(Phase.FLUSH), "flush A.0", *self.aftermath()]

    def grown_caches(self) -> list[str]:
        stall = f"stall {self.one('A.0', 'all')} {self.one(600, 1500)}"
        grow = ["entry_size 13000", self.write(), stall, f"add A {self.one(9, 14)}"]
        fault = self.fault(self.one(Phase.ADD, Phase.FLUSH, Phase.FLUSH))
        return [*grow, fault, "add A 2", "flush A.0", *self.aftermath()]

    def _sparse_log(self) -> list[str]:
        return [self.write(), "close A", self.write("C", "A"), "flush A.0", "delete C"]

    def faults_during_compactions(self) -> list[str]:
        return [*self._sparse_log(), self.fault(Phase.COMPACTION), "gc A.0", *self.aftermath()]

    def faults_during_holes(self) -> list[str]:
        before = [self.write(), self.write("D", "A"), "close A", self.write("C", "A"), "close D", "flush A.0"]
        before += [*self.some(0.3, "delete D", "gc A.0"), *self.some(0.3, self.rot()), "delete C"]
        if self.random.random() < 0.7:
            return [*before, self.fault(Phase.HOLES), "gc A.0", *self.aftermath()]
        snapshot = f"snapshot A.0 {self.during(Phase.HOLES)}"
        crash, volumes = self.crash(self.during(Phase.HOLES)), self.one("index", "ledgers", "some")
        return [*before, snapshot, crash, "gc A.0", f"rollback A.0 {volumes} crash", *self._start_and_use()]

    def deletions_during_compactions(self) -> list[str]:
        before = [self.write(), self.write("D", "A"), "close A", self.write("C", "A"), "close D", "flush all"]
        before += ["delete C", *self.some(0.5, self.fault(Phase.COMPACTION))]
        overlapping = ["gc all", f"delete {self.one('A', 'D', 'D')}", "sweep all"]
        overlapping = [f"{step} overlap={self.random.randrange(40)}" for step in overlapping]
        return [*before, *overlapping, *self.aftermath()]

    def faults_during_repairs(self) -> list[str]:
        closed = self.some(0.7, "close A")
        fault = self.fault(self.one(Phase.REPAIR, Phase.REPAIR, Phase.SCRUB))
        return [self.write(), *closed, "flush A.0", self.rot(), fault, "scrub A.0", *self.aftermath()]

    def rot_meets_compaction(self) -> list[str]:
        race = self.random.sample(["gc A.0", self.one("scrub A.0", "read A")], 2)
        race[0] += f" overlap={self.random.randrange(15)}"
        crash = self.some(0.3, self.crash(self.during(self.one(Phase.COMPACTION, Phase.REPAIR, Phase.FLUSH))))
        return [*self._sparse_log(), self.rot(), *crash, *race, *self.some(0.3, "gc A.0")]

    def rot_on_every_replica(self) -> list[str]:
        other = self.one(self.rot("A.1"), self.rot("A.1"), self.fail("", "A.1"), self.crash("", "A.1"))
        closed = self.some(0.7, "close A")
        return [self.write(), *closed, "flush all", self.rot(), other, "scrub A.0", "gc A.0", "probe"]

    def rot_in_an_open_ledger(self) -> list[str]:
        last = f"rot A.0 A -1 {self.one('lac', *ROT_FIELDS)}"
        use = self.one("recover A", "add A 2", "fence A")
        return [self.write(), "add A 1", "flush A.0", last, *self.some(0.6, *self.restart()), "probe", use]

    def one_disk_after_another(self) -> list[str]:
        first = [self.fail(), "check A.0", "flush A.0", *self.some(0.5, "replace A.0")]
        second = [self.fail("", "A.0", "B"), *self.some(0.5, "reappear A.0")]
        fenced = self.some(0.5, "fence A")
        return [self.write(), self.write("B"), *fenced, *first, *second, *self.aftermath()]

    def stale_disks(self) -> list[str]:
        unflushed = self.one("add A 2", "fence A")
        lost = [self.fail(), "flush A.0", *self.some(0.5, "replace A.0")]
        back = [self.one(self.crash(), "stop A.0"), "reappear A.0 A", "start"]
        return [self.write(), "flush A.0", unflushed, *lost, *back, "probe"]

    def no_operator(self) -> list[str]:
        closed = self.some(0.7, "close A")
        restart = self.some(0.3, *self.restart())
        return [self.write(), *closed, self.fail(), "check A.0", *restart, "evacuate A.0 A", "probe"]

    def _progress(self) -> list[str]:
        """Change what the bookies store, so that earlier copies of their volumes lack something."""
        return [
            self.one("add A 2", "add A 2", self.write("B")),
            *self.some(0.4, self.one("fence A", "close A", "recover A")),
            *self.some(0.6, "flush all"),
            *self.some(0.25, "delete P", "gc A.0"),
        ]

    def _start_and_use(self) -> list[str]:
        crash = self.crash(self.during(self.one(Phase.START, Phase.START, Phase.REFILL)))
        uses = self.random.sample(["probe", "recover A", "gc A.0"], self.random.randint(1, 3))
        return [*self.some(0.3, crash, "start"), "start", *uses]

    def _snapshot(self, bookie: str = "A.0") -> list[str]:
        if self.random.random() < 0.4:
            phase, work = self._work(bookie)
            return [f"snapshot {bookie} {self.during(phase)}", *work]
        return [*self.some(0.5, f"flush {bookie}"), f"snapshot {bookie}"]

    def _work(self, bookie: str) -> tuple[Phase, list[str]]:
        """Choose a phase, and return it with the steps that lead through it."""
        flush = f"flush {bookie}"
        work = {
            Phase.ADD: ["add A 2"],
            Phase.COMMIT: ["add A 2"],
            Phase.FENCE: ["fence A"],
            Phase.FLUSH: [flush],
            Phase.COMPACTION: [self.write("C", "A"), flush, "delete C", f"gc {bookie}"],
            Phase.REPAIR: [flush, self.rot(), f"scrub {bookie}"],
            Phase.START: [self.crash("", bookie), "start"],
            Phase.STOP: [f"stop {bookie}", "start"],
        }
        phase = self.one(*work, *[Phase.FLUSH] * 3, *[Phase.COMPACTION] * 3)
        return phase, work[phase]

    def _clock(self) -> list[str]:
        return self.some(0.6, f"clock {self.one(-86400, -300, -300, 300, 86400)}")

    def _rollback(self, bookie: str = "A.0") -> str:
        which = self.one("all", "any", "some", "some", "index")
        return f"rollback {bookie} {which} {self.one('stop', 'stop', 'restart', 'wait', 'crash')}"

    def _outage(self, bookie: str, *meanwhile: str) -> list[str]:
        """Let a directory fail and return with its data."""
        return [
            self.fail("", bookie),
            *self.some(0.15, self.crash(self.during(Phase.OFFLINE))),
            f"check {bookie}",
            *self.some(0.3, self.write("C")),
            *self.some(0.8, f"flush {bookie}"),
            *meanwhile,
            *self.some(0.3, self.one(self.crash("", bookie), f"stop {bookie}")),
            "start",
            *self.some(0.3, f"gc {bookie}"),
            *self.some(0.2, self.crash(self.during(Phase.REPLACEMENT)), f"remount {bookie}", "start"),
            f"remount {bookie}",
        ]

    def swapped_volumes(self) -> list[str]:
        other = self.one("", "", "", "A.1") if self.layout.directories > 1 else "A.1"
        swap = f"swap A.0 {self.one('stop', 'crash')} {other}"
        return [self.write(), *self._progress(), swap, *self._start_and_use()]

    def faithful_copies(self) -> list[str]:
        crash = self.some(0.6, self.crash(self.during(Phase.STOP)), "stop A.0")
        copy = f"copy A.0 {self.one('stop', 'crash')}"
        return [self.write(), *self._progress(), *crash, copy, *self._start_and_use()]

    def rolled_back_volumes(self) -> list[str]:
        if self.layout.separate_indexes and self.random.random() < 0.25:
            # A log is worth compacting, but no index has its live entries.
            sparse = ["snapshot all", self.write(), "close A", self.write("C", "A"), "flush all", "delete C"]
            return [*sparse, "rollback all index stop", *self._start_and_use()]
        bookie = self.one("A.0", "A.0", "A.0", "all")
        saved = [self.write(), *self._snapshot(bookie)]
        return [*saved, *self._progress(), self._rollback(bookie), *self._start_and_use()]

    def snapshots_at_any_point(self) -> list[str]:
        phase, (*before, work) = self._work("A.0")
        old = [self.write(), *self.some(0.5, "close A" if phase is Phase.COMPACTION else "add A 1"), *before]
        if phase is Phase.COMPACTION and self.layout.separate_indexes and self.random.random() < 0.5:
            return [*old, *self._rollback_within_a_compaction()]
        saved = [*self.some(0.3, "pause 12"), f"snapshot A.0 {self.one('', *[self.during(phase)] * 4)}"]
        saved += self.some(0.25, f"update_snapshot A.0 {self.during(phase)}")
        crash = self.some(0.5, self.crash(self.during(phase)))
        rollback = f"rollback A.0 {self.one('all', 'some', 'some', 'index', 'ledgers', 'journal')} crash"
        return [*old, *saved, *crash, work, rollback, *self._start_and_use()]

    def _rollback_within_a_compaction(self) -> list[str]:
        """Combine entry logs and an index from different steps of one compaction.

        No read follows, because it would trigger a repair even if the bookie had missed the rollback.
        """
        copy, relocation, removal = map(self._call_of, (Phase.COMPACTION, Phase.RELOCATION, Phase.REMOVAL))
        earlier, later = self.one((copy, relocation), (copy, removal), (relocation, removal))
        rollback = f"rollback A.0 {self.one('index', 'ledgers')} crash"
        return [f"snapshot A.0 {earlier}", self.crash(later), "gc A.0", rollback, "start"]

    def replaced_disks_return(self) -> list[str]:
        renewed = [self.write(), *self.some(0.5, "flush A.0"), "renew A.0", self.write("B")]
        return [*renewed, *self.some(0.5, "flush A.0"), self._rollback(), *self._start_and_use(), "recover B"]

    def shared_outages(self) -> list[str]:
        unflushed = [*self.some(0.5, "flush all", "add A 2"), *self.some(0.6, self.one("close A", "fence A"))]
        return [self.write(), *unflushed, *self._outage("all"), "probe"]

    def reused_ids(self) -> list[str]:
        reuse = [*self._clock(), "reuse_id A R", "close R"]
        # Without an identity, a snapshot may have any ledger that is up to 30 s younger than its label.
        rollback = ["snapshot A.0", "pause 40", *reuse, self._rollback(), "start"]
        fault = self.one(*[self._outage("A.0", *reuse)] * 2, rollback)
        old = [*self._clock(), self.write(), "close A", *self.some(0.5, "flush all")]
        return [*old, *fault, "probe", "read R"]

    def second_writers(self) -> list[str]:
        stored = [self.write(), *self.some(0.5, "flush all", "add A 2"), *self.some(0.4, "close A")]
        moved = self.one([], ["flush all"], self.restart(), self._outage("A.0"), self._progress())
        return [*stored, *moved, "overwrite A", "add A 1", *self.some(0.3, *self.restart()), "probe"]

    def torn_pages(self) -> list[str]:
        self.quorums = self.one(self.quorums, self.quorums, "1/1/1")
        size, bookie = f"entry_size {self.one(1500, 5000, 9000, 13000)}", self.one("A.0", "all")
        phase, work = self.one(
            *[(Phase.COMMIT, "add A 2"), (Phase.COMMIT, "recover A")] * 2, (Phase.FLUSH, "flush all")
        )
        when = "commit 0" if work == "add A 2" else self.during(phase)
        cut = f"crash {bookie} {self.one('tear', 'tear', 'tear', 'kill')} {when}"
        return [size, self.write(), *self.some(0.4, "flush all"), cut, work, *self._start_and_use()]

    def restored_stores(self) -> list[str]:
        save = [f"save_store {self.one('snapshot', 'backup')}"]
        first, second = self.random.sample([self._snapshot(), save], 2)
        rollback = [self._rollback(), *self.some(0.4, "start"), "restore_store"]
        later = ["restore_store", "start", self._rollback()]
        fault = self.one(rollback, rollback, later, self._outage("A.0", "restore_store"))
        changes = [*self._progress(), *self.some(0.2, "delete A")]
        saved = [*self._clock(), self.write(), *first, "add A 1", *second]
        return [*saved, *changes, *fault, *self._start_and_use()]

    def undone_deletions(self) -> list[str]:
        if self.layout.bookies > 2 and self.random.random() < 0.15:
            # Only the journal of the snapshot has the ledger, and a third bookie lets its recovery finish.
            deleted = [self.write(), "snapshot A.0", "add A 2", "undoable_delete A"]
            return [*deleted, "rollback A.0 all stop", "start", "undo", self.crash("", "A.1"), "recover A"]
        name = self.one("A", "A", "B")  # the snapshot does not have B
        changes = self._progress() if name == "A" else [self.write("B"), *self.some(0.5, "flush all")]
        deleted = [*self._clock(), self.write(), *self._snapshot(), *changes, f"undoable_delete {name}"]
        rollback = [self._rollback(), *self.some(0.7, "start"), *self.some(0.3, "gc A.0")]
        rollback += [*self.some(0.2, self.crash()), "undo"]
        fault = self.one(rollback, rollback, self._outage("A.0", "undo"), [*self._outage("A.0"), "undo"])
        if self.one(0, 0, 0, 0, 1):  # the directory misses both the deletion and the undo
            deleted = [*self._clock(), self.write(), "close A", *self.some(0.7, "flush all")]
            fault = self._outage("A.0", "undoable_delete A", "pause 1", "undo")
        alone = self.some(0.5, self.crash("", "A.1"), f"recover {name}")
        return [*deleted, *fault, *alone, *self._start_and_use()]

    def random_faults(self) -> list[str]:
        return [self.write(), "flush all", *(self.anything() for _ in range(self.random.randint(3, 7)))]

    def varied(self, lines: list[str]) -> list[Step]:
        rng, steps = self.random.random, []
        for line in lines:
            if steps and rng() < 0.06:
                steps.append(Step.parse(self.anything()))
            step = Step.parse(line)
            steps.append(replace(step, overlap_ms=self.random.randrange(12)) if rng() < 0.15 else step)
        return steps


PROFILES: dict[str, Callable[[_Generator], list[str]]] = {
    make.__name__.replace("_", " "): make
    for make in (
        _Generator.faults_during_adds,
        _Generator.faults_during_fences,
        _Generator.faults_during_flushes,
        _Generator.faults_during_compactions,
        _Generator.faults_during_repairs,
        _Generator.rot_meets_compaction,
        _Generator.rot_on_every_replica,
        _Generator.rot_in_an_open_ledger,
        _Generator.one_disk_after_another,
        _Generator.stale_disks,
        _Generator.no_operator,
        _Generator.random_faults,
        _Generator.swapped_volumes,
        _Generator.faithful_copies,
        _Generator.rolled_back_volumes,
        _Generator.snapshots_at_any_point,
        _Generator.replaced_disks_return,
        _Generator.shared_outages,
        _Generator.reused_ids,
        _Generator.torn_pages,
        _Generator.restored_stores,
        _Generator.undone_deletions,
        _Generator.second_writers,
        _Generator.deletions_during_compactions,
        _Generator.grown_caches,
        _Generator.faults_during_holes,
    )
}
_NEED_SEVERAL_DIRECTORIES = (
    *(f"faults during {what}" for what in ("adds", "fences", "flushes", "compactions", "holes")),
    *(
        "one disk after another",
        "stale disks",
        "no operator",
        "random faults",
        "shared outages",
        "reused ids",
        "grown caches",
    ),
)


def plan_of(seeds: range, profile: str | None = None) -> Plan:
    """Generate one round for each seed, on the layout of the first. Each seed selects its profile."""
    one = random.Random(f"{seeds[0]}/layout").choice
    directories = one((2, 2, 3) if profile in _NEED_SEVERAL_DIRECTORIES else (2, 2, 2, 2, 3, 3, 1))
    separate_indexes = (0, 1, 1, 1) if profile == "snapshots at any point" else (0, 0, 0, 1)
    layout = Layout(one((2, 2, 3)), directories, one(separate_indexes), one((0, 1)), one((0, 1)))
    names = [name for name in PROFILES if directories > 1 or name not in _NEED_SEVERAL_DIRECTORIES]
    steps: list[Step] = []
    for seed in seeds:
        generator = _Generator(seed, layout)
        make = PROFILES[profile or generator.one(*names)]
        faults = with_cpu_limit(generator.varied(make(generator)), seed, ("A.0", "A.0", "A.1"), first=1)
        steps += [Step("round", (str(seed),)), *faults, Step("heal")]
    return Plan(layout, tuple(steps))
