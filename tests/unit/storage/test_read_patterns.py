"""Only sequences are read ahead, and only repeated random reads enlarge the read cache."""

import random
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from pathlib import Path

import pytest

from bkctl import native
from bkctl.formats import request_v2 as v2
from tests.support.ledger_directory import Disk, entry_of

pytestmark = pytest.mark.slow

MIB = 1 << 20
ENTRIES = 7000  # they need 6.2 MiB


class Reader:
    """Reads ledger 1 through the compiled fetch, or through the general path."""

    def __init__(self, disk: Disk, *, is_compiled: bool) -> None:
        self._disk, self._is_compiled = disk, is_compiled
        self.directory = disk.directory

    def store(self, entry_ids: Sequence[int]) -> None:
        for start in range(0, len(entry_ids), 250):
            self._disk.add(1, *entry_ids[start : start + 250])
            self._disk.flush()

    def count_misses(self, entry_ids: Iterable[int], depth: int = 1) -> int:
        """Read the entries, `depth` at a time, and return how many were not cached."""
        wanted = [*entry_ids]
        return sum(self._read(wanted[start : start + depth]) for start in range(0, len(wanted), depth))

    def _read(self, entry_ids: list[int]) -> int:
        if not self._is_compiled:
            uncached = [(1, each) for each in entry_ids if self.directory.cached_entry(1, each) is None]
            self.directory.loader.load_entries(uncached)
            return len(uncached)
        frames = b"".join(v2.ReadRequest(0, 1, each).encode() for each in entry_ids)
        served = native.compiled.serve_reads(frames, 0, len(frames), True, MIB, (self.directory,))
        missed = served[4].get(self.directory, [])
        assert not missed or self.directory.loader.fetch(missed, MIB)[2] == len(missed)
        return len(missed)


@pytest.fixture(params=["compiled fetch", "general path"])
def reader(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Reader]:
    is_compiled = request.param == "compiled fetch"
    if is_compiled and native.compiled is None:
        pytest.skip("the fast path needs the C extension")
    with closing(Disk(tmp_path, log_bytes=8 * MIB, read_cache_bytes=MIB)) as disk:
        yield Reader(disk, is_compiled=is_compiled)


@pytest.mark.parametrize(
    ("entry_ids", "ahead"),
    [
        pytest.param([10, 11], 0, id="one match"),
        pytest.param([10, 11, 30, 31, 50, 51], 0, id="separate matches"),
        pytest.param([10, 11, 12], 5, id="two matches"),
        pytest.param([10, 30, 11, 50, 12], 5, id="between other reads"),
        pytest.param([0, 1], 5, id="from the start"),
        pytest.param([10, 11, 12, 18], 10, id="continued"),
        pytest.param([10, 11, 12, 30, 31], 10, id="resumed after a jump"),
        pytest.param([10, 11, 12, 30, 50, 51], 5, id="ended by two jumps"),
    ],
)
def test_read_ahead_needs_two_consecutive_matches(reader: Reader, entry_ids: list[int], ahead: int) -> None:
    reader.store(range(60))
    reader.directory.loader.read_ahead.count = 5
    reader.count_misses(entry_ids)
    assert reader.directory.entries_read_ahead == ahead


def test_a_pipelined_reader_gets_read_ahead_with_its_second_fetch(reader: Reader) -> None:
    reader.store(range(110))
    assert reader.count_misses(range(10, 110), depth=2) == 4


def test_a_reader_of_a_stripe_gets_the_rest_of_each_run_read_ahead(reader: Reader) -> None:
    stripe = [entry_id for entry_id in range(5, 105) if entry_id % 5 < 3]
    reader.store(stripe)
    assert reader.count_misses(stripe) == 3 + 19 * 2


def test_read_ahead_does_not_append_cached_entries_again(reader: Reader) -> None:
    reader.store(range(60))
    reader.count_misses([30, 31, 32])
    reader.count_misses(range(60))
    assert reader.directory.read_cache.used_bytes <= 60 * 936
    assert all(reader.directory.cached_entry(1, entry_id) for entry_id in range(2, 60))


@pytest.fixture
def growing(tmp_path: Path) -> Iterator[Reader]:
    """The cache starts with 1 MiB, which holds 1,120 entries, and may grow to 4 MiB.

    Read-ahead is disabled, because random reads of so few entries often form a sequence by chance.
    """
    if native.compiled is None:
        pytest.skip("only the compiled cache grows")
    with closing(
        Disk(tmp_path, log_bytes=8 * MIB, read_cache_bytes=MIB, read_cache_bytes_max=4 * MIB)
    ) as disk:
        reader = Reader(disk, is_compiled=True)
        reader.store(range(ENTRIES))
        reader.directory.loader.read_ahead.count = 0
        yield reader


