"""The facts about one ledger: its metadata, its bookies' responses, and their replicas."""

import enum
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from bkctl.errors import MetadataSerializationError
from bkctl.formats.entry_set import EntrySet
from bkctl.formats.recovery_adds import RecoveryAdds
from bkctl.quorum.gaps import Gap, GapFinder, Stripe
from bkctl.quorum.reachability import Unreachable
from bkctl.runtime.text import strip_bookie_prefix
from bkctl.types import BookieId, LedgerId, LedgerMetadata

if TYPE_CHECKING:
    from bkctl.streams.owners import StreamOwner


class LacResponse(enum.StrEnum):
    """A bookie's response to a request for the LAC. The values appear in JSON and must not change."""

    ENTRIES = "entries"  # it has entries, or an explicit LAC
    NOTHING = "nothing"  # it has no entry, or does not know the ledger
    LIMBO = "limbo"  # it lost data and does not know which
    ERROR = "error"  # it responds with another error
    SILENT = "silent"  # no connection, or no response in time


@dataclass(frozen=True, slots=True)
class BookieStatus:
    """What one bookie reports about a ledger.

    `registered` is rw, ro or lost. `lac` and `last_entry_id` are the bookie's own values: -1 for none, and
    None if unknown. `fenced`, `recovery_adds` and the ledger's `directory` are None if unknown, because only
    bkctl's admin service reports them.
    """

    bookie_id: BookieId
    registered: str
    response: LacResponse
    lac: int | None = None
    last_entry_id: int | None = None
    fenced: bool | None = None
    error: str | None = None
    recovery_adds: RecoveryAdds | None = None
    directory: str | None = None
    explicit_lac: int | None = None

    @property
    def reason(self) -> str:
        """The error, without the bookie's name."""
        return strip_bookie_prefix(self.error, self.bookie_id)

    @property
    def decides(self) -> bool:
        """Whether a recovery can use this response, which it cannot with "data unknown"."""
        return self.response in (LacResponse.ENTRIES, LacResponse.NOTHING)


BookieStatuses = Mapping[BookieId, BookieStatus]


@dataclass(frozen=True, slots=True)
class Replica:
    """One segment on one bookie. `found` is None if the bookie did not report; `error` says why.

    `segment`: its number, from 0. `unknown`: entries that were read one by one, and got neither yes nor no.
    `beyond`: entries after the known end of the ledger; only in the last segment. `given_up`: entries that
    the bookie lacks because an operator has accepted their loss; `found` does not count them.
    `is_displaced`: whether the bookie stores another ledger with this id instead.
    """

    segment: int
    bookie_id: BookieId
    stripe: Stripe
    found: GapFinder | None = None
    unknown: int = 0
    beyond: int = 0
    error: str | None = None
    given_up: int = 0
    is_displaced: bool = False

    @property
    def expected(self) -> int:
        return self.stripe.entry_count

    @property
    def missing(self) -> int | None:
        return None if self.found is None else self.found.entries

    @property
    def gaps(self) -> list[Gap]:
        return [] if self.found is None else self.found.gaps


@dataclass(frozen=True, slots=True)
class ReplicaSurvey:
    """The replicas of a ledger, ordered by segment and then by ensemble position.

    `last_entry_id` is the known end of the ledger, or -1 if no entry is known to be confirmed.
    """

    ledger_id: LedgerId
    metadata: LedgerMetadata
    last_entry_id: int
    statuses: BookieStatuses
    replicas: Sequence[Replica] = ()

    @property
    def missing(self) -> int:
        """The number of entry replicas that bookies report as missing."""
        return sum(replica.missing or 0 for replica in self.replicas)

    @property
    def unreported(self) -> list[Replica]:
        """Replicas of which some or all entries are unknown."""
        return [r for r in self.replicas if r.expected and (r.found is None or r.unknown)]


@dataclass(frozen=True, slots=True)
class UnderreplicationMarker:
    """The marker of a ledger: the `missing` bookies, and the `worker` that holds the lock."""

    missing: tuple[str, ...] = ()
    worker: str | None = None


@dataclass(frozen=True, slots=True)
class LedgerFacts:
    """Everything that a diagnosis uses.

    `survey` is None if the metadata cannot be used, and `damage` then says why. `moved` says whether entries
    were confirmed or stored between two checks of an unclosed ledger, and is None after a single check.
    `corrupt` has the entries with only corrupt replicas on the responding bookies, as far as they were read.
    `unreachable` is set if no bookie of the whole cluster responds.
    """

    ledger_id: LedgerId
    survey: ReplicaSurvey | None
    damage: str | None = None
    moved: bool | None = None
    writable: frozenset[BookieId] = frozenset()
    mark: UnderreplicationMarker | None = None
    repairs_enabled: bool = True
    corrupt: EntrySet | None = None
    stream: "StreamOwner | None" = None
    unreachable: Unreachable | None = None


def are_all_silent(statuses: BookieStatuses) -> bool:
    """Return whether none of the queried bookies has responded."""
    return all(status.response is LacResponse.SILENT for status in statuses.values())


def known_end(metadata: LedgerMetadata, statuses: BookieStatuses) -> int:
    """Return the last entry that is known to be confirmed, or -1."""
    if metadata.closed:
        return metadata.last_entry_id
    lacs = [a.lac for b in metadata.last_segment.ensemble if (a := statuses[b]).lac is not None]
    return max(metadata.last_segment.first_entry_id - 1, *lacs, -1)


def validate_metadata(ledger_id: LedgerId, metadata: LedgerMetadata) -> None:
    """Raise MetadataSerializationError if decoded metadata is inconsistent."""
    if metadata.segments[0].first_entry_id != 0:
        raise MetadataSerializationError(
            f"ledger {ledger_id}: its first segment begins at entry {metadata.segments[0].first_entry_id}"
        )
    for segment in metadata.segments:
        if len(set(segment.ensemble)) != len(segment.ensemble):
            raise MetadataSerializationError(
                f"ledger {ledger_id}: a bookie is twice in the ensemble of segment {segment.first_entry_id}"
            )
