"""Maintenance reservations: what is granted, and what happens to lostBookieRecoveryDelay."""

import asyncio
import time
from collections.abc import Sequence
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from bkctl.errors import (
    BadInputError,
    ConflictError,
    CorruptDataError,
    MetadataUnreachableError,
    NotFoundError,
)
from bkctl.formats.maintenance import decode_state
from bkctl.metadata.api import Op
from bkctl.metadata.drivers import memory
from bkctl.metadata.generations import timeline_path
from bkctl.metadata.maintenance import delay_path
from bkctl.operations import MaintenanceResult, Notice, Progress
from bkctl.operations.bookies import space_check
from tests.conformance.tree_drivers import Driver, MemoryDriver
from tests.unit.operations.bookies.restartable import poll_quickly, restartable_cluster

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def quickly(monkeypatch: pytest.MonkeyPatch) -> None:
    poll_quickly(monkeypatch)


def objections(result: MaintenanceResult) -> list[str]:
    assert not result
    assert result.check is not None
    return [each.reason for each in result.check.reasons if each.blocks]


async def test_of_twenty_concurrent_requests_only_a_safe_set_is_granted(driver: Driver) -> None:
    async with restartable_cluster(driver, 0) as cluster:
        names = [f"b{number}" for number in range(10)]
        for name in names:
            await cluster.add(name, cluster.store.tree)
        ensembles = [[names[(first + step) % 10] for step in range(3)] for first in range(10)]
        for ensemble in ensembles:
            await cluster.ledger(ensemble)
        admins = [await cluster.admin() for _ in range(20)]

        async def request(number: int) -> bool:
            try:
                return bool(await admins[number].start_maintenance(names[number % 10]))
            except ConflictError:  # each bookie is requested twice
                return False

        responses = await asyncio.gather(*map(request, range(20)))
        granted = sorted(names[number % 10] for number, yes in enumerate(responses) if yes)
        assert granted == await cluster.reserved()
        assert [each for each in ensembles if len(set(each).intersection(granted)) > 1] == []
        assert {name for each in ensembles if set(each) & set(granted) for name in each} == set(names), (
            "maximal"
        )
        assert await cluster.delay_s() == 1801
        await asyncio.gather(*(admins[number].stop_maintenance(name) for number, name in enumerate(granted)))
        assert (await cluster.reserved(), await cluster.delay_s()) == ([], 0)


async def test_a_second_bookie_needs_the_strict_rules() -> None:
    async with restartable_cluster(MemoryDriver(), 4) as cluster:
        await cluster.ledger(["b0", "b1", "b2"], closed=False)
        admin = await cluster.admin()
        assert await admin.start_maintenance("b0")
        assert objections(await admin.start_maintenance("b3")) == ["no_replacement", "new_ledgers"]
        assert "shared_quorum" in objections(await admin.start_maintenance("b1"))
        check = await admin.check_stop("b1", for_restart=True)
        assert (check.ok, check.bookies, check.in_maintenance) == (False, ["b1"], ["b0"])
        assert await admin.check_stop("b0", for_restart=True)
        assert await admin.start_maintenance("b3", ignore=["no_replacement", "new_ledgers"])
        with pytest.raises(BadInputError, match="cannot be ignored"):
            await admin.start_maintenance("b1", ignore="changed")
        with pytest.raises(NotFoundError):
            await admin.start_maintenance("b9")


async def test_expiry_follows_the_clock_of_the_store(monkeypatch: pytest.MonkeyPatch) -> None:
    store_ms = time.time_ns() // 1_000_000 - 86_400_000
    monkeypatch.setattr(memory, "now_ms", lambda: store_ms)
    async with restartable_cluster(MemoryDriver(), 4) as cluster:
        await cluster.ledger(["b0", "b1", "b2"])
        (reservation,) = (await (await cluster.admin()).start_maintenance("b0", duration_s=600)).reservations
        assert reservation.until_ms == store_ms + 600_000
        assert "shared_quorum" in objections(await (await cluster.admin()).start_maintenance("b1"))
        store_ms += 600_000
        admin = await cluster.admin()
        assert (await admin.list_maintenance()).reservations == (reservation,), "no keeper has removed it"
        assert await admin.start_maintenance("b1", duration_s=60)
        assert [each.bookie_id for each in await admin.stop_maintenance(None)] == ["b1"]
        assert await cluster.delay_s() == 0


