"""A bookie's metrics have true values, need no disk, and are described in the manual."""

import re
import threading
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from bkctl.admin.metrics.bookie import BookieMetrics, write_process
from bkctl.admin.metrics.exposition import MetricsText
from bkctl.formats import request_v2 as v2
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.server.requests import plain_reads
from bkctl.storage.fs import OsFs
from tests.support.documented_metrics import MANUAL, listed_under, matching
from tests.support.embedded_bookie import KEY, OWN_DISK, Wire, add, entry, fence, read, running_bookie
from tests.support.polling import eventually_async
from tests.unit.server.scrub.cluster import running_pair

pytestmark = pytest.mark.slow


def value(server, name, success="true"):
    """Return the sum of a metric's series."""
    series = re.findall(rf"(?m)^{name}(\{{.*\}})? (\S+)$", BookieMetrics(server.view).text())
    assert series, name
    return sum(
        float(number) for labels, number in series if "success=" not in labels or f'"{success}"' in labels
    )


@contextmanager
def blocked(owner, method):
    """Make calls of a method wait until the block ends."""
    released, original = threading.Event(), getattr(owner, method)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, method, lambda *args, **kwargs: released.wait() and original(*args, **kwargs))
        try:
            yield
        finally:
            released.set()


@pytest.fixture(params=["fast path", "general path"])
def read_paths(request, monkeypatch):
    if request.param == "general path":
        monkeypatch.setattr(plain_reads, "_serve_reads", None)


@pytest.mark.usefixtures("read_paths")
async def test_adds_entries_and_reads_are_counted(tmp_path):
    async with running_pair(tmp_path) as pair:
        await pair.write(1, 50)
        await pair.write(2, 7)
        assert value(pair.one.server, "bookie_journal_JOURNAL_ADD_ENTRY_count") == 57
        assert value(pair.one.server, "bookie_entries_count") == 57
        await pair.one.restart()
        server = pair.one.server
        assert (value(server, "bookie_entries_count"), value(server, "bookie_ACTIVE_LEDGER_TOTAL")) == (57, 2)
        wire = await Wire.to(server)
        for entry_id in range(50):
            assert (await wire.ask(read(1, entry_id))).rc == 0
        misses, ahead = (value(server, f"bookie_readahead_batch_count_{part}") for part in ("count", "sum"))
        assert misses + ahead == value(server, "bookie_read_entry_count") == 50
        assert ahead == value(server, "bookie_read_cache_hits_count") > misses


@pytest.mark.usefixtures("read_paths")
async def test_reads_that_wait_for_a_hung_disk_are_visible(tmp_path, monkeypatch):
    monkeypatch.setattr(plain_reads, "_UNCHARGED_COUNT", 0)
    async with running_pair(tmp_path) as pair:
        await pair.write(1)
        server, wire = pair.one.server, await Wire.to(pair.one.server)

        def waiting():
            return [
                value(server, f"bookkeeper_server_READ_ENTRY_{name}") for name in ("IN_PROGRESS", "BLOCKED")
            ]

        directory = server.storage.directories[0]
        server.reads.backlog.bytes_max = 1
        with blocked(directory.loader, "fetch"), blocked(directory.loader, "load_entries"):
            wire.send(read(1, 0).encode())
            await eventually_async(lambda: waiting() == [1, 1])
        await eventually_async(lambda: waiting() == [0, 0])


async def test_adds_that_wait_for_the_write_cache_are_counted(tmp_path, monkeypatch):
    async with running_bookie(tmp_path, fs=OsFs(), **OWN_DISK) as server:
        wire = await Wire.to(server)
        assert (await wire.ask(add(7, 0))).rc == 0
        assert value(server, "bookie_throttled_write_requests") == 0
        directory = server.storage.directories[0]
        monkeypatch.setattr(directory, "adjust_cache", lambda _: None)  # a disk check would restore the size
        directory.active.resize(0)
        wire.send(add(7, 1).encode())
        await eventually_async(lambda: value(server, "bookie_throttled_write_requests") >= 1)


