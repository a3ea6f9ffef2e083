"""Paging, searching and decoding for the entry browser."""

import random
import tracemalloc
from contextlib import asynccontextmanager
from functools import partial

import pytest

from bkctl.errors import BadInputError, UnauthorizedAccessError
from bkctl.formats.dlsn import Dlsn
from bkctl.formats.log_record import control_record, pack_records, seal
from bkctl.formats.log_segment import LogSegment
from bkctl.formats.result_code import ResultCode
from bkctl.metadata.store import MetadataStore
from bkctl.monitoring.entries import window as windows
from bkctl.monitoring.entries.api import END, START, PasswordNeededError, Search
from bkctl.monitoring.entries.decoders import decode_plain, segment_decoder
from bkctl.monitoring.entries.live import LiveEntryLogs
from bkctl.monitoring.entries.paging import PAGE_BYTES, Part
from bkctl.monitoring.entries.window import EntryWindow
from bkctl.types import MetadataState
from tests.unit.inspection.scripted_cluster import scripted_cluster
from tests.unit.monitoring.generated_entries import GeneratedLog, GeneratedReader
from tests.unit.pulsar.broker_bytes import entry, in_batch, made_for

pytestmark = pytest.mark.slow

MIB = 1 << 20


async def ledger_of(*arguments, **options):
    reader = GeneratedReader(*arguments, **options)
    return await GeneratedLog({7: reader}).opened(), reader


def labels(page):
    return [item.label for item in page.items]


async def random_stream(chance):
    """Return a stream with control entries, batches and a truncated start, and the positions in it."""
    readers, parts, positions = {}, [], []
    for number in range(1, chance.randint(2, 7)):
        sizes = [chance.choice([0, 0, 1, 1, 3, 30]) for _ in range(chance.randint(0, 12))]
        entries = [seal(pack_records([b"r"] * n, [1] * n, 1) if n else control_record(1, 0)) for n in sizes]
        first = Dlsn(number, 1, 1) if number == 1 else Dlsn(number, 0, 0)
        readers[number] = GeneratedReader(len(entries), entries.__getitem__)
        parts.append(Part(number, first, segment_decoder(LogSegment(number, number, 1))))
        here = (Dlsn(number, entry_id, slot) for entry_id, n in enumerate(sizes) for slot in range(n))
        positions += [position for position in here if position >= first]
    return await GeneratedLog(readers, parts).opened(), positions


@pytest.mark.parametrize("seed", range(12))
async def test_pages_in_both_directions_have_every_record_once(seed):
    chance = random.Random(seed)
    log, positions = await random_stream(chance)
    for _ in range(10):
        start, count = chance.choice([START, END, *positions]), chance.randint(1, 40)
        following = [each for each in positions if each >= start]
        preceding = [each for each in positions if each < start]
        forward, back = await log.page(start, count), await log.page(start, count, backwards=True)
        assert [item.position for item in forward.items] == following[:count]
        assert [item.position for item in back.items] == preceding[-count:]
        assert forward.is_last == (len(following) < count)
        assert back.is_last == (len(preceding) < count)


@pytest.mark.parametrize("seed", range(6))
async def test_a_window_stays_consecutive_and_bounded(seed, monkeypatch):
    monkeypatch.setattr(windows, "ITEMS_MAX", 25)
    chance = random.Random(seed)
    log, reader = await ledger_of(200, closed=False)
    window = EntryWindow(log)
    await window.move_to_end(10)
    for _ in range(60):
        reader.append(chance.choice([0, 1, 9, 50]))
        jump = partial(window.move_to, Dlsn(0, chance.randrange(300), 0))
        await chance.choice([window.move_to_end, window.extend_back, window.extend_forward, jump])(10)
        ids = [item.position.entry_id for item in window.items]
        assert ids == list(range(ids[0], ids[0] + len(ids)))
        assert len(ids) <= 25
        assert ids[0] == 0 or not window.at_start


async def test_a_billion_entries_cost_only_those_on_the_page():
    log, reader = await ledger_of(10**9)
    assert labels(await log.page(END, 2, backwards=True)) == ["999999998", "999999999"]
    assert labels(await log.page(log.parse_position("500,000,000"), 2)) == ["500000000", "500000001"]
    assert log.extent == "1,000,000,000 entries"
    assert reader.counted["entries"] < 20


@pytest.mark.parametrize("backwards", [False, True])
async def test_large_entries_end_a_page_early_and_are_not_kept(backwards):
    log, reader = await ledger_of(1_000, lambda entry_id: bytes([65 + entry_id % 26]) * 5 * MIB)
    tracemalloc.start()
    try:
        page = await log.page(END if backwards else START, 100, backwards=backwards)
        kept, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert [item.size for item in page.items] == [5 * MIB] * 4
    assert not page.is_last
    assert reader.counted["bytes"] < PAGE_BYTES + 5 * MIB
    assert (kept < 6 * MIB, peak < 16 * MIB) == (True, True), (kept, peak)