async def test_only_an_explicit_request_extends_a_maintenance() -> None:
    async with restartable_cluster(MemoryDriver(), 2) as cluster:
        admin = await cluster.admin()
        (first,) = (await admin.start_maintenance("b0", duration_s=600, reason="kernel")).reservations
        with pytest.raises(ConflictError, match=r"b0 into maintenance .+ with --extend .+ stop b0' ends it"):
            await admin.start_maintenance("b0")
        await cluster.stop("b0")
        (longer,) = (await admin.start_maintenance("b0", duration_s=7200, extend=True)).reservations
        assert (longer._replace(until_ms=first.until_ms), await cluster.delay_s()) == (first, 7201)
        events = list[Progress | Notice]()
        await admin.stop_maintenance("b0", progress=events.append)
        assert events == [Notice("bookie b0 is still down, so autorecovery treats it as lost")]
        assert await cluster.delay_s() == 0


async def test_a_delay_that_an_operator_sets_meanwhile_is_kept() -> None:
    async with restartable_cluster(MemoryDriver(), 3) as cluster:
        admin, settings = await cluster.admin(), cluster.store.underreplication
        await admin.start_maintenance("b0")
        await settings.set_lost_bookie_delay(1800)
        await admin.stop_maintenance("b0")
        assert await cluster.delay_s() == 1800

        await admin.start_maintenance("b0")
        await settings.set_lost_bookie_delay(45)
        await admin.start_maintenance("b1")
        await settings.trigger_audit()  # rewrites the raised value, which is not a change
        await admin.stop_maintenance("b1")
        assert await cluster.delay_s() == 1801
        await admin.stop_maintenance("b0")
        assert await cluster.delay_s() == 45


async def test_a_delay_that_is_missing_or_long_enough_is_not_written() -> None:
    async with restartable_cluster(MemoryDriver(), 2) as cluster:
        admin, tree, path = await cluster.admin(), cluster.store.tree, delay_path("/ledgers")
        await cluster.store.underreplication.set_lost_bookie_delay(7200)
        for _ in range(2):
            before = await tree.exists(path)
            assert await admin.start_maintenance("b0")
            await admin.stop_maintenance("b0")
            assert await tree.exists(path) == before
            if before is not None:
                await tree.delete(path, -1)


async def test_a_grant_whose_response_was_lost_is_recognized(monkeypatch: pytest.MonkeyPatch) -> None:
    async with restartable_cluster(MemoryDriver(), 2) as cluster:
        admin = await cluster.admin()
        multi = admin._store.tree.multi

        async def lose_response(ops: Sequence[Op]) -> None:
            monkeypatch.setattr(admin._store.tree, "multi", multi)
            await multi(ops)
            raise MetadataUnreachableError("no response")

        monkeypatch.setattr(admin._store.tree, "multi", lose_response)
        assert await admin.start_maintenance("b0")
        await admin.stop_maintenance("b0")
        assert await cluster.delay_s() == 0


async def test_corrupt_reservations_grant_nothing_until_they_are_reset() -> None:
    async with restartable_cluster(MemoryDriver(), 2) as cluster:
        admin = await cluster.admin()
        await cluster.store.tree.create(f"{timeline_path('/ledgers')}/maintenance", b"{}", parents=True)
        for operation in (admin.start_maintenance, admin.check_stop, admin.stop_maintenance):
            with pytest.raises(CorruptDataError, match="stop --all"):
                await operation("b0")
        await admin.stop_maintenance(None)
        assert await admin.start_maintenance("b0")


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xff",
        b"[]",
        b"[" * 5000,
        b'{"reservations": {}, "delay": null}',
        b'{"reservations": [1], "delay": null}',
        b'{"reservations": [], "delay": {"previous_s": -1, "raised_s": 1}}',
        b'{"reservations": [], "delay": {"previous_s": true, "raised_s": 1}}',
        b'{"reservations": [], "delay": {"previous_s": 1000000000000, "raised_s": 1}}',
    ],
    ids=lambda data: repr(data[:60]),
)
def test_a_malformed_node_is_corrupt(data: bytes) -> None:
    with pytest.raises(CorruptDataError):
        decode_state(data)