async def test_writers_that_wait_for_a_hung_journal_are_visible(tmp_path):
    async with running_bookie(tmp_path, fs=OsFs(), **OWN_DISK) as server:
        wire = await Wire.to(server)
        assert (await wire.ask(add(7, 0))).rc == 0
        server.bookie.backpressure.queued_bytes_max = 1
        server.bookie.backpressure.revoke_credit()  # which was granted under the earlier limit
        with blocked(server.journals[0], "_write"):
            wire.send(add(7, 1).encode())
            await eventually_async(lambda: value(server, "bookkeeper_server_ADD_ENTRY_BLOCKED") == 1)
        await eventually_async(lambda: value(server, "bookkeeper_server_ADD_ENTRY_BLOCKED") == 0)


@pytest.mark.usefixtures("runner")
async def test_adds_are_in_progress_until_their_response(tmp_path):
    async with running_bookie(tmp_path, **OWN_DISK) as server:
        name = "bookkeeper_server_ADD_ENTRY_IN_PROGRESS"
        v2_wire, v3_wire = await Wire.to(server), await Wire.to(server)
        with blocked(server.journals[0], "_write"):
            v2_wire.send(b"".join(add(7, entry_id).encode() for entry_id in range(3)))
            fields = {"ledgerId": 8, "entryId": 0, "masterKey": KEY, "body": entry(8, 0)}
            v3_wire.send(v3_wire.v3_frame(pb.ADD_ENTRY, writeFlags=1, **fields))
            await eventually_async(lambda: value(server, name) == 4)
        for wire in (v2_wire, v2_wire, v2_wire, v3_wire):
            await wire.frame()
        for request in (*(add(7, entry_id) for entry_id in range(3, 20)), fence(7), add(7, 20)):
            await v2_wire.ask(request)
        assert value(server, name) == 0


async def test_fencing_and_recovery_are_failures_but_not_errors(tmp_path):
    async with running_bookie(tmp_path, **OWN_DISK) as server:

        def counts(operation):
            failed = value(server, f"bookkeeper_server_{operation.upper()}_ENTRY_REQUEST_count", "false")
            return failed, value(server, f"bkctl_{operation}_errors")

        wire = await Wire.to(server)
        for request in (add(7, 0), fence(7), add(7, 1), read(7, 1), read(8, 0)):
            await wire.ask(request)
        assert (counts("add"), counts("read")) == ((1, 0), (2, 0))
        await server.flush()
        for log in server.storage.directories[0].directory.glob("*.log"):
            log.write_bytes(b"")
        batch = v2.BatchReadRequest(0, 7, 0, 1, 10, 10_000)
        for request in (add(7, 1, key=b"x" * 20), read(7, 0), batch):
            assert (await wire.ask(request)).rc != 0
        assert (counts("add"), counts("read")) == ((2, 1), (4, 2))


def test_the_manual_lists_the_metrics():
    served = {
        line.split()[0] for line in (Path(__file__).parents[1] / "metrics.txt").read_text().splitlines()
    }
    served.add("bkctl_read_only_reason")  # only a read-only bookie has it
    assert {*re.findall(r"`(bkctl_(?!health_|exporter_)\w+)`", MANUAL.read_text())} == matching(
        served, {"bkctl_*"}
    )
    assert listed_under("Older names") | listed_under("Differences from Apache BookKeeper") <= served
    assert not matching(served, listed_under("Metrics without an equivalent"))


def test_the_start_time_is_the_same_in_every_scrape_even_after_a_step_of_the_clock(monkeypatch):
    started_s = time.monotonic()

    def scrape(wall_s, uptime_s):
        out = MetricsText()
        with monkeypatch.context() as patch:
            patch.setattr(time, "time", lambda: wall_s)
            patch.setattr(time, "monotonic", lambda: started_s + uptime_s)
            write_process(out, started_s)
        return float(re.search(r"(?m)^process_start_time_seconds (\S+)$", out.text())[1])

    first = scrape(5010, 10)
    assert first == pytest.approx(5000)
    assert scrape(5020.001, 20) == scrape(9000, 30) == first
