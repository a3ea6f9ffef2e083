"""Runs Java bookies for a test module, with a separate cluster for each ledger storage."""

import contextlib
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bkctl.client.bookkeeper import BookKeeper
from bkctl.types import BookieId
from tests.interop.apache import DB_STORAGE, SORTED_STORAGE, Apache, JavaBookie, running
from tests.interop.payload import payload

STORAGES = {"db": DB_STORAGE, "sorted": SORTED_STORAGE}


@dataclass(frozen=True, slots=True)
class JavaCluster:
    """A cluster of Java bookies. `storage` is a key of STORAGES."""

    uri: str
    storage: str
    bookies: tuple[JavaBookie, ...]

    def bookie(self, name: str) -> JavaBookie:
        return next(bookie for bookie in self.bookies if bookie.name == name)

    @property
    def bookie_ids(self) -> tuple[BookieId, ...]:
        return tuple(BookieId(bookie.name) for bookie in self.bookies)

    @contextlib.asynccontextmanager
    async def client(self, **settings: Any) -> AsyncIterator[BookKeeper]:
        """Yield a bkctl client of this cluster. `settings` are fields of ClientSettings."""
        settings.setdefault("explicit_lac_interval_ms", 0)  # a test decides when its entries are confirmed
        async with await BookKeeper.connect(self.uri, **settings) as client:
            yield client


@contextlib.contextmanager
def java_bookies(
    apache: Apache,
    uri: str,
    home: Path,
    storage: str,
    count: int = 3,
) -> Iterator[JavaCluster]:
    """Run the bookies b1, b2, ... of the cluster at `uri`, with their directories below `home`."""
    bookies = tuple(
        JavaBookie(apache, uri, home / f"b{n}", f"b{n}", storage=STORAGES[storage])
        for n in range(1, count + 1)
    )
    with running(bookies):
        yield JavaCluster(uri, storage, bookies)


def payloads(first: int, last: int, size: int) -> list[bytes]:
    """Return the payloads of entries `first` to `last`, with `size` bytes each."""
    return [payload(entry_id, size) for entry_id in range(first, last + 1)]
