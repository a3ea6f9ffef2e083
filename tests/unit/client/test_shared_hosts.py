"""Clients, operations and health checks learn the hosts from the registrations, and respect them."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from bkctl.autorecovery.auditor.adherence import Placement
from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import NotEnoughBookiesError
from bkctl.formats import service_info
from bkctl.formats.service_info import BOOKIE_RPC, HOST_PROPERTY, BookieServiceInfo, Endpoint
from bkctl.metadata.api import ANY_VERSION
from bkctl.metadata.rack_mapping import change_racks
from bkctl.monitoring.health_checks import find_problems
from bkctl.monitoring.ledger_scan import LedgerScan
from bkctl.monitoring.snapshot import Bookie, BookieState, LedgerQuery, Reading, Severity
from bkctl.monitoring.snapshot import Endpoint as ShownEndpoint
from bkctl.monitoring.sources.api import Member
from bkctl.monitoring.sources.obstacles import find_obstacle
from bkctl.operations import BookKeeperAdmin
from bkctl.types import BookieId, BookieIndex, EntryId, LedgerId, LedgerMetadata, Segment
from tests.support.polling import eventually_async
from tests.unit.client.fake_cluster import FakeCluster
from tests.unit.client.placement_helpers import confined
from tests.unit.monitoring.snapshots import snapshot

pytestmark = pytest.mark.instant


async def register(client: BookKeeper, name: str, address: str, host: str = "") -> None:
    info = BookieServiceInfo(
        (Endpoint("rpc", address, 3181, BOOKIE_RPC),), {HOST_PROPERTY: host} if host else {}
    )
    await client.metadata.tree.set(f"/ledgers/available/{name}", service_info.encode(info), ANY_VERSION)


@asynccontextmanager
async def connect(
    cluster: FakeCluster, hosts: str, *, declared: bool = True, **settings: Any
) -> AsyncIterator[BookKeeper]:
    """Yield a client of bookies b1, b2 and so on, whose hosts are the letters of `hosts`."""
    async with cluster.client(**settings) as client:
        for name, host in zip(cluster.bookies, hosts, strict=True):
            await register(client, name, "127.0.0.1" if declared else host, host if declared else "")
        yield client


def hosts_of(ensemble: tuple[BookieId, ...], hosts: str) -> str:
    return "".join(sorted(hosts[int(name[1:]) - 1] for name in ensemble))


def ledger(*names: str) -> LedgerMetadata:
    return LedgerMetadata(3, 3, 2, (Segment(EntryId(0), tuple(map(BookieId, names))),))


@pytest.mark.parametrize("declared", [True, False])
async def test_new_ledgers_and_ensemble_changes_use_different_hosts(declared: bool) -> None:
    for _ in range(10):
        cluster = FakeCluster(9)  # a new one, because quarantine outranks inferred hosts
        async with connect(cluster, "xxxyyyzzz", declared=declared) as client:
            async with await client.create_ledger(ack_quorum_size=3) as writer:
                failed = cluster.bookies[writer.metadata.last_segment.ensemble[0]]
                await writer.append(b"before")
                failed.down = True
                await writer.append(b"after")
            assert [hosts_of(each.ensemble, "xxxyyyzzz") for each in writer.metadata.segments] == ["xyz"] * 2


@pytest.mark.parametrize("hosts", ["xxxx", "xxyy"])
async def test_only_declared_hosts_can_be_too_few_and_the_development_setting_lifts_that(hosts: str) -> None:
    for declared, allowed in ((False, False), (True, True)):
        async with connect(FakeCluster(4), hosts, declared=declared, allow_shared_hosts=allowed) as client:
            metadata = (await client.create_ledger()).metadata
            ensemble = metadata.last_segment.ensemble
            assert await client.chooser.replacements(
                metadata, ensemble, {BookieIndex(0): ensemble[0]}, frozenset()
            )
    async with connect(FakeCluster(4), hosts) as client:
        with pytest.raises(NotEnoughBookiesError, match="on different hosts"):
            await client.create_ledger()


async def test_the_hosts_follow_the_registrations_and_outlast_them() -> None:
    async with connect(FakeCluster(3), "xxy") as client:
        directory, names = client.metadata.registration.hosts, [*map(BookieId, ("b1", "b2", "b3"))]
        assert (await directory.read(names)).names == {"b1": "x", "b2": "x"}
        await register(client, "b2", "10.0.0.2", "y")

        async def has_moved() -> bool:
            return (await directory.read(names)).names == {"b2": "y", "b3": "y"}

        await eventually_async(has_moved)
        await client.metadata.tree.delete("/ledgers/available/b3", ANY_VERSION)
        never_seen = BookieId("10.0.0.2:3182")
        assert (await directory.read([*names, never_seen])).names == {"b2": "y", "b3": "y", never_seen: "y"}


@pytest.mark.parametrize(("declared", "expected"), [(True, "wxy"), (False, "xxy")])
async def test_secondary_isolation_groups_make_up_for_declared_hosts(declared: bool, expected: str) -> None:
    async with connect(FakeCluster(5), "xxywv", declared=declared) as client:
        members = {"gold": ("b1", "b2", "b3"), "silver": ("b4",), "other": ("b5",)}
        groups = {name: {b: {"rack": "/r"} for b in there} for name, there in members.items()}
        await change_racks(client.metadata.tree, lambda _: groups, client.metadata.root)
        metadata = (await client.create_ledger(custom_metadata=confined("gold", "silver"))).metadata
        assert hosts_of(metadata.last_segment.ensemble, "xxywv") == expected
        ensemble, index = ledger("b5", "b1", "b3").last_segment.ensemble, BookieIndex(0)
        chosen = await client.chooser.replacements(metadata, ensemble, {index: ensemble[0]}, frozenset())
        assert chosen == {0: "b4" if declared else "b2"}


async def test_the_placement_check_needs_no_racks() -> None:
    async with connect(FakeCluster(4), "xxyz") as client:
        good, bad = (
            ledger(*names).with_closed(EntryId(9), 10) for names in (("b1", "b3", "b4"), ("b1", "b2", "b3"))
        )
        judged = await Placement(client.chooser).judge([good, bad])
        assert [(adheres, [move.to for move in moves]) for adheres, moves in judged] == [
            (True, []),
            (False, ["b4"]),
        ]


async def test_stopping_and_decommissioning_count_only_usable_replacements() -> None:
    async with connect(FakeCluster(4), "xxyz") as client:
        metadata = ledger("b1", "b3", "b4")
        await client.metadata.ledgers.create(metadata, None, creator_token=7)
        admin = BookKeeperAdmin.from_client(client)
        assert await admin.check_stop(["b1"], trust_registration=True)
        refused = await admin.check_stop(["b3"], trust_registration=True)
        assert [each.reason for each in refused.reasons if each.blocks] == ["no_replacement", "new_ledgers"]
        assert await admin.check_stop(["b3"], trust_registration=True, for_restart=True)
        assert "host that already has" in str((await admin.plan_decommission("b3")).refusal)
        hosts, left = await client.chooser.hosts(), [*map(BookieId, ("b1", "b2", "b4"))]
        assert "host that already has" in str(find_obstacle(metadata, left, left, hosts))


@pytest.mark.parametrize("declared", [True, False])
async def test_health_reports_shared_hosts(declared: bool) -> None:
    members = [
        Member(
            BookieId(name),
            BookieState.WRITABLE,
            (ShownEndpoint(BOOKIE_RPC, name[0], 1),),
            {HOST_PROPERTY: name[0]} if declared else {},
        )
        for name in ("x1", "x2", "y1")
    ]
    scan = LedgerScan(LedgerQuery())
    scan.check_bookies(members, 0)
    scan.add(LedgerId(1), ledger("x1", "x2", "y1"))
    bookies = [Bookie(m.bookie_id, m.state, m.endpoints, m.properties) for m in members]
    problems = find_problems(snapshot(*bookies, counts=Reading(scan.counts(complete=True), 0)))
    assert {p.code: p.severity for p in problems} == (
        {"TOO_FEW_WRITABLE": Severity.ERROR, "REPLICAS_SHARE_HOST": Severity.WARNING}
        if declared
        else {"REPLICAS_SHARE_HOST": Severity.INFO}
    )
