"""The memory budget, for generated settings and limits."""

import random
import re
from dataclasses import replace
from pathlib import Path

import pytest

from bkctl.config.bookie import MIB, BookieSettings, load_bookie_settings
from bkctl.config.fields import nominal
from bkctl.config.memory_budget import plan_memory, total_among
from bkctl.runtime.memory_limit import MemoryLimit
from bkctl.server.storage_settings import storage_settings

# The budget's attribute, and the unit of the key.
SIZES = {
    "dbStorage_writeCacheMaxSizeMb": ("write_cache_bytes", MIB),
    "dbStorage_readAheadCacheMaxSizeMb": ("read_cache_bytes", MIB),
    "bkctl.queuedAddBytesMax": ("queued_add_bytes", 1),
    "bkctl.heldBytesMax": ("connections_bytes", 1),
    "bkctl.memoryBytesMax": ("total_bytes", 1),
}


@pytest.mark.slow
def test_every_budget_keeps_the_set_sizes_and_fits_or_says_why_not() -> None:
    outcomes = set()
    for seed in range(300):
        draw = random.Random(seed)
        fixed = {key: draw.choice([64, 256, 3000]) * MIB for key in SIZES if draw.random() < 0.2}
        keys = {key: str(size // SIZES[key][1]) for key, size in fixed.items()}
        keys["ledgerDirectories"] = ",".join(f"/{n}" for n in range(draw.choice([1, 1, 3, 12])))
        keys["nettyMaxFrameSizeBytes"] = str(draw.choice([1024, 5 * MIB, 5 * MIB + 10240, 16 * MIB]))
        keys["autoRecoveryDaemonEnabled"] = draw.choice(["true", "false"])
        settings = load_bookie_settings(None, keys)
        limit = MemoryLimit(int(2 ** draw.uniform(26, 38)), draw.random() < 0.5)
        budget = plan_memory(settings, limit)
        outcomes.add((budget.fits, limit.is_shared))

        assert {key: getattr(budget, SIZES[key][0]) for key in fixed} == fixed, seed
        assert len(budget.parts) == 10 + settings.autorecovery, seed
        assert budget.connections_bytes >= 4 * settings.frame_bytes_max, seed
        assert set(budget.fixed_keys) <= keys.keys(), seed
        used_bytes = sum(budget.parts.values())
        if budget.fits:
            assert used_bytes <= budget.total_bytes <= limit.size_bytes, seed
        elif budget.total_bytes > limit.size_bytes:
            assert "lower bkctl.memoryBytesMax" in budget.describe_excess()[1], seed
        else:
            assert used_bytes + MIB > budget.total_bytes, seed
            assert all(key in budget.describe_excess()[1] for key in budget.fixed_keys), seed
        if not settings.memory_bytes_max:
            assert budget.fits == (limit.size_bytes >= budget.minimum_bytes), seed
            assert not limit.is_shared or used_bytes <= budget.minimum_bytes + limit.size_bytes // 4, seed
            count = draw.randint(2, 30)
            each_bytes = total_among(count, settings, limit) or budget.total_bytes
            assert count * each_bytes <= limit.size_bytes or each_bytes <= budget.minimum_bytes, seed

        least = plan_memory(replace(settings, memory_bytes_max=0), MemoryLimit(budget.minimum_bytes))
        assert sum(least.parts.values()) <= budget.minimum_bytes, seed
        larger = plan_memory(settings, limit._replace(size_bytes=int(limit.size_bytes * draw.uniform(1, 2))))
        assert all(larger.parts[name] >= size for name, size in budget.parts.items()), seed
    assert len(outcomes) == 4


def test_the_defaults_fit_a_small_container_and_use_a_large_one() -> None:
    settings = BookieSettings()
    small, large = (plan_memory(settings, MemoryLimit(mib * MIB)) for mib in (256, 2048))
    assert small.fits
    assert small.write_cache_bytes >= nominal(settings.write_cache_mib) * MIB
    assert large.write_cache_bytes >= 512 * MIB
    assert large.read_cache_bytes > nominal(settings.read_cache_mib) * MIB
    assert large.connections_bytes == nominal(settings.held_bytes_max)
    alone = plan_memory(replace(settings, autorecovery=False), large.limit)
    assert alone.queued_add_bytes == nominal(settings.queued_add_bytes_max)


@pytest.mark.parametrize(
    ("size", "limit_mib", "normal_mib", "grown_mib"),
    [("auto", 256, 7, 7), ("auto", 65_536, 64, 512), ("64", 65_536, 64, 64), ("1000", 65_536, 1000, 1000)],
)
def test_only_an_automatic_read_cache_may_grow(
    size: str, limit_mib: int, normal_mib: int, grown_mib: int
) -> None:
    keys = {"dbStorage_readAheadCacheMaxSizeMb": size, "bkctl.journalPieceBytesMin": "0"}
    settings = load_bookie_settings(None, keys)
    storage = storage_settings(settings, plan_memory(settings, MemoryLimit(limit_mib * MIB)))
    assert (storage.read_cache_bytes, storage.read_cache_bytes_max) == (normal_mib * MIB, grown_mib * MIB)


def test_the_manual_shows_the_calculated_sizes() -> None:
    page = (Path(__file__).parents[3] / "docs/reference/limits.md").read_text()
    budgets = [plan_memory(BookieSettings(), MemoryLimit(mib * MIB)) for mib in (256, 512, 2048)]
    for name in budgets[0].parts:
        sizes = " | ".join(str(budget.parts[name] // MIB) for budget in budgets)
        assert re.search(rf"(?m)^\| {name.capitalize()} \|.* {re.escape(sizes)} ", page), (name, sizes)
    assert f"The minimum is {budgets[0].minimum_bytes // MIB} MiB" in page
