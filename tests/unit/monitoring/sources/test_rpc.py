"""Statistics of bookies that come and go, from a fake admin service."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, cast

import pytest

from bkctl.admin.rpc.stats import _certificate
from bkctl.admin.v1 import admin_pb2 as pb
from bkctl.errors import BookieHandleNotAvailableError
from bkctl.monitoring.settings import NO_RATES, SYNC_SLOW_MS
from bkctl.monitoring.sources import rpc
from bkctl.monitoring.sources.rpc import AdminStatistics, statistics_of
from bkctl.security.certificate import DAY_MS
from bkctl.security.tls import ReloadingContext
from bkctl.types import BookieId
from tests.support.certificates import authority
from tests.support.tls import settings_of

ONE = BookieId("b1:3181")


class Service:
    """A new connection gets the messages that are in `said` by then. It ends once it is `broken`."""

    def __init__(self) -> None:
        self.said: list[pb.Stats] = []
        self.broken = asyncio.Event()
        self.error: Exception = BookieHandleNotAvailableError("refused")
        self.connections = self.closed = 0

    async def connect(self, *_: Any, **_options: Any) -> "Service":
        self.connections += 1
        return self

    async def __aenter__(self) -> "Service":
        return self

    async def __aexit__(self, *_: object) -> None:
        self.closed += 1

    async def describe(self) -> pb.Description:
        return pb.Description(version="1")

    async def watch_stats(self, _interval_ms: int) -> AsyncIterator[pb.Stats]:
        for each in self.said:
            yield each
        await self.broken.wait()
        raise self.error


@pytest.fixture
def service(monkeypatch: pytest.MonkeyPatch) -> Service:
    made = Service()
    monkeypatch.setattr(rpc, "connect", made.connect)
    return made


async def test_a_bookie_that_was_started_again_is_asked_again_at_once(service: Service) -> None:
    statistics = AdminStatistics(cast(Any, None), 1_000, lambda: 0.0)
    service.said = [pb.Stats(ledgers=1)]
    assert (await statistics.latest(ONE)).ledger_count == 1
    service.broken.set()
    while not service.closed:
        await asyncio.sleep(0)
    service.broken.clear()
    service.said = [pb.Stats(ledgers=2)]
    assert (await statistics.latest(ONE)).ledger_count == 2
    await statistics.close()


@pytest.mark.parametrize(
    ("interval_ms", "slowest_sync_ms", "waits"),
    [(NO_RATES, SYNC_SLOW_MS - 1, False), (NO_RATES, SYNC_SLOW_MS, True), (250, 1, True)],
)
async def test_a_second_message_is_awaited_only_for_rates_or_after_a_slow_sync(
    service: Service, interval_ms: int, slowest_sync_ms: int, waits: bool
) -> None:
    statistics = AdminStatistics(cast(Any, None), interval_ms, lambda: 0.0)
    service.said = [pb.Stats(journals=[{"sync": {"count": 1, "max_ms": slowest_sync_ms}}])]
    await statistics.latest(ONE)
    second = asyncio.create_task(statistics.latest(ONE))
    await asyncio.sleep(0)
    assert second.done() is not waits
    second.cancel()
    await statistics.close()


async def test_a_connection_to_a_machine_that_vanished_is_given_up(service: Service) -> None:
    now_s = [0.0]
    statistics = AdminStatistics(cast(Any, None), 1_000, lambda: now_s[0])
    service.said = [pb.Stats(ledgers=1)]
    assert (await statistics.latest(ONE)).ledger_count == 1
    now_s[0] = 60.0
    service.said = [pb.Stats(ledgers=2)]
    assert (await statistics.latest(ONE)).ledger_count == 2
    statistics.forget(ONE)
    await statistics.close()
    assert (service.connections, service.closed) == (2, 2)


def test_a_certificate_is_reported_with_what_is_wrong_with_the_next_one(tmp_path: Path) -> None:
    texts, now_s = authority().write_pem(tmp_path, days=90), [0.0]
    keys = ReloadingContext.for_bookie(settings_of(texts), lambda: now_s[0])
    certificate = Path(texts["tlsCertificatePath"])
    certificate.write_bytes(certificate.read_bytes()[:100])
    now_s[0] += keys.settings.tls_refresh_s
    told = statistics_of(pb.Stats(**_certificate(keys)), version="", rates=False)
    assert told.certificate_ends_ms is not None
    assert told.certificate_due_ms is not None
    assert 0 < told.certificate_ends_ms - told.certificate_due_ms < 30 * DAY_MS
    assert "is the file complete" in told.certificate_fault
    nothing = statistics_of(pb.Stats(**_certificate(None)), version="", rates=False)
    assert (nothing.certificate_ends_ms, nothing.certificate_fault) == (None, "")


@pytest.mark.parametrize("kind", [BookieHandleNotAvailableError, OSError, UnicodeError])
async def test_why_there_are_no_statistics_is_reported_each_time(
    service: Service, kind: type[Exception]
) -> None:
    statistics = AdminStatistics(cast(Any, None), 1_000)
    service.error = kind("refused")
    service.broken.set()
    for _ in range(2):
        with pytest.raises(BookieHandleNotAvailableError, match="refused"):
            await statistics.latest(ONE)
    await statistics.close()


def test_entry_log_totals_are_known_after_the_first_collection() -> None:
    status = pb.GcStatus(runs_total=1, closed_logs=2, closed_log_bytes=90, usage_histogram=[2, *[0] * 9])
    found = statistics_of(pb.Stats(gc=status, integrity_failed_ledger=0), version="", rates=False)
    assert (found.gc.entry_log_count, found.gc.entry_log_bytes, found.gc.live_bytes) == (2, 90, 0)
    assert (found.gc.usage_histogram[:2], found.integrity_failed_ledger) == ((2, 0), 0)
    new = statistics_of(pb.Stats(), version="", rates=False)
    assert (new.gc.entry_log_count, new.gc.live_bytes, new.integrity_failed_ledger) == (None, None, None)
