"""The steps of a simulation in the operator's world, generated from a seed or parsed from text.

Each profile is a sequence of commands that is known to be dangerous. The generator drops some of its steps,
adds random ones, lets steps overlap, and holds processes in the middle of their work.
"""

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from tests.sim.operator.processes import BEFORE_WRITE

_QUORUMS = ("1/1/1", "2/2/2", "2/2/2", "2/2/1", "2/1/1", "3/2/2", "3/3/2")
_MESSAGES_MAX = 40  # that a process sends or receives before it is held


@dataclass(frozen=True, slots=True)
class Step:
    """One action. As text: `move A.0 hold=12 overlap=5`.

    `hold_at`: see `Process.hold_at`; the step `release` ends all holds. `overlap_ms`: the next step begins
    after this time instead of at the end of this one.
    """

    verb: str
    words: tuple[str, ...] = ()
    hold_at: int | None = None
    overlap_ms: int | None = None

    @classmethod
    def parse(cls, line: str) -> "Step":
        verb, *words = line.split()
        named = {key: int(value) for key, _, value in (word.partition("=") for word in words) if value}
        return cls(
            verb, tuple(word for word in words if "=" not in word), named.get("hold"), named.get("overlap")
        )

    def __str__(self) -> str:
        named = {"hold": self.hold_at, "overlap": self.overlap_ms}
        return " ".join([self.verb, *self.words, *(f"{k}={v}" for k, v in named.items() if v is not None)])


@dataclass(frozen=True, slots=True)
class Plan:
    """The steps of one simulation.

    `lost_replies` is the share of metadata writes whose response is lost. `kind` selects the simulation that
    has the steps (see `runner`). With a number of `shards`, that is `ShardSimulation`.
    """

    seed: int
    bookies: int
    lost_replies: float
    steps: tuple[Step, ...]
    profile: str = "scenario"
    kind: str = ""
    shards: int = 0

    @classmethod
    def parse(cls, text: str) -> "Plan":
        """Read what `str` writes. Lines that begin with `#` are comments."""
        head, *lines = (line for line in map(str.strip, text.splitlines()) if line and line[0] != "#")
        _, seed, _, bookies, _, lost_replies, *flags = head.split()
        return cls(
            int(seed),
            int(bookies),
            float(lost_replies),
            tuple(map(Step.parse, lines)),
            kind="" if "shards" in flags else "".join(flags),
            shards=int(flags[-1]) if "shards" in flags else 0,
        )

    def __str__(self) -> str:
        head = f"seed {self.seed} bookies {self.bookies} lost-replies {self.lost_replies}"
        flags = f" {self.kind}" * bool(self.kind) + f" shards {self.shards}" * bool(self.shards)
        return "\n".join([head + flags, *map(str, self.steps)])


def with_cpu_limit(steps: list[Step], seed: int, bookies: Sequence[str], first: int = 0) -> list[Step]:
    """Insert a pause or a CPU quota of one of these bookies, for every fourth seed on average."""
    draw = random.Random(f"{seed}/cpu")
    if draw.random() >= 1 / 4:
        return steps
    words = draw.choice(bookies), draw.choice(("0", "0", "0.1", "0.5")), draw.choice(("300", "2000", "15000"))
    position = draw.randint(first, len(steps))
    return [*steps[:position], Step("limit_cpu", words, overlap_ms=0), *steps[position:]]


