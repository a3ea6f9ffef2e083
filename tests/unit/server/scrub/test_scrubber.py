"""A bookie finds corrupt and missing replicas, repairs them from another bookie, and reclaims their logs."""

import errno
import os
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from bkctl.errors import MetadataUnreachableError, ReadError
from bkctl.formats import scrub_state
from bkctl.formats.entry import master_key
from bkctl.formats.entry_set import EntrySet
from bkctl.formats.index import entry_key
from bkctl.formats.loss_record import LossRecord
from bkctl.formats.result_code import ResultCode
from bkctl.formats.scrub import UnrepairedEntries
from bkctl.server.scrub import repair
from bkctl.types import DigestType, LedgerId
from tests.support.polling import eventually_async
from tests.unit.server.scrub.cluster import PASSWORD, Node, flip, running_pair

pytestmark = [pytest.mark.slow, pytest.mark.simulated]

SIZE_FIELD, LEDGER_ID, ENTRY_ID, PAYLOAD = -2, 7, 15, 60  # offsets in an entry


async def reclaimed(node: Node, path: Path) -> None:
    async def is_gone() -> bool:
        await node.server.collector.run_now()
        return not path.exists()

    await eventually_async(is_gone, "the rewrite of the log")


def forget_location(node: Node, ledger_id: int, entry_id: int) -> None:
    node.server.storage.directory_for(ledger_id)._locations._database.delete(entry_key(ledger_id, entry_id))


def intercept_peers(node: Node, monkeypatch: pytest.MonkeyPatch, action: Any) -> None:
    """Call `action` each time another bookie has returned replicas."""
    peers: Any = node.server._peers
    read = peers.read

    async def intercepted(*arguments: Any) -> Any:
        entries = await read(*arguments)
        action()
        return entries

    monkeypatch.setattr(peers, "read", intercepted)


@pytest.mark.parametrize("journal_logs", [False, True])
async def test_intact_ledgers_of_every_digest_type_need_no_repair(tmp_path: Path, journal_logs: bool) -> None:
    async with running_pair(tmp_path, **{"bkctl.journalPieceBytesMin": str(int(journal_logs))}) as pair:
        for digest in DigestType:
            await pair.write(digest.value, digest=digest)
        await pair.write(5, 3, size=2_500_000)
        assert bool(pair.one.server.storage.directories[0].journal_logs) == journal_logs
        for _ in ("with the active log", "after a restart"):
            status = await pair.one.scrub()
            assert (status.passes, status.corrupt_entries, status.corrupt_logs, status.error) == (1, 0, 0, "")
            assert status.read_bytes > 7_500_000
            await pair.one.restart()
        assert pair.one.scrubber.status().last_pass_ms == status.last_pass_ms > 0
        pair.one.flip(1, 4), pair.one.flip(5, 1, 2_000_000)
        assert (await pair.one.scrub()).repaired_entries == 2


@pytest.mark.parametrize(
    "digest",
    [pytest.param(DigestType.CRC32C, marks=pytest.mark.real_machine), DigestType.CRC32, DigestType.MAC],
)
async def test_corruption_in_any_field_is_repaired_and_the_log_is_reclaimed(
    tmp_path: Path, digest: DigestType
) -> None:
    async with running_pair(tmp_path) as pair:
        entries, node = await pair.write(1, 400, digest=digest), pair.one
        places = [
            (SIZE_FIELD, 1),
            (-4, 0x40),
            (-1, 4),
            (LEDGER_ID, 2),
            (0, 0x80),
            (ENTRY_ID, 1),
            (8, 0x80),
            (PAYLOAD, 1),
        ]
        (path,) = {node.flip(1, 10 * number, *place) for number, place in enumerate(places)}
        status = await node.scrub()
        assert (status.corrupt_entries, status.repaired_entries, status.unrepaired_entries) == (8, 8, 0)
        await reclaimed(node, path)
        await node.restart()
        assert await node.entries(1, 400) == entries
        status = await node.scrub()
        assert (status.corrupt_entries, status.corrupt_logs) == (0, 0)


async def test_without_a_digest_corrupt_ids_are_still_repaired(tmp_path: Path) -> None:
    async with running_pair(tmp_path) as pair:
        entries = await pair.write(1, digest=DigestType.DUMMY)
        pair.one.flip(1, 3, LEDGER_ID, 2), pair.one.flip(1, 7, ENTRY_ID)
        assert (await pair.one.scrub()).repaired_entries == 2
        assert await pair.one.entries(1, 20) == entries


