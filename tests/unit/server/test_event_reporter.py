"""A bookie records the incidents of its disks, and counts repair traffic."""

from types import SimpleNamespace

import pytest

from bkctl.formats import request_v2 as v2
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.server.disk_monitor import DirectoryRole
from bkctl.server.event_reporter import EventReporter
from bkctl.storage.fs import OsFs
from tests.support.embedded_bookie import KEY, Wire, add, entry, running_bookie
from tests.support.polling import eventually_async
from tests.unit.server.scrub.cluster import running_pair

pytestmark = pytest.mark.simulated


def watch(server, prefix):
    """Return a function that lists the new events whose kind begins with `prefix`."""
    found = []
    queue = SimpleNamespace(put=lambda _severity, kind, _id, text, _state: found.append(f"{kind}: {text}"))
    reporter = EventReporter(server, queue)

    def news():
        found.clear()
        reporter.check()
        reporter.check()  # must repeat nothing
        return [each for each in found if each.startswith(prefix)]

    assert news() == []
    return news


@pytest.mark.parametrize(
    ("role", "name", "limit_ms"),
    [(DirectoryRole.JOURNAL, "journal", 250), (DirectoryRole.LEDGERS, "ledgers", 1000)],
)
async def test_a_disk_is_reported_as_slow_at_its_limit_until_it_is_below_half_of_that(
    tmp_path, role, name, limit_ms
):
    async with running_bookie(tmp_path) as server:
        news = watch(server, "disk_slow")

        def news_at(sync_ms):
            server.watchdog.sync_ms = lambda asked, _path: sync_ms if asked is role else None
            return news()

        assert news_at(limit_ms - 1) == []
        assert news_at(limit_ms) == [f"disk_slow: {tmp_path / name} needs {limit_ms:,} ms per sync"]
        assert news_at(limit_ms / 2) == []
        assert news_at(limit_ms / 2 - 1) == [f"disk_slow_over: {tmp_path / name} is no longer slow"]


async def test_a_stuck_journal_is_reported_and_so_is_its_recovery(tmp_path):
    async with running_bookie(tmp_path) as server:
        news, [(path, progress)] = watch(server, "journal_stuck"), server.watchdog.journals.items()
        progress.stuck = True
        assert news() == [f"journal_stuck: {path} has stopped syncing"]
        progress.stuck = False
        assert news() == [f"journal_stuck_over: {path} syncs again"]


async def test_a_full_directory_is_reported_and_so_is_its_recovery(tmp_path):
    class FillingFs(OsFs):
        full = False

        def usable_bytes(self, path):
            return 0 if self.full and path.parent.name == "ledgers" else self.total_bytes(path)

    async with running_bookie(tmp_path, fs=(fs := FillingFs())) as server:
        news = watch(server, "directory_")
        fs.full = True
        await eventually_async(lambda: server.bookie.read_only)
        assert news() == [f"directory_full: {tmp_path}/ledgers is full"]
        fs.full = False
        await eventually_async(lambda: not server.bookie.read_only)
        assert news() == [f"directory_full_over: {tmp_path}/ledgers is no longer full"]


async def test_the_scrub_reports_its_repairs_and_the_entries_without_an_intact_replica(tmp_path):
    async with running_pair(tmp_path) as pair:
        news = watch(pair.one.server, "entries_")
        for ledger_id in (1, 2):
            await pair.write(ledger_id)
            pair.one.flip(ledger_id, 3)
            await pair.one.scrub()
            assert news() == ["entries_repaired: repaired 1 corrupt or missing entry"]
        await pair.write(3)
        for node in (pair.one, pair.other):
            node.flip(3, 3)
        await pair.one.scrub()
        [event] = news()
        assert event.startswith("entries_unrepaired: the scrub cannot repair")


async def test_only_recovery_adds_count_as_repair_traffic(tmp_path):
    async with running_bookie(tmp_path) as server:
        wire, statistics = await Wire.to(server), server.statistics
        flags = [0, v2.RECOVERY_ADD, v2.RECOVERY_ADD, 0]
        wire.send(b"".join(add(7, n, flags=each).encode() for n, each in enumerate(flags)))
        for _ in flags:
            await wire.frame()
        assert statistics.recovery_adds == 2
        wire = await Wire.to(server)
        for n, flag in ((4, {}), (5, {"flag": pb.AddRequest.RECOVERY_ADD})):
            await wire.ask_v3(
                pb.ADD_ENTRY, ledgerId=7, entryId=n, masterKey=KEY, body=entry(7, n), writeFlags=1, **flag
            )
        assert (statistics.recovery_adds, statistics.adds.latency.count) == (3, 6)
        assert statistics.recovery_bytes * 2 == statistics.adds.size_bytes