def at_random(entries: int, count: int, seed: int = 0) -> list[int]:
    return random.Random(seed).choices(range(entries), k=count)


def in_turns(entry_ids: Sequence[int], readers: int, turn: int) -> Iterator[int]:
    """Yield the reads of several readers of the same entries, which each read `turn` of them at a time."""
    for start in range(0, len(entry_ids), turn):
        yield from [*entry_ids[start : start + turn]] * readers


def test_repeated_random_reads_converge_to_hits_in_a_cache_of_their_size(growing: Reader) -> None:
    cache = growing.directory.read_cache
    growing.count_misses(at_random(3000, 30_000), depth=16)
    assert growing.count_misses(at_random(3000, 3000, seed=1), depth=16) < 30
    assert cache.used_bytes <= cache.capacity_bytes <= 3 * MIB
    assert all(cache.get(entry_of(1, n)[:16]) in {None, entry_of(1, n)} for n in range(ENTRIES))
    cache.discard(b"", [1])
    assert not any(growing.directory.cached_entry(1, entry_id) for entry_id in range(ENTRIES))


@pytest.mark.parametrize("is_full", [False, True])
def test_repeated_reads_admit_first_fetches_only_to_unused_space(growing: Reader, is_full: bool) -> None:
    growing.count_misses([*range(3000, 4500)] * 2 if is_full else [])
    growing.count_misses([*range(0, ENTRIES, 11)] * 2)
    assert growing.count_misses([1, 1]) == 1 + is_full


def test_growth_evicts_no_entry(growing: Reader) -> None:
    cache, early = growing.directory.read_cache, range(0, ENTRIES, 11)
    growing.count_misses([*early] * 2)
    growing.count_misses([*range(1, ENTRIES, 11)] * 2)
    assert cache.used_bytes > MIB
    assert growing.count_misses(early) < 30  # a full set of the hash table loses its oldest entry


def test_a_cache_that_has_sliced_still_grows(growing: Reader) -> None:
    growing.count_misses(in_turns(range(3000, ENTRIES), 2, 100))
    growing.count_misses(at_random(3000, 30_000), depth=16)
    assert growing.count_misses(at_random(3000, 3000, seed=1), depth=16) < 30


def test_the_cache_grows_no_further_than_its_limit(growing: Reader) -> None:
    cache = growing.directory.read_cache
    growing.count_misses(at_random(5500, 40_000), depth=16)
    assert cache.used_bytes == cache.capacity_bytes == 4 * MIB
    cached = {n: entry for n in range(ENTRIES) if (entry := growing.directory.cached_entry(1, n))}
    assert len(cached) > 4000
    assert all(entry == entry_of(1, n) for n, entry in cached.items())


def test_a_stream_does_not_continue_the_growth(growing: Reader) -> None:
    cache = growing.directory.read_cache
    growing.count_misses(at_random(3000, 20_000), depth=16)
    grown_bytes = cache.capacity_bytes
    growing.directory.loader.read_ahead.count = 100
    growing.count_misses(range(3000, ENTRIES))
    assert MIB < grown_bytes <= cache.capacity_bytes <= grown_bytes + MIB // 4


@pytest.mark.parametrize(
    ("entry_ids", "depth", "ahead"),
    [
        pytest.param(range(ENTRIES), 1, 100, id="one reader with read-ahead"),
        pytest.param([*in_turns(range(ENTRIES), 2, 1500)], 1, 100, id="two readers with read-ahead"),
        pytest.param([*in_turns(range(ENTRIES), 3, 100)], 1, 0, id="three readers without it"),
        pytest.param([*in_turns(range(0, ENTRIES, 3), 2, 100)], 1, 100, id="two readers of a stripe"),
        pytest.param([*in_turns([n for n in range(ENTRIES) if n % 3], 2, 100)], 4, 100, id="a wider stripe"),
        pytest.param(
            [n for k in range(4) for n in in_turns(range(k, ENTRIES, 12), 2, 16)], 16, 0, id="a sparse stripe"
        ),
    ],
)
def test_streaming_does_not_enlarge_the_cache(
    growing: Reader, entry_ids: Sequence[int], depth: int, ahead: int
) -> None:
    growing.directory.loader.read_ahead.count = ahead
    growing.count_misses(entry_ids, depth)
    cache = growing.directory.read_cache
    assert cache.used_bytes == cache.capacity_bytes == MIB


def test_random_reads_that_seldom_repeat_do_not_enlarge_the_cache(growing: Reader) -> None:
    """The filter has forgotten most entries before their next read, so it mainly admits false positives."""
    for seed in range(8):
        growing.count_misses(random.Random(seed).sample(range(ENTRIES), ENTRIES), depth=32)
    cache = growing.directory.read_cache
    assert cache.used_bytes == cache.capacity_bytes == MIB
