"""Types shared by all layers: ids, digest types, ledger metadata, versions and addresses."""

import enum
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from itertools import pairwise
from typing import NewType

LedgerId = NewType("LedgerId", int)  # non-negative, 64 bits
EntryId = NewType("EntryId", int)  # non-negative, 64 bits
BookieId = NewType("BookieId", str)  # a bookie's identity, never a resolved address
BookieIndex = NewType("BookieIndex", int)  # zero-based position in an ensemble

INVALID_ENTRY_ID = EntryId(-1)  # no entry; in a read request, the last entry on the bookie


class DigestType(enum.IntEnum):
    """The checksum or message authentication code that protects each entry of a ledger.

    The values are stored in ledger metadata and must not change.

    Attributes:
        CRC32: A CRC-32 checksum.
        MAC: An HMAC-SHA1 whose key is derived from the ledger's password.
        CRC32C: A CRC-32C checksum. This is the default for new ledgers.
        DUMMY: No digest, so corrupt entries are not detected.
    """

    CRC32 = 1
    MAC = 2  # named HMAC in stored metadata
    CRC32C = 3
    DUMMY = 4


class MetadataState(enum.IntEnum):
    """The lifecycle state of a ledger.

    The values are stored in ledger metadata and must not change.

    Attributes:
        OPEN: The writer may still add entries.
        IN_RECOVERY: A client has started to fence and recover the ledger.
        CLOSED: The last entry and the length are final.
    """

    OPEN = 1
    IN_RECOVERY = 2
    CLOSED = 3


@dataclass(frozen=True, slots=True)
class Segment:
    """A range of consecutive entries that share one ensemble.

    Apache BookKeeper's protocol documentation calls this a fragment.

    Attributes:
        first_entry_id: The first entry of the segment. The segment extends to the start of the next one, or
            to the end of the ledger.
        ensemble: The bookies that store the entries, ordered by ensemble position.
    """

    first_entry_id: EntryId
    ensemble: tuple[BookieId, ...]


@dataclass(frozen=True, slots=True)
class LedgerMetadata:
    """An immutable snapshot of a ledger's metadata.

    Attributes:
        ensemble_size: The number of bookies over which entries are striped (E).
        write_quorum_size: The number of bookies to which each entry is written (Qw).
        ack_quorum_size: The number of bookies that must store an entry before it is acknowledged (Qa).
        segments: The segments, ordered by their first entry.
        state: The lifecycle state.
        length: The total payload size in bytes. Only meaningful if the ledger is closed.
        last_entry_id: The last entry, or -1 for an empty ledger. Only meaningful if the ledger is closed.
        digest_type: The digest of the entries, or None if the metadata stores none (format version 1).
        password: The ledger's password, or None if the metadata stores none (format version 1).
        ctime_ms: The creation time that the writer stored, in milliseconds since the epoch, or None.
        created_ms: When the metadata store created the ledger's node. It is set on metadata that was read
            from the store, is never written, and is ignored in comparisons.
        custom_metadata: Application-defined key-value pairs.
        creator_token: A random number by which the creating client recognizes its own ledger after a retry,
            or 0.
        format_version: The serialization format (1, 2 or 3).
    """

    ensemble_size: int
    write_quorum_size: int
    ack_quorum_size: int
    segments: tuple[Segment, ...]
    state: MetadataState = MetadataState.OPEN
    length: int = 0
    last_entry_id: EntryId = INVALID_ENTRY_ID
    digest_type: DigestType | None = DigestType.CRC32C
    password: bytes | None = field(default=b"", repr=False)
    ctime_ms: int | None = None
    created_ms: int | None = field(default=None, compare=False)
    custom_metadata: Mapping[str, bytes] = field(default_factory=dict)
    creator_token: int = 0
    format_version: int = 3

    @property
    def closed(self) -> bool:
        """Whether the ledger is closed, so that its last entry and length are final."""
        return self.state is MetadataState.CLOSED

    @property
    def last_segment(self) -> Segment:
        """The most recent segment, whose ensemble receives new entries."""
        return self.segments[-1]

    def segment_at(self, entry_id: int) -> Segment:
        """Return the segment that contains an entry.

        Args:
            entry_id: A non-negative entry id. Ids beyond the end of the ledger map to the last segment.
        """
        assert entry_id >= 0, entry_id
        for segment in reversed(self.segments):
            if segment.first_entry_id <= entry_id:
                return segment
        raise AssertionError(f"no segment holds entry {entry_id}: {self.segments}")

    def finished_segments(self) -> Iterator[tuple[Segment, int]]:
        """Iterate over the closed segments, which receive no more entries.

        A new segment starts after the last confirmed entry, so every segment but the last is final even while
        the ledger is open or in recovery. The last segment is included if the ledger is closed.

        Yields:
            Each segment together with its exclusive end, which is its last entry id plus one.
        """
        end = self.last_entry_id + 1 if self.closed else None
        for segment, following in pairwise(self.segments):
            yield segment, following.first_entry_id if end is None else min(following.first_entry_id, end)
        if end is not None:
            yield self.segments[-1], end

    def with_state(self, state: MetadataState) -> "LedgerMetadata":
        """Return a copy with the given state."""
        return replace(self, state=state)

    def with_closed(self, last_entry_id: EntryId, length: int) -> "LedgerMetadata":
        """Return a copy that is closed at `last_entry_id` and has `length` payload bytes."""
        return replace(self, state=MetadataState.CLOSED, last_entry_id=last_entry_id, length=length)

    def with_segments(self, segments: tuple[Segment, ...]) -> "LedgerMetadata":
        """Return a copy with the given segments."""
        return replace(self, segments=segments)


@dataclass(frozen=True, slots=True)
class Versioned[T]:
    """A value from the metadata store together with its version.

    Attributes:
        value: The stored value.
        version: The version at which it was read or written, for use in a compare-and-set.
    """

    value: T
    version: int


@dataclass(frozen=True, slots=True)
class Address:
    """The network address of a bookie.

    Attributes:
        host: A host name or IP address.
        port: The TCP port.
    """

    host: str
    port: int

    @property
    def is_loopback(self) -> bool:
        """Whether the address is reachable only from the same machine."""
        return self.host in ("localhost", "::1") or self.host.startswith("127.")

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"


IMPORTING_KEY = "bkctl.importing"
"""The custom metadata of an unfinished import, whose last step replaces the writer's ctime."""

IMPORTING = "IMPORTING"
STATE_NAMES = ("OPEN", "IN_RECOVERY", IMPORTING, "CLOSED")
"""The results of `state_name`."""

_STORED_NAMES = {state: state.name for state in MetadataState}  # faster than the enum's property


def is_unfinished_import(metadata: LedgerMetadata) -> bool:
    """Return whether the ledger is being imported, so that its bookies need not have its entries yet."""
    return IMPORTING_KEY in metadata.custom_metadata


def state_name(metadata: LedgerMetadata) -> str:
    """Return the state that listings show. An unfinished import is stored as closed, but may lack entries."""
    return IMPORTING if IMPORTING_KEY in metadata.custom_metadata else _STORED_NAMES[metadata.state]
