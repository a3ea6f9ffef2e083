"""Generates a plan from a seed: the actions of writers, recoverers and readers, and the faults.

Each seed has only a few kinds of faults, because little progress is possible if everything fails. Profiles
target cases that random faults rarely reach.
"""

import random
from collections.abc import Callable

from bkctl.types import BookieId
from tests.sim.cluster import Settings, Shape
from tests.sim.faults import (
    DISK_HOOKS,
    FAULTS,
    any_bookie,
    cluster_trap,
    crash,
    cut,
    full,
    kill_program,
    lossy,
    metadata,
    moment,
    pause,
    priorities,
    replication,
    reused_address,
    silent_connections,
    slow,
    stop_program,
    trap,
)
from tests.sim.metadata_node import FaultRates
from tests.sim.network import Conditions
from tests.sim.plan import Act, Plan, Trap
from tests.sim.world import MS

SHAPES = (
    (3, 3, 2), (3, 2, 2), (2, 2, 2), (4, 2, 2), (4, 2, 1),
    (5, 3, 2), (5, 5, 3), (6, 2, 2), (6, 3, 2), (1, 1, 1),
)  # fmt: skip
# The share of seeds with this profile. The same share of the other seeds also runs autorecovery.
_AUTORECOVERY, _AUTORECOVERY_SHARE = "autorecovery", 0.1
# The share of all seeds with faults of addresses and connections, which have an effect only in modes B and C.
_MOVING, _MOVING_SHARE = "moving bookies", 0.25
# The share of all seeds with a second writer. They have no autorecovery, which copies from any replica.
_SECOND_WRITER, _SECOND_WRITER_SHARE = "second writer", 0.05

Profile = Callable[[random.Random, Plan], None]


def plan_of(seed: int, profile: str | None = None) -> Plan:
    """Generate the plan of `seed`. Without `profile`, the seed selects one."""
    rng, autorecovery_rng = random.Random(f"{seed}/plan"), random.Random(f"{seed}/mending")
    names = [name for name in PROFILES if name not in (_AUTORECOVERY, _MOVING, _SECOND_WRITER)]
    name = profile or rng.choices(names, [4 if name == "generic" else 1 for name in names])[0]
    if profile is None and autorecovery_rng.random() < _AUTORECOVERY_SHARE:
        name = _AUTORECOVERY
    if profile is None and random.Random(f"{seed}/second writer").random() < _SECOND_WRITER_SHARE:
        name = _SECOND_WRITER
    size = rng.choice(SHAPES)
    plan = Plan(seed, Shape(*size, bookies=size[0] + rng.randint(1, 3)), profile=name)
    _base(rng, plan)
    PROFILES[name](rng, plan)
    plan.settings.delay_change = random.Random(f"{seed}/delay").random() < 0.15
    plan.settings.check_first_adds = random.Random(f"{seed}/first adds").random() < 0.5
    _vary(random.Random(f"{seed}/variety"), plan)
    _sessions(random.Random(f"{seed}/sessions"), plan)
    moving_rng = random.Random(f"{seed}/moving")
    if name != "calm" and moving_rng.random() < _MOVING_SHARE:
        _move_bookies(moving_rng, plan)
    if name == _AUTORECOVERY or (
        name not in ("calm", _SECOND_WRITER) and autorecovery_rng.random() < _AUTORECOVERY_SHARE
    ):
        _add_autorecovery(autorecovery_rng, plan)
    plan.acts.sort(key=lambda act: act.at_us)
    return plan


