"""What holds for every choice of a policy, on clusters drawn by seed."""

import random
from collections import Counter
from collections.abc import Iterator
from functools import partial
from itertools import permutations

import pytest

from bkctl.errors import IncorrectParameterError, NotEnoughBookiesError
from bkctl.placement.default import DefaultPolicy
from bkctl.placement.policy import Adherence, Cluster, PlacementPolicy
from bkctl.placement.rack_aware import RackAware, rack_adherence
from bkctl.placement.region_aware import RegionAware, region_of
from bkctl.placement.selection import choose_ensemble, choose_replacements
from bkctl.placement.zone_aware import ZoneAware
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import BookieId, BookieIndex

pytestmark = pytest.mark.slow

SEEDS = range(150)


def cluster_of(draw: random.Random, bookies: int, top: int, below: int = 0) -> Cluster:
    """Each bookie in one of `top` places, or in one of `below` in one of these; some in the default place."""
    ids = [BookieId(f"b{i}") for i in range(bookies)]
    locations = {}
    for bookie_id in ids:
        if draw.random() < 0.9:
            inner = f"/d{draw.randrange(below)}" if below else ""
            locations[bookie_id] = f"/t{draw.randrange(top)}{inner}"
    draw.shuffle(ids)
    return Cluster(ids, locations, draw.choice(["", *locations.values()]))


def sizes(draw: random.Random, most: int) -> RoundRobinSchedule:
    ensemble = draw.randint(1, most)
    write = draw.randint(1, ensemble)
    return RoundRobinSchedule(ensemble, write, draw.randint(1, write))


def windows(
    policy: PlacementPolicy, cluster: Cluster, ensemble: tuple[BookieId, ...], write: int
) -> Iterator[list[str]]:
    places = [policy.location(cluster, bookie_id) for bookie_id in ensemble]
    for start in range(len(places)):
        yield [places[(start + i) % len(places)] for i in range(write)]


@pytest.mark.parametrize("enforce", [False, True])
def test_write_quorums_have_enough_racks_whenever_there_is_a_way(enforce: bool) -> None:
    refused = 0
    for seed in SEEDS:
        draw = random.Random(seed)
        cluster, quorums = cluster_of(draw, draw.randint(1, 6), draw.randint(1, 4)), sizes(draw, 5)
        policy = RackAware(draw.randint(1, 3), enforce=enforce)
        possible = any(
            policy.adherence(cluster, quorums, ensemble) is Adherence.MEETS_STRICT
            for ensemble in permutations(cluster.writable, quorums.ensemble_size)
        )
        try:
            chosen = policy.new_ensemble(cluster, quorums)
        except NotEnoughBookiesError:
            refused += 1
            assert not possible if enforce else len(cluster.writable) < quorums.ensemble_size, seed
        else:
            assert len(set(chosen)) == quorums.ensemble_size, seed
            adheres = policy.adherence(cluster, quorums, chosen) is Adherence.MEETS_STRICT
            assert adheres == possible, (seed, cluster, quorums, chosen)
    assert 0 < refused < len(SEEDS)


def adherence_with(
    policy: PlacementPolicy,
    cluster: Cluster,
    quorums: RoundRobinSchedule,
    ensemble: tuple[BookieId, ...],
    index: int,
    new: BookieId,
) -> Adherence:
    return policy.adherence(cluster, quorums, (*ensemble[:index], new, *ensemble[index + 1 :]))


@pytest.mark.parametrize("enforce", [False, True])
def test_a_replacement_keeps_the_racks(enforce: bool) -> None:
    replaced = 0
    for seed in SEEDS:
        draw = random.Random(seed)
        cluster, quorums = cluster_of(draw, 9, 3), sizes(draw, 5)
        policy = RackAware(enforce=enforce)
        try:
            ensemble = policy.new_ensemble(cluster, quorums)
        except NotEnoughBookiesError:
            continue
        index = BookieIndex(draw.randrange(len(ensemble)))
        spare = [b for b in cluster.writable if b not in ensemble]
        adherence = partial(adherence_with, policy, cluster, quorums, ensemble, index)
        best = max(map(adherence, spare), default=Adherence.FAIL)
        new = policy.replacement(cluster, quorums, ensemble, index, {ensemble[index]})
        if new is None:
            assert best is Adherence.FAIL if enforce else not spare, seed
            continue
        replaced += 1
        assert new in spare, seed
        assert adherence(new) is best, seed
        rack = policy.location(cluster, ensemble[index])
        if rack in (policy.location(cluster, b) for b in spare):
            assert policy.location(cluster, new) == rack, seed
    assert replaced > len(SEEDS) / 3


