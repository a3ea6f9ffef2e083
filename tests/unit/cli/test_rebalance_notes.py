"""`cluster rebalance` explains why the disks stay apart."""

from unittest.mock import AsyncMock

import pytest

from bkctl.formats.disk_parts import Capacity
from bkctl.operations import BookKeeperAdmin, RebalancePlan
from bkctl.placement.balance import BalancePlan, Disk
from bkctl.types import BookieId
from tests.unit.cli.conftest import Bkctl


@pytest.mark.parametrize("repair_bytes", [(), (80,)])
def test_space_in_a_grace_period_is_named(
    bkctl: Bkctl, uri: str, monkeypatch: pytest.MonkeyPatch, repair_bytes: tuple[int, ...]
) -> None:
    capacity = Capacity(100, 50, 0, pool_repair_bytes=repair_bytes)
    disks = {BookieId("full"): Disk(100, 90), BookieId("spare"): Disk(100, 50, capacity=capacity)}
    plan = RebalancePlan(disks, BalancePlan(disks), {})
    monkeypatch.setattr(BookKeeperAdmin, "plan_rebalance", AsyncMock(return_value=plan))
    notes = bkctl("cluster", "rebalance", "--dry-run", "-u", uri).err
    assert "the disks stay" in notes
    assert ("space on spare until their grace period ends" in notes) == bool(repair_bytes)


@pytest.mark.parametrize(("passed_over", "down", "code"), [(0, (), 0), (5, (), 9), (0, ("b",), 9)])
def test_a_run_that_needs_another_one_is_partial(
    bkctl: Bkctl,
    uri: str,
    monkeypatch: pytest.MonkeyPatch,
    passed_over: int,
    down: tuple[BookieId, ...],
    code: int,
) -> None:
    disks = {BookieId("full"): Disk(100, 90), BookieId("spare"): Disk(100, 50)}
    plan = RebalancePlan(disks, BalancePlan(disks), {}, passed_over, down)
    monkeypatch.setattr(BookKeeperAdmin, "plan_rebalance", AsyncMock(return_value=plan))
    assert bkctl("cluster", "rebalance", "--yes", "-u", uri).code == code
    assert bkctl("cluster", "rebalance", "--dry-run", "-u", uri).code == code
