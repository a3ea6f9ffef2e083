"""What holds for every plan that evens out disks, on clusters drawn by seed."""

import random
from collections import Counter

import pytest

from bkctl.formats.disk_parts import Capacity
from bkctl.placement.balance import (
    BalancePlan,
    Candidates,
    Disk,
    LedgerReplicas,
    plan_balance,
    skew,
)
from bkctl.types import BookieId, LedgerId

B1, B2, B3, B4 = (BookieId(f"b{n}") for n in range(1, 5))
Ensemble = tuple[BookieId, ...]


class Cluster:
    """Disks, and ledgers with one to three segments."""

    def __init__(self, seed: int) -> None:
        draw = random.Random(seed)
        bookies = [BookieId(f"b{n}") for n in range(draw.randint(2, 9))]
        self.locations = {b: f"/r{draw.randrange(3)}" for b in bookies if draw.random() < 0.9}
        self.disks = {}
        for bookie_id in bookies:
            total = draw.choice([1_000, 10_000])
            used = draw.randrange(total + 1)
            garbage = draw.choice([0, draw.randrange(used + 1)])
            pools = tuple(draw.randrange(total - used + 1) // 2 for _ in range(2))
            capacity = Capacity(total, total - used, total - used, pools, (0, 1))
            self.disks[bookie_id] = Disk(total, used, garbage, draw.random() < 0.8, capacity)
        self.ledgers: dict[LedgerId, list[Ensemble]] = {}
        self.write_quorums: dict[LedgerId, int] = {}
        self.replicas: list[LedgerReplicas] = []
        for number in range(draw.randint(0, 60)):
            ledger_id, size = LedgerId(number), draw.randint(1, min(4, len(bookies)))
            quorum = self.write_quorums[ledger_id] = draw.randint(1, size)
            segments = [tuple(draw.sample(bookies, size)) for _ in range(draw.randint(1, 3))]
            self.ledgers[ledger_id] = segments
            for bookie_id in {b for segment in segments for b in segment}:
                ensembles = tuple(segment for segment in segments if bookie_id in segment)
                self.replicas.append(
                    LedgerReplicas(draw.randrange(800), ledger_id, bookie_id, ensembles, quorum)
                )
        self.max_skew = draw.choice([0.0, 0.05, 0.1, 0.5])
        draw.shuffle(self.replicas)

    def plan(self, bytes_max: int | None = None) -> BalancePlan:
        candidates = Candidates(self.disks, self.max_skew)
        for replicas in self.replicas:
            candidates.add(replicas)
        return plan_balance(self.disks, candidates, self.locations, self.max_skew, bytes_max)

    def places(self, ledger_id: LedgerId) -> list[int]:
        """In how many racks each write quorum is."""
        quorum = self.write_quorums[ledger_id]
        return [
            len({self.locations.get(segment[(start + i) % len(segment)], "") for i in range(quorum)})
            for segment in self.ledgers[ledger_id]
            for start in range(len(segment))
        ]


@pytest.mark.system
@pytest.mark.parametrize("seeds", [range(n, n + 100) for n in range(0, 400, 100)], ids=lambda seeds: seeds[0])
def test_every_move_makes_disks_more_even_and_replicas_no_less_safe(seeds: range) -> None:
    moved = 0
    for seed in seeds:
        cluster = Cluster(seed)
        plan, disks = cluster.plan(), dict(cluster.disks)
        apart = skew(disks)
        for (size, ledger_id, giver, *_), target in plan.moves:
            assert disks[target].writable
            assert disks[target].fill + cluster.max_skew < disks[giver].projected_fill
            before = cluster.places(ledger_id)
            for number, segment in enumerate(cluster.ledgers[ledger_id]):
                if giver in segment:
                    after = tuple(target if b == giver else b for b in segment)
                    assert len(set(after)) == len(segment), "two copies on one bookie"
                    cluster.ledgers[ledger_id][number] = after
            assert all(now >= was for now, was in zip(cluster.places(ledger_id), before, strict=True))
            old, new = disks[giver], disks[target]
            disks[giver] = Disk(old.total_bytes, old.used_bytes, old.leaving_bytes + size)
            assert size <= new.capacity.copy_bytes_for(ledger_id)
            left = new.capacity.after_copy(ledger_id, size)
            disks[target] = Disk(new.total_bytes, new.used_bytes + size, new.leaving_bytes, capacity=left)
            assert disks[target].fill <= disks[giver].projected_fill + 1e-9
            assert skew(disks) <= apart + 1e-9
            apart = skew(disks)
        givers = {move.replicas.bookie_id for move in plan.moves}
        assert givers.isdisjoint(move.target for move in plan.moves)
        assert (
            max(Counter((m.replicas.ledger_id, m.replicas.bookie_id) for m in plan.moves).values(), default=1)
            == 1
        )
        assert {b: d.projected_fill for b, d in plan.disks.items()} == {
            b: d.projected_fill for b, d in disks.items()
        }
        random.Random(seed + 1).shuffle(cluster.replicas)
        assert Cluster(seed).plan().moves == plan.moves
        moved += len(plan.moves)
    assert moved > 50


def one_of_each(sizes: dict[int, int], *ensemble: BookieId) -> list[LedgerReplicas]:
    return [
        LedgerReplicas(size, LedgerId(ledger_id), bookie_id, (ensemble,), len(ensemble))
        for ledger_id, size in sizes.items()
        for bookie_id in ensemble
    ]


def plan_of(
    disks: dict[BookieId, Disk],
    replicas: list[LedgerReplicas],
    locations: dict[BookieId, str] | None = None,
    bytes_max: int | None = None,
) -> BalancePlan:
    candidates = Candidates(disks, 0.1)
    for one in replicas:
        candidates.add(one)
    return plan_balance(disks, candidates, locations or {}, 0.1, bytes_max)


def moves(plan: BalancePlan) -> list[tuple[int, BookieId, BookieId]]:
    return [(move.replicas.ledger_id, move.replicas.bookie_id, move.target) for move in plan.moves]


def test_the_largest_replicas_that_fit_move_to_the_empty_bookie() -> None:
    disks = {B1: Disk(1_000, 800), B2: Disk(1_000, 0)}
    plan = plan_of(disks, one_of_each({1: 500, 2: 60, 3: 240, 4: 100}, B1))
    assert moves(plan) == [(3, B1, B2), (4, B1, B2), (2, B1, B2)]  # the first one would only swap the two
    assert skew(plan.disks) == 0


def test_what_garbage_collection_will_free_does_not_move_twice() -> None:
    replicas = one_of_each({1: 300, 2: 50}, B1)
    disks = {B1: Disk(1_000, 800, leaving_bytes=400), B2: Disk(1_000, 400)}
    assert moves(plan_of(disks, replicas)) == []
    assert moves(plan_of({**disks, B1: Disk(1_000, 800)}, replicas)) == [(2, B1, B2)]


@pytest.mark.parametrize(
    ("locations", "expected"),
    [
        ({}, [(1, B1, B4)]),
        ({B1: "/a", B2: "/b", B3: "/c", B4: "/a"}, [(1, B1, B4)]),
        ({B1: "/a", B2: "/b", B3: "/c", B4: "/b"}, []),
        ({B1: "/x/a", B2: "/y/b", B3: "/y/c", B4: "/y/d"}, []),  # the only copy in that region
        ({B1: "/a", B2: "/b", B3: "/c"}, []),  # nobody knows where it is
    ],
)
def test_replicas_stay_in_as_many_places(
    locations: dict[BookieId, str], expected: list[tuple[int, BookieId, BookieId]]
) -> None:
    disks = {B1: Disk(1_000, 700), B2: Disk(1_000, 400), B3: Disk(1_000, 400), B4: Disk(1_000, 300)}
    assert moves(plan_of(disks, one_of_each({1: 200}, B1, B2, B3), locations)) == expected


def test_the_limit_is_kept_and_reported() -> None:
    disks = {B1: Disk(1_000, 800), B2: Disk(1_000, 0)}
    plan = plan_of(disks, one_of_each({1: 100, 2: 100, 3: 100}, B1), bytes_max=250)
    assert (plan.size_bytes, plan.is_cut) == (200, True)


def test_only_the_largest_replicas_are_kept_as_candidates() -> None:
    candidates = Candidates({B1: Disk(100_000, 90_000), B2: Disk(100_000, 0)}, 0.1, kept_max=10)
    for one in one_of_each({n: n * 7 % 101 + 1 for n in range(101)}, B1, B2):
        candidates.add(one)
    kept = candidates.by_ascending_size()
    assert [replicas.size_bytes for replicas in kept[B1]] == [*range(92, 102)]
    assert (list(kept), candidates.passed_over) == ([B1], 91)