def _base(rng: random.Random, plan: Plan) -> None:
    """Add a writer that adds a few entries and may close its ledger, and choose the timeouts."""
    plan.settings = Settings(
        request_timeout_us=rng.choice((10, 40, 150, 1000)) * MS,
        conditions=Conditions(delay_us_max=rng.choice((1, 3, 10)) * MS),
        sync_us_max=rng.choice((1, 3, 15)) * MS,
        window_entries=rng.choice((1, 2, 4, 10)),
        speculative_us=rng.choice((5, 20, 100)) * MS,
    )
    entries = rng.choice((1, 2, 3, 4, 6, 8, 30))
    if entries == 30:
        entries = random.Random(f"{plan.seed}/entries").choice((15, 25, 50))
    while entries > 0:
        count = min(entries, rng.randint(1, 4))
        plan.acts.append(Act(moment(rng, 0, 0.6), "add", (str(count),)))
        entries -= count
    if rng.random() < 0.3:
        plan.acts.append(Act(moment(rng, 0.3), "close"))
    for number in range(rng.randint(0, 2)):
        verb = rng.choice(("read", "read", "poll"))
        plan.acts += [Act(moment(rng), verb, (str(number + 1),)) for _ in range(rng.randint(1, 4))]
    if rng.random() < 0.2:
        plan.acts += [Act(moment(rng), "send_lac") for _ in range(2)]


def _vary(rng: random.Random, plan: Plan) -> None:
    """Vary any profile a little: sizes of entries, timers of single programs, other hooks."""
    settings, probability = plan.settings, rng.random()
    if probability < 0.05:
        settings.payload_bytes_max = rng.choice((0, 1))
    elif probability < 0.08 and len(plan.acts) < 20:
        settings.payload_bytes_max = 700
    if rng.random() < 0.15:
        settings.writer_timeout_us = rng.choice((0, 10, 150, 1000)) * MS
        settings.recoverer_timeout_us = rng.choice((0, 10, 150, 1000)) * MS
        settings.reader_timeout_us = rng.choice((0, 10, 150)) * MS
    if rng.random() < 0.1:
        cluster_trap(rng, plan)
    if rng.random() < 0.05:
        priorities(rng, plan)
    if rng.random() < 0.05:
        verb = rng.choice(("crash", "crash", "pause", "fail_disk"))
        plan.traps.append(Trap("any", rng.choice(DISK_HOOKS), rng.randint(1, 3), verb, ("it",)))
    if plan.profile == "generic" and rng.random() < 0.12:
        replication(rng, plan)
    if plan.profile == "generic" and rng.random() < 0.06:
        rng.choice((_deferred, _advanced))(rng, plan)


def _sessions(rng: random.Random, plan: Plan) -> None:
    """Expire the metadata sessions of bookies, which keep serving. Most of them register again."""
    if rng.random() >= 0.12:
        return
    for _ in range(rng.randint(1, 2)):
        bookie, at = any_bookie(rng, plan), moment(rng)
        plan.acts.append(Act(at, "expire", (bookie,)))
        if rng.random() < 0.8:
            plan.acts.append(Act(at + moment(rng, 0.02, 0.5), "register", (bookie,)))


def _move_bookies(rng: random.Random, plan: Plan) -> None:
    for _ in range(rng.randint(1, 3)):
        rng.choice((reused_address, reused_address, silent_connections))(rng, plan)


def _add_autorecovery(rng: random.Random, plan: Plan) -> None:
    """Add at least two autorecovery processes, which are disconnected, suspended or killed."""
    names = [f"autorecovery{number + 1}" for number in range(rng.choice((2, 2, 3)))]
    plan.acts += [Act(moment(rng, 0, 0.3), "autorecover") for _ in names]
    last_at = max(act.at_us for act in plan.acts)
    for _ in range(rng.choice((0, 0, 1, 2, 3))):
        name, at = rng.choice(names), rng.randint(0, last_at)
        first, last = rng.choice(
            (("disconnect", "reconnect"), ("stop", "unsuspend"), ("end_session", ""), ("kill", "autorecover"))
        )
        plan.acts.append(Act(at, first, (name,)))
        if last:
            plan.acts.append(
                Act(at + rng.randint(0, 80 * MS), last, () if last == "autorecover" else (name,))
            )
    if rng.random() < 0.3:
        hook = rng.choice(("swap sent", "swap applied", "swap completed", "mark applied", "close applied"))
        verb = rng.choice(("kill", "stop", "disconnect", "end_session"))
        plan.traps.append(Trap("cluster", hook, rng.randint(1, 2), verb, (rng.choice(names),)))