def test_regions_share_an_ensemble_and_none_holds_an_ack_quorum_alone() -> None:
    chosen = 0
    for seed in SEEDS:
        draw = random.Random(seed)
        cluster = cluster_of(draw, 12, 3, 2)
        write = draw.randint(2, 5)
        quorums = RoundRobinSchedule(write, write, write - write // 2 + draw.randint(1, write // 2))
        policy = RegionAware(["t0", "t1", "t2"])
        try:
            ensemble = policy.new_ensemble(cluster, quorums)
        except NotEnoughBookiesError:
            continue
        chosen += 1
        assert len(set(ensemble)) == write
        for window in windows(policy, cluster, ensemble, write):
            shares = Counter(map(region_of, window))
            assert max(shares.values()) < quorums.ack_quorum_size, seed
            there = Counter(region_of(policy.location(cluster, b)) for b in cluster.writable)
            for region in ("/t0", "/t1", "/t2"):  # as many as the others, or all that it has
                assert shares[region] >= min(write // 3, there[region]), (seed, shares, there)
    assert chosen > len(SEEDS) / 2


def test_regions_without_rules_for_durability_take_what_there_is() -> None:
    for seed in SEEDS:
        draw = random.Random(seed)
        cluster, quorums = cluster_of(draw, 8, draw.randint(1, 3), 2), sizes(draw, 8)
        ensemble = RegionAware().new_ensemble(cluster, quorums)
        assert len(set(ensemble)) == quorums.ensemble_size


def test_zones_are_never_fewer_than_the_least_and_their_members_in_two_upgrade_domains() -> None:
    found = Counter[Adherence]()
    for seed in SEEDS:
        draw = random.Random(seed)
        cluster = cluster_of(draw, draw.randint(4, 12), draw.randint(2, 4), 3)
        write = draw.randint(3, 4)
        quorums = RoundRobinSchedule(write * draw.randint(1, 2), write, 2)
        policy = ZoneAware()
        try:
            ensemble = policy.new_ensemble(cluster, quorums)
        except NotEnoughBookiesError:
            found[Adherence.FAIL] += 1
            continue
        adherence = policy.adherence(cluster, quorums, ensemble)
        assert adherence is not Adherence.FAIL, seed
        found[adherence] += 1
        for window in windows(policy, cluster, ensemble, write):
            zones = Counter(map(region_of, window))
            assert len(zones) >= 2
            for zone, members in zones.items():
                assert members == 1 or len({place for place in window if region_of(place) == zone}) > 1
    assert len(found) == 3, found


def test_a_replacement_leaves_zones_as_good_as_they_were_allowed_to_be() -> None:
    replaced = refused = 0
    for seed in SEEDS:
        draw = random.Random(seed)
        cluster, quorums = cluster_of(draw, draw.randint(5, 8), 3, 2), RoundRobinSchedule(3, 3, 2)
        policy = ZoneAware()
        try:
            ensemble = policy.new_ensemble(cluster, quorums)
        except NotEnoughBookiesError:
            continue
        index = BookieIndex(draw.randrange(3))
        spare = [b for b in cluster.writable if b not in ensemble]
        adherence = partial(adherence_with, policy, cluster, quorums, ensemble, index)
        new = policy.replacement(cluster, quorums, ensemble, index, ())
        if new is None:
            refused += 1
            assert all(adherence(b) is Adherence.FAIL for b in spare), seed
        else:
            replaced += 1
            assert adherence(new) is max(map(adherence, spare)), seed
            assert adherence(new) is not Adherence.FAIL, seed
    assert refused > 3
    assert replaced > 50


def test_quorums_that_a_policy_cannot_place_are_refused() -> None:
    cluster = cluster_of(random.Random(1), 12, 3, 3)
    for policy, quorums in (
        (ZoneAware(), RoundRobinSchedule(4, 3, 2)),
        (ZoneAware(), RoundRobinSchedule(2, 2, 2)),
        (RegionAware(["t0", "t1"]), RoundRobinSchedule(3, 3, 2)),
        (RegionAware(["t0", "t1"]), RoundRobinSchedule(1, 1, 1)),
    ):
        with pytest.raises(IncorrectParameterError):
            policy.new_ensemble(cluster, quorums)


def test_ledgers_that_a_policy_would_not_make_get_replacements_all_the_same() -> None:
    """Another client made them, or this one with other settings: their writers and recoveries go on."""
    for seed in SEEDS:
        draw = random.Random(seed)
        cluster, quorums = cluster_of(draw, 12, 3, 3), sizes(draw, 4)
        ensemble = DefaultPolicy().new_ensemble(cluster, quorums)
        for policy in (ZoneAware(), RegionAware(["t0", "t1"]), RackAware(enforce=True), RackAware(0)):
            spare = Cluster(cluster.writable, dict.fromkeys(cluster.writable, "/t0/d0"))
            assert policy.replacement(spare, quorums, ensemble, BookieIndex(0), ()) is not None, (
                seed,
                policy,
            )


def test_bookies_to_avoid_come_in_last() -> None:
    a, b, c, d = (BookieId(name) for name in "abcd")
    three, one = RoundRobinSchedule(3, 3, 2), RoundRobinSchedule(1, 1, 1)
    racks = {a: "/r1", b: "/r1", c: "/r2", d: "/r2"}
    for policy in (DefaultPolicy(), RackAware()):
        assert choose_ensemble(policy, Cluster([a, b, c, d]), three, avoid={a}) == (b, c, d)
        assert choose_ensemble(policy, Cluster([a, b, c]), three, avoid={a, c}) == (b, a, c)
        assert choose_ensemble(policy, Cluster([a, a, b, c]), three) == (a, b, c)
        with pytest.raises(NotEnoughBookiesError, match="needs 3 writable bookies, there are 2"):
            choose_ensemble(policy, Cluster([a, a, b]), three)
        with pytest.raises(NotEnoughBookiesError, match="no bookie is writable"):
            choose_ensemble(policy, Cluster([]), one)
        every = Cluster([a, b, c, d])
        assert choose_replacements(policy, every, three, (a, b, c), [BookieIndex(1)], {b}) == {1: d}
        assert choose_replacements(policy, every, one, (a,), [BookieIndex(0)], {a}, avoid={b}) == {0: c}
        assert choose_replacements(policy, Cluster([a]), one, (a,), [BookieIndex(0)], {a}) == {}
        indexes = [BookieIndex(2), BookieIndex(0)]
        found = choose_replacements(policy, every, three, (a, b, BookieId("x")), indexes, {a})
        assert found == {0: c, 2: d}
    # Healthy ones of one rack go before one that failed in another, as upstream has it.
    assert choose_ensemble(RackAware(), Cluster([c, a, b], racks), RoundRobinSchedule(2, 2, 2), {c}) == (a, b)


def test_the_first_copy_is_in_the_clients_own_rack() -> None:
    racks = {BookieId(f"b{i}"): f"/r{i % 3}" for i in range(9)}
    for own in ("/r0", "/r1", "/r2"):
        ensemble = RackAware().new_ensemble(Cluster(list(racks), racks, own), RoundRobinSchedule(3, 3, 2))
        assert racks[ensemble[0]] == own
        assert len({racks[b] for b in ensemble}) == 3


def test_enforced_racks_leave_out_bookies_whose_rack_is_unknown() -> None:
    known = {BookieId("a"): "/r1", BookieId("b"): "/r1"}
    cluster = Cluster([BookieId(name) for name in "abcd"], known)
    with pytest.raises(NotEnoughBookiesError, match="/default-rack has 2, /r1 has 2"):
        RackAware(enforce=True).new_ensemble(cluster, RoundRobinSchedule(2, 2, 2))
    ensemble = RackAware().new_ensemble(cluster, RoundRobinSchedule(2, 2, 2))
    assert rack_adherence({b: known.get(b, "/default-rack") for b in cluster.writable}, ensemble, 2) == 5
