"""Mixed ensembles: one client recovers in the middle of the other's pipeline, or beside a second writer."""

import random
import threading
import time
from collections.abc import Callable, Iterator

import pytest

from bkctl.formats.entry import Digester
from bkctl.types import EntryId, LedgerId
from tests.interop.apache import Apache, JavaDriver, JavaError, ends_of_a_fenced_pipeline, running
from tests.interop.mixed import assert_quiet, our_bookie, two_of_each
from tests.interop.payload import payload
from tests.interop.replicas import assert_same_entries, replicas_of
from tests.interop.sides import (
    SIZE,
    BkctlSide,
    Outcome,
    Shape,
    Side,
    Sides,
    assert_recovered,
    clients,
    wait_acked,
)
from tests.support.packing import pack_entries

SHAPES = [Shape(3, 3, 2), Shape(4, 3, 2), Shape(4, 4, 3), Shape(4, 2, 2), Shape(2, 2, 1)]
DIGESTS = ["CRC32C", "CRC32", "MAC", "DUMMY"]
SEEDS = range(20)
RIVAL_SEEDS = range(10)
ACKED = 6  # the entries of a ledger that has a second writer


@pytest.fixture(scope="module")
def uri(
    apache: Apache, new_cluster: Callable[..., str], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[str]:
    uri = new_cluster()
    with two_of_each(apache, uri, tmp_path_factory.mktemp("mixed")):
        yield uri


@pytest.fixture(scope="module")
def sides(uri: str, driver: JavaDriver) -> Iterator[Sides]:
    with clients(driver, uri) as made:
        yield made


def shape_of(seed: int) -> Shape:
    plain = SHAPES[seed % len(SHAPES)]
    return Shape(plain.ensemble, plain.write, plain.ack, DIGESTS[seed % len(DIGESTS)])


def start(writer: Side, seed: int) -> LedgerId:
    """Start pipelined adds, and return at a seeded moment: before the first response, or much later."""
    ledger_id = writer.create(shape_of(seed))
    rng = random.Random(seed)
    writer.start_pipeline()
    if seed % 5:
        wait_acked(writer, rng.randrange(2_000))
    time.sleep(rng.random() * 0.02)  # any moment is valid
    return ledger_id


def ends_of(writes: str, seed: int) -> set[str]:
    """Return the errors that a fenced writer may report."""
    if writes == "bkctl":
        return {"LedgerFencedError", "WriterFencedError"}  # for a pending add, or for the next one
    shape = shape_of(seed)
    return ends_of_a_fenced_pipeline(shape.write, shape.ack)


def check_end(
    sides: Sides, ledger_id: LedgerId, seed: int, end: int, outcome: Outcome, *, java: bool
) -> None:
    assert outcome.acked == outcome.last_acked + 1, "acknowledged in order, up to the first failure"
    kind = shape_of(seed).digest
    assert_recovered(sides, ledger_id, end, outcome, java=java, kind=kind)
    assert {side.recover(ledger_id, kind) for side in sides} == {end}, "an end is for ever"


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(
    ("writes", "recovers"),
    [("Java v2", "bkctl"), ("Java v3", "bkctl"), ("bkctl", "Java v2"), ("bkctl", "Java v3")],
)
def test_writer_is_fenced_and_all_it_was_promised_is_kept(
    sides: Sides, writes: str, recovers: str, seed: int
) -> None:
    ledger_id = start(sides.named(writes), seed)
    end = sides.named(recovers).recover(ledger_id, shape_of(seed).digest)
    outcome = sides.named(writes).wait_pipeline()
    assert outcome.error in ends_of(writes, seed), outcome
    check_end(sides, ledger_id, seed, end, outcome, java=recovers != "bkctl")
    # A recovery rewrites an entry with a different LAC, and waits only for an ack quorum.
    shape = shape_of(seed)
    copies = replicas_of(sides.ours, ledger_id)
    assert_same_entries(copies, ledger_id, shape.digest, missing_max=shape.write - shape.ack)


@pytest.mark.parametrize("seed", RIVAL_SEEDS)
@pytest.mark.parametrize("writes", ["Java v2", "Java v3", "bkctl"])
def test_two_recoverers_one_of_each_kind_find_one_end(sides: Sides, writes: str, seed: int) -> None:
    # The Java v2 client matches responses only by ledger and entry id (PerChannelBookieClient), so the
    # rejections of its own writer's adds would abort its recovery.
    java = sides.v2 if seed % 2 and writes != "Java v2" else sides.v3
    ledger_id = start(sides.named(writes), seed)
    kind, ends = shape_of(seed).digest, {}

    def recover(side: Side, delay_s: float) -> None:
        time.sleep(delay_s)  # varies which recovery starts first
        ends[side.name] = side.recover(ledger_id, kind)

    delay_s = random.Random(seed).random() * 0.01
    delays = (delay_s, 0.0) if seed % 3 else (0.0, delay_s)
    threads = [
        threading.Thread(target=recover, args=pair) for pair in zip((java, sides.ours), delays, strict=True)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(ends) == 2
    [end] = set(ends.values())
    outcome = sides.named(writes).wait_pipeline()
    assert outcome.error in ends_of(writes, seed), outcome
    check_end(sides, ledger_id, seed, end, outcome, java=True)


@pytest.fixture(scope="module")
def on_our_bookies(
    new_cluster: Callable[..., str], driver: JavaDriver, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Sides]:
    uri, home = new_cluster(), tmp_path_factory.mktemp("ours")
    bookies = [our_bookie(uri, home, f"b{number}") for number in range(3)]
    with running(bookies), clients(driver, uri) as made:
        yield made
    assert_quiet(bookies)


def fill_replicas(ours: BkctlSide, ledger_id: LedgerId, replicas: list[list[bytes]], batch: int) -> None:
    """Give each bookie of the ensemble its payloads, as a writer that awaits each `batch` of adds."""
    metadata = ours.metadata(ledger_id)
    digester, store = Digester.of(metadata), ours.client.copies.entries.store
    for bookie_id, payloads in zip(metadata.last_segment.ensemble, replicas, strict=True):
        for first in range(0, len(payloads), batch):
            some = payloads[first : first + batch]
            bodies, _ = pack_entries(digester, ledger_id, first, first - 1, first * SIZE, some)
            by_id = {EntryId(entry_id): body for entry_id, body in enumerate(bodies, first)}
            assert not ours.run(store(bookie_id, ledger_id, digester.master_key, by_id))


@pytest.mark.parametrize("batch", [1, 100], ids=["confirmed", "unconfirmed"])
@pytest.mark.parametrize("count", [3, ACKED, 9], ids=["shorter", "as long", "longer"])
@pytest.mark.parametrize("index", range(3))
@pytest.mark.parametrize("recovers", ["Java v2", "Java v3"])
def test_java_recovery_replaces_no_entry_with_a_second_writers(
    on_our_bookies: Sides, recovers: str, index: int, count: int, batch: int
) -> None:
    ours, java = on_our_bookies.ours, on_our_bookies.named(recovers)
    ledger_id = java.create()
    acked = [payload(entry_id, SIZE) for entry_id in range(ACKED)]
    fill_replicas(ours, ledger_id, [[b"2" * SIZE] * count if n == index else acked for n in range(3)], batch)
    before = ours.metadata(ledger_id)
    digester = Digester.of(before)

    def assert_acked_replicas() -> None:
        for bookie_id in (b for n, b in enumerate(before.last_segment.ensemble) if n != index):
            found = ours.run(ours.client.pool.channel(bookie_id).read_entries(ledger_id, [*range(ACKED)]))
            for entry_id, body in enumerate(found):
                assert isinstance(body, bytes), (bookie_id, entry_id, body)
                assert digester.open_entry(body, ledger_id, entry_id) == acked[entry_id], bookie_id

    try:
        java.recover(ledger_id)
    except JavaError as error:  # it has read a second writer's entry, which the other bookies reject
        if error.name != "BKLedgerRecoveryException":
            raise
        assert not ours.metadata(ledger_id).closed
        assert_acked_replicas()
        assert ours.recover(ledger_id) == ACKED - 1
    assert_acked_replicas()
    # Java's recovery compares no replicas, so it can adopt a second writer's LAC and later entries.
    assert ACKED - 1 <= java.recover(ledger_id) < max(ACKED, count)
    assert ours.metadata(ledger_id).segments == before.segments
