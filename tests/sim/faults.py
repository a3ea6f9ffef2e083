"""Fault generators, each of which adds one kind of fault to a plan."""

import random
from itertools import pairwise

from tests.sim.metadata_node import FaultRates
from tests.sim.plan import Act, Plan, Trap
from tests.sim.world import MS

HOOKS = ("added", "recovery added", "synced", "fenced", "fence acknowledged", "checkpoint")
CLUSTER_HOOKS = (
    "change sent", "change applied", "change completed", "mark applied", "mark completed", "first negative",
    "last recovery add", "close sent", "close applied",
)  # fmt: skip
DISK_HOOKS = ("mark written", "log rolled", "compaction renamed", "journal linked")  # in mode C only
PROGRAMS = ("writer", "recoverer1", "recoverer2", "rereplicator1")
DURATION_US = 120 * MS


def moment(rng: random.Random, low: float = 0.0, high: float = 1.0) -> int:
    return int(DURATION_US * rng.uniform(low, high))


def any_bookie(rng: random.Random, plan: Plan) -> str:
    return f"b{rng.randrange(plan.shape.bookies)}"


def crash(rng: random.Random, plan: Plan) -> None:
    bookie, at = any_bookie(rng, plan), moment(rng)
    plan.acts.append(Act(at, "crash", (bookie,)))
    if rng.random() < 0.7:
        plan.acts.append(Act(at + moment(rng, 0, 0.3), "restart", (bookie,)))


def failing_disk(rng: random.Random, plan: Plan) -> None:
    bookie, at = any_bookie(rng, plan), moment(rng)
    plan.acts.append(Act(at, "fail_disk", (bookie,)))
    plan.acts.append(Act(at + moment(rng, 0.1, 0.5), "restart", (bookie,)))


def pause(rng: random.Random, plan: Plan) -> None:
    bookie, at = any_bookie(rng, plan), moment(rng)
    plan.acts.append(Act(at, "pause", (bookie,)))
    plan.acts.append(Act(at + moment(rng, 0, 0.5), "resume", (bookie,)))


def cut(rng: random.Random, plan: Plan) -> None:
    program = rng.choice(("writer", "recoverer1", "recoverer2", "reader1"))
    words, at = (program, any_bookie(rng, plan)), moment(rng)
    plan.acts.append(Act(at, "cut", words))
    if rng.random() < 0.7:
        plan.acts.append(Act(at + moment(rng, 0, 0.4), "join", words))


def slow(rng: random.Random, plan: Plan) -> None:
    program = rng.choice(("writer", "recoverer1", "recoverer2"))
    plan.acts.append(Act(0, "slow", (program, any_bookie(rng, plan), str(rng.choice((5, 30, 120))))))


def reused_address(rng: random.Random, plan: Plan) -> None:
    """Give a bookie's address to another one, or swap their addresses. The first one may also fail."""
    if plan.shape.bookies < 2:
        return
    first, second = (f"b{number}" for number in rng.sample(range(plan.shape.bookies), 2))
    at = moment(rng, 0, 0.7)
    for bookie, successor in [(first, second), (second, first)][: rng.choice((1, 1, 2))]:
        plan.acts.append(Act(at, "move", (bookie, successor)))
        if rng.random() < 0.5:
            plan.acts.append(Act(at + moment(rng, 0.1, 0.8), "update_name", (bookie,)))
    if rng.random() < 0.3:
        plan.acts.append(Act(at, rng.choice(("crash", "expire")), (first,)))


def silent_connections(rng: random.Random, plan: Plan) -> None:
    """Drop a bookie's connections without notice, as a firewall or a failed machine does."""
    bookie, at = any_bookie(rng, plan), moment(rng)
    plan.acts.append(Act(at, "silence", (bookie,)))
    if rng.random() < 0.5:
        plan.acts.append(Act(at, "crash", (bookie,)))
        plan.acts.append(Act(at + moment(rng, 0, 0.3), "restart", (bookie,)))


def lossy(rng: random.Random, plan: Plan) -> None:
    conditions = plan.settings.conditions
    conditions.drop = rng.choice((0.0, 0.01, 0.05, 0.2))
    conditions.duplicate = rng.choice((0.0, 0.05, 0.3))
    conditions.reorder = rng.choice((0.0, 0.1, 0.5))
    conditions.slow = rng.choice((0.0, 0.05, 0.2))


