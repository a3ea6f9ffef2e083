"""A disk that keeps needing repairs is reported, but only for its own faults."""

import shutil

import pytest

from bkctl.formats.index import entry_key
from bkctl.formats.scrub_state import ScrubState
from bkctl.server.scrub.history import CorruptionHistory
from tests.support.bookie_health import problems_of
from tests.support.polling import eventually_async
from tests.unit.server.scrub.cluster import running_pair

pytestmark = [pytest.mark.fault("F69"), pytest.mark.simulated]


@pytest.mark.slow
async def test_incidents_add_up_across_restarts_until_the_disk_is_replaced(tmp_path):
    async with running_pair(tmp_path, ledgerDirectories="{home}/a,{home}/b") as pair:
        node, disk = pair.one, tmp_path / "bookie-1/b"
        for ledger_id in (1, 3, 5):
            assert "DISK_UNRELIABLE" not in problems_of(node.server)
            await pair.write(ledger_id)
            node.flip(ledger_id, 2), node.flip(ledger_id, 9)
            await node.scrub()
            await node.restart()
        text = f"{disk} needed repairs 3 times in 30 days, for 6 entries"
        assert problems_of(node.server)["DISK_UNRELIABLE"] == text
        await node.server.directory_manager.take_offline(1, "unreliable")
        assert "DISK_UNRELIABLE" not in problems_of(node.server)
        shutil.rmtree(disk / "current")
        await node.server.directory_manager.bring_online(1)
        await eventually_async(
            lambda: node.server.directories.statuses[1].state == "online", "the restoration"
        )
        await node.scrub()
        assert node.scrubber.incidents(1) == []


async def test_a_rollback_of_the_entry_logs_is_no_incident(tmp_path, monkeypatch):
    async def later(_check):
        """Let the scrub reach the missing entries before the integrity check."""

    async with running_pair(tmp_path, indexDirectories="{home}/index", journalMaxBackups="0") as pair:
        node, disk = pair.one, tmp_path / "bookie-1/ledgers"
        await node.stop()
        shutil.copytree(disk, tmp_path / "snapshot")
        await node.start()
        await pair.write(1)
        await node.restart()  # deletes the journal file
        await node.stop()
        shutil.rmtree(disk)
        (tmp_path / "snapshot").rename(disk)
        monkeypatch.setattr("bkctl.server.integrity.check.IntegrityCheck.run", later)
        await node.start()
        assert (await node.scrub()).repaired_entries == 20
        assert node.scrubber.incidents(0) == []


async def test_an_entry_that_only_the_index_has_lost_is_no_incident(tmp_path):
    async with running_pair(tmp_path) as pair:
        await pair.write(1)
        pair.one.server.storage.directories[0]._locations._database.delete(entry_key(1, 4))
        assert (await pair.one.scrub()).repaired_entries == 1
        assert pair.one.scrubber.incidents(0) == []


async def test_an_unrepairable_entry_is_one_incident_however_often_it_is_found(tmp_path):
    async with running_pair(tmp_path) as pair:
        await pair.write(1)
        pair.one.flip(1, 4), pair.other.flip(1, 4)
        for _ in range(2):
            assert (await pair.one.scrub()).unrepaired_entries == 1
            await pair.one.restart()
        assert [each.entries for each in pair.one.scrubber.incidents(0)] == [1]


def test_findings_within_an_hour_are_one_incident_which_expires_after_30_days():
    minutes = []
    history = CorruptionHistory(ScrubState(), lambda: minutes[-1] * 60_000)
    for minute in (1, 30, 60, 62):
        minutes.append(minute)
        history.record(2)
    assert [each.entries for each in history.recent()] == [6, 2]
    minutes.append(30 * 24 * 60 + 1)
    assert [each.entries for each in history.recent()] == [2]
