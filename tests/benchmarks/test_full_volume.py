"""Tests how the benchmark of a full volume separates the writes that reclaim space from those of the adds."""

import pytest

from benchmarks.peers.full_volume import written_per_freed


@pytest.mark.parametrize("copies", [0, 0.5])
def test_neither_the_adds_nor_a_write_cache_count_as_the_price_of_freed_space(copies):
    def written(added):
        return (
            added + added // 20 * 20 + copies * max(0, added - 900)
        )  # the journal, the flushes and the copies

    samples = [(added, written(added)) for added in range(2500)]
    assert written_per_freed(samples, 850, 1000) == pytest.approx(copies, abs=0.01)
    assert written_per_freed(samples[:1000], 850, 1000) is None