class _Generator:
    kind = ""
    shards = 0

    def __init__(self, seed: int) -> None:
        self.random = random.Random(f"{seed}/operator")
        self.one = lambda *choices: self.random.choice(choices)
        self.quorums = self.one(*_QUORUMS)
        self.bookies = int(self.quorums[0]) + self.one(1, 1, 2)

    def write(self, name: str = "A") -> str:
        return f"write {name} {self.quorums} {self.random.randint(1, 4)}"

    def bookie(self) -> str:
        return f"b{self.random.randrange(self.bookies)}"

    def member(self) -> str:
        return f"A.{self.random.randrange(3)}"

    def hold(self) -> str:
        return f"hold={self.one(BEFORE_WRITE, self.random.randrange(_MESSAGES_MAX))}"

    def gc_hold(self) -> str:
        return f"gc hold={self.random.randrange(_MESSAGES_MAX * 2)}"

    def some_move(self) -> str:
        member = self.member()
        return self.one(
            f"move {member}", f"move {member}", f"decommission {member}", f"rebalance A {self.bookie()}"
        )

    def corrupt(self) -> str:
        return f"corrupt {self.one(self.member(), self.bookie())} A {self.random.randrange(4)}"

    def anything(self) -> str:
        one, bookie = self.one, self.one(self.member(), self.bookie())
        return one(
            self.write("B"), "add A 2", "add A 1", "close A", "recover A", "recover B",
            "delete A", "delete B", "undo delete", "undo delete", "undo move", "undo undo", "accept_loss A",
            self.some_move(), self.some_move(), "gc", "gc", f"gc {bookie}", "autorecovery",
            "backup", "restore", "restore_ledger A", "snapshot", "rollback", "accept_store",
            self.corrupt(), f"crash {bookie}", "start", f"lose {bookie}", f"replace_disks {bookie}",
            "discard", "release_retained", "release", "expire", "interrupt", f"sleep {one(20, 300, 1500)}",
        )  # fmt: skip

    # -- profiles ------------------------------------------------------------------------------------

    def undo_during_a_move(self) -> list[str]:
        moving = f"{self.some_move()} {self.hold()}"
        return [
            self.write(),
            "close A",
            moving,
            "delete A",
            f"gc {self.one('A.other', self.bookie())}",
            "undo delete",
            "release",
        ]

    def undo_during_gc(self) -> list[str]:
        first, second = self.random.sample([self.gc_hold(), f"undo delete {self.hold()}"], 2)
        return [
            self.write(),
            self.one("close A", "add A 1"),
            "delete A",
            first,
            second.split(" hold")[0],
            "release",
        ]

    def undo_and_an_old_writer(self) -> list[str]:
        back = self.one("undo delete", "undo delete", "restore_ledger A")
        return [self.write(), "recover A", "backup", "delete A", back, f"crash {self.member()}", "add A 2"]

    def undo_and_a_decommission(self) -> list[str]:
        leaving = f"decommission {self.one(self.member(), 'A.other')}"
        gone, back = self.one(("delete A", "undo delete"), (f"move {self.member()}", "undo move"))
        if self.one(0, 0, 1):  # the target of a move is decommissioned
            gone, back = "add A 1", f"move {self.member()}"
        race = self.one(
            [leaving, back], [f"{leaving} {self.hold()}", back], [f"{back} {self.hold()}", leaving]
        )
        return [self.write(), "close A", gone, f"gc {self.bookie()}", *race, "release", "discard"]

    def moves_back_and_forth(self) -> list[str]:
        back = self.one("undo move", self.some_move())
        during = (
            [self.gc_hold(), "expire", back] if self.one(0, 1) else [f"{back} {self.hold()}", "expire", "gc"]
        )
        return [self.write(), "close A", self.some_move(), self.corrupt(), *during, "release"]

    def restore_after_a_move(self) -> list[str]:
        later = self.one("add A 1", "close A", "recover A", "delete A")
        moved = [later, self.some_move(), self.one("gc", "gc", "discard")]
        if self.one(0, 0, 0, 1):  # the writer changes its ensemble instead
            moved = [f"crash {self.member()}", "add A 2", "start"]
        save, back = self.one(("backup", ["restore"]), ("snapshot", ["rollback", "start", "accept_store"]))
        return [self.write(), save, *moved, *back, "start", self.one("recover A", "add A 1")]

    def older_store(self) -> list[str]:
        before = self.one([], [self.write("C")])
        restart = self.one([], ["crash all"])
        accept = self.one([], ["accept_store", "start"], ["accept_store", "start"])
        lost = [self.write(), self.one("close A", "add A 1", self.some_move())]
        after = [self.write("B"), "gc", self.one("release_retained", "autorecovery", "recover B")]
        return [*before, "snapshot", *lost, *restart, "rollback", "start", *accept, *after]

    def corrupt_and_lost(self) -> list[str]:
        lost = self.member()
        repair = self.one(f"decommission {lost}", f"move {lost}", "autorecovery")
        accept = self.one([], ["accept_loss A"], ["accept_loss A", repair])
        gone = f"{self.one('lose', 'lose', 'replace_disks')} {lost}"
        return [
            self.write(),
            self.one("close A", "add A 1"),
            self.corrupt(),
            gone,
            repair,
            "sleep 500",
            *accept,
        ]

    def random_commands(self) -> list[str]:
        return [self.write(), *(self.anything() for _ in range(self.random.randint(3, 8)))]

    def varied(self, lines: list[str]) -> list[Step]:
        rng, steps = self.random.random, []
        for line in lines:
            if steps and rng() < 0.15:
                steps.append(Step.parse(self.anything()))
            if not steps or rng() > 0.05:
                steps.append(Step.parse(line))
        for number, step in enumerate(steps):
            if rng() < 0.15:
                steps[number] = replace(step, overlap_ms=self.random.randrange(40))
            elif number and step.hold_at is None and rng() < 0.06:
                steps[number] = Step.parse(f"{step} {self.hold()}")
        return steps


