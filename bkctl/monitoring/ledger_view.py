"""Builds the detailed view of one ledger from its metadata and from the responses of its bookies."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from bkctl.formats.availability import Availability
from bkctl.monitoring.ledger_scan import ledger_row
from bkctl.monitoring.replica_map import (
    bucket_entries,
    expected_counts,
    merge_buckets,
    segment_views,
    stored_counts,
)
from bkctl.monitoring.snapshot import LedgerView, Reading, ReplicaView
from bkctl.types import BookieId, LedgerId, LedgerMetadata, Versioned

BOOKIES_MAX = 64  # bookies to query; those of the newest ensembles come first
SEGMENTS_MAX = 1_000
_CUSTOM_BYTES_MAX = 200


@dataclass(frozen=True, slots=True)
class EntryListing:
    """The number of entries that one bookie stores in each bucket of a ledger.

    `last_entry_id` is the last entry that was known when the bookie was queried. It determines the bucket
    size. The bookie stores `later_count` entries after it, and its last entry is `last_stored_id`.
    """

    last_entry_id: int
    counts: tuple[int, ...]
    later_count: int = 0
    last_stored_id: int = -1

    @classmethod
    def of(cls, availability: Availability, last_entry_id: int) -> "EntryListing":
        counts, groups = stored_counts(availability, last_entry_id), availability.groups
        last_stored_id = groups[-1].last + groups[-1].size - 1 if groups else -1
        return cls(last_entry_id, counts, availability.entry_count - sum(counts), last_stored_id)


def bookies_of(metadata: LedgerMetadata) -> list[BookieId]:
    """Return up to `BOOKIES_MAX` bookies of a ledger, starting with those of the last ensemble."""
    found: dict[BookieId, None] = {}
    for segment in reversed(metadata.segments):
        found |= dict.fromkeys(segment.ensemble)
        if len(found) >= BOOKIES_MAX:
            break
    return list(found)[:BOOKIES_MAX]


def last_known_entry(metadata: LedgerMetadata, lacs: Iterable[int | None]) -> int:
    """Return the last entry of a closed ledger, or the highest known LAC of an open one; -1 if it has none.

    `lacs` are the values that the bookies reported. The start of the last segment also counts, because the
    bookies of a new ensemble do not know which entries were confirmed before they joined.
    """
    if metadata.closed:
        return metadata.last_entry_id
    return max([metadata.last_segment.first_entry_id - 1, *(lac for lac in lacs if lac is not None)])


def ledger_view(
    ledger_id: LedgerId,
    stored: Versioned[LedgerMetadata],
    lacs: Mapping[BookieId, Reading[int]],
    listings: Mapping[BookieId, Reading[EntryListing]],
    stream: str = "",
) -> LedgerView:
    """Build the view. `lacs` and `listings` are the bookies' responses; for `stream`, see `ledger_row`."""
    metadata = stored.value
    last_entry_id = last_known_entry(metadata, (reading.value for reading in lacs.values()))
    segments = segment_views(metadata)
    # An older listing cannot tell which entries are beyond the LAC now. A replaced bookie's entries are void.
    tails = {
        bookie_id: reading.value
        for bookie_id, reading in listings.items()
        if not metadata.closed
        and bookie_id in metadata.last_segment.ensemble
        and reading.value is not None
        and reading.value.last_entry_id == last_entry_id
    }
    replicas = []
    for bookie_id in bookies_of(metadata):
        expected = expected_counts(segments, bookie_id, metadata.write_quorum_size, last_entry_id)
        listed: Reading[EntryListing] = listings.get(bookie_id, Reading())
        present = None if listed.value is None else _present(listed.value, expected, last_entry_id)
        replicas.append(
            ReplicaView(
                bookie_id,
                lacs.get(bookie_id, Reading()),
                expected,
                Reading(present, listed.read_ms, listed.error, listed.failing_since_ms, listed.fault),
                tails[bookie_id].later_count if bookie_id in tails else 0,
            )
        )
    row = ledger_row(ledger_id, metadata, stream)
    return LedgerView(
        row=row if metadata.closed else replace(row, lac=last_entry_id),
        digest_type=None if metadata.digest_type is None else metadata.digest_type.name,
        format_version=metadata.format_version,
        custom_metadata={
            key[:_CUSTOM_BYTES_MAX]: value[:_CUSTOM_BYTES_MAX].decode("utf-8", "backslashreplace")
            for key, value in list(metadata.custom_metadata.items())[:50]
        },
        segments=segments[-SEGMENTS_MAX:],
        replicas=tuple(replicas),
        last_entry_id=last_entry_id,
        bucket_entries=bucket_entries(last_entry_id),
        metadata_version=stored.version,
        beyond_lac=max([0, *(tail.last_stored_id - last_entry_id for tail in tails.values())]),
    )


def _present(listed: EntryListing, expected: tuple[int, ...], last_entry_id: int) -> tuple[int, ...]:
    """Return the stored entries in each bucket that was complete when the bookie was queried.

    Later buckets are omitted, so that newer entries do not appear to be missing.
    """
    then, now = bucket_entries(listed.last_entry_id), bucket_entries(last_entry_id)
    counts = merge_buckets(listed.counts, then, now) if then < now else listed.counts
    if listed.last_entry_id < last_entry_id:
        counts = counts[: (listed.last_entry_id + 1) // now]
    return tuple(map(min, counts, expected, strict=False))