def _generic(rng: random.Random, plan: Plan) -> None:
    for _ in range(rng.randint(0, 3)):
        plan.acts.append(Act(moment(rng, 0.1), rng.choice(("recover", "recover", "recover", "fence"))))
    kinds = [kind for kind in FAULTS if rng.random() < 0.35]
    for _ in range(rng.randint(0, 6) if kinds else 0):
        rng.choice(kinds)(rng, plan)


# -- profiles ------------------------------------------------------------------------------------


def _lost_fence(rng: random.Random, plan: Plan) -> None:
    """Messages from the writer to its bookies are slow. An early recoverer does not reach one bookie."""
    for bookie in range(plan.shape.bookies):
        if rng.random() < 0.6:
            plan.acts.append(Act(0, "slow", ("writer", f"b{bookie}", str(rng.choice((5, 15, 40))))))
    at = moment(rng, 0.02, 0.5)
    plan.acts.append(Act(at, "recover"))
    deaf = any_bookie(rng, plan)
    plan.acts.append(Act(max(0, at - 1), "cut", ("recoverer1", deaf)))
    plan.acts.append(Act(at + moment(rng, 0.02, 0.2), "join", ("recoverer1", deaf)))
    plan.settings.request_timeout_us = rng.choice((150, 1000)) * MS


def _crash_at_fence(rng: random.Random, plan: Plan) -> None:
    """Bookies lose power after a fencing read, and restart while the writer continues."""
    plan.acts = [act for act in plan.acts if act.verb != "close"]
    at = moment(rng, 0.02, 0.3)
    plan.acts.append(Act(at, rng.choice(("recover", "recover", "fence"))))
    window = plan.settings.window_entries = rng.choice((1, 1, 2))
    plan.settings.sync_us_max = rng.choice((5, 15)) * MS
    plan.settings.conditions.delay_us_max = MS
    plan.settings.request_timeout_us = rng.choice((150, 1000)) * MS
    count = rng.randint(1, 2 + window)
    for bookie in range(plan.shape.bookies):
        if rng.random() < 0.8:
            plan.traps.append(Trap(f"b{bookie}", "fence acknowledged", count, "crash", ("it",)))
        plan.acts.append(Act(at + rng.randint(5 * MS, 50 * MS), "restart", (f"b{bookie}",)))
    plan.acts += [Act(at + rng.randint(5 * MS, 90 * MS), "add", ("1",)) for _ in range(4)]


def _missed_fence(rng: random.Random, plan: Plan) -> None:
    """The fence does not reach several bookies of a striped ensemble."""
    size = rng.choice(((4, 2, 1), (4, 2, 2), (6, 2, 2), (6, 3, 2), (5, 3, 2)))
    plan.shape = Shape(*size, bookies=size[0] + 1)
    plan.acts = [act for act in plan.acts if act.verb != "close"]
    at = moment(rng, 0.02, 0.4)
    plan.acts.append(Act(at, "fence"))
    for bookie in rng.sample(range(plan.shape.bookies), rng.randint(1, size[0] - 1)):
        plan.acts.append(Act(max(0, at - 1), "cut", ("recoverer1", f"b{bookie}")))
    plan.settings.request_timeout_us = 1000 * MS
    plan.acts += [Act(at + rng.randint(5 * MS, 60 * MS), "add", ("1",)) for _ in range(4)]


