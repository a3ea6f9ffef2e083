"""Determines what prevents the deletion of a topic's ledgers: a cursor, retention or the writer.

A broker deletes closed ledgers, oldest first, once every cursor has passed them. A ledger must also be older
than the retention time, or the topic must still reach the retention size without it.

Source: Pulsar ManagedLedgerImpl.internalTrimLedgers.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import NamedTuple

from bkctl.errors import CorruptDataError
from bkctl.formats.bounded_json import parse_json
from bkctl.pulsar.backlog import backlog_of
from bkctl.pulsar.managed_ledgers import CursorProgress, ManagedLedger, TopicLedger
from bkctl.runtime.text import count_of

_MINUTE_MS = 60_000
_MEGABYTE = 1 << 20


class Holder(StrEnum):
    """The reason why a ledger still exists. The values appear in JSON output, so they must not change."""

    CURSOR = "cursor"
    RETENTION = "retention"
    WRITER = "writer"
    NONE = "nobody"  # the broker deletes them the next time it trims the topic


class HeldLedgers(NamedTuple):
    """The ledgers that one holder retains. `name` is set if the holder is a cursor."""

    by: Holder
    ledgers: tuple[TopicLedger, ...]
    name: str | None = None


class Retention(NamedTuple):
    """The retention policy of a namespace, in which -1 means unlimited."""

    minutes: int = 0
    megabytes: int = 0

    @property
    def text(self) -> str:
        time = "for ever" if self.minutes < 0 else count_of(self.minutes, "minute")
        return f"{time}, {'any size' if self.megabytes < 0 else f'{self.megabytes} MiB'}"


def decode_retention(policies: bytes) -> Retention | None:
    """Decode the retention in a namespace's policies; None means the default. Raises CorruptDataError."""
    try:
        found = parse_json(policies or b"{}").get("retention_policies")
        return (
            None
            if found is None
            else Retention(int(found["retentionTimeInMinutes"]), int(found["retentionSizeInMB"]))
        )
    except (AttributeError, KeyError, OverflowError, TypeError, ValueError) as error:
        raise CorruptDataError(f"invalid Pulsar policies: {error!r}") from None


def held_ledgers(
    topic: ManagedLedger, positions: Mapping[str, CursorProgress], retention: Retention, now_ms: int
) -> list[HeldLedgers]:
    """Return the holders of the topic's ledgers on the bookies. Several cursors may hold the same ledger.

    Ledgers that were offloaded and deleted count towards retention, as in the broker, but are not listed.
    """
    finished = [ledger for ledger in topic.ledgers if ledger.entries is not None]
    by_cursor = {name: backlog_of(topic, progress).ledgers for name, progress in positions.items()}
    first = min((ledgers[0].ledger_id for ledgers in by_cursor.values() if ledgers), default=None)
    passed = [ledger for ledger in finished if first is None or ledger.ledger_id < first]
    free = _beyond_retention(passed, sum(ledger.size_bytes or 0 for ledger in finished), retention, now_ms)
    held = [HeldLedgers(Holder.CURSOR, ledgers, name) for name, ledgers in by_cursor.items()]
    held.append(HeldLedgers(Holder.RETENTION, tuple(passed[free:])))
    held.append(HeldLedgers(Holder.NONE, tuple(passed[:free])))
    held.append(
        HeldLedgers(Holder.WRITER, tuple(ledger for ledger in topic.ledgers if ledger.entries is None))
    )
    on_bookies = [each._replace(ledgers=tuple(one for one in each.ledgers if one.needed)) for each in held]
    return sorted((each for each in on_bookies if each.ledgers), key=_order)


def _order(held: HeldLedgers) -> tuple[bool, int]:
    """Sort cursors first, in descending order of the number of ledgers that they hold."""
    return (False, -len(held.ledgers)) if held.by is Holder.CURSOR else (True, 0)


def _beyond_retention(passed: list[TopicLedger], total_bytes: int, retention: Retention, now_ms: int) -> int:
    """Return how many of the oldest ledgers the retention policy no longer covers."""
    left_bytes = total_bytes
    for count, ledger in enumerate(passed):
        left_bytes -= ledger.size_bytes or 0
        is_old = 0 <= retention.minutes * _MINUTE_MS < now_ms - (ledger.closed_ms or now_ms)
        if not is_old and not 0 <= retention.megabytes * _MEGABYTE <= left_bytes:
            return count
    return len(passed)
