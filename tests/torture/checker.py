"""Checks a ledger's history against BookKeeper's guarantees. This module performs no I/O.

I1 to I14 are the invariants that docs/internals/invariants.md lists.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.torture.history import Event

_REPORTED_MAX = 5  # violations per rule


class Ack(NamedTuple):
    ns: int
    first: int
    last: int


class Seen(NamedTuple):
    """An entry that a tailing reader received, with its LAC at that time and whether the ledger
    was closed.
    """

    ns: int
    entry_id: int
    lac: int
    closed: bool
    digest: str


@dataclass(slots=True)
class WriterHistory:
    """The adds of a writer, and their outcomes.

    `intents` has the payload digests by entry id. `confirmed` is the writer's LAC after all adds had
    completed, or None if it exited earlier.
    """

    intents: list[str] = field(default_factory=list)
    intent_ns: list[int] = field(default_factory=list)
    acks: list[Ack] = field(default_factory=list)
    failures: list[Ack] = field(default_factory=list)
    end: int | None = None
    confirmed: int | None = None

    @property
    def last_acked(self) -> int:
        return max((ack.last for ack in self.acks), default=-1)

    @property
    def acked_count(self) -> int:
        return sum(ack.last - ack.first + 1 for ack in self.acks)

    @classmethod
    def of(cls, events: Iterable[Event]) -> "WriterHistory":
        history = cls()
        for event in events:
            match event.name:
                case "add":
                    digests = event.fields[1].split(",")
                    assert int(event.fields[0]) == len(history.intents), f"a log with a gap: {event}"
                    history.intents += digests
                    history.intent_ns += [event.ns] * len(digests)
                case "acked":
                    history.acks.append(Ack(event.ns, int(event.fields[0]), int(event.fields[1])))
                case "failed":
                    history.failures.append(Ack(event.ns, int(event.fields[0]), int(event.fields[1])))
                case "closed":
                    history.end = int(event.fields[0])
                case "done":
                    history.confirmed = int(event.fields[0])
        return history


@dataclass(slots=True)
class TailHistory:
    name: str
    seen: list[Seen] = field(default_factory=list)
    end: int | None = None  # the last entry id, once the reader saw the ledger closed

    @classmethod
    def of(cls, name: str, events: Iterable[Event]) -> "TailHistory":
        history = cls(name)
        for event in events:
            if event.name == "saw":
                entry_id, lac, closed, digest = event.fields
                history.seen.append(Seen(event.ns, int(entry_id), int(lac), closed == "closed", digest))
            elif event.name == "end":
                history.end = int(event.fields[0])
        return history


class Recovered(NamedTuple):
    """A successful recovery, or a successful open with recovery."""

    name: str
    ns: int
    end: int


@dataclass(slots=True)
class LedgerHistory:
    """All observations of one closed ledger.

    Attributes:
        metadata_ends: The last entry id from each read of the metadata, oldest first.
        reads: The digests from each complete read of the ledger.
        copies: The number of replicas of each entry in its write set, or None if they were not counted.
    """

    ledger_id: int
    ack_quorum: int
    writer: WriterHistory
    tails: list[TailHistory] = field(default_factory=list)
    recoveries: list[Recovered] = field(default_factory=list)
    metadata_ends: list[int] = field(default_factory=list)
    reads: list[list[str]] = field(default_factory=list)
    copies: list[int] | None = None


def violations(history: LedgerHistory) -> list[str]:
    """Return one line for each violation in the history."""
    found: list[str] = []
    for rule in (_outcomes, _ends, _acked_within_end, _contents, _tails, _copies):
        found += _bounded(rule(history))
    return [f"ledger {history.ledger_id}: {line}" for line in found]


def _bounded(lines: Iterator[str]) -> list[str]:
    found = list(lines)
    more = len(found) - _REPORTED_MAX
    return found if more <= 0 else [*found[:_REPORTED_MAX], f"... and {more} more of this kind"]


def _outcomes(history: LedgerHistory) -> Iterator[str]:
    """I9: each add has one outcome, and adds succeed in order and never after a failure."""
    following = 0
    for ack in history.writer.acks:
        if ack.first != following:
            yield f"I9: entries {ack.first}..{ack.last} acknowledged where {following} was due"
        following = ack.last + 1
    if history.writer.failures and min(f.first for f in history.writer.failures) < following:
        yield "I9: an entry was acknowledged behind one that failed, or had two outcomes"
    if history.writer.confirmed is not None and history.writer.confirmed < following - 1:
        yield f"I9: entry {following - 1} was acknowledged, confirmed only {history.writer.confirmed}"
    if following > len(history.writer.intents):
        yield f"I9: entry {following - 1} was acknowledged, but never added"


def _ends(history: LedgerHistory) -> Iterator[str]:
    """I3: all observers agree on the ledger's end, and it never changes."""
    ends = [("the metadata", end) for end in history.metadata_ends]
    ends += [(f"{recovered.name}", recovered.end) for recovered in history.recoveries]
    ends += [(tail.name, tail.end) for tail in history.tails if tail.end is not None]
    if history.writer.end is not None:
        ends.append(("the writer", history.writer.end))
    if not history.metadata_ends:
        yield "I14: the ledger was never closed"
        return
    final = history.metadata_ends[0]
    for who, end in ends:
        if end != final:
            yield f"I3: closed at {final}, but {who} says {end}"