def _two_failures(rng: random.Random, plan: Plan) -> None:
    """Two bookies of a striped ensemble fail within one ensemble change."""
    size = rng.choice(((4, 2, 1), (4, 2, 2), (6, 2, 2), (6, 3, 2), (5, 3, 2)))
    plan.shape = Shape(*size, bookies=size[0] + 3)
    at = moment(rng, 0.05, 0.5)
    for bookie in rng.sample(range(plan.shape.bookies), rng.randint(2, 3)):
        plan.acts.append(Act(at + rng.randint(0, 8 * MS), "crash", (f"b{bookie}",)))
    plan.settings.fault_rates = FaultRates(slow=0.3, slow_us_max=40 * MS)
    plan.acts += [Act(at + rng.randint(0, 20 * MS), "add", (str(rng.randint(1, 3)),)) for _ in range(4)]
    if rng.random() < 0.5:
        plan.acts.append(Act(moment(rng, 0.5), "recover"))


def _failing_recovery(rng: random.Random, plan: Plan) -> None:
    """Bookies fail while a recovery rewrites entries, and a second recovery starts."""
    at = moment(rng, 0.1, 0.5)
    if rng.random() < 0.7:
        plan.acts.append(Act(max(0, at - MS), "kill", ("writer",)))
    plan.acts += [Act(at, "recover"), Act(at + moment(rng, 0, 0.4), "recover")]
    for bookie in rng.sample(range(plan.shape.bookies), min(2, plan.shape.bookies)):
        when = at + rng.randint(0, 20 * MS)
        plan.acts.append(Act(when, "crash", (f"b{bookie}",)))
        if rng.random() < 0.6:
            plan.acts.append(Act(when + rng.randint(5 * MS, 40 * MS), "restart", (f"b{bookie}",)))
    if rng.random() < 0.5:
        plan.acts.append(Act(at + rng.randint(0, 40 * MS), "kill", ("recoverer1",)))


def _silent_metadata(rng: random.Random, plan: Plan) -> None:
    """Replies of the metadata store are lost, while bookies fail and recoverers race."""
    plan.settings.fault_rates = FaultRates(
        lost_request=0.15, lost_reply=0.5, lost_listing=0.15, slow=0.3, slow_us_max=60 * MS
    )
    crash(rng, plan)
    crash(rng, plan)
    plan.acts += [Act(moment(rng, 0.2), "recover") for _ in range(rng.randint(1, 3))]


def _full_disks(rng: random.Random, plan: Plan) -> None:
    for _ in range(rng.randint(1, 3)):
        full(rng, plan)
    crash(rng, plan)
    if rng.random() < 0.7:
        plan.acts.append(Act(moment(rng, 0.2), "recover"))


def _tailing(rng: random.Random, plan: Plan) -> None:
    """Readers tail a writer that pauses, so that only explicit LACs confirm its last entries."""
    for number in range(rng.randint(1, 3)):
        words = (str(number + 1),)
        plan.acts += [Act(moment(rng), rng.choice(("poll", "poll", "read")), words) for _ in range(6)]
    plan.acts += [Act(moment(rng), "send_lac") for _ in range(4)]
    if rng.random() < 0.6:
        plan.acts.append(Act(moment(rng, 0.3), "recover"))
    for _ in range(rng.randint(0, 3)):
        rng.choice((crash, pause, cut, slow, lossy, metadata))(rng, plan)


def _bit_rot(rng: random.Random, plan: Plan) -> None:
    """Entries of one bookie are corrupted while they are read and recovered."""
    for _ in range(rng.randint(1, 2)):
        bookie = any_bookie(rng, plan)
        plan.acts += [Act(moment(rng, 0.1), "rot", (bookie, str(rng.randint(0, 4)))) for _ in range(4)]
    plan.acts += [Act(moment(rng, 0.2), "read", (rng.choice(("1", "2")),)) for _ in range(6)]
    if rng.random() < 0.7:
        plan.acts.append(Act(moment(rng, 0.3), "recover"))
    for _ in range(rng.randint(0, 2)):
        rng.choice((crash, pause, slow, lossy))(rng, plan)