class _MaintenanceGenerator(_Generator):
    """Its operators stop a bookie only with permission, so its simulations have stricter invariants."""

    kind = "maintenance"

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.quorums = self.one("3/3/2", "3/3/2", "3/3/2", "2/2/2", "2/2/2", "2/2/1", "3/2/2", "3/2/1")
        spares = self.one(1, 1, 2) if self.quorums.endswith("2/2") else self.one(0, 0, 1, 2)
        self.bookies = int(self.quorums[0]) + spares

    def stream(self) -> str:
        return f"stream A {self.quorums}"

    def removal(self, bookie: str) -> str:
        restart, offline = f"maintain {bookie} {self.one(200, 2500)}", f"offline {bookie} A"
        return self.one(restart, restart, offline, offline, f"decommission {bookie}")

    def anything(self) -> str:
        removal = self.removal(self.one(self.member(), self.bookie()))
        return self.one(
            removal, removal, removal, "roll 0 200", "close A", "abandon A", "autorecovery",
            "release", "expire", "interrupt", "sleep 1500",
        )  # fmt: skip

    def two_operators(self) -> list[str]:
        ledger = self.one([self.stream()], [self.write(), "close A"])
        first = f"{self.removal('A.0')} {self.one('overlap=0', f'hold={self.random.randrange(70)}')}"
        killed = self.one([], [], [f"sleep {self.random.randrange(150)}", "interrupt"])
        return [*ledger, first, *killed, self.removal(self.one("A.1", "A.1", self.bookie())), "release"]

    def rolling_restart(self) -> list[str]:
        if self.one(0, 1):
            return [self.stream(), f"roll 0 {self.one(200, 4500, 8500, 33_000)}", self.anything()]
        first = f"roll {self.random.randrange(7000)} 1500 overlap={self.random.randrange(1500)}"
        again = f"roll 0 1500 {self.one('resume', 'resume', 'start-over')}"
        return [self.stream(), first, self.one("interrupt", "interrupt", "expire"), again]

    def missed_entries(self) -> list[str]:
        away = ["maintain A.0 3000 overlap=2500", self.one("close A", "close A", "abandon A", "sleep 1")]
        auditor = self.one([], ["autorecovery"])  # one that starts later checks all ledgers anyway
        return [self.stream(), *auditor, *away, "wait", self.one("lose A.2", "sleep 1"), self.removal("A.1")]

    def unobserved_gaps(self) -> list[str]:
        """Let a bookie miss entries unnoticed, and end the writer before it can resend them."""
        quorums = self.one("3/3/2", "3/3/2", "2/2/1", "3/2/1")
        self.bookies = int(quorums[0]) + self.one(0, 0, 1)
        before = self.one([], ["autorecovery"], ["autorecovery", "sleep 12000"])
        fault, repair = self.one(
            (["partition A.0 A"], ["heal"]),
            (["kill_autorecovery", "crash A.0"], ["start", "autorecovery"]),
            (["crash A.0", "kill_autorecovery"], ["start"]),
        )
        adding = f"sleep {self.one(1500, 4500, 9000)}"
        ending = self.one(["close A"], ["exit A"], ["abandon A"], ["abandon A", "recover A", "wait"])
        return [f"stream A {quorums}", "delay 300", *before, *fault, adding, *ending, *repair]

    def obstructed_repair(self) -> list[str]:
        if self.one(0, 1):
            return [self.stream(), self.one("close A", "sleep 1"), "reserve A.0", "fail_disk A.0 A"]
        return [self.write(), "close A", "retain A.0 A"]

    def varied(self, lines: list[str]) -> list[Step]:
        """Let the first step finish, because no check can cover a ledger that is created after it."""
        return [Step.parse(lines[0]), *super().varied(lines[1:])]


