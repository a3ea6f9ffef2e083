"""Commands that scan all ledgers use bounded memory, as real processes on an SQLite store."""

import asyncio

import pytest

from benchmarks.measurements.many_ledgers import write_ledgers
from benchmarks.measurements.top_scale import run_command

pytestmark = pytest.mark.long

FEW, MANY = 2_000, 20_000
GROWTH_MAX_MIB = 8.0  # a leaf of the store's tree lists 10,000 ids; rows of all ledgers would take 40


@pytest.fixture(scope="module")
def uris(tmp_path_factory: pytest.TempPathFactory) -> dict[int, str]:
    directory = tmp_path_factory.mktemp("many")
    found = {count: f"sqlite://{directory}/{count}.db" for count in (FEW, MANY)}
    for count, uri in found.items():
        asyncio.run(write_ledgers(uri, count))
    return found


@pytest.mark.parametrize("words", ["ledger list -o jsonl", "ledger list -o table", "top --once -o json"])
def test_ten_times_the_ledgers_take_no_more_memory(uris: dict[int, str], words: str) -> None:
    few_mib, many_mib = (run_command(uris[count], words)[1] for count in (FEW, MANY))
    assert many_mib - few_mib < GROWTH_MAX_MIB