def _deferred(rng: random.Random, plan: Plan) -> None:
    """The writer uses deferred sync and forces its ledger, while bookies lose power."""
    plan.settings.deferred_sync = True
    plan.settings.sync_us_max = rng.choice((3, 15)) * MS
    plan.acts += [Act(moment(rng), "force") for _ in range(rng.randint(1, 5))]
    for _ in range(rng.randint(0, 3)):
        rng.choice((crash, crash, pause, lossy, trap))(rng, plan)
    if rng.random() < 0.6:
        plan.acts.append(Act(moment(rng, 0.3), "recover"))


def _advanced(rng: random.Random, plan: Plan) -> None:
    """The caller chooses the ids: in any order, perhaps with a gap, perhaps one of them twice."""
    plan.settings.advanced = True
    plan.acts = [act for act in plan.acts if act.verb != "add"]
    ids = list(range(rng.choice((1, 3, 6, 12))))
    if rng.random() < 0.3:
        ids.remove(rng.choice(ids))
    ids += rng.choices(ids, k=rng.randint(0, 1)) if ids else []
    rng.shuffle(ids)
    plan.acts += [Act(moment(rng, 0, 0.6), "add_at", (str(entry_id),)) for entry_id in ids]
    for _ in range(rng.randint(0, 4)):
        rng.choice((crash, pause, cut, slow, lossy, metadata, stop_program, full, trap))(rng, plan)
    if rng.random() < 0.6:
        plan.acts.append(Act(moment(rng, 0.2), "recover"))


def _deleted(rng: random.Random, plan: Plan) -> None:
    """The ledger is deleted while it is written, read and recovered."""
    at = moment(rng, 0.1, 0.9)
    plan.acts.append(Act(at, "delete"))
    for bookie in range(plan.shape.bookies):
        if rng.random() < 0.7:
            plan.acts.append(Act(at + moment(rng, 0, 0.5), "collect", (f"b{bookie}",)))
    plan.acts += [Act(at + moment(rng, 0, 0.5), "add", ("1",)) for _ in range(rng.randint(0, 3))]
    if rng.random() < 0.3:
        plan.acts.append(Act(max(0, at - rng.randint(5 * MS, 40 * MS)), "fence"))
    for _ in range(rng.randint(0, 2)):
        plan.acts.append(Act(moment(rng, 0.1), "recover"))
    for _ in range(rng.randint(0, 4)):
        rng.choice((crash, pause, cut, lossy, metadata, stop_program, full, trap))(rng, plan)


def _wiped(rng: random.Random, plan: Plan) -> None:
    """A bookie loses its disks, and stays down or starts empty, while others fail."""
    at = moment(rng, 0.1, 0.8)
    bookie = any_bookie(rng, plan)
    back_at = at + rng.randint(MS, 20 * MS)
    plan.acts += [Act(at, "wipe", (bookie,)), Act(back_at, rng.choice(("restart", "accept")), (bookie,))]
    plan.acts += [Act(at + rng.randint(0, 40 * MS), "recover") for _ in range(rng.randint(1, 2))]
    for _ in range(rng.randint(0, 3)):
        rng.choice((crash, pause, cut, slow, kill_program, full))(rng, plan)


def _formatted(rng: random.Random, plan: Plan) -> None:
    """Bookies without entries of the ledger are formatted while a stale writer exists (upstream 4812)."""
    adds = [act for act in plan.acts if act.verb == "add"]
    plan.acts = [act for act in plan.acts if act.verb not in ("add", "close")]
    at = moment(rng, 0.02, 0.3)
    plan.acts.append(Act(at, "stop", ("writer",)))
    plan.acts += [Act(rng.randint(0, 2 * at), "add", act.words) for act in adds if rng.random() < 0.3]
    plan.acts.append(Act(at + rng.randint(0, 5 * MS), rng.choice(("recover", "recover", "delete"))))
    for bookie in range(plan.shape.bookies):
        if rng.random() < 0.8:
            plan.acts.append(Act(at + rng.randint(0, 50 * MS), "format", (f"b{bookie}",)))
    later = at + rng.randint(20 * MS, 90 * MS)
    plan.acts.append(Act(later, "unsuspend", ("writer",)))
    plan.acts += [Act(later + rng.randint(0, 30 * MS), "add", (str(rng.randint(1, 3)),)) for _ in range(3)]
    for _ in range(rng.randint(0, 2)):
        rng.choice((crash, pause, cut, slow, metadata))(rng, plan)