async def test_an_unreadable_entry_is_an_item_and_hides_no_other():
    log, _ = await ledger_of(30, lost={4, 20})
    for page in await log.page(START, 50), await log.page(END, 50, backwards=True):
        assert labels(page) == list(map(str, range(30)))
        assert {item.label: item.error for item in page.items if item.error} == {
            "4": "entry 4 is lost",
            "20": "entry 20 is lost",
        }


async def test_a_search_reports_its_progress_and_what_it_could_not_read():
    log, _ = await ledger_of(20_000, lost={9})
    reached = []
    search = Search("ENTRY 1", reached.append)
    assert labels(await log.page(START, 1, search=search)) == []
    assert (search.searched, search.unreadable, reached[-1]) == (20_000, 1, "19999")
    assert labels(await log.page(START, 1, search=Search("entry 12345."))) == ["12345"]
    assert labels(await log.page(Dlsn(0, 500, 0), 1, backwards=True, search=Search("y 1"))) == ["199"]


@pytest.mark.parametrize("text", ["", "-1", "1:", "x", "1" * 30, "١"])
async def test_a_wrong_id_is_rejected(text):
    log, _ = await ledger_of(1)
    with pytest.raises(BadInputError, match="not an entry id"):
        log.parse_position(text)


def test_the_ledger_of_a_stream_shows_its_records():
    records = decode_plain(seal(pack_records([b"a", b"b"], [5, 6], 1) + control_record(6, 2)))
    assert [(each.payload, each.note) for each in records] == [
        (b"a", "5"),
        (b"b", "6"),
        (b"control", "control"),
    ]
    assert [each.payload for each in decode_plain(b"\x01 no records")] == [b"\x01 no records"]


@asynccontextmanager
async def scripted(tmp_path):
    """Yield scripted bookies with the logs on them, and check that nothing was fenced or changed."""
    uri = f"sqlite://{tmp_path}/metadata.db"
    await (await MetadataStore.open(uri, create=True)).close()
    with scripted_cluster(uri, 4) as cluster:
        cluster.logs = LiveEntryLogs(partial(MetadataStore.open, uri), 60_000)
        try:
            yield cluster
        finally:
            await cluster.logs.close()
        assert cluster.changes == []


async def test_an_open_ledger_shows_only_confirmed_entries(tmp_path):
    async with scripted(tmp_path) as cluster:
        cluster.ledger(1, [b"a", b"b", b"unconfirmed"], state=MetadataState.OPEN)
        log = await cluster.logs.ledger(1, None)
        assert [item.preview for item in (await log.page(START, 9)).items] == ["a", "b"]
        assert log.is_growing


async def test_the_stored_password_is_not_used_in_place_of_the_users(tmp_path):
    async with scripted(tmp_path) as cluster:
        cluster.ledger(1, password=b"secret")
        for wrong in None, b"", b"other":
            with pytest.raises(PasswordNeededError):
                await cluster.logs.ledger(1, wrong)
        assert len((await (await cluster.logs.ledger(1, b"secret")).page(START, 99)).items) == 10


async def test_a_missing_permission_is_an_error_and_not_a_row(tmp_path):
    async with scripted(tmp_path) as cluster:
        cluster.ledger(1, [b"a"])
        for name in "abc":
            cluster[name].errors[1, 0] = ResultCode.EUA
        with pytest.raises(UnauthorizedAccessError):
            await (await cluster.logs.ledger(1, None)).page(START, 9)


async def test_each_replica_of_the_write_set_is_verified(tmp_path):
    async with scripted(tmp_path) as cluster:
        cluster.ledger(1, sizes=(4, 4, 2))
        del cluster["c"].entries[1][1]
        cluster["d"].entries[1][1] = cluster["d"].entries[1][1][:-1] + b"!"
        cluster.down("a")
        log = await cluster.logs.ledger(1, None)
        (item,) = (await log.page(Dlsn(0, 1, 0), 1)).items
        assert await log.replicas(item) == [
            ("b", "intact"),
            ("c", "missing"),
            ("d", "corrupt"),
            ("a", "unknown"),
        ]


async def test_pulsar_messages_are_decoded_and_searched_by_key(tmp_path):
    async with scripted(tmp_path) as cluster:
        batch = entry(in_batch(b"first", (2, "order-1")) + in_batch(b"second", (2, "order-2")), (11, 2))
        topic = made_for("managed-ledger", managed_ledger="public/default/persistent/orders")
        cluster.ledger(1, [batch, b"what"], custom_metadata=topic)
        log = await cluster.logs.ledger(1, None)
        items = (await log.page(START, 9)).items
        assert [(item.label, item.note, item.preview) for item in items] == [
            ("0", "order-1", "first"), ("0:1", "order-2", "second"), ("1", "", "what"),
        ]  # fmt: skip
        assert "not a Pulsar message" in items[2].error
        record = await log.record(items[1])
        assert (record.payload, record.facts["publish time"]) == (b"second", "2023-11-14T22:13:20.000Z")
        assert labels(await log.page(START, 1, search=Search("order-2"))) == ["0:1"]