async def test_the_only_entry_of_a_ledger_is_found_in_a_log_without_a_map(tmp_path: Path) -> None:
    async with running_pair(tmp_path) as pair:
        entries = await pair.write(1, 1)
        pair.one.flip(1, 0, LEDGER_ID, 2)
        assert (await pair.one.scrub()).repaired_entries == 1
        assert await pair.one.entries(1, 1) == entries


@pytest.mark.parametrize("position", [0, 14, -3], ids=["magic", "map offset", "map"])
async def test_a_corrupt_header_or_map_hides_nothing_and_is_rewritten(tmp_path: Path, position: int) -> None:
    async with running_pair(tmp_path) as pair:
        entries = await pair.write(1, 400)
        path = pair.one.place_of(1, 0)[0]
        flip(path, position % path.stat().st_size)
        status = await pair.one.scrub()
        assert (status.corrupt_entries, status.corrupt_logs) == (0, 1)
        await reclaimed(pair.one, path)
        assert await pair.one.entries(1, 400) == entries


@pytest.mark.parametrize("keep_bytes", [None, 5000])
async def test_the_entries_of_a_missing_or_truncated_log_are_restored(
    tmp_path: Path, keep_bytes: int | None
) -> None:
    async with running_pair(tmp_path) as pair:
        entries = await pair.write(1, 400)
        path = pair.one.place_of(1, 0)[0]
        path.unlink() if keep_bytes is None else os.truncate(path, keep_bytes)
        assert (await pair.one.scrub()).repaired_entries > 200
        assert await pair.one.entries(1, 400) == entries


@pytest.mark.real_machine
async def test_a_wrong_location_and_a_lost_index_entry_are_repaired(tmp_path: Path) -> None:
    async with running_pair(tmp_path) as pair:
        entries, directory = await pair.write(1), pair.one.server.storage.directories[0]
        directory._locations.put([entry_key(1, 3)], directory.loader.locations([entry_key(1, 4)]))  # type: ignore[arg-type]
        forget_location(pair.one, 1, 9)
        assert (await pair.one.scrub()).repaired_entries == 2
        assert await pair.one.entries(1, 20) == entries


async def test_entries_that_were_stored_again_are_verified_at_their_new_locations(tmp_path: Path) -> None:
    async with running_pair(tmp_path) as pair:
        entries, node = await pair.write(1, 100), pair.one
        for entry in entries:
            assert node.server.bookie.store_replica(1, master_key(PASSWORD), entry, lambda: None)
        await node.server.flush()
        assert (await node.scrub()).corrupt_entries == 0
        directory = node.server.storage.directories[0]
        (location,) = directory.loader.locations([entry_key(1, 50)])
        assert location is not None
        directory._locations.put([entry_key(1, 50)], [location + 1])
        assert (await node.scrub()).repaired_entries == 1


async def test_a_directory_that_returns_is_scrubbed_at_once(tmp_path: Path) -> None:
    async with running_pair(tmp_path) as pair:
        await pair.write(1)
        await pair.one.scrubber.detach(0)
        pair.one.flip(1, 3)
        await pair.one.scrubber.load(pair.one.server.storage.directories[0])
        for changed in pair.one.server.directories.hooks.changed:
            changed()
        await eventually_async(lambda: pair.one.scrubber.status().repaired_entries)


async def test_a_bad_sector_costs_only_the_entries_in_it(tmp_path: Path) -> None:
    async with running_pair(tmp_path) as pair:
        entries, node = await pair.write(1, 400), pair.one
        path, position = node.place_of(1, 100)
        node.fs.bad.add((path.stat().st_ino, position + 50))
        status = await node.scrub()
        assert 1 <= status.repaired_entries <= 4096 // 240 + 2
        assert (status.unrepaired_entries, status.error) == (0, "")
        await node.server.flush()
        assert await node.entries(1, 400) == entries
        node.server.storage.directories[0].corruption.forget_log = lambda _log_id: node.fs.bad.clear()  # type: ignore[method-assign,assignment]
        await reclaimed(node, path)
        assert await node.entries(1, 400) == entries