def _replicated(rng: random.Random, plan: Plan) -> None:
    """Bookies are replaced and shut down one by one, while the ledger is written, recovered and read."""
    size = rng.choice(((1, 1, 1), (2, 2, 2), (3, 3, 2), (3, 2, 2), (4, 2, 2), (4, 2, 1)))
    spare = 0 if rng.random() < 0.05 else size[0] + 1
    plan.shape = Shape(*size, bookies=size[0] + spare)
    if rng.random() < 0.3:
        crash(rng, plan)  # so that there are several segments
    at = moment(rng, 0.1, 0.5)
    plan.acts += [Act(max(0, at - rng.randint(0, 20 * MS)), "recover") for _ in range(rng.randint(0, 2))]
    if rng.random() < 0.6:
        plan.acts.append(Act(at, "close"))
    plan.acts += [Act(at + rng.randint(0, 10 * MS), "read", (rng.choice(("1", "2")),)) for _ in range(2)]
    if rng.random() < 0.8:
        plan.ensemble = tuple(BookieId(f"b{number}") for number in range(size[0]))
    gone = rng.sample(range(size[0]), rng.choice((1, size[0], size[0])))
    for number, bookie in enumerate(gone):
        words = (f"b{bookie}",)
        at += rng.choice((rng.randint(2 * MS, 30 * MS), rng.randint(30 * MS, 60 * MS)))
        if rng.random() < 0.5:
            plan.acts.append(Act(max(0, at - rng.randint(0, 10 * MS)), "crash", words))
            if rng.random() < 0.3:
                plan.acts.append(Act(at + rng.randint(0, 40 * MS), "restart", words))
        else:
            plan.acts.append(Act(max(0, at - MS), "fill", words))  # so that no client chooses it
        plan.acts.append(Act(at, "replicate", words))
        if rng.random() < 0.15:
            plan.acts.append(Act(at + rng.randint(0, 20 * MS), "replicate", (any_bookie(rng, plan),)))
        if rng.random() < 0.2:
            verb = rng.choice(("kill", "stop"))
            hook = rng.choice(("swap sent", "swap applied", "swap completed", "replicas durable"))
            plan.traps.append(Trap("cluster", hook, number + 1, verb, (f"rereplicator{number + 1}",)))
    for bookie in gone:
        verb = rng.choice(("retire", "retire", "collect"))
        plan.acts += [Act(at + after * MS, verb, (f"b{bookie}",)) for after in (20, 150)]
    plan.acts += [Act(at + rng.randint(0, 60 * MS), "read", (rng.choice(("1", "2")),)) for _ in range(2)]
    if rng.random() < 0.15:
        plan.acts.append(Act(moment(rng, 0.3), "delete"))
    for _ in range(rng.randint(0, 2)):
        rng.choice((crash, pause, cut, slow, lossy, metadata, full, kill_program))(rng, plan)