async def test_a_backup_has_neither_the_reservations_nor_the_raised_delay(tmp_path: Path) -> None:
    async with restartable_cluster(MemoryDriver(), 2) as cluster:
        admin = await cluster.admin()
        await admin.backup_metadata(tmp_path / "before.gz")
        await admin.start_maintenance("b0")
        await admin.backup_metadata(tmp_path / "during.gz")
        assert (await admin.diff_metadata(tmp_path / "before.gz")).differences == ()
        await admin.stop_maintenance("b0")
        assert (await admin.diff_metadata(tmp_path / "during.gz")).differences == ()


async def test_a_decommission_does_not_count_on_a_bookie_in_maintenance() -> None:
    async with restartable_cluster(MemoryDriver(), 4) as cluster:
        await cluster.ledger(["b0", "b1", "b2"])
        admin = await cluster.admin()
        await admin.start_maintenance("b3")
        assert "or wait for the maintenance of b3" in str((await admin.plan_decommission("b0")).refusal)


async def test_the_limits_of_apache_auditors_are_reported() -> None:
    async with restartable_cluster(MemoryDriver(), 3) as cluster:
        admin, events = await cluster.admin(), list[Progress | Notice]()
        await cluster.vote("b0")
        await cluster.vote("b1")
        await admin.start_maintenance(["b0", "b2"], progress=events.append)
        stays, two, successor = (str(each) for each in events if isinstance(each, Notice))
        assert "lostBookieRecoveryDelay stays at 1801 s" in stays
        assert "waits for one bookie only" in two
        assert successor.startswith("b0 is the auditor")


@pytest.mark.fault("F64")
@pytest.mark.parametrize("closed", [True, False])
@pytest.mark.parametrize(
    ("quorums", "on_b1", "on_b2", "safe"),
    [
        ((3, 2), range(10), None, True),
        ((3, 2), range(9), None, False),
        ((3, 1), range(5), range(5, 10), True),
        ((3, 1), range(5), range(6, 10), False),
        ((2, 1), [0, 3, 6, 9], [2, 5, 8], True),
        ((2, 1), [0, 3, 6, 9], [2, 8], False),
    ],
)
async def test_a_thin_margin_counts_only_the_replicas_that_exist(closed, quorums, on_b1, on_b2, safe):
    async with restartable_cluster(MemoryDriver(), 5) as cluster:
        ledger_id = await cluster.ledger(["b0", "b1", "b2"], quorums, closed=closed)
        for name, entry_ids in ("b0", range(10)), ("b1", on_b1), ("b2", on_b2 or ()):
            cluster.store_entries(name, ledger_id, entry_ids)
        if on_b2 is None:
            await cluster.stop("b2")
        result = await (await cluster.admin()).start_maintenance("b0")
        assert result if safe else objections(result) == ["last_copy"]


async def test_a_bookie_that_cannot_serve_a_ledger_is_no_replacement(monkeypatch):
    async with restartable_cluster(MemoryDriver(), 3) as cluster:
        await cluster.ledger(["b0", "b1"], (2, 2), closed=False)
        cluster.bookies["b2"].limbo = True
        monkeypatch.setattr(space_check, "read_capacity", AsyncMock(return_value=None))
        admin = await cluster.admin()
        assert objections(await admin.start_maintenance("b0")) == ["ack_quorum"]
        assert "ack quorum" in (await admin.plan_decommission("b0")).refusal
