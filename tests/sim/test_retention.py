"""With default settings, a bookie whose live data fits stays writable without an operator."""

import asyncio
from statistics import mean

import pytest

from tests.sim.retention import DISK_BYTES, HOUR_S, retention

# A month needs several minutes of CPU time for each disk, so the usual timeout would take it for a hang.
MONTH = [pytest.mark.long, pytest.mark.timeout(7200)]


@pytest.mark.parametrize(("holes", "live_share"), [(False, 0.7), (True, 0.8)], ids=["copies", "holes"])
@pytest.mark.parametrize(
    ("disks", "days"),
    [
        pytest.param(1, 2, marks=pytest.mark.system),
        pytest.param(1, 30, marks=MONTH),
        pytest.param(3, 30, marks=MONTH),
    ],
)
def test_no_add_is_rejected_while_the_live_data_fits(tmp_path, disks, days, holes, live_share):
    with retention(tmp_path, disks, holes=holes) as (runner, load):

        async def run():
            async with load.running():
                await load.fill(live_share)
            for _ in range(days):
                async with load.running():
                    await load.run_day(live_share_max=live_share)
            async with load.running():
                await load.check_entries()

        runner.run(run())
    outcome = load.outcome
    print(f"highest usage {outcome.usage_max:.0%}, copied {outcome.copied_bytes / outcome.added_bytes:.2f}")
    assert outcome.rejected_adds == 0
    assert mean(outcome.live_shares) > live_share - 0.02
    assert outcome.added_bytes > days * disks * DISK_BYTES / 2


@pytest.mark.parametrize(
    "disks", [pytest.param(1, marks=pytest.mark.system), pytest.param(3, marks=pytest.mark.long)]
)
def test_more_live_data_than_fits_makes_the_bookie_read_only_until_ledgers_are_deleted(tmp_path, disks):
    with retention(tmp_path, disks) as (runner, load):

        async def run():
            async with load.running():
                await load.fill(1.1)
                assert (load.outcome.rejected_adds, load.server.bookie.read_only) == (1, True)
                assert max(load.live_shares()) > 0.88
            async with load.running():
                assert not await load.add()
                await load.check_entries()
                await load.delete_down_to(0.7)
                async with asyncio.timeout(HOUR_S):
                    while load.server.bookie.read_only:
                        await asyncio.sleep(10)
                assert await load.add()
                await load.check_entries()

        runner.run(run())