def _missed_entries(rng: random.Random, plan: Plan) -> None:
    """Bookies miss entries that an ack quorum stores, and there are few or no spare bookies."""
    size = rng.choice(((3, 3, 2), (3, 3, 1), (4, 2, 1), (5, 3, 2), (5, 5, 3)))
    plan.shape = Shape(*size, bookies=size[0] + rng.choice((0, 0, 1)))
    for _ in range(rng.randint(1, 3)):
        at, bookie = moment(rng, 0.05, 0.8), any_bookie(rng, plan)
        first, last, words = rng.choice(
            (
                ("crash", "restart", (bookie,)),
                ("pause", "resume", (bookie,)),
                ("fill", "empty", (bookie,)),
                ("cut", "join", ("writer", bookie)),
            )
        )
        end = at + moment(rng, 0.05, 0.5)
        plan.acts += [Act(at, first, words), Act(end, last, words)]
        plan.acts += [Act(rng.randint(at, end), "add", (str(rng.randint(1, 3)),)) for _ in range(2)]
    if rng.random() < 0.3:
        plan.acts.append(Act(moment(rng, 0.2), rng.choice(("recover", "recover", "fence"))))
    if rng.random() < 0.2:
        rng.choice((_deferred, _advanced))(rng, plan)


def _second_writer(rng: random.Random, plan: Plan) -> None:
    """A bookie misses the writer's entries, gets those of a second writer, and may respond first."""
    size = rng.choice(
        ((3, 3, 2), (3, 3, 2), (3, 3, 2), (5, 3, 2), (5, 5, 3), (4, 4, 2), (3, 3, 3), (2, 2, 2))
    )
    plan.shape = Shape(*size, bookies=size[0] + rng.choice((0, 0, 2)))
    plan.ensemble = tuple(BookieId(f"b{number}") for number in range(size[0]))
    settings, bookie, at = plan.settings, rng.choice(plan.ensemble), moment(rng, 0.3, 0.9)
    settings.apache_bookies = rng.random() < 0.3
    settings.window_entries = rng.choice((2, 10, 1024))
    plan.acts = [act for act in plan.acts if act.verb != "close"]
    plan.acts += [Act(0, "cut", ("writer", bookie)), Act(MS, "add", (str(rng.choice((1, 3, 12))),))]
    if rng.random() < 0.8:
        settings.request_timeout_us = 1000 * MS  # so that the writer keeps the bookie
    if rng.random() < 0.8:
        plan.acts.append(Act(at - rng.randint(0, 5 * MS), "kill", ("writer",)))
    count = str(rng.choice((1, 3, 12, 30, 70)))
    # A Java recovery copies the entries to the other bookies that lack them, which must be no ack quorum.
    is_mixed = not settings.apache_bookies and size[1] < 2 * size[2] and rng.random() < 0.5
    confirms = ("confirms",) if not is_mixed and rng.random() < 0.2 else ()
    if confirms:  # a reader of the open ledger would believe that LAC
        plan.acts = [act for act in plan.acts if act.verb not in ("read", "poll")]
    plan.acts.append(Act(at, "second_writer", (bookie, count, *confirms)))
    for number in range(rng.choice((1, 1, 2, 3))):
        at += rng.randint(0, 60 * MS)
        plan.acts.append(Act(at, "recover_java" if is_mixed and rng.random() < 0.7 else "recover"))
        for slower in rng.sample(plan.ensemble, rng.randint(0, size[0] - 1)):
            plan.acts.append(Act(0, "slow", (f"recoverer{number + 1}", slower, str(rng.choice((5, 15))))))
    for _ in range(rng.choice((0, 0, 1, 3))):
        rng.choice((crash, pause, cut, slow, lossy, metadata, full, kill_program))(rng, plan)