def _acked_within_end(history: LedgerHistory) -> Iterator[str]:
    """I1, I4: no entry after the ledger's end was ever acknowledged."""
    confirmed, ends = history.writer.confirmed, history.metadata_ends
    if confirmed is not None and ends and confirmed > ends[-1]:
        yield f"I1: entry {confirmed} was confirmed to the writer, but the ledger ends at {ends[-1]}"
    for who, ns, end in _closings(history):
        for ack in history.writer.acks:
            if ack.last > end:
                when = f"{(ack.ns - ns) / 1e9:+.3f} s after {who}" if ns else "at some time"
                yield f"I1: entry {ack.last} was acknowledged ({when}) but the ledger ends at {end}"


def _closings(history: LedgerHistory) -> Iterator[tuple[str, int, int]]:
    for recovered in history.recoveries:
        yield recovered.name, recovered.ns, recovered.end
    if history.metadata_ends:
        yield "the metadata", 0, history.metadata_ends[-1]


def _contents(history: LedgerHistory) -> Iterator[str]:
    """I1, I2: readers get exactly the entries that were added, up to the ledger's end."""
    if history.metadata_ends and not history.reads:
        yield "I1: the closed ledger could not be read"
    for number, read in enumerate(history.reads, 1):
        if history.metadata_ends and len(read) != history.metadata_ends[-1] + 1:
            yield f"I3: reader {number} got {len(read)} entries, the end is {history.metadata_ends[-1]}"
        if history.writer.last_acked >= len(read):
            yield (
                f"I1: acknowledged up to {history.writer.last_acked}, reader {number} got {len(read)} entries"
            )
        if len(read) > len(history.writer.intents):
            yield f"I2: reader {number} got {len(read)} entries, {len(history.writer.intents)} were added"
        yield from _differences(f"reader {number}", enumerate(read), history.writer.intents)
    for number, read in enumerate(history.reads[1:], 2):
        if read != history.reads[0]:
            yield f"I2: reader {number} read something else than reader 1"


def _differences(who: str, entries: Iterable[tuple[int, str]], intents: Sequence[str]) -> Iterator[str]:
    for entry_id, digest in entries:
        if entry_id < len(intents) and digest != intents[entry_id]:
            yield f"I2: {who}: entry {entry_id} is {digest}, the writer added {intents[entry_id]}"


def _tails(history: LedgerHistory) -> Iterator[str]:
    """I2, I5: tailing readers see only confirmed entries, in order and without gaps."""
    writer = history.writer
    for tail in history.tails:
        entries = ((seen.entry_id, seen.digest) for seen in tail.seen)
        yield from _differences(tail.name, entries, writer.intents)
        expected, lac = 0, -1
        for seen in tail.seen:
            if seen.entry_id != expected:
                yield f"I2: {tail.name}: entry {seen.entry_id} came where {expected} was due"
            expected = seen.entry_id + 1
            if seen.lac < lac:
                yield f"I5: {tail.name}: the last add confirmed fell from {lac} to {seen.lac}"
            lac = seen.lac
            if seen.entry_id > lac:
                yield f"I5: {tail.name}: was given entry {seen.entry_id} while {lac} was confirmed"
        yield from _lac_bounds(history, tail)


def _lac_bounds(history: LedgerHistory, tail: TailHistory) -> Iterator[str]:
    writer = history.writer
    for seen in tail.seen:
        if history.metadata_ends and seen.lac > history.metadata_ends[-1]:
            yield f"I5: {tail.name}: {seen.lac} was confirmed, the ledger ends at {history.metadata_ends[-1]}"
        elif seen.lac >= len(writer.intents):
            yield f"I5: {tail.name}: {seen.lac} was confirmed, but never added"
        elif seen.lac >= 0 and writer.intent_ns[seen.lac] > seen.ns:
            yield f"I5: {tail.name}: {seen.lac} was confirmed before it was added"
        elif writer.confirmed is not None and not seen.closed and seen.lac > writer.confirmed:
            yield f"I5: {tail.name}: {seen.lac} was confirmed, to the writer only {writer.confirmed}"


def _copies(history: LedgerHistory) -> Iterator[str]:
    """I6: each entry of a closed ledger is stored on an ack quorum."""
    if history.copies is None:
        return
    if history.metadata_ends and len(history.copies) != history.metadata_ends[-1] + 1:
        yield f"I6: copies of {len(history.copies)} entries were counted"
    for entry_id, count in enumerate(history.copies):
        if count < history.ack_quorum:
            yield f"I6: {count} copies of entry {entry_id}, {history.ack_quorum} are the least"
