"""Java's placement policies and bkctl's accept and reject the same ensembles."""

import random
from dataclasses import dataclass, field

import pytest

from bkctl.errors import IncorrectParameterError, NotEnoughBookiesError
from bkctl.placement.policy import Adherence, Cluster, PlacementPolicy
from bkctl.placement.rack_aware import RackAware
from bkctl.placement.region_aware import RegionAware
from bkctl.placement.zone_aware import ZoneAware
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import BookieId
from tests.interop.apache import JavaDriver

TRIES = 40

RACK, REGION, ZONE = (f"{name}EnsemblePlacementPolicy" for name in ("Rackaware", "RegionAware", "Zoneaware"))
ENFORCED = {"enforceMinNumRacksPerWriteQuorum": "true"}
DURABLE = {"reppRegionsToWrite": "r1;r2;r3"}


@dataclass(frozen=True)
class Case:
    name: str
    java: str
    ours: PlacementPolicy
    places: str  # the bookies' locations; "-" is unknown
    quorums: tuple[int, int, int]
    settings: dict[str, str] = field(default_factory=dict)


CASES = [
    Case("no racks", RACK, RackAware(), "- - - -", (3, 3, 2)),
    Case("three racks", RACK, RackAware(), "/a /a /b /b /c /c", (3, 3, 2)),
    Case("striped", RACK, RackAware(), "/a /a /b /b", (4, 2, 2)),
    Case("striped, no way", RACK, RackAware(), "/a /a /a /b", (3, 2, 2)),
    Case("too few", RACK, RackAware(), "/a /b", (3, 3, 2)),
    Case("enforced", RACK, RackAware(enforce=True), "/a /a /b /b", (3, 3, 2), ENFORCED),
    Case("enforced, one rack", RACK, RackAware(enforce=True), "/a /a /a /a", (3, 3, 2), ENFORCED),
    Case("enforced, unknown racks", RACK, RackAware(enforce=True), "/a - - -", (2, 2, 2), ENFORCED),
    Case("enforced, no way", RACK, RackAware(enforce=True), "/a /a /a /b", (3, 2, 2), ENFORCED),
    Case("three regions", REGION, RegionAware(), "/r1/a /r1/b /r2/a /r2/b /r3/a /r3/b", (3, 3, 2)),
    Case("one region", REGION, RegionAware(), "/r1/a /r1/b /r1/c", (3, 3, 2)),
    Case(
        "durable regions", REGION, RegionAware(["r1", "r2", "r3"]),
        "/r1/a /r1/b /r2/a /r2/b /r3/a /r3/b", (6, 6, 4), DURABLE,
    ),
    Case(
        "an ack quorum too small for durable regions", REGION, RegionAware(["r1", "r2", "r3"]),
        "/r1/a /r1/b /r2/a /r2/b /r3/a /r3/b", (3, 3, 2), DURABLE,
    ),
    Case(
        "durable regions, one is there", REGION, RegionAware(["r1", "r2", "r3"]),
        "/r1/a /r1/b /r1/c /r1/d", (3, 3, 3), DURABLE,
    ),
    Case("three zones", ZONE, ZoneAware(), "/z1/u1 /z1/u2 /z2/u1 /z2/u2 /z3/u1 /z3/u2", (3, 3, 2)),
    Case("two zones", ZONE, ZoneAware(), "/z1/u1 /z1/u2 /z2/u1 /z2/u2", (3, 3, 2)),
    Case("two zones, one upgrade domain each", ZONE, ZoneAware(), "/z1/u1 /z1/u1 /z2/u1 /z2/u1", (3, 3, 2)),
    Case("one zone", ZONE, ZoneAware(), "/z1/u1 /z1/u2 /z1/u3", (3, 3, 2)),
    Case("no multiple of the write quorum", ZONE, ZoneAware(), "/z1/u1 /z2/u1 /z3/u1 /z3/u2", (4, 3, 2)),
]  # fmt: skip


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_java_judges_and_refuses_alike(driver: JavaDriver, case: Case) -> None:
    racks = {f"192.0.2.{i}:3181": None if p == "-" else p for i, p in enumerate(case.places.split(), 1)}
    locations = {BookieId(b): place for b, place in racks.items() if place is not None}
    quorums, draw, ensembles = RoundRobinSchedule(*case.quorums), random.Random(1), []
    for _ in range(TRIES):
        bookies = [*map(BookieId, racks)]
        draw.shuffle(bookies)
        cluster = Cluster(bookies, locations)
        try:
            ensembles.append(case.ours.new_ensemble(cluster, quorums))
        except NotEnoughBookiesError, IncorrectParameterError:
            pass
    others = [
        draw.sample([*racks], quorums.ensemble_size)
        for _ in range(TRIES)
        if len(racks) >= quorums.ensemble_size
    ]
    judge = [*map(list, ensembles), *others]
    told = driver.call(
        "placement",
        policy=case.java, settings=case.settings, racks=racks, quorums=case.quorums, tries=TRIES, judge=judge,
    )  # fmt: skip
    assert told["judged"] == [case.ours.adherence(cluster, quorums, [*map(BookieId, e)]).name for e in judge]
    assert len(ensembles) in (0, TRIES)
    assert (told["refused"] == TRIES) == (not ensembles)
    if ensembles:
        best = max(Adherence[name] for name in told["adherences"])
        assert {case.ours.adherence(cluster, quorums, each) for each in ensembles} == {best}
