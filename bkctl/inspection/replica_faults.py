"""Compares the replicas of entries, which must be present, intact and equal. It performs no I/O.

Replicas of one entry may differ in the LAC of their header, and therefore in their digest. They never differ
in ids, length or payload.
"""

import enum
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from bkctl.errors import BkctlError, BookKeeperError, DigestMatchError
from bkctl.formats.entry import Digester
from bkctl.formats.entry_batch import merge_replicas, raw
from bkctl.formats.loss_record import LossRecord
from bkctl.quorum.lac import NEGATIVE
from bkctl.quorum.reads import verified_entry
from bkctl.types import BookieId, DigestType, EntryId, LedgerId

EntryRequests = Mapping[BookieId, Sequence[int]]  # entry ids, ascending
EntryResponses = Mapping[BookieId, Sequence[bytes | BookKeeperError]]


class ReplicaFault(enum.StrEnum):
    """What is wrong with a replica. The values appear in JSON and must not change."""

    MISSING = "missing"  # the bookie says that it does not have it
    DIGEST = "digest"  # corrupt: its digest or its ids are wrong
    DIFFERS = "differs"  # intact, but different from other replicas
    UNREACHABLE = "unreachable"  # no response, or an inconclusive one
    GIVEN_UP = "given_up"  # no replica is intact, and an operator has accepted that


class BadReplica(NamedTuple):
    """The fault of one entry on one bookie."""

    entry_id: int
    bookie_id: BookieId
    fault: ReplicaFault
    error: str | None = None


Content = tuple[int, bytes]  # cumulative length, payload


def find_bad_replicas(
    ledger_id: int, requests: EntryRequests, responses: EntryResponses, digester: Digester
) -> list[BadReplica]:
    """Return the bad replicas, ordered by entry and then as in `requests`."""
    if _are_identical_and_intact(ledger_id, requests, responses, digester):
        return []
    by_entry: dict[int, list[tuple[BookieId, Content | BkctlError]]] = {}
    for bookie_id, ids in requests.items():
        for entry_id, content in zip(
            ids, _contents(ledger_id, ids, responses[bookie_id], digester), strict=True
        ):
            by_entry.setdefault(entry_id, []).append((bookie_id, content))
    return [bad for entry_id in sorted(by_entry) for bad in _compare_replicas(entry_id, by_entry[entry_id])]


def apply_loss_record(bad: list[BadReplica], requests: EntryRequests, record: LossRecord) -> list[BadReplica]:
    """Reclassify the bad replicas of entries that were given up, unless an intact one has turned up."""
    if not bad or not record.decisions:
        return bad
    intact = Counter(entry_id for ids in requests.values() for entry_id in ids)
    intact.subtract(copy.entry_id for copy in bad)
    given_up = record.entries
    texts = {copy.entry_id: record.explain(copy.entry_id) for copy in bad if copy.entry_id in given_up}
    return [
        copy._replace(fault=ReplicaFault.GIVEN_UP, error=texts[copy.entry_id])
        if copy.entry_id in texts and not intact[copy.entry_id]
        else copy
        for copy in bad
    ]


def _are_identical_and_intact(
    ledger_id: int, requests: EntryRequests, responses: EntryResponses, digester: Digester
) -> bool:
    """Decide the common case, in which all replicas have the same bytes, with one digest for each entry."""
    replicas = [(ids, responses[bookie_id]) for bookie_id, ids in requests.items()]
    if replicas and replicas.count(replicas[0]) == len(replicas):  # a single stripe needs no merge
        return not digester.verify_batch(ledger_id, *replicas[0]).invalid
    merged = merge_replicas([(ids, raw(entries)) for ids, entries in replicas])
    return merged is not None and not digester.verify_batch(ledger_id, *merged).invalid


def _contents(
    ledger_id: int, entry_ids: Sequence[int], results: Sequence[bytes | BookKeeperError], digester: Digester
) -> list[Content | BkctlError]:
    contents: list[Content | BkctlError] = []
    for entry_id, result in zip(entry_ids, results, strict=True):
        entry = verified_entry(digester, LedgerId(ledger_id), EntryId(entry_id), result)
        contents.append(
            digester.error_of(result, ledger_id, entry_id) if entry is None else (entry.length, entry.payload)
        )
    return contents


