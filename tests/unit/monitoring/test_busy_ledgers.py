"""The search for the busiest open ledgers."""

from dataclasses import replace

from bkctl.monitoring.poller import ClusterPoller
from bkctl.monitoring.settings import PollerSettings
from bkctl.monitoring.snapshot import LedgerQuery, Snapshot
from bkctl.types import EntryId, LedgerId
from tests.unit.monitoring.fake_source import FakeClock, FakeSource, bookie_id, ledger

SETTINGS = PollerSettings(
    refresh_wait_ms=600_000, timeout_ms=600_000, slice_pause_ms=0, lac_rows_max=0, busiest_max=3
)


class Cluster:
    """Sixty open ledgers, of which those in `rates` are written."""

    def __init__(self, settings: PollerSettings = SETTINGS) -> None:
        self.source, self.clock = FakeSource(), FakeClock()
        self.source.add_bookies(2)
        self.source.ledgers = {LedgerId(number): ledger((0, 1)) for number in range(60)}
        self.poller = ClusterPoller(self.source, settings, self.clock)
        self.rates: dict[int, int] = {}

    async def after(self, seconds: int) -> Snapshot:
        for _ in range(seconds):
            self.clock.now_ms += 1_000
            for number, rate in self.rates.items():
                key = LedgerId(number), bookie_id(0)
                self.source.lacs[key] = self.source.lacs.get(key, -1) + rate
            self.source.calls.clear()
            snapshot = await self.poller.refresh()
            assert self.source.calls.count("ledger") <= 6
            assert self.source.calls.count("lac") <= 12
        return snapshot


def rates(snapshot: Snapshot) -> list[tuple[int, float | None]]:
    assert snapshot.busiest is not None
    return [(row.ledger_id, row.entries_per_second) for row in snapshot.busiest]


async def test_the_busiest_ledgers_are_found_at_a_constant_cost_and_replaced_when_they_close() -> None:
    cluster = Cluster()
    cluster.poller.scanner.select(LedgerQuery(state="CLOSED"))  # the user's filter has no effect
    await cluster.poller.scanner.scan_once()
    cluster.rates = {2: 50, 31: 900, 17: 300, 44: 5}
    assert rates(await cluster.after(45)) == [(31, 900), (17, 300), (2, 50)]
    ledgers = cluster.source.ledgers
    ledgers[LedgerId(31)] = ledgers[LedgerId(31)].with_closed(EntryId(9), 10)
    cluster.rates[8] = 400
    assert rates(await cluster.after(45)) == [(8, 400), (17, 300), (2, 50)]


async def test_no_lac_is_read_unless_the_busiest_ledgers_are_requested() -> None:
    cluster = Cluster(replace(SETTINGS, busiest_max=0))
    await cluster.poller.scanner.scan_once()
    assert (await cluster.after(1)).busiest is None
    assert "lac" not in cluster.source.calls