def _autorecovery(rng: random.Random, plan: Plan) -> None:
    """Bookies fail one by one, temporarily or permanently, and autorecovery re-replicates their entries."""
    size = rng.choice(
        ((1, 1, 1), (2, 2, 2), (3, 3, 2), (3, 2, 2), (4, 2, 2), (4, 2, 1), (5, 3, 2), (5, 5, 3))
    )
    plan.shape = Shape(*size, bookies=size[0] + rng.choice((0, 1, 2, 2, 3, 3)))
    if rng.random() < 0.3:
        crash(rng, plan)  # so that there are several segments
    if rng.random() < 0.7:
        plan.acts.append(Act(moment(rng, 0.1, 0.6), rng.choice(("close", "recover"))))
    elif rng.random() < 0.5:
        plan.acts.append(Act(moment(rng, 0.1, 0.9), "kill", ("writer",)))
    at = moment(rng, 0.1, 0.8)
    for _ in range(rng.randint(1, 4)):
        _leave(rng, plan, at)
        at += rng.choice(
            (rng.randint(0, 20 * MS), rng.randint(20 * MS, 100 * MS), rng.randint(100 * MS, 200 * MS))
        )
    for _ in range(rng.choice((0, 0, 0, 1, 2))):
        plan.acts.append(Act(rng.randint(0, at), rng.choice(("recover", "recover", "fence"))))
    plan.acts += [Act(rng.randint(0, at), "read", (rng.choice(("1", "2")),)) for _ in range(3)]
    for _ in range(rng.choice((0, 0, 1, 2))):
        rng.choice((pause, cut, slow, lossy, metadata, full, kill_program))(rng, plan)
    plan.settings.fault_rates.delay_us_max = rng.choice((300, 1 * MS, 3 * MS))


def _leave(rng: random.Random, plan: Plan, at: int) -> None:
    """A bookie fails, and may return with or without its data. A `Rereplicator` may also replace it."""
    words = (any_bookie(rng, plan),)
    first, last = rng.choice(
        (
            ("lose", ""), ("lose", ""), ("lose", ""), ("crash", "restart"), ("crash", "restart"),
            ("wipe", "accept"), ("expire", "register"), ("fill", "empty"),
        )
    )  # fmt: skip
    plan.acts.append(Act(at, first, words))
    if last:
        back_at = at + rng.choice((5 * MS, 30 * MS, 120 * MS))
        plan.acts.append(Act(back_at, last, words))
        if rng.random() < 0.3:
            plan.acts.append(Act(back_at + rng.randint(0, 30 * MS), "crash", words))
        if rng.random() < 0.3:
            plan.acts.append(Act(back_at + rng.randint(0, 100 * MS), "collect", words))
    if rng.random() < 0.5:
        plan.acts.append(Act(at + rng.randint(10 * MS, 80 * MS), "replicate", words))


def _moving(rng: random.Random, plan: Plan) -> None:
    """Bookies move or fail silently under a writer and its recoverers."""
    _move_bookies(rng, plan)
    plan.acts += [Act(moment(rng, 0.4), "recover") for _ in range(rng.randint(0, 2))]


def _calm(rng: random.Random, plan: Plan) -> None:
    """A writer closes soon after its last adds, and a reader follows it, without any faults."""
    plan.settings.request_timeout_us = 1000 * MS
    at = moment(rng, 0.1)
    plan.acts = [act for act in plan.acts if act.verb != "close"]
    plan.acts += [
        Act(max(0, at - rng.randint(0, 5 * MS)), "add", (str(rng.randint(1, 4)),)),
        Act(at, "close"),
    ]
    plan.acts += [Act(moment(rng), rng.choice(("read", "poll"))) for _ in range(rng.randint(0, 3))]


PROFILES: dict[str, Profile] = {
    "generic": _generic,
    "lost fence": _lost_fence,
    "crash at fence": _crash_at_fence,
    "deaf fence": _missed_fence,
    "two failures": _two_failures,
    "failing recovery": _failing_recovery,
    "silent metadata": _silent_metadata,
    "full disks": _full_disks,
    "tailing": _tailing,
    "bit rot": _bit_rot,
    "deferred": _deferred,
    "advanced": _advanced,
    "deleted": _deleted,
    "wiped": _wiped,
    "formatted": _formatted,
    "re-replicated": _replicated,
    "missed entries": _missed_entries,
    "calm": _calm,
    _AUTORECOVERY: _autorecovery,
    _MOVING: _moving,
    _SECOND_WRITER: _second_writer,
}
