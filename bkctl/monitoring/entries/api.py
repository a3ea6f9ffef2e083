"""The interface through which `top` browses a ledger or a stream.

A position is a DLSN in both cases. A ledger has the single segment 0, and its slots are the messages or
records in an entry.
"""

import enum
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from bkctl.errors import BkctlError
from bkctl.formats.dlsn import Dlsn

START = Dlsn(0, 0, 0)
END = Dlsn(1 << 63, 0, 0)


class PasswordNeededError(BkctlError):
    """A ledger has another password than the one that was given."""


@dataclass(frozen=True, slots=True)
class Item:
    """One entry, message or record, with only the beginning of its payload.

    Attributes:
        label: the position as users write it.
        size: the payload's size in bytes, or None if there is no payload.
        note: the key of a message, the transaction id of a record, or the kind of an internal record.
        error: why it cannot be read or decoded.
    """

    position: Dlsn
    label: str
    size: int | None = None
    preview: str = ""
    note: str = ""
    error: str = ""


class Record(NamedTuple):
    """One decoded entry, message or record. `facts` has its fields other than the payload."""

    slot: int
    payload: bytes | None
    facts: Mapping[str, str]
    note: str = ""
    error: str = ""


class Page(NamedTuple):
    """Items in ascending order. `is_last` means that no more follow in the direction of the request."""

    items: list[Item]
    is_last: bool


@dataclass(slots=True)
class Search:
    """Looks for `text` in payloads and keys, and ignores the case of ASCII letters unless it has capitals.

    Attributes:
        on_progress: called after each chunk of entries, with the last position that has been searched.
        searched: the entries so far.
        unreadable: those of them that could not be read or decoded, and that may contain the text.
    """

    text: str
    on_progress: Callable[[str], None] = lambda _label: None
    searched: int = 0
    unreadable: int = 0


class ReplicaState(enum.StrEnum):
    """What a bookie of an entry's write set has returned."""

    INTACT = "intact"
    MISSING = "missing"
    CORRUPT = "corrupt"
    UNKNOWN = "unknown"


class Replica(NamedTuple):
    """One replica of an entry."""

    bookie_id: str
    state: ReplicaState


class EntryLog(Protocol):
    """An open ledger or stream. Its methods return only confirmed entries, and raise BkctlError."""

    @property
    def is_growing(self) -> bool:
        """Whether more items may be appended."""

    @property
    def extent(self) -> str:
        """A short description of its size, such as "1,200 entries"."""

    def parse_position(self, text: str) -> Dlsn:
        """Parse the label of an item. Raises BadInputError."""

    async def page(
        self,
        start: Dlsn,
        count: int,
        *,
        backwards: bool = False,
        stop: Dlsn | None = None,
        search: Search | None = None,
    ) -> Page:
        """Return up to `count` items from `start` on, or with `backwards` those that precede `start`.

        A page of large entries has fewer items, but at least one if there is any. An entry that cannot be
        read becomes an item with an error. `stop` limits the range at its other end. Ranges include their
        lower bound, and exclude their upper one.
        """

    async def refresh(self) -> None:
        """Find out how far the items reach now."""

    async def wait_for_items(self) -> None:
        """Return when new items may have been appended, and after a few seconds at the latest."""

    async def record(self, item: Item) -> Record:
        """Read the whole payload of an item."""

    async def replicas(self, item: Item) -> Sequence[Replica]:
        """Read and verify the item's entry on every bookie of its write set."""

    async def close(self) -> None: ...


class EntryLogs(Protocol):
    """Opens the ledgers and streams of a cluster. Raises PasswordNeededError or another BkctlError.

    If `password` is None, the default password is tried.
    """

    async def ledger(self, ledger_id: int, password: bytes | None) -> EntryLog: ...

    async def stream(self, name: str, password: bytes | None) -> EntryLog: ...

    async def close(self) -> None: ...
