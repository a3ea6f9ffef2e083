"""Only sequences are read ahead, and only repeated random reads enlarge the read cache."""

import random
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from itertools import chain
from pathlib import Path

import pytest

from bkctl import native
from bkctl.formats import request_v2 as v2
from tests.support.ledger_directory import Disk

MIB = 1 << 20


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