async def test_a_pass_skips_the_logs_that_it_cannot_open_and_does_not_count(tmp_path, monkeypatch, caplog):
    def open_except_logs(path: Path, flags: int) -> int:
        if path.suffix == ".log":
            raise OSError(errno.EACCES, "Permission denied")
        return os.open(path, flags)

    async with running_pair(tmp_path) as pair:
        await pair.write(1, 400)
        with monkeypatch.context() as fault:
            fault.setattr(pair.one.fs, "open", open_except_logs)
            status = await pair.one.scrub()
        assert status.passes == 0
        assert "Permission denied" in status.error
        assert caplog.text.count("skips what it cannot read") == 1
        assert (await pair.one.scrub()).passes == 1


async def test_dead_entries_need_no_repair(tmp_path: Path) -> None:
    async with running_pair(tmp_path) as pair:
        await pair.write(1), await pair.write(2)
        pair.one.flip(1, 3), pair.one.flip(2, 3)
        await pair.store.ledgers.delete(LedgerId(1))
        await pair.one.server.collector.run_now()
        await pair.store.ledgers.delete(LedgerId(2))  # not collected yet
        status = await pair.one.scrub()
        assert (status.passes, status.corrupt_entries, status.repaired_entries) == (1, 0, 0)


@pytest.mark.parametrize("how", ["disk", "page cache", "batch", "ids"])
async def test_corruption_that_a_read_meets_is_repaired_with_the_rest_of_its_log(
    tmp_path: Path, how: str
) -> None:
    async with running_pair(tmp_path) as pair:
        entries, node = await pair.write(1, 250), pair.one
        directory = node.server.storage.directories[0]
        directory.loader.load_entries([(1, 249)])
        node.flip(1, 3, LEDGER_ID if how == "ids" else PAYLOAD), node.flip(1, 200)
        if how == "batch":
            directory.loader.load_records(1, 0, 10, 1 << 20)
        elif how == "disk":
            directory.loader.load_entries([(1, 3)])
        else:
            assert (await node.read(1, 3)).rc == (ResultCode.EIO.rc if how == "ids" else 0)
        await eventually_async(lambda: node.scrubber.status().repaired_entries == 2)
        assert await node.entries(1, 250) == entries
        assert node.scrubber.status().passes == 0


async def test_corruption_that_a_compaction_meets_is_repaired(tmp_path: Path) -> None:
    async with running_pair(tmp_path) as pair:
        entries, node = await pair.write(1), pair.one
        await pair.write(2, 400)
        path = node.flip(1, 3, SIZE_FIELD)
        await pair.store.ledgers.delete(LedgerId(2))
        await node.server.collector.run_now(major=True)
        await reclaimed(node, path)
        assert node.scrubber.status().repaired_entries == 1
        assert await node.entries(1, 20) == entries
        assert not node.server.collector.status().damaged


async def test_an_entry_without_an_intact_replica_is_kept_and_reported_until_it_is_given_up(
    tmp_path: Path,
) -> None:
    async with running_pair(tmp_path) as pair:
        await pair.write(1)
        await pair.write(2, 400)
        node, path = pair.one, pair.one.flip(1, 3)
        pair.other.flip(1, 3, PAYLOAD + 1), node.flip(1, 4)
        lost = (UnrepairedEntries(1, 1, (3,), True, "no other bookie has an intact replica"),)
        status = await node.scrub()
        assert (status.repaired_entries, status.unrepaired) == (1, lost)

        await node.restart()
        assert node.scrubber.status().unrepaired_entries == 1
        await eventually_async(lambda: node.scrubber.status().unrepaired == lost)
        await pair.store.ledgers.delete(LedgerId(2))
        await node.server.collector.run_now(major=True)
        assert path.exists()

        found = await pair.store.ledgers.read(LedgerId(1))
        record = LossRecord.of(found.value).with_entries(EntrySet.of_ids(1, [3]), 1)
        await pair.store.ledgers.write(LedgerId(1), record.stored_in(found.value), found.version)
        await eventually_async(lambda: not node.scrubber.status().unrepaired_entries)
        assert (await node.scrub()).unrepaired_entries == 0
        await node.server.collector.run_now(force=True)
        assert node.place_of(1, 3)[0] == path
        assert path.exists()


