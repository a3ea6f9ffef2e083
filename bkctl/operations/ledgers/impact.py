"""Determines which entries, streams and Pulsar topics the recovery or deletion of ledgers affects."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from bkctl.errors import MetadataSerializationError, NoSuchLedgerOnMetadataServerError
from bkctl.runtime.tasks import together
from bkctl.streams.owners import StreamOwner, describe_streams, stream_owners
from bkctl.types import LedgerId, LedgerMetadata

if TYPE_CHECKING:
    from bkctl.metadata.store import MetadataStore

_TOPICS_SHOWN = 5


@dataclass(frozen=True, slots=True)
class LedgerImpact:
    """Summarizes a set of ledgers and what depends on them.

    Attributes:
        streams: The stream of each ledger that belongs to one.
        users: A clause for a prompt that names the affected streams, subscribers and Pulsar topics, such as
            "; this affects stream orders in /logs (…)". It is empty if none is known.
        entries: The number of entries in the closed ledgers.
        length: The payload bytes in the closed ledgers.
        unclosed: The number of ledgers that are not closed, and may therefore have a writer.
        missing: The error for each ledger that does not exist.
    """

    streams: Mapping[LedgerId, StreamOwner]
    users: str
    entries: int
    length: int
    unclosed: int
    missing: tuple[NoSuchLedgerOnMetadataServerError, ...]


async def measure_impact(
    store: "MetadataStore",
    ledger_ids: Sequence[LedgerId],
    on_ledger: Callable[[LedgerId, LedgerMetadata | MetadataSerializationError], None] = lambda *_: None,
) -> LedgerImpact:
    """Read and summarize the ledgers. `on_ledger` receives each one that exists."""
    streams, (impact, topics) = await together(
        stream_owners(store.tree, store.root, ledger_ids), _read_ledgers(store, ledger_ids, on_ledger)
    )
    return replace(impact, streams=streams, users=_describe_users(streams, topics))


async def _read_ledgers(
    store: "MetadataStore",
    ledger_ids: Sequence[LedgerId],
    on_ledger: Callable[[LedgerId, LedgerMetadata | MetadataSerializationError], None],
) -> tuple[LedgerImpact, set[str]]:
    """Return the impact without the users, and the ledgers' Pulsar topics."""
    from bkctl.pulsar.owners import owner_of

    topics: set[str] = set()
    entries = length = unclosed = 0
    missing = []
    async for group in store.ledgers.read_many(ledger_ids):
        for ledger_id, found in group:
            if isinstance(found, NoSuchLedgerOnMetadataServerError):
                missing.append(found)
                continue
            on_ledger(ledger_id, found)
            if isinstance(found, LedgerMetadata):
                unclosed += not found.closed
                entries += found.last_entry_id + 1 if found.closed else 0
                length += found.length if found.closed else 0
                if (owner := owner_of(found.custom_metadata)) is not None and owner.topic:
                    topics.add(owner.topic)
    return LedgerImpact({}, "", entries, length, unclosed, tuple(missing)), topics


def _describe_users(streams: Mapping[LedgerId, StreamOwner], topics: set[str]) -> str:
    """Return a clause such as "; this affects stream orders in /logs (…)", or "" if no user is known."""
    users = [describe_streams(streams.values())] if streams else []
    if topics:
        more = len(topics) > _TOPICS_SHOWN
        names = ", ".join(sorted(topics)[:_TOPICS_SHOWN]) + (" and more" if more else "")
        users.append(f"Pulsar topic{'s' * (len(topics) > 1)} {names}")
    return f"; this affects {' and '.join(users)}" if users else ""