class _ShardGenerator(_Generator):
    """Its store has shards, of which any subset goes back in time or loses everything."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.shards = self.one(1, 2, 2, 3, 3, 4)

    def subset(self) -> str:
        bits = str(self.random.randrange(1, 16))
        return self.one("A", "A", "B", "counter", "all", bits, bits, bits)

    def going_back(self) -> str:
        verb = self.one("rollback", "rollback", "rollback", "empty")
        return f"{verb} {self.subset()} {self.one('lost', 'kept')}"

    def split(self) -> str:
        shards = self.one("A", "A", "B", "counter", self.random.randrange(1, 8))
        return f"split {shards} {self.one(50, 50, 50, 1, 30, 99)}"

    def anything(self) -> str:
        return self.one(*[super().anything()] * 3, self.going_back(), self.split(), "move_leaders")

    def afterwards(self) -> list[str]:
        accept = self.one([], ["accept_store", "start"], ["accept_store", "start"])
        last = self.one("release_retained", "autorecovery", "recover B", "gc")
        return ["start", "gc", *accept, self.write("D"), "gc", last]

    def older_shards(self) -> list[str]:
        before = self.one([], [self.write("C")], [self.write("C"), "delete C"])
        lost = [self.write(), self.write("B"), self.one("close A", "add A 1", "delete B", self.some_move())]
        meanwhile = self.one([], ["crash all"], [self.gc_hold()])
        return [*before, "snapshot", *lost, *meanwhile, self.going_back(), "release", *self.afterwards()]

    def shards_just_behind(self) -> list[str]:
        """Go back while the bookies are held in the generation that follows a new ledger."""
        new = [f"hold_bookies {self.random.randrange(2, 30)}", self.write(), self.one("close A", "add A 1")]
        back = f"rollback {self.one('A', 'A', self.subset())} {self.one('lost', 'kept')}"
        return [
            self.write("B"),
            "snapshot",
            *new,
            *self.one([], ["crash all"]),
            back,
            "release",
            *self.afterwards(),
        ]

    def splits_during_a_stop(self) -> list[str]:
        splits = [self.one("split A 50", self.split()) for _ in range(self.random.randint(1, 6))]
        splits.insert(self.random.randrange(len(splits) + 1), "snapshot")
        fault = self.one("empty A", "empty A", self.going_back(), "delete A", "delete B")
        return [self.write(), self.write("B"), "close A", "crash all", *splits, fault, *self.afterwards()]

    def shards_before_a_new_disk(self) -> list[str]:
        """Let an older shard name a bookie that has since deleted its replica and lost its disks."""
        bookie = self.bookie()
        moved = [self.one("recover A", "close A"), f"move {bookie}", f"replace_disks {bookie}"]
        back = ["crash all", "rollback A", f"start {bookie}", "accept_store"]
        alone = [f"start {self.one(bookie, bookie, 'all')}", "recover A"]
        return [self.write(), "snapshot", *moved, *back, *alone, *self.afterwards()]

    def young_ledgers_return(self) -> list[str]:
        """Crash before a new ledger's first flush and generation, so that only the journals know it."""
        new = [*self.one([], [f"hold_bookies {self.random.randrange(2, 30)}"]), self.write()]
        crash = [self.one("close A", "add A 1"), "crash all", "release", "snapshot"]
        meanwhile = self.one(["delete A", "start"], ["delete A", "start"], [self.split()], [])
        back = f"rollback {self.one('A', 'all', self.subset())} lost"
        return [*new, *crash, *meanwhile, back, "start", "accept_store", "start", "release_retained"]

    def random_commands_on_shards(self) -> list[str]:
        dangerous = self.one(self.undo_during_gc, self.moves_back_and_forth, self.restore_after_a_move)
        return self.one(self.random_commands, self.random_commands, dangerous)()