async def test_a_repair_waits_for_a_bookie_that_is_down_and_the_entry_is_never_denied(tmp_path: Path) -> None:
    async with running_pair(tmp_path) as pair:
        entries, node = await pair.write(1), pair.one
        await pair.other.stop()
        forget_location(node, 1, 9)
        assert (await node.scrub()).unrepaired == (
            UnrepairedEntries(1, 1, (9,), False, "bookie-2 did not respond"),
        )
        await node.restart()
        assert (await node.read(1, 9)).rc == ResultCode.EIO.rc
        with pytest.raises(Exception, match="the index has lost it"):
            node.server.storage.directories[0].loader.load_records(1, 9, 5, 1 << 20)
        await pair.other.start()
        await eventually_async(lambda: node.scrubber.status().repaired_entries)
        assert await node.entries(1, 20) == entries


async def test_entries_beyond_the_limit_are_found_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_pair(tmp_path) as pair:
        monkeypatch.setattr(repair, "UNREPAIRED_MAX", 2)
        entries, node = await pair.write(1), pair.one
        await pair.other.stop()
        for entry_id in range(5):
            node.flip(1, entry_id)
        status = await node.scrub()
        assert (status.unrepaired_entries, status.unrepaired[0].count) == (2, 2)
        await pair.other.start()
        await eventually_async(lambda: node.scrubber.status().repaired_entries == 5)
        await eventually_async(lambda: node.scrubber.status().unrepaired_entries == 0)
        assert await node.entries(1, 20) == entries


@pytest.mark.parametrize("fenced", [False, True])
async def test_a_read_only_bookie_repairs_an_open_ledger_and_keeps_its_fence_and_lac(
    tmp_path: Path, fenced: bool
) -> None:
    async with running_pair(tmp_path) as pair:
        entries, node = await pair.write(1, closed=False), pair.one
        if fenced:
            await node.server.reads.fenced(1, -1, master_key(PASSWORD))
        await node.restart()
        await node.server.mode.set_read_only(True)
        node.flip(1, 3)
        assert (await node.scrub()).repaired_entries == 1
        descriptor = node.server.bookie.ledger(1)
        assert (descriptor.fenced, await node.server.reads.max_lac(descriptor)) == (fenced, 18)
        assert await node.entries(1, 20) == entries


@pytest.mark.parametrize("offset", [19, 23], ids=["far beyond the end", "plausible"])
async def test_a_corrupt_lac_in_the_last_entry_is_not_reported(tmp_path: Path, offset: int) -> None:
    async with running_pair(tmp_path) as pair:
        await pair.write(1, closed=False)
        await pair.other.stop()
        await pair.one.restart()
        pair.one.flip(1, 19, offset)
        reads, descriptor = pair.one.server.reads, pair.one.server.bookie.ledger(1)
        assert await reads.max_lac(descriptor) == -1
        await pair.other.start()
        await eventually_async(lambda: pair.one.scrubber.status().repaired_entries)
        assert await reads.max_lac(descriptor) == 18


async def test_a_last_entry_that_is_shorter_than_its_header_has_no_lac(tmp_path: Path) -> None:
    async with running_pair(tmp_path) as pair:
        entries, server = await pair.write(1, closed=False), pair.one.server
        assert await server.reads._lac_in(server.bookie.ledger(1), entries[-1][:24]) == -1


async def test_a_lost_index_entry_of_a_fenced_ledger_waits_until_the_ledger_is_closed(tmp_path: Path) -> None:
    async with running_pair(tmp_path) as pair:
        entries, node = await pair.write(1, closed=False), pair.one
        await node.server.reads.fenced(1, -1, master_key(PASSWORD))
        forget_location(node, 1, 9)
        assert (await node.scrub()).unrepaired[
            0
        ].reason == "the ledger is fenced, and must be recovered first"
        assert isinstance((await node.entries(1, 20))[9], ReadError)
        found = await pair.store.ledgers.read(LedgerId(1))
        await pair.store.ledgers.write(LedgerId(1), found.value.with_closed(19, 4000), found.version)  # type: ignore[arg-type]
        await eventually_async(lambda: node.scrubber.status().repaired_entries)
        assert await node.entries(1, 20) == entries


async def test_a_repair_does_not_recreate_a_ledger_that_was_deleted_meanwhile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_pair(tmp_path) as pair:
        await pair.write(1)
        node = pair.one
        node.flip(1, 3)
        intercept_peers(
            node, monkeypatch, lambda: node.server.storage.ledger(1) and node.server.bookie.delete_ledger(1)
        )
        assert (await node.scrub()).repaired_entries == 0
        assert node.server.storage.ledger(1) is None
        await eventually_async(lambda: not node.scrubber.status().unrepaired_entries)


