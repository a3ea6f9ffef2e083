"""A bookie with an HTTP admin server and /metrics, as Java's writes them."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from bkctl.admin.endpoint import AdminEndpoint
from bkctl.admin.http import client
from bkctl.admin.http.client import http_get
from bkctl.errors import BookieHandleNotAvailableError, CorruptDataError
from bkctl.monitoring.sources.http import HttpStatistics, parse_gc_details, parse_metrics
from bkctl.types import Address, BookieId

METRICS = """# TYPE bookkeeper_server_ADD_ENTRY summary
bookkeeper_server_ADD_ENTRY{{success="false",quantile="0.5",}} NaN
bookkeeper_server_ADD_ENTRY_count{{success="false",}} 3
bookkeeper_server_ADD_ENTRY{{success="true",quantile="0.5",}} 1.706
bookkeeper_server_ADD_ENTRY{{success="true",quantile="0.99",}} 10.708
bookkeeper_server_ADD_ENTRY_count{{success="true",}} {adds}
bookkeeper_server_READ_ENTRY{{success="true",quantile="0.99",}} NaN
bookkeeper_server_READ_ENTRY_count{{success="true",}} 0
bookie_WRITE_BYTES {bytes}
bookie_journal_JOURNAL_SYNC{{success="true",quantile="0.99", journalIndex="0"}} 4.5
bookie_journal_JOURNAL_SYNC{{success="true",quantile="0.99", journalIndex="1"}} 7.5
bookie_journal_JOURNAL_QUEUE_SIZE{{journalIndex="0"}} 2
bookie_journal_JOURNAL_QUEUE_SIZE{{journalIndex="1"}} 5
bookie_write_cache_size 1048576
bookie_ACTIVE_ENTRY_LOG_TOTAL{{ledgerDir="/a"}} 4
bookie_ACTIVE_ENTRY_LOG_TOTAL{{ledgerDir="/b"}} 5
jvm_unrelated{{odd="no closing brace 1
"""
GC_DETAILS = (
    '[{"forceCompacting":false,"majorCompacting":false,"minorCompacting":true,"lastMajorCompactionTime":1,'
    '"lastMinorCompactionTime":5000,"majorCompactionCounter":1,"minorCompactionCounter":2},'
    '{"minorCompacting":false,"minorCompactionCounter":3}]'
)
BOOKIE = BookieId("b:1")

Answers = dict[str, bytes]


def serving(answers: Answers, story: Callable[[Address], Coroutine[Any, Any, None]]) -> None:
    """Runs `story` beside a server that answers these paths with these bytes."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        path = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode()
        writer.write(answers.get(path, b"HTTP/1.0 404 Not Found\r\n\r\n"))
        await writer.drain()
        writer.close()

    async def run() -> None:
        server = await asyncio.start_server(serve, "127.0.0.1", 0)
        try:
            await story(Address("127.0.0.1", server.sockets[0].getsockname()[1]))
        finally:
            server.close()

    asyncio.run(run())


def ok(body: str) -> bytes:
    return b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n\r\n" + body.encode()


def test_metrics_become_statistics_and_counters_become_rates() -> None:
    clock = iter([100.0, 102.0])
    answers = {
        "/metrics": ok(METRICS.format(adds=1000, bytes=5000)),
        "/api/v1/bookie/gc_details": ok(GC_DETAILS),
    }

    async def story(address: Address) -> None:
        reader = HttpStatistics(lambda: next(clock))
        first = await reader.read(BOOKIE, AdminEndpoint(address))
        assert (first.source, first.add.per_second, first.add.p50_ms) == ("http", None, 1.706)
        answers["/metrics"] = ok(METRICS.format(adds=1500, bytes=25000))
        found = await reader.read(BOOKIE, AdminEndpoint(address))
        assert (found.add.per_second, found.add.bytes_per_second, found.add.failed_per_second) == (
            250,
            10_000,
            0,
        )
        assert (found.add.p99_ms, found.read.p99_ms, found.journal.sync_p99_ms) == (10.708, None, 7.5)
        assert (found.journal.queue_length, found.caches.write_bytes) == (7, 1 << 20)
        gc = found.gc
        assert (gc.phase, gc.compaction, gc.minor_count, gc.entry_log_count) == ("compacting", "minor", 5, 9)

    serving(answers, story)


def test_a_slow_admin_api_changes_no_rate_and_a_cache_may_hit_nothing() -> None:
    now_s = [100.0]

    class Answers(dict[str, bytes]):
        def get(self, path: str, default: Any = None) -> Any:
            if path == "/metrics":
                now_s[0] += 2 - now_s[0] % 2
                return super().get(path)
            now_s[0] += 1.5 if now_s[0] == 102 else 0
            return default

    cache = "bookie_read_cache_hits 0\nbookie_read_cache_misses 7\n"
    answers = Answers({"/metrics": ok(METRICS.format(adds=1000, bytes=5000) + cache)})

    async def story(address: Address) -> None:
        reader = HttpStatistics(lambda: now_s[0])
        assert (await reader.read(BOOKIE, AdminEndpoint(address))).caches.read_hit_ratio == 0
        answers["/metrics"] = ok(METRICS.format(adds=1500, bytes=25000))
        assert (await reader.read(BOOKIE, AdminEndpoint(address))).add.per_second == 250

    serving(answers, story)


def test_a_bookie_without_a_stats_provider_still_reports_its_collection() -> None:
    async def story(address: Address) -> None:
        with pytest.raises(BookieHandleNotAvailableError, match="/metrics: status 404"):
            await HttpStatistics().read(BOOKIE, AdminEndpoint(address))
        answers["/api/v1/bookie/gc_details"] = ok(GC_DETAILS)
        found = await HttpStatistics().read(BOOKIE, AdminEndpoint(address))
        assert (found.gc.minor_count, found.ledger_count) == (5, None)

    answers: dict[str, bytes] = {}
    serving(answers, story)


def test_a_bookie_that_was_started_again_has_no_negative_rate() -> None:
    clock = iter([100.0, 102.0])
    answers = {"/metrics": ok(METRICS.format(adds=1000, bytes=5000))}

    async def story(address: Address) -> None:
        reader = HttpStatistics(lambda: next(clock))
        await reader.read(BOOKIE, AdminEndpoint(address))
        answers["/metrics"] = ok(METRICS.format(adds=10, bytes=5))
        found = await reader.read(BOOKIE, AdminEndpoint(address))
        assert found.add.per_second == 0
        assert found.gc.phase is None  # an exporter without the admin API

    serving(answers, story)


@pytest.mark.parametrize(
    ("answer", "words"),
    [
        (b"HTTP/1.0 503 Busy\r\n\r\nx", "status 503"),
        (b"SSH-2.0-OpenSSH_9\r\n\r\n", "not HTTP"),
        (b"", "not HTTP"),
        (b"HTTP/1.0 200 OK\r\n", "not HTTP"),
    ],
)
def test_an_invalid_response_is_rejected(answer: bytes, words: str) -> None:
    async def story(address: Address) -> None:
        with pytest.raises(BookieHandleNotAvailableError, match=words):
            await http_get(AdminEndpoint(address), "/metrics")

    serving({"/metrics": answer}, story)


def test_an_endless_answer_is_cut_off(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "RESPONSE_BYTES_MAX", 1000)

    async def story(address: Address) -> None:
        with pytest.raises(BookieHandleNotAvailableError, match="longer than 1000 bytes"):
            await http_get(AdminEndpoint(address), "/metrics")

    serving({"/metrics": ok("x" * 5000)}, story)


def test_metrics_that_are_nonsense_are_refused() -> None:
    assert parse_metrics("").samples == []
    with pytest.raises(CorruptDataError):
        parse_metrics("bookie_WRITE_BYTES not-a-number\n")


@pytest.mark.parametrize("text", ["", "{", "7", "[1]", '["x"]', "null"])
def test_gc_details_that_are_nonsense_are_refused(text: str) -> None:
    with pytest.raises(CorruptDataError):
        parse_gc_details(text)
