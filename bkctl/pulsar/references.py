"""Lists every ledger that Pulsar references from its topics, cursors, schemas and compactions."""

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from itertools import chain
from typing import NamedTuple

from bkctl.errors import (
    BookKeeperError,
    CorruptDataError,
    NoSuchLedgerError,
    NoSuchLedgerOnMetadataServerError,
    ReadError,
)
from bkctl.pulsar import owners
from bkctl.pulsar.catalogue import Catalogue, Topic, Unreadable
from bkctl.pulsar.managed_ledgers import COMPACTED_LEDGER, COMPACTION_CURSOR
from bkctl.pulsar.owners import Owner
from bkctl.pulsar.reference_check import ReferenceChecker
from bkctl.pulsar.unknown_metadata import UnknownMetadataError
from bkctl.runtime.tasks import map_concurrently

_RETRIES = 5  # for a cursor that switches ledgers while it is being read
_READS_AT_ONCE = 64


class Reference(NamedTuple):
    """A reference to a ledger. `entries` and `size_bytes` are set for the closed ledgers of a topic."""

    ledger_id: int
    owner: Owner
    entries: int | None = None
    size_bytes: int | None = None

    @property
    def is_compaction(self) -> bool:
        """Whether this is a compaction cursor's ledger, which may in turn reference a compacted ledger."""
        return self.owner == Owner(owners.MANAGED_LEDGER, self.owner.topic, COMPACTION_CURSOR)


def _abort(error: Unreadable) -> None:
    raise error


async def list_references(
    catalogue: Catalogue, on_unreadable: Callable[[Unreadable], None] = _abort
) -> AsyncIterator[list[Reference]]:
    """Yield the references in the metadata store in batches. `compacted_references` finds the others.

    Ledgers that were offloaded and deleted from the bookies are omitted. `on_unreadable` is called for each
    topic or schema that is skipped. Raises BkctlError, in which case the list is incomplete.
    """
    async for batch in catalogue.topics():
        found: list[Reference] = []
        for topic in batch:
            if isinstance(topic, Topic):
                found += _of_topic(topic)
            else:
                on_unreadable(topic)
        yield found
    async for schema in catalogue.all_schemas():
        if isinstance(schema, tuple):
            name, versions = schema
            yield [Reference(each.position.ledger_id, Owner(owners.SCHEMA, name)) for each in versions]
        else:
            on_unreadable(schema)


def _of_topic(topic: Topic) -> Iterator[Reference]:
    owner = Owner(owners.MANAGED_LEDGER, topic.name)
    writer = owner._replace(topic=topic.ledger.source or topic.name)
    for ledger in topic.ledger.ledgers:
        if ledger.needed:
            yield Reference(ledger.ledger_id, writer, ledger.entries, ledger.size_bytes)
    for name, cursor in topic.cursors.items():
        if cursor.ledger_id is not None:
            yield Reference(cursor.ledger_id, owner._replace(subscription=name))
        elif cursor.progress is not None and COMPACTED_LEDGER in cursor.progress.numbers:
            yield Reference(cursor.progress.numbers[COMPACTED_LEDGER], Owner(owners.COMPACTED, topic.name))
        for bucket in cursor.delayed:
            yield Reference(bucket, Owner(owners.DELAYED, topic.name, name))


async def compacted_references(
    catalogue: Catalogue,
    checker: ReferenceChecker,
    topics: Sequence[str],
    on_unreadable: Callable[[Unreadable], None] = _abort,
) -> list[Reference]:
    """Return the compacted ledgers that compaction cursors reference, with each topic's newest one last.

    Raises BkctlError, in which case the list is incomplete.
    """

    async def of(name: str) -> list[Reference]:
        try:
            ledger_ids = await _compacted(catalogue, checker, name)
        except (CorruptDataError, UnknownMetadataError) as error:
            on_unreadable(error)
            return []
        return [Reference(each, Owner(owners.COMPACTED, name)) for each in ledger_ids]

    return list(chain.from_iterable(await map_concurrently(of, topics, _READS_AT_ONCE)))


async def _compacted(catalogue: Catalogue, checker: ReferenceChecker, name: str) -> list[int]:
    for attempt in range(_RETRIES + 1):
        found = [t.cursors.get(COMPACTION_CURSOR) for t in await catalogue.named(name)]
        try:
            return [ledger_id for cursor in found if cursor for ledger_id in await checker.compacted(cursor)]
        except BookKeeperError as error:
            is_gone = isinstance(error, NoSuchLedgerError | NoSuchLedgerOnMetadataServerError)
            if attempt == _RETRIES or not is_gone:  # otherwise the cursor has switched ledgers
                raise ReadError(f"cannot determine the compacted ledger of {name}: {error}") from error
    raise AssertionError("unreachable")
