"""Replicas of an entry stay on different hosts, and inferred hosts never make a choice fail."""

import random
from dataclasses import replace
from itertools import permutations

import pytest

from bkctl.errors import IncorrectParameterError, NotEnoughBookiesError
from bkctl.placement.balance import may_replace
from bkctl.placement.default import DefaultPolicy
from bkctl.placement.hosts import NO_HOSTS, Hosts
from bkctl.placement.moves import is_spread, plan_moves
from bkctl.placement.policy import Cluster, PlacementPolicy
from bkctl.placement.rack_aware import RackAware
from bkctl.placement.region_aware import RegionAware
from bkctl.placement.selection import choose_ensemble, choose_replacements, hosts_suffice
from bkctl.placement.zone_aware import ZoneAware
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import BookieId, BookieIndex

THREE = RoundRobinSchedule(3, 3, 2)
FIRST = BookieIndex(0)
POLICIES = (DefaultPolicy(), RackAware(), RackAware(enforce=True), RegionAware(), ZoneAware(1, 2))


def ids(text: str) -> list[BookieId]:
    return [*map(BookieId, text.split())]


def cluster(text: str, *, declared: bool, down: str = "") -> Cluster:
    """Return a cluster in which the first letter of each id is its host."""
    hosts = {bookie_id: bookie_id[0] for bookie_id in ids(f"{text} {down}")}
    return Cluster(ids(text), hosts=Hosts.of(hosts, hosts if declared else {}))


def most_on_one_host(ensemble: "list[BookieId] | tuple[BookieId, ...]", write_quorum_size: int) -> int:
    twice = [bookie_id[0] for bookie_id in (*ensemble, *ensemble)]
    windows = [twice[start : start + write_quorum_size] for start in range(len(ensemble))]
    return max(window.count(host) for window in windows for host in window)


def choose(
    policy: PlacementPolicy, view: Cluster, quorums: RoundRobinSchedule
) -> tuple[BookieId, ...] | None:
    try:
        return choose_ensemble(policy, view, quorums)
    except NotEnoughBookiesError, IncorrectParameterError:
        return None


@pytest.mark.parametrize(
    ("addresses", "declared", "shared"),
    [
        ("127.0.0.1 127.0.0.1 127.0.0.2 127.0.0.2", "", ""),
        ("localhost LOCALHOST ::1 ::1 b1 b2", "", ""),
        ("b1 b1 b1", "", ""),
        ("b1 b2 b3", "x y z", ""),
        ("b1 B1 b2", "", "b1 b1"),
        ("127.a.example 127.a.example b2", "", "127.a.example 127.a.example"),
        ("127.0.0.1 127.0.0.1 127.0.0.1", "x X", "x x"),
        ("10.0.0.1 10.0.0.2", "x x", "x x"),
        ("b1 b1", "x", "x x"),
        ("proxy proxy", "x y", ""),
    ],
)
def test_hosts_come_from_declarations_and_addresses(addresses: str, declared: str, shared: str) -> None:
    first, second = (
        {BookieId(str(n)): w for n, w in enumerate(text.split())} for text in (addresses, declared)
    )
    hosts = Hosts.of(first, second)
    assert [*hosts.names.values()] == shared.split()
    assert hosts.declared == (set(shared.split()) if declared else set())


@pytest.mark.slow
def test_random_clusters_get_separate_hosts_whenever_that_is_possible() -> None:
    chance, outcomes = random.Random(1), set()
    for _ in range(250):
        names = chance.sample([f"{host}{n}" for host in "abcd" for n in range(3)], chance.randint(2, 6))
        size = chance.randint(2, min(4, len(names)))
        quorums, policy = RoundRobinSchedule(size, chance.randint(2, size), 2), chance.choice(POLICIES)
        places = {host: f"/{chance.choice('xy')}/{chance.choice('12')}" for host in "abcd"}
        locations = {BookieId(name): places[name[0]] for name in names}
        strict, loose = (
            replace(cluster(" ".join(names), declared=declared), locations=locations)
            for declared in (True, False)
        )
        before, width = choose(policy, replace(loose, hosts=NO_HOSTS), quorums), quorums.write_quorum_size
        inferred, declared = choose(policy, loose, quorums), choose(policy, strict, quorums)
        best = min(most_on_one_host(each, width) for each in permutations(strict.writable, size))
        outcomes.add((before is not None, declared is not None))
        assert hosts_suffice(strict.hosts, strict.writable, quorums) == (best == 1)
        assert (inferred is None) == (before is None)
        assert declared is None or most_on_one_host(declared, width) == 1
        if before is not None and most_on_one_host(before, width) == 1:
            assert inferred == declared == before
        if inferred is not None and policy in POLICIES[:2]:
            assert (declared is not None) == (best == 1)
        if inferred is not None and policy is POLICIES[0]:
            assert most_on_one_host(inferred, width) == best
    assert outcomes == {(True, True), (True, False), (False, False)}


