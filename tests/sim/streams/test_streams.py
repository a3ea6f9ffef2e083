"""Competing writers break no invariant of streams, and known defects are found."""

import os
from collections import Counter

import pytest

from tests.sim.streams.mutants import MUTANTS, Mutant, seeds_needed
from tests.sim.streams.simulation import run

SEEDS = int(os.environ.get("BKCTL_STREAM_SEEDS", "200"))


@pytest.mark.fault("F74")
@pytest.mark.parametrize("seeds", [range(8), pytest.param(range(8, 20), marks=pytest.mark.system)], ids=str)
def test_readers_see_one_sequence_and_nothing_acknowledged_is_missing(seeds: range) -> None:
    for seed in seeds:
        run(seed)


@pytest.mark.system
@pytest.mark.parametrize("seed", [62, 2761], ids=["a short open timeout", "a successor deletes its ledger"])
def test_a_continuing_writer_ends_only_with_a_takeover(seed: int) -> None:
    run(seed)


@pytest.mark.long
def test_the_same_with_more_seeds() -> None:
    covered: Counter[str] = Counter()
    for seed in range(8, SEEDS):
        covered += run(seed).covered
    wanted = ("opened", "killed", "session lost", "java used a number again", "reader resumed", "expired")
    wanted += ("bookies stopped", "fenced without a takeover", "writer ended: WriteError")
    assert [what for what in wanted if not covered[what]] == []


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
@pytest.mark.mutants
def test_a_known_defect_is_found(mutant: Mutant) -> None:
    assert seeds_needed(mutant) is not None, mutant.defect
