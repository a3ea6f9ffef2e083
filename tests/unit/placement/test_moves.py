"""Replicas that violate the placement policy are fixed with as few moves as possible."""

import random

import pytest

from bkctl.placement.moves import is_spread, plan_moves
from bkctl.placement.policy import Cluster, PlacementPolicy
from bkctl.placement.rack_aware import RackAware
from bkctl.placement.region_aware import RegionAware
from bkctl.placement.zone_aware import ZoneAware
from bkctl.types import BookieId, LedgerMetadata, Segment


def _quorums(ensemble: str, write: int, ack: int = 2) -> LedgerMetadata:
    members = tuple(map(BookieId, ensemble.split()))
    return LedgerMetadata(len(members), write, ack, (Segment(0, members),))  # type: ignore[arg-type]


def _cluster(places: str) -> Cluster:
    """From "/r1: a b, /r2: c"."""
    found = {}
    for place in places.split(", "):
        location, _, bookies = place.partition(": ")
        found |= {BookieId(b): location for b in bookies.split()}
    return Cluster(list(found), found)


TWO_RACKS = "/r1: a b c d, /r2: e f g"
REGIONS = "/east/1: a b c, /east/2: d e, /west/1: f g"
ZONES = "/z1/1: a b c, /z1/2: d, /z2/1: e f, /z3/1: g"


@pytest.mark.parametrize(
    ("policy", "places", "ensemble", "write", "expected"),
    [
        (RackAware(), TWO_RACKS, "a b c", 3, {0: "e"}),
        (RackAware(), TWO_RACKS, "a b e", 3, {}),
        (RackAware(), TWO_RACKS, "a b c d", 2, {0: "e", 2: "f"}),
        (RackAware(), "/r1: a b c d", "a b c", 3, {}),
        (RackAware(3), TWO_RACKS, "a b c", 3, {0: "e"}),
        (RackAware(), TWO_RACKS, "a", 1, {}),
        (RegionAware(), REGIONS, "a b d", 3, {0: "f"}),
        (RegionAware(), REGIONS, "a f g", 3, {}),
        (RegionAware(), "/east/1: a b c, /east/2: d e", "a b c", 3, {0: "d"}),
        (RegionAware(["east", "west"]), REGIONS, "a d", 2, {0: "f"}),
        (ZoneAware(), ZONES, "a b c", 3, {0: "e", 1: "d"}),
        (ZoneAware(), ZONES, "a d e", 3, {}),
    ],
)
def test_moves(
    policy: PlacementPolicy, places: str, ensemble: str, write: int, expected: dict[int, str]
) -> None:
    cluster, quorums = _cluster(places), _quorums(ensemble, write, min(write, 2))
    members = quorums.last_segment.ensemble
    assert plan_moves(policy, cluster, quorums, members) == expected


def test_a_replica_on_a_bookie_that_is_not_writable_counts_where_it_is() -> None:
    known = _cluster(TWO_RACKS)
    cluster = Cluster([b for b in known.writable if b != "e"], known.locations)
    assert is_spread(RackAware(), cluster, _quorums("a b e", 3), [BookieId(b) for b in "abe"])
    assert plan_moves(RackAware(), cluster, _quorums("a b e", 3), [BookieId(b) for b in "abe"]) == {}


@pytest.mark.slow
@pytest.mark.parametrize("policy", [RackAware(), RackAware(3), RegionAware(), ZoneAware()])
def test_replicas_that_were_moved_need_no_move(policy: PlacementPolicy) -> None:
    draw = random.Random(7)
    for seed in range(100):
        places = [f"/{draw.randrange(3)}/{draw.randrange(3)}" for _ in range(12)]
        bookies = [BookieId(f"b{i}") for i in range(12)]
        cluster = Cluster(bookies, dict(zip(bookies, places, strict=True)))
        write = draw.choice([2, 3])
        ensemble = draw.sample(bookies, write * draw.choice([1, 2]))
        quorums = _quorums(" ".join(ensemble), write)
        found = plan_moves(policy, cluster, quorums, ensemble)
        after = [found.get(index, b) for index, b in enumerate(ensemble)]  # type: ignore[call-overload]
        assert len(set(after)) == len(ensemble), seed
        assert plan_moves(policy, cluster, quorums, after) == {}, seed
        assert bool(found) <= (not is_spread(policy, cluster, quorums, ensemble)), seed