def test_too_few_declared_hosts_are_an_error_that_names_the_ways_out() -> None:
    with pytest.raises(NotEnoughBookiesError, match=r"4 eligible bookies are on 2 of them.*allowSharedHosts"):
        choose_ensemble(RackAware(), cluster("a1 a2 b1 b2", declared=True), THREE)


def test_the_policy_outranks_inferred_hosts() -> None:
    locations = dict(zip(ids("a1 a2 b1 c1"), ("/x/1", "/x/2", "/x/1", "/y/1"), strict=True))
    view = replace(cluster("a1 a2 b1 c1", declared=False), locations=locations)
    policy = RegionAware(["x"], min_regions_for_durability=1)
    assert set(choose_ensemble(policy, view, THREE)) == {"a1", "a2", "b1"}


@pytest.mark.parametrize("policy", POLICIES[:2])
@pytest.mark.parametrize(
    ("spare", "avoid", "declared", "inferred"),
    [
        ("b2 a2", "", "a2", "a2"),
        ("c2 d1", "", "d1", "d1"),
        ("b2", "", None, "b2"),
        ("b2 d1", "d1", "d1", "b2"),
    ],
)
def test_replacements(
    policy: PlacementPolicy, spare: str, avoid: str, declared: str | None, inferred: str
) -> None:
    for is_declared, expected in ((True, declared), (False, inferred)):
        view = cluster(f"b1 c1 {spare}", declared=is_declared, down="a1")
        chosen = choose_replacements(policy, view, THREE, ids("a1 b1 c1"), [FIRST], (), ids(avoid))
        assert chosen.get(FIRST) == expected
        count = view.hosts.count_replaceable(ids("a1 b1 c1"), 3, ids("a1"), view.writable)
        assert count == (expected is not None)


def test_two_replacements_do_not_share_a_host() -> None:
    view, indexes = cluster("c1 d1 d2", declared=True), [FIRST, BookieIndex(1)]
    assert choose_replacements(RackAware(), view, THREE, ids("a1 b1 c1"), indexes, ()) == {0: "d1"}
    assert view.hosts.count_replaceable(ids("a1 b1 c1"), 3, ids("a1 b1"), view.writable) == 1


def test_a_striped_ensemble_may_use_a_host_twice() -> None:
    view, quorums = cluster("b1 a2 c1 b2 c2", declared=True, down="a1"), RoundRobinSchedule(4, 2, 2)
    assert choose_replacements(DefaultPolicy(), view, quorums, ids("a1 b1 a2 c1"), [BookieIndex(1)], ()) == {
        1: "b2"
    }
    assert not choose_replacements(DefaultPolicy(), view, quorums, ids("a1 b1 a2 c1"), [FIRST], ())


@pytest.mark.parametrize("declared", [True, False])
def test_repair_moves_replicas_to_unused_hosts(declared: bool) -> None:
    view, ensemble = cluster("a1 a2 a3 a4 b1 b2 c1", declared=declared), ids("a1 a2 a3")
    assert not is_spread(DefaultPolicy(), view, THREE, ensemble)
    assert sorted(plan_moves(DefaultPolicy(), view, THREE, ensemble).values()) == ["b1", "c1"]
    assert not plan_moves(DefaultPolicy(), cluster("a1 a2 b1 b2", declared=declared), THREE, ids("a1 a2 b1"))


@pytest.mark.parametrize(
    ("ensemble", "target", "declared", "inferred"),
    [
        ("a1 b1 c1", "a3", True, True),
        ("a1 b1 c1", "d1", True, True),
        ("a1 b1 c1", "b2", False, False),
        ("a1 a2 b1", "a3", False, True),
        ("a1 a2 b1", "b2", False, True),
    ],
)
def test_rebalancing_keeps_entries_on_as_many_hosts(
    ensemble: str, target: str, declared: bool, inferred: bool
) -> None:
    for is_declared, expected in ((True, declared), (False, inferred)):
        hosts = cluster("a1 a2 a3 b1 b2 c1 d1", declared=is_declared).hosts
        assert may_replace(ids(ensemble), 3, BookieId("a1"), BookieId(target), {}, hosts) == expected
