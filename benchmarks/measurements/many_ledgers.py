"""Metadata of very many ledgers in a metadata store, written straight through its driver.

    python -m benchmarks.measurements.many_ledgers sqlite:///tmp/many.db --ledgers 100000

makes a cluster of 100 bookies that exist by name only. Ledgers go in groups of one transaction.
"""

import argparse
import asyncio
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace

from bkctl.formats import ledger_metadata
from bkctl.formats.ledger_path import ledger_path
from bkctl.metadata.api import CreateOp
from bkctl.metadata.store import MetadataStore
from bkctl.types import LedgerId, LedgerMetadata, MetadataState
from tests.unit.monitoring.fake_source import START_MS, ledger

BOOKIES = 100
OPEN_EVERY = 50

_SHAPES = 200  # different ensembles and owners
_GROUP = 1_000  # ledgers of one transaction


def shapes(bookies: int) -> list[LedgerMetadata]:
    """Return the metadata that the ledgers use in turn: E=3, Qw=3, Qa=2, an owner, every 50th open."""
    return [
        ledger(
            tuple((number + step) % bookies for step in range(3)),
            state=MetadataState.OPEN if number % OPEN_EVERY == 0 else MetadataState.CLOSED,
            last_entry_id=999,
            owner=f"public/default/persistent/topic-{number}",
            quorums=(3, 2),
            ctime_ms=START_MS,
        )
        for number in range(_SHAPES)
    ]


async def write_ledgers(uri: str, count: int, kinds: Sequence[LedgerMetadata] = ()) -> float:
    """Write ledgers 0 to `count` - 1, which are `kinds` in turn, and return the seconds that it took."""
    store = await MetadataStore.open(uri, create=True, session_timeout_ms=60_000)
    try:
        began = time.perf_counter()
        for group in _groups(store, count, kinds or shapes(BOOKIES)):
            await store.tree.multi(group)
        return time.perf_counter() - began
    finally:
        await store.close()


def _groups(store: MetadataStore, count: int, kinds: Sequence[LedgerMetadata]) -> Iterator[list[CreateOp]]:
    encoded = [ledger_metadata.encode(replace(shape, creator_token=7)) for shape in kinds]
    made = {store.root}
    group: list[CreateOp] = []
    for number in range(count):
        path = ledger_path(store.root, store.layout.manager, LedgerId(number))
        group += map(CreateOp, _parents(path, made))
        group.append(CreateOp(path, encoded[number % len(encoded)]))
        if len(group) >= _GROUP:
            yield group
            group = []
    if group:
        yield group


def _parents(path: str, made: set[str]) -> list[str]:
    """Those that are not there yet, the highest first."""
    missing: list[str] = []
    parent = path.rpartition("/")[0]
    while parent not in made:
        made.add(parent)
        missing.insert(0, parent)
        parent = parent.rpartition("/")[0]
    return missing


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("uri")
    parser.add_argument("--ledgers", type=int, default=100_000)
    arguments = parser.parse_args()
    took_s = asyncio.run(write_ledgers(arguments.uri, arguments.ledgers))
    rate = arguments.ledgers / took_s
    sys.stdout.write(f"{arguments.ledgers:,} ledgers in {took_s:.1f} s, {rate:,.0f} per second\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
