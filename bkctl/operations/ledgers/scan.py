"""Reads the metadata of all ledgers, and reports the ledgers and nodes that have to be skipped."""

from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, NamedTuple

from bkctl.errors import BadInputError, MetadataSerializationError, PartialResultError
from bkctl.formats.bookie_id import parse as parse_bookie_id
from bkctl.operations.progress import ProgressCallback, notify, report_step
from bkctl.runtime.advice import Command
from bkctl.runtime.text import count_of
from bkctl.runtime.timestamps import is_older, now_ms
from bkctl.types import STATE_NAMES, BookieId, LedgerId, LedgerMetadata, MetadataState, state_name

if TYPE_CHECKING:
    from bkctl.metadata.ledgers import LedgerManager
    from bkctl.metadata.store import MetadataStore

_REPORTED_MAX = 20  # further skipped ledgers are only counted


class SkipReport:
    """Counts the corrupt ledgers and stray nodes that a scan skips, and reports the first of them."""

    def __init__(self, progress: ProgressCallback | None = None) -> None:
        self._progress = progress
        self._first = ""
        self.count = 0
        self.corrupt: list[LedgerId] = []

    def stray(self, path: str) -> None:
        """Count a node in the ledger hierarchy that is not a ledger."""
        self.note(
            f"{path} is in the ledger hierarchy but is not a ledger; {Command('ledger delete', path)} "
            "removes it"
        )

    def note(self, what: str) -> None:
        """Count one skipped item with its description."""
        self._first = self._first or what
        self.count += 1
        if self.count <= _REPORTED_MAX:
            notify(self._progress, f"skipped: {what}")

    def finish(self) -> None:
        """Report the number of items that were only counted."""
        if self.count > _REPORTED_MAX:
            notify(self._progress, f"skipped: {self.count - _REPORTED_MAX:,} more")

    def require_complete[T](self, result: T) -> T:
        """Call `finish`, and return the scan's result. Raises PartialResultError if anything was skipped."""
        self.finish()
        if self.count:
            skipped = count_of(self.count, "corrupt ledger or stray node", "corrupt ledgers or stray nodes")
            raise PartialResultError(f"the result leaves out {skipped}; first: {self._first}", result)
        return result


async def all_metadata(
    ledgers: "LedgerManager", skipped: SkipReport
) -> AsyncGenerator[list[tuple[LedgerId, LedgerMetadata]]]:
    """Yield the metadata of every readable ledger in groups, in ascending order of their ids."""
    async with aclosing(ledgers.scan(skipped.stray)) as groups:
        async for group in groups:
            for ledger_id, found in group:
                if isinstance(found, MetadataSerializationError):
                    skipped.corrupt.append(ledger_id)
                    skipped.note(f"ledger {ledger_id}: {found}")
            yield [(ledger_id, found) for ledger_id, found in group if isinstance(found, LedgerMetadata)]


class AgeLimit(NamedTuple):
    """An age, and the current time on the clocks of this machine and of the metadata store."""

    age_ms: float
    local_ms: int
    store_ms: int

    def is_exceeded_by(self, metadata: LedgerMetadata) -> bool:
        """Return whether the ledger is older on both clocks, so that one wrong clock selects no young one."""
        if metadata.created_ms is None:
            return False
        written_ms = metadata.created_ms if metadata.ctime_ms is None else metadata.ctime_ms
        return is_older(self.age_ms, self.local_ms - written_ms, self.store_ms - metadata.created_ms)


@dataclass(frozen=True, slots=True)
class LedgerFilter:
    """Selects the ledgers that satisfy all of the given criteria.

    Attributes:
        state: One of `STATE_NAMES`.
        bookie_id: A bookie that stores entries of the ledger.
        custom_metadata: Keys that the ledger must have, with exactly these values.
        age: The minimum age; see `older_than`.
    """

    state: str | None = None
    bookie_id: BookieId | None = None
    custom_metadata: tuple[tuple[str, bytes], ...] = ()
    age: AgeLimit | None = None

    @classmethod
    def of(
        cls,
        state: MetadataState | str | None,
        bookie: str | None,
        custom_metadata: Mapping[str, bytes] | None = None,
    ) -> "LedgerFilter":
        """Parse the name of a state and the id of a bookie. Raises BadInputError."""
        name = state.name if isinstance(state, MetadataState) else state and state.upper().replace("-", "_")
        if name not in (None, *STATE_NAMES):
            raise BadInputError(f"unknown state '{state}'; use open, in_recovery, importing or closed")
        pairs = tuple((custom_metadata or {}).items())
        return cls(name, None if bookie is None else parse_bookie_id(bookie), pairs)

    async def older_than(self, age_ms: float | None, store: "MetadataStore") -> "LedgerFilter":
        """Return a filter that also requires this age, if it is given."""
        if age_ms is None:
            return self
        return replace(self, age=AgeLimit(age_ms, now_ms(), await store.maintenance.now_ms()))

    @property
    def selects_all(self) -> bool:
        return self == LedgerFilter()

    def matches(self, metadata: LedgerMetadata) -> bool:
        if self.state not in (None, state_name(metadata)):
            return False
        if any(metadata.custom_metadata.get(key) != value for key, value in self.custom_metadata):
            return False
        if self.age is not None and not self.age.is_exceeded_by(metadata):
            return False
        if self.bookie_id is None:
            return True
        from bkctl.quorum.fragments import belongs_on

        return belongs_on(metadata, self.bookie_id)


@dataclass(frozen=True, slots=True)
class LedgerListing:
    """Lists ledgers.

    Attributes:
        ledgers: The metadata of each selected ledger, in ascending order of the ids.
        skipped: The number of corrupt ledgers and stray nodes that were left out.
    """

    ledgers: Mapping[LedgerId, LedgerMetadata]
    skipped: int


@dataclass(frozen=True, slots=True)
class LedgerCount:
    """Counts ledgers.

    Attributes:
        count: The number of selected ledgers.
        skipped: The number of stray nodes, and with a filter also of corrupt ledgers, that were not counted.
    """

    count: int
    skipped: int


async def select_ledgers(
    ledgers: "LedgerManager",
    wanted: LedgerFilter,
    skipped: SkipReport,
    progress: ProgressCallback | None = None,
) -> AsyncGenerator[list[tuple[LedgerId, LedgerMetadata]]]:
    """Yield the ledgers that match the filter, in groups."""
    checked = 0
    with report_step(progress, "ledgers", None) as update:
        async with aclosing(all_metadata(ledgers, skipped)) as groups:
            async for group in groups:
                yield [each for each in group if wanted.matches(each[1])]
                checked += len(group)
                update(checked, f"{checked:,} checked")


async def count_ledgers(
    ledgers: "LedgerManager", wanted: LedgerFilter, progress: ProgressCallback | None
) -> LedgerCount:
    """Count the ledgers that match the filter. Without a filter, no metadata is read."""
    count, skipped = 0, SkipReport(progress)
    if wanted.selects_all:
        with report_step(progress, "ledgers", None) as update:
            async for ledger_ids in ledgers.ranges(skipped.stray):
                count += len(ledger_ids)
                update(count, f"{count:,}")
    else:
        async for group in select_ledgers(ledgers, wanted, skipped, progress):
            count += len(group)
    return skipped.require_complete(LedgerCount(count, skipped.count))