class _OutageGenerator(_Generator):
    """Its store becomes unreachable after bookies have restarted, or have lost their fences."""

    def write(self, name: str = "A") -> str:
        return f"write {name} {self.quorums} {self.one(0, 1, 3)}"

    def outage(self) -> str:
        return f"outage {self.one('pause', 'pause', 'expire')}"

    def anything(self) -> str:
        bookie = self.one(self.member(), self.bookie())
        return self.one(
            self.write("B"), "add A 1", "close B", "recover A", "recover B", "delete B", "gc", self.outage(),
            f"restart {bookie}", f"crash {bookie}", "start", f"replace_disks {bookie}", f"move {bookie}",
        )  # fmt: skip

    def outage_after_restarts(self) -> list[str]:
        rolling = [f"restart b{number}" for number in range(self.bookies)]
        replaced = ["restart A.other", f"crash {self.member()}", "add A 1", "start"]
        restarts = self.one(["restart all"], rolling, replaced, [f"restart {self.member()}"])
        return [self.write(), *restarts, *self.one([], [self.write("B")]), self.outage()]

    def outage_after_lost_fences(self) -> list[str]:
        """Replace the disks of fenced bookies. After a move, the metadata no longer shows their loss."""
        moved = self.one([], ["move A.0"], ["move A.0", "move A.1"])
        lost = f"replace_disks {self.one('A.other', 'A.other', self.member())}"
        return [self.write(), "recover A", *moved, lost, *self.one([], ["restart all"]), self.outage()]

    def varied(self, lines: list[str]) -> list[Step]:
        """Leave the outages unchanged, because they hold and release the processes themselves."""
        steps = super().varied(lines)
        return [Step(step.verb, step.words) if step.verb == "outage" else step for step in steps]


class _ErasureGenerator(_Generator):
    """Its operator formats bookies whose peers have missed entries, or have lost them."""

    kind = "erasure"

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.quorums = self.one("3/3/2", "3/3/2", "2/2/1", "2/2/1", "3/2/1", self.quorums, self.quorums)
        self.bookies = int(self.quorums[0]) + self.one(0, 0, 1)

    def anything(self) -> str:
        bookie = self.one(self.member(), self.bookie())
        return self.one(
            f"format {bookie}", f"format {bookie}", f"crash {bookie}", f"replace_disks {bookie}", "start",
            self.write("B"), "add A 2", "close A", "recover A", f"move {bookie}", "gc", "autorecovery",
            self.corrupt(), "release", "expire",
        )  # fmt: skip

    def formats(self) -> list[str]:
        ending = self.one(["close A"], ["close A"], ["recover A"], [])
        missed = ["crash A.0", "add A 3", *ending, "abandon A", "start"]
        weakened = self.one(missed, missed, [*ending, self.corrupt()], [*ending, "format A.0"], ending)
        return [self.write(), *weakened, *self.one([], ["lose A.2"], ["crash A.2"]), "format A.1", "release"]


