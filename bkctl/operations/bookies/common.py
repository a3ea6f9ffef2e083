"""Small helpers that the bookie operations and their commands share. Importing them is cheap."""

import time
from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING

from bkctl.errors import NotFoundError
from bkctl.operations.progress import Progress, ProgressCallback, notify, warn
from bkctl.runtime.advice import Command
from bkctl.types import BookieId

if TYPE_CHECKING:
    from bkctl.metadata.store import MetadataStore

DEFAULT_GRACE_S = 30.0  # the default of upstream's openLedgerRereplicationGracePeriod

_MEASURED_MIN, _MEASURED_MAX = 8, 128


def parse_bookie_id(name: str) -> BookieId:
    """Validate a bookie id. Raises BadInputError."""
    from bkctl.formats import bookie_id

    return bookie_id.parse(name)


def parse_bookie_list(names: str | Iterable[str]) -> list[BookieId]:
    """Validate one bookie id or several, and remove duplicates. Raises BadInputError."""
    return list(dict.fromkeys(map(parse_bookie_id, [names] if isinstance(names, str) else names)))


def parse_bookie_ids(names: str | Iterable[str]) -> frozenset[BookieId]:
    """Parse bookie ids as `parse_bookie_list` does, for callers that need no order."""
    return frozenset(parse_bookie_list(names))


async def registered_bookies(store: "MetadataStore") -> set[BookieId]:
    """Return the writable and the read-only bookies."""
    return set((await store.registration.sets()).registered)


async def require_registered_bookies(store: "MetadataStore") -> set[BookieId]:
    """Return the registered bookies. Raises NotFoundError if there are none."""
    if not (found := await registered_bookies(store)):
        raise NotFoundError(f"no bookie is registered; see '{Command('bookie list')}'")
    return found


async def find_unknown_bookies(store: "MetadataStore", bookie_ids: Iterable[BookieId]) -> list[BookieId]:
    """Return those of the bookies that are not registered and have no cookie."""
    unregistered = sorted(set(bookie_ids) - await registered_bookies(store))
    cookies = await store.cookies.read_many(unregistered)
    return [bookie_id for bookie_id in unregistered if bookie_id not in cookies]


async def warn_if_unknown(
    store: "MetadataStore", name: str | None, progress: ProgressCallback | None
) -> None:
    """Warn if a list is filtered by an unknown bookie, because an empty result would suggest it is unused.

    It is no error, because scripts confirm a decommission by listing the ledgers of the removed bookie.
    """
    if name and name not in await registered_bookies(store) and name not in await store.registration.all():
        warn(
            progress,
            f"no bookie {name}: it was removed, or its id is mistyped; see '{Command('bookie list')}'",
        )


def notify_stray(progress: ProgressCallback | None, path: str) -> None:
    """Report a node among the ledgers that is not a ledger."""
    notify(progress, f"{path} is not a ledger, although it is in the ledger hierarchy; it is skipped")


def without_notices(progress: ProgressCallback | None) -> ProgressCallback | None:
    """Return a callback for a repeated check, whose notices would duplicate those of the plan."""
    if progress is None:
        return None
    return lambda event: progress(event) if isinstance(event, Progress) else None


def measured_at_once(store: "MetadataStore") -> int:
    """Return how many bookies can be timed concurrently before this process distorts their latencies.

    Its own work matters less at a distance, so each millisecond of a round trip allows a further bookie.
    """
    return min(_MEASURED_MIN + int(store.tree.pace.round_trip_s * 1000), _MEASURED_MAX)


async def measure_ms(work: Callable[[], Awaitable[object]]) -> float:
    """Run `work` and return its duration in milliseconds."""
    began_ns = time.perf_counter_ns()
    await work()
    return round((time.perf_counter_ns() - began_ns) / 1e6, 3)