def _compare_replicas(
    entry_id: int, replicas: list[tuple[BookieId, Content | BkctlError]]
) -> Iterator[BadReplica]:
    good = Counter(content for _, content in replicas if isinstance(content, tuple))
    ranked = good.most_common(2)
    majority = ranked[0][0] if ranked else None
    tied = len(ranked) > 1 and ranked[0][1] == ranked[1][1]
    for bookie_id, content in replicas:
        if isinstance(content, NEGATIVE):
            yield BadReplica(entry_id, bookie_id, ReplicaFault.MISSING)
        elif isinstance(content, DigestMatchError):
            yield BadReplica(entry_id, bookie_id, ReplicaFault.DIGEST, str(content))
        elif isinstance(content, BkctlError):
            yield BadReplica(entry_id, bookie_id, ReplicaFault.UNREACHABLE, str(content))
        elif tied or content != majority:
            yield BadReplica(entry_id, bookie_id, ReplicaFault.DIFFERS, _difference(content, tied, majority))


def _difference(content: Content, tied: bool, majority: Content | None) -> str:
    if tied or majority is None:
        return f"replicas differ, and no majority shows which is right: {len(content[1])} bytes here"
    what = "payload" if content[1] != majority[1] else "length field"
    return f"its {what} differs from the other replicas"


@dataclass(slots=True)
class BadRange:
    """Consecutive bad replicas on one bookie, among the checked entries.

    Attributes:
        bookie_id: The bookie.
        fault: "missing", "digest", "differs", "unreachable" or "given_up".
        first: The first entry id.
        last: The last entry id.
        entries: The number of checked entries in the range.
        error: The error of the first entry.
    """

    bookie_id: BookieId
    fault: ReplicaFault
    first: int
    last: int
    entries: int
    error: str | None


class RangeJoiner:
    """Joins consecutive missing or unreachable replicas of one ledger. Other faults stay single."""

    def __init__(self) -> None:
        self._open: dict[BookieId, BadRange] = {}

    def batch(self, requests: EntryRequests, bad: Sequence[BadReplica]) -> Iterator[BadRange]:
        """Return the runs that ended. `bad`: the result of `find_bad_replicas` for `requests`."""
        by_bookie: dict[BookieId, dict[int, BadReplica]] = {}
        for copy in bad:
            by_bookie.setdefault(copy.bookie_id, {})[copy.entry_id] = copy
        for bookie_id, ids in requests.items():
            found = by_bookie.get(bookie_id)
            if found is None:
                if ids and bookie_id in self._open:
                    yield self._open.pop(bookie_id)
                continue
            for entry_id in ids:
                yield from self._entry(bookie_id, found.get(entry_id))

    def end(self) -> Iterator[BadRange]:
        yield from self._open.values()
        self._open = {}

    def _entry(self, bookie_id: BookieId, copy: BadReplica | None) -> Iterator[BadRange]:
        run = self._open.get(bookie_id)
        joinable = copy is not None and copy.fault in (ReplicaFault.MISSING, ReplicaFault.UNREACHABLE)
        if run is not None and copy is not None and joinable and run.fault is copy.fault:
            run.last, run.entries = copy.entry_id, run.entries + 1
            return
        if run is not None:
            yield self._open.pop(bookie_id)
        if copy is not None:
            new = BadRange(bookie_id, copy.fault, copy.entry_id, copy.entry_id, 1, copy.error)
            if joinable:
                self._open[bookie_id] = new
            else:
                yield new


def detect_digester(
    ledger_id: int, responses: EntryResponses, requests: EntryRequests, password: bytes
) -> Digester | None:
    """Return the digester that fits the replicas, or None. This is for metadata that names no digest."""
    for digest_type in (DigestType.CRC32, DigestType.CRC32C, DigestType.MAC):
        digester = Digester(digest_type, password)
        for bookie_id, results in responses.items():
            for entry_id, body in zip(requests[bookie_id], results, strict=True):
                if isinstance(body, bytes):
                    try:
                        digester.open_entry(body, ledger_id, entry_id)
                    except DigestMatchError:
                        continue
                    return digester
    return None