def metadata(rng: random.Random, plan: Plan) -> None:
    plan.settings.fault_rates = FaultRates(
        lost_request=rng.choice((0.0, 0.05, 0.2)),
        lost_reply=rng.choice((0.0, 0.1, 0.5)),
        slow=rng.choice((0.0, 0.1, 0.4)),
    )


def kill_program(rng: random.Random, plan: Plan) -> None:
    program = rng.choice(("writer", "recoverer1", "recoverer2"))
    plan.acts.append(Act(moment(rng, 0.1), "kill", (program,)))


def stop_program(rng: random.Random, plan: Plan) -> None:
    program, at = rng.choice(("writer", "recoverer1")), moment(rng)
    plan.acts.append(Act(at, "stop", (program,)))
    plan.acts.append(Act(at + moment(rng, 0.1, 1.0), "unsuspend", (program,)))


def full(rng: random.Random, plan: Plan) -> None:
    bookie, at = any_bookie(rng, plan), moment(rng)
    plan.acts.append(Act(at, "fill", (bookie,)))
    if rng.random() < 0.5:
        plan.acts.append(Act(at + moment(rng, 0, 0.3), "empty", (bookie,)))


def trap(rng: random.Random, plan: Plan) -> None:
    verb, words = rng.choice(
        (("crash", ("it",)), ("pause", ("it",)), ("cut", ("writer", "it")), ("fill", ("it",)))
    )
    plan.traps.append(Trap("any", rng.choice(HOOKS), rng.randint(1, 12), verb, words))


def metadata_trap(rng: random.Random, plan: Plan) -> None:
    verb, words = rng.choice(
        (
            ("kill", ("recoverer1",)),
            ("stop", ("writer",)),
            ("crash", (any_bookie(rng, plan),)),
            ("recover", ()),
        )
    )
    hook = rng.choice(("metadata sent", "metadata completed"))
    plan.traps.append(Trap("cluster", hook, rng.randint(1, 3), verb, words))


def cluster_trap(rng: random.Random, plan: Plan) -> None:
    """Kill, suspend or start a process at a step of an ensemble change, a recovery or a close."""
    verb, words = rng.choice(
        (
            ("kill", (rng.choice(PROGRAMS),)),
            ("stop", (rng.choice(PROGRAMS),)),
            ("crash", (any_bookie(rng, plan),)),
            ("pause", (any_bookie(rng, plan),)),
            ("cut", (rng.choice(PROGRAMS), any_bookie(rng, plan))),
            ("recover", ()),
        )
    )
    plan.traps.append(Trap("cluster", rng.choice(CLUSTER_HOOKS), rng.randint(1, 3), verb, words))


def priorities(rng: random.Random, plan: Plan) -> None:
    """Delay all messages of a few senders from random times on, so that they arrive last."""
    times = sorted(moment(rng, 0, 0.9) for _ in range(rng.randint(3, 5)))
    for at, until in pairwise([*times, DURATION_US]):
        program = rng.choice(PROGRAMS)
        for bookie in range(plan.shape.bookies):
            words = (program, f"b{bookie}")
            plan.acts.append(Act(at, "slow", (*words, str((until - at) // MS))))
            plan.acts.append(Act(until, "slow", (*words, "0")))


def replication(rng: random.Random, plan: Plan) -> None:
    """Stop a bookie, re-replicate its entries, and later shut it down permanently."""
    bookie, at = any_bookie(rng, plan), moment(rng, 0.2, 0.8)
    if rng.random() < 0.7:
        plan.acts.append(Act(max(0, at - rng.randint(0, 20 * MS)), "crash", (bookie,)))
    plan.acts.append(Act(at, "replicate", (bookie,)))
    if rng.random() < 0.5:
        plan.acts.append(Act(at + rng.randint(10 * MS, 60 * MS), "retire", (bookie,)))


FAULTS = (
    crash, pause, cut, slow, lossy, metadata, kill_program, stop_program, full, trap,
    metadata_trap, failing_disk,
)  # fmt: skip