async def test_an_unreachable_metadata_store_proves_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_pair(tmp_path) as pair:
        await pair.write(1, digest=DigestType.MAC)
        node = pair.one
        node.flip(1, 3)

        async def unreachable(_ledger_id: int) -> None:
            raise MetadataUnreachableError("no connection")

        with monkeypatch.context() as outage:
            outage.setattr(node.server.store.ledgers, "read", unreachable)
            await node.scrubber.start()
            await eventually_async(lambda: "no connection" in node.scrubber.status().error)
            status = node.scrubber.status()
            assert (status.state, status.corrupt_entries, status.last_pass_ms) == ("scrubbing", 0, 0)
        await eventually_async(lambda: node.scrubber.status().passes)
        assert (node.scrubber.status().repaired_entries, node.scrubber.status().error) == (1, "")


async def test_a_paused_pass_resumes_at_its_log_after_a_restart(tmp_path: Path) -> None:
    async with running_pair(tmp_path) as pair:
        await pair.write(1, 1000)
        node = pair.one
        progress = node.scrubber._directories[0].progress
        await node.scrubber.start(1)
        await eventually_async(lambda: node.scrubber.status().scanned_bytes)
        await node.scrubber.pause()
        assert progress.next_log_id == 0
        await node.stop()
        path = node.server.storage.directories[0].directory / scrub_state.NAME
        state = scrub_state.decode(path.read_bytes())
        state.progress.next_log_id, state.progress.bytes_per_s = 2, 0
        path.write_bytes(scrub_state.encode(state))

        await node.start()
        assert node.scrubber.status().state == "paused"
        await node.scrubber.resume()
        await eventually_async(lambda: node.scrubber.status().passes)
        assert 90_000 < node.scrubber.status().read_bytes < 130_000


async def test_start_replaces_a_slow_pass(tmp_path: Path) -> None:
    async with running_pair(tmp_path) as pair:
        await pair.write(1, 400)
        await pair.one.scrubber.start(1)
        await eventually_async(lambda: pair.one.scrubber.status().scanned_bytes)
        pair.one.flip(1, 3)
        status = await pair.one.scrub()
        assert (status.passes, status.repaired_entries) == (1, 1)


async def test_passes_start_by_themselves_and_a_corrupt_state_file_is_replaced(tmp_path: Path) -> None:
    async with running_pair(tmp_path, **{"bkctl.scrubPeriodSeconds": "1"}) as pair:
        await pair.write(1)
        await pair.one.stop()
        (pair.one.server.storage.directories[0].directory / scrub_state.NAME).write_bytes(b"BKS1 and so on")
        await pair.one.start()
        pair.one.flip(1, 3)
        await eventually_async(lambda: pair.one.scrubber.status().repaired_entries)


async def recreate_metadata(pair, ledger_id, **changes):
    metadata = (await pair.store.ledgers.read(ledger_id)).value
    await pair.store.ledgers.delete(ledger_id)
    await pair.store.ledgers.create(replace(metadata, **changes), ledger_id, creator_token=2)


async def test_a_ledger_whose_id_was_reused_is_not_repaired(tmp_path):
    async with running_pair(tmp_path) as pair:
        await pair.write(1)
        entries = await pair.write(2)
        await recreate_metadata(pair, 1, password=b"another")
        pair.one.flip(1, 3), pair.one.flip(2, 3)
        status = await pair.one.scrub()
        assert (status.corrupt_entries, status.repaired_entries, status.error) == (1, 1, "")
        assert await pair.one.entries(2, 20) == entries


@pytest.mark.parametrize("digest", [DigestType.CRC32, DigestType.CRC32C, DigestType.MAC])
async def test_with_metadata_format_1_only_a_detected_crc_proves_corruption(tmp_path, digest):
    async with running_pair(tmp_path) as pair:
        entries, has_crc = await pair.write(1, digest=digest), digest is not DigestType.MAC
        await recreate_metadata(pair, 1, format_version=1, digest_type=None, password=None)
        if has_crc:
            pair.one.flip(1, 0)
        status = await pair.one.scrub()
        assert (status.corrupt_entries, status.repaired_entries, status.error) == (has_crc, has_crc, "")
        assert await pair.one.entries(1, 20) == entries