class _DeletionGenerator(_Generator):
    """Its deleted ledgers wait for minutes, so it uses few bookies."""

    kind = "deletions"

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.quorums = self.one("1/1/1", "1/1/1", "1/1/1", "2/2/2")
        self.bookies = int(self.quorums[0])

    def time(self) -> str:
        return f"pass {self.one(2, 30, self.random.randrange(700))}"

    def downtime(self, *meanwhile: str) -> list[str]:
        return [f"{self.one('stop', 'crash')} all", *meanwhile, f"pass {self.one(1, 650, 2000)}", "start"]

    def anything(self) -> str:
        bookie = self.bookie()
        return self.one(
            self.write("B"), "delete B", "delete A", "undo delete", f"gc {bookie}", self.time(),
            f"stop {bookie}", f"restart {bookie}", "start", "expire", "hold_deletions",
        )  # fmt: skip

    def time_for_undo(self) -> list[str]:
        full = [f"fill {self.one(84, 84, 91)}", "restart all"]
        before = self.one([], ["gc"], [self.time()], full)
        ending = self.one(
            ["undo delete"],
            ["undo delete", self.time(), "delete A", self.time()],
            [*self.downtime("hold_deletions"), "pass 700", "gc", self.one("undo delete", "resume_deletions")],
            [f"await_collection {self.one('stop', 'crash')} {self.one(180, 420)}"],
        )
        written = [self.write(), self.one("close A", "recover A"), "abandon A"]
        return [*written, *before, "delete A", *self.one([], self.downtime()), self.time(), *ending]


class _ReuseGenerator(_Generator):
    """Its applications and imports create ledgers with the ids of deleted ones."""

    kind = "reuse"

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.bookies = int(self.quorums[0]) + self.one(0, 0, 1)

    def reuse(self, name: str) -> str:
        creator = self.one("library", "command", "java", "java")
        return f"reuse {name} A {creator} {self.quorums} {self.random.randrange(4)}"

    def anything(self) -> str:
        bookie = self.bookie()
        return self.one(
            "add A 1", "add B 1", "recover A", "delete A", "undo delete", self.reuse("C"), "autorecovery",
            "gc", f"gc {bookie}", f"restart {bookie}", f"crash {bookie}", "start", "release", "expire",
        )  # fmt: skip

    def deletion(self) -> list[str]:
        return [
            "delete A",
            *self.one([], [], ["gc"], [f"gc {self.bookie()}"], [self.gc_hold()], ["restart all"]),
        ]

    def reused_ids(self) -> list[str]:
        old = [self.write(), "add A 2", self.one("close A", "close A", "recover A", "abandon A", "add A 1")]
        meanwhile = self.one([], ["add A 1"], ["add A 1", "add B 2"], ["close A"], ["restart all"], ["gc"])
        ending = self.one(["abandon B", "recover_like_java B"], ["recover B", "add B 1"], ["close B"], [])
        ending += self.one([], [], [], ["delete B", "undo_deletion A"])
        return [*old, *self.deletion(), self.reuse("B"), "release", *meanwhile, *ending]

    def losses_after_a_reuse(self) -> list[str]:
        """Let the only spare miss the reuse of an id, and then replace a bookie with lost entries."""
        quorums = self.one("1/1/1", "2/1/1", "2/1/1", "2/2/2", "2/2/1", "3/2/2")
        self.quorums, self.bookies = quorums, int(quorums[0]) + 1
        old = [f"write A {quorums} 4", self.one(*["close A"] * 4, "recover A", "add A 1"), "abandon A"]
        creator = self.one("library", "library", "command", "java")
        new = [
            "crash A.0",
            "sleep 300",
            "delete A",
            f"reuse B A {creator} {quorums} {self.one(0, 2, 4, 4, 6)}",
        ]
        ending = self.one(["close B"], ["close B"], ["close B"], ["abandon B"], [])
        lost = [f"lose B.{index}" for index in range(self.one(1, 1, int(quorums[2])))]
        repair = self.one(
            ["accept_loss B"], ["accept_loss B"], ["accept_loss B", "move B.0"], ["add B 2", "close B"],
            ["accept_loss B", "decommission B.0"], ["accept_loss B", "replace_bookie B.0 A.0"],
            ["replace_bookie B.0 A.0"], ["move B.0", "accept_loss B"],
        )  # fmt: skip
        return [*old, *new, *ending, "start", *lost, "sleep 300", *repair, "autorecovery", "sleep 1500"]

    def imports(self) -> list[str]:
        ids = self.one("same", "same", "new")
        exported = [
            self.write(),
            *self.one([], [self.write("B"), "close B"]),
            self.one("close A", "recover A"),
        ]
        begun = f"begin_import {ids} {self.one(1, 1, 2)} {self.random.randrange(25)}"
        failed = self.one(
            [], [f"import {ids} corrupt"], [begun, "cancel"], [begun, "interrupt"],
            [begun, "interrupt", "recover_imports"], [begun, "recover_imports"],
            [begun, f"crash {self.bookie()}"], [begun, f"import {ids}"],
            [f"import {ids} hold={self.random.randrange(90)}", self.one("interrupt", "cancel", "expire")],
        )  # fmt: skip
        return [*exported, "export B A", *self.deletion(), *failed, f"finish_import {ids}", "add A 1"]


