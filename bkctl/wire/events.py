"""The events that the client-side protocol classes decode from a bookie's responses."""

import enum
from typing import Any, NamedTuple

from bkctl.errors import BookKeeperError


class AddsStored(NamedTuple):
    """The bookie has stored these consecutive entries, durably unless sync was deferred."""

    ledger_id: int
    first_entry_id: int
    last_entry_id: int


class AddRunsStored(NamedTuple):
    """Several runs of stored entries, as (ledger id, first entry, last entry) in response order."""

    runs: list[tuple[int, int, int]]


class AddRejected(NamedTuple):
    """The bookie has rejected an entry."""

    ledger_id: int
    entry_id: int
    error: BookKeeperError


class Response(NamedTuple):
    """The response to a request other than an add. `value` is a BookKeeperError if the request failed."""

    request_id: int
    value: Any


class PartialResponse(NamedTuple):
    """A part of the response to a request. A final Response follows."""

    request_id: int
    value: Any


Event = AddsStored | AddRunsStored | AddRejected | Response | PartialResponse


class IdState(enum.IntEnum):
    """What a bookie has under a ledger id, in ascending order of what prevents its reuse.

    The request is a READ_LAC with the additional field `reuse`. Other bookies ignore that field, and their
    ordinary response still shows whether they store entries under the id.
    """

    UNUSED = 0
    REMOVED = 1  # an earlier ledger had the id, and nothing is left of it
    REMOVABLE = 2  # the bookie deletes the earlier ledger on request
    STORED = 3  # the bookie does not delete it on request, but lets a new writer replace its entries
    KEPT = 4  # the bookie must not delete the earlier ledger
    FENCED = 5  # the fence of the earlier ledger would stop the new writer too


class Contents(enum.IntEnum):
    """Whose entries a bookie stores under the id of a ledger that exists.

    The request is a READ_LAC with the ledger's identity. Other bookies ignore that field.
    """

    UNKNOWN = 0  # the bookie does not compare identities, or they do not decide
    OWN = 1  # it has no entries, or only those of this ledger
    MIXED = 2  # each entry may belong to this ledger or to an earlier one
    OTHER = 3  # it has another ledger, or retains entries that it must neither serve nor replace


class LongPollResponse(NamedTuple):
    """The result of a long poll. Without an entry, `entry_id` is -1, but `max_lac` may have advanced."""

    entry_id: int
    body: bytes | None
    max_lac: int | None
