"""`bkctl scrub`, the operations behind it, and what `health` reports about unrepaired entries."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from bkctl.client import BookKeeper
from bkctl.errors import BadInputError
from bkctl.operations import BlockingBookKeeperAdmin
from tests.unit.cli.conftest import Bkctl, Result
from tests.unit.cli.results import items
from tests.unit.cli.threaded_bookie import ThreadedBookie

pytestmark = pytest.mark.slow


@pytest.fixture
def pair(uri: str, tmp_path: Path) -> Iterator[list[ThreadedBookie]]:
    """Two bookies that have flushed ledger 0."""
    running = [ThreadedBookie(uri, tmp_path / name, peers=True, bookieId=name) for name in ("b1", "b2")]

    async def write() -> None:
        async with await BookKeeper.connect(uri) as client:
            writer = await client.create_ledger(ensemble_size=2, write_quorum_size=2, ack_quorum_size=2)
            await writer.append_many([b"payload %d" % number for number in range(10)])
            await writer.close()

    try:
        asyncio.run(write())
        for bookie in running:
            bookie.call(bookie.server.flush())
        yield running
    finally:
        for bookie in running:
            bookie.end()


def corrupt(bookie: ThreadedBookie, payload: bytes) -> None:
    (path,) = bookie.server.storage.directories[0].directory.glob("*.log")
    with path.open("r+b") as file:
        file.seek(file.read().index(payload))
        file.write(b"?")


def test_a_pass_repairs_one_entry_and_names_a_lost_one_until_it_is_given_up(
    bkctl: Bkctl, uri: str, pair: list[ThreadedBookie]
) -> None:
    def scrub(*words: str) -> Result:
        return bkctl("scrub", *words, "-u", uri, "-o", "json")

    assert [(row["state"], row["last_pass"]) for row in items(scrub("status"))] == [("idle", None)] * 2
    assert items(scrub("pause", "b1"))[0]["state"] == "paused"
    assert items(scrub("resume", "b1"))[0]["state"] == "idle"
    corrupt(pair[0], b"payload 2"), corrupt(pair[0], b"payload 7"), corrupt(pair[1], b"payload 7")

    result = scrub("start", "--all", "--wait", "--rate", "100MiB/s")
    first, second = items(result, 7)
    assert (first["corrupt_entries"], first["repaired_entries"], second["repaired_entries"]) == (2, 1, 0)
    assert (first["unrepaired"][0]["entry_ids"], first["unrepaired"][0]["lost"]) == ([7], True)
    assert "b1 cannot repair entry 7 of ledger 0: no other bookie has an intact replica" in result.err
    assert "entry 7 of ledger 0" in bkctl("scrub", "status", "-u", uri, "-o", "wide").out

    health = bkctl("health", "-u", uri, "--timeout", "120")
    assert (health.code, "ENTRIES_UNREPAIRED" in health.out) == (10, True)
    assert "bkctl ledger accept-loss 0" in health.out + health.err
    assert bkctl("ledger", "accept-loss", "0", "--confirm", "0", "-u", uri).code == 0
    assert [row["unrepaired_entries"] for row in items(scrub("start", "--all", "--wait"))] == [0, 0]


def test_the_library_controls_a_scrub(uri: str, pair: list[ThreadedBookie]) -> None:
    corrupt(pair[0], b"payload 2")
    with BlockingBookKeeperAdmin(uri) as admin:
        assert admin.start_scrub("b1", bytes_per_s=1).state == "scrubbing"
        assert admin.pause_scrub("b1").state == admin.wait_for_scrub("b1").state == "paused"
        assert admin.resume_scrub("b1").state == "scrubbing"
        admin.start_scrub("b1")
        status = admin.wait_for_scrub("b1")
        assert (status.passes, status.repaired_entries, status.unrepaired) == (1, 1, ())
        assert admin.scrub_status("b2").last_pass_ms == 0
        with pytest.raises(BadInputError, match="bytes_per_s must be"):
            admin.start_scrub("b1", bytes_per_s=-1)


def test_a_bookie_with_scrubbing_disabled_reports_that(bkctl: Bkctl, uri: str, tmp_path: Path) -> None:
    with ThreadedBookie(uri, tmp_path / "bookie", peers=True, **{"bkctl.scrubEnabled": "false"}):
        assert items(bkctl("scrub", "status", "-u", uri, "-o", "json"))[0]["state"] == "disabled"
        refused = bkctl("scrub", "start", "bookie-1", "-u", uri)
        assert (refused.code, "bkctl.scrubEnabled=true" in refused.err) == (4, True)
