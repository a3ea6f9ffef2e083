"""Generates plans whose disks are sized to their data, so that the replicas to move only just fit, or not."""

import enum
import random
from itertools import count

from tests.sim.operator.plans import Plan, Step, with_cpu_limit
from tests.support.small_disks import MIB

ENTRY_BYTES = 60 << 10
LEDGER_RESERVE_BYTES = MIB
JOURNAL_BYTES = 2 * MIB  # that a journal takes from a shared volume: its preallocation, and unflushed entries
_JOURNAL_RESERVE_BYTES = 2 * MIB


class Layout(enum.StrEnum):
    """How a bookie's directories are distributed over its volumes."""

    SEPARATE = "separate"  # each directory has its own
    POOL = "pool"  # two ledger directories share one
    SHARED = "shared"  # the journal shares that of the only ledger directory


def reserve_bytes(layout: Layout) -> int:
    """Return the bytes that must stay free on a volume with ledger directories."""
    others = {Layout.SEPARATE: 0, Layout.POOL: LEDGER_RESERVE_BYTES, Layout.SHARED: _JOURNAL_RESERVE_BYTES}
    return LEDGER_RESERVE_BYTES + others[layout]


class _Generator:
    """Each profile begins with `cluster`. Sizes are multiples of the data of one of its bookies."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(f"{seed}/space")
        self.one = lambda *choices: self.random.choice(choices)
        self.quorums = self.one("2/2/2", "2/2/2", "2/2/2", "3/2/2", "3/3/3", "3/3/2")
        self.entries = self.random.randint(110, 170)  # on each bookie
        self.bookies: list[str] = []
        self.ledgers: list[str] = []
        self._numbers = count()

    def bookie(self, low: float, high: float) -> str:
        layout, usage_max = self.one(Layout.SEPARATE, *Layout), self.one(0.95, 0.95, 0.9, 0.75)
        shares = self.one([1], [0.5, 0.8], [0.8, 0.5]) if layout is Layout.SEPARATE else [1]
        limit_bytes = self.random.uniform(low, high) * self.entries * ENTRY_BYTES
        limit_bytes += JOURNAL_BYTES * (layout is Layout.SHARED)
        sizes = (max(s * limit_bytes / usage_max, s * limit_bytes + reserve_bytes(layout)) for s in shares)
        self.bookies.append(name := f"b{len(self.bookies)}")
        return f"bookie {name} {layout} {usage_max} {' '.join(str(int(size) >> 10) for size in sizes)}"

    def write(self, entries: int, pause_ms: int) -> str:
        self.ledgers.append(name := f"L{next(self._numbers)}")
        end = "open" if self.random.random() < 0.1 else "closed"
        return f"produce {name} {self.quorums} {entries} {pause_ms} {end} overlap={self.one(0, 50, 200)}"

    def cluster(self) -> list[str]:
        ensemble_size, write_quorum_size, _ = map(int, self.quorums.split("/"))
        bookies = ensemble_size + self.one(0, 0, 1)
        steps = [self.bookie(1.15, 1.9) for _ in range(bookies)]
        left = self.entries * bookies // write_quorum_size
        while left > 0:
            left -= (entries := min(left, self.random.randint(1, self.one(20, 40, 60))))
            steps.append(self.write(entries, 20))
        return [*steps, "finish", f"sleep {self.one(0, 12_000)}"]

    def spares(self) -> list[str]:
        number = self.one(1, 1, 2)
        return [self.bookie(0.4, 1.6 / number) for _ in range(number)]

    def rate(self) -> int:
        return self.one(0, 0, 2 * MIB, 8 * MIB)

    def workers(self) -> list[str]:
        return [f"worker {self.rate()}" for _ in range(self.one(1, 2, 3))]

    def delete(self) -> str:
        return f"delete {self.one(*self.ledgers)}"

    def clients(self) -> list[str]:
        """Return deletions and slow writers, which continue beside the next steps."""
        writers = [self.write(self.random.randint(8, 40), 1000) for _ in range(self.one(0, 0, 1, 2))]
        return [*(self.delete() for _ in range(self.one(0, 0, 1, 3))), *writers]

    def fault(self, *kinds: str) -> str:
        return f"during_copy {self.random.randint(1, self.entries // 3)} {self.one(*kinds)}"

    def command(self, name: str) -> str:
        return f"{name} {self.rate()} overlap=0"

    # -- profiles ------------------------------------------------------------------------------------

    def lost_bookie(self) -> list[str]:
        return [*self.spares(), *self.workers(), *self.clients(), "lose b0"]

    def competing_workers(self) -> list[str]:
        workers = [f"worker {self.one(MIB, 4 * MIB)}" for _ in range(3)]
        return [self.bookie(0.4, 0.9), "lose b0", *workers, "sleep 2000", self.command("evacuate b0")]

    def killed_workers(self) -> list[str]:
        faults = [self.fault("kill", "kill", "kill", "expire", "restart") for _ in range(self.one(1, 2, 4))]
        return [*faults, *self.lost_bookie()]

    def decommission(self) -> list[str]:
        spares = self.spares() if self.one(True, False) else [self.bookie(0.3, 0.9)]
        steps = [*spares, *self.clients(), *self.one([], [], [self.fault("kill")], ["lose b0"])]
        return [*steps, *[self.command("decommission b0"), "finish"] * 2]

    def rebalance(self) -> list[str]:
        steps = [*self.spares(), *self.clients(), *self.one([], [self.fault("kill")])]
        beside = self.one([], [self.command("balance")], [*self.workers(), "lose b0"])
        return [*steps, self.command("balance"), *beside, "finish", self.command("balance")]

    def abandoned_parts(self) -> list[str]:
        steps = [*self.spares(), "lose b0", "sleep 200", self.fault("kill"), self.command("evacuate b0")]
        return [*steps, "finish", *self.one([], ["lose b1"]), "abandon_copies"]

    def garbage_on_the_targets(self) -> list[str]:
        kept, steps = len(self.ledgers), self.spares()
        steps += [self.write(self.entries // 8, 100) for _ in range(self.random.randint(3, 8))]
        deletions = (f"delete {name}" for name in self.ledgers[kept:])
        steps += ["finish", *deletions]
        repair = [*self.workers(), "lose b0"]
        if self.one(True, False, False):
            return [*steps, *repair]
        move = self.command(self.one("balance", "evacuate b1"))
        return [*steps, "start_grace", move, "finish", "expect_grace", *repair, "expect_repairs"]

    def random_commands(self) -> list[str]:
        steps = [*self.spares(), *self.workers()]
        for _ in range(self.random.randint(3, 6)):
            name = self.one(*self.bookies)
            action = self.one(
                f"lose {name}",
                f"restart {name}",
                self.command(f"decommission {name}"),
                self.command(f"evacuate {name}"),
                self.command("balance"),
                self.fault("kill", "expire", "restart", "lose"),
            )
            steps += [*self.clients(), action, f"sleep {self.one(0, 500, 3000, 15_000)}"]
        return steps


PROFILES = {
    make.__name__.replace("_", " "): make
    for make in (
        _Generator.lost_bookie,
        _Generator.killed_workers,
        _Generator.decommission,
        _Generator.rebalance,
        _Generator.abandoned_parts,
        _Generator.garbage_on_the_targets,
        _Generator.random_commands,
        _Generator.competing_workers,
    )
}


def plan_of(seed: int, profile: str | None = None) -> Plan:
    """Generate the plan of a seed. Without `profile`, the seed selects one."""
    profile, generator = profile or list(PROFILES)[seed % len(PROFILES)], _Generator(seed)
    cluster = [*map(Step.parse, generator.cluster())]
    moves = with_cpu_limit([*map(Step.parse, PROFILES[profile](generator))], seed, generator.bookies)
    return Plan(seed, 0, generator.one(0, 0, 0, 0.02), (*cluster, *moves), profile)