PROFILES: dict[str, Callable[..., list[str]]] = {
    make.__name__.replace("_", " "): make
    for make in (
        _Generator.undo_during_a_move,
        _Generator.undo_during_gc,
        _Generator.undo_and_an_old_writer,
        _Generator.undo_and_a_decommission,
        _Generator.moves_back_and_forth,
        _Generator.restore_after_a_move,
        _Generator.older_store,
        _Generator.corrupt_and_lost,
        _Generator.random_commands,
        _MaintenanceGenerator.two_operators,
        _MaintenanceGenerator.rolling_restart,
        _MaintenanceGenerator.missed_entries,
        _MaintenanceGenerator.obstructed_repair,
        _MaintenanceGenerator.unobserved_gaps,
        _ShardGenerator.older_shards,
        _ShardGenerator.shards_just_behind,
        _ShardGenerator.splits_during_a_stop,
        _ShardGenerator.shards_before_a_new_disk,
        _ShardGenerator.random_commands_on_shards,
        _ShardGenerator.young_ledgers_return,
        _OutageGenerator.outage_after_restarts,
        _OutageGenerator.outage_after_lost_fences,
        _ErasureGenerator.formats,
        _DeletionGenerator.time_for_undo,
        _ReuseGenerator.reused_ids,
        _ReuseGenerator.imports,
        _ReuseGenerator.losses_after_a_reuse,
    )
}


SHARDS = "shards"
"""In place of a profile, this lets the seed select one of those with a sharded store."""

_SHARD_PROFILES = [name for name, make in PROFILES.items() if make in vars(_ShardGenerator).values()]


def plan_of(seed: int, profile: str | None = None) -> Plan:
    """Generate the plan of a seed. Without `profile`, the seed selects one."""
    if profile is None or profile == SHARDS:
        choices = _SHARD_PROFILES if profile else list(PROFILES)
        profile = choices[seed % len(choices)]
    kinds = _Generator, *_Generator.__subclasses__()
    generator = next(kind for kind in kinds if PROFILES[profile] in vars(kind).values())(seed)
    steps = generator.varied(PROFILES[profile](generator))
    lost_replies = generator.one(0, 0, 0, 0.05)
    return Plan(
        seed, generator.bookies, lost_replies, tuple(steps), profile, generator.kind, generator.shards
    )
