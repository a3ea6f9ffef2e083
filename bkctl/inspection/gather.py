"""Gathers the facts for `diagnosis` from the cluster, without fencing or changing anything."""

import asyncio
from dataclasses import replace

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.reachability import probe_bookies
from bkctl.errors import BookKeeperError, CorruptDataError, MetadataSerializationError
from bkctl.formats.entry_set import EntrySet, step_of
from bkctl.formats.loss_record import LossRecord
from bkctl.formats.underreplication import UnderreplicatedLedger
from bkctl.inspection.bookie_status import checked_digester, query_bookies, read_valid_metadata
from bkctl.inspection.facts import (
    BookieStatus,
    LacResponse,
    LedgerFacts,
    ReplicaSurvey,
    UnderreplicationMarker,
    are_all_silent,
)
from bkctl.inspection.replicas import survey_replicas
from bkctl.metadata.store import MetadataStore
from bkctl.replicas.fragments import segments_with_ends
from bkctl.replicas.lost_entries import find_unreadable
from bkctl.replicas.sources import mean_entry_bytes
from bkctl.runtime.tasks import together
from bkctl.streams.owners import stream_owners
from bkctl.types import LedgerId, MetadataState

_READ_BYTES_MAX = 32 << 20


async def gather_facts(
    client: BookKeeper, ledger_id: LedgerId, *, password: bytes | None = None, watch_s: float = 0.0
) -> LedgerFacts:
    """Gather the facts. An unclosed ledger is checked twice, `watch_s` apart, unless that is 0.

    Raises NoSuchLedgerOnMetadataServerError, MetadataStoreError or UnauthorizedAccessError.
    """
    store = client.metadata
    facts, writable, disabled, owners = await together(
        _gather_from_bookies(client, ledger_id, password, watch_s),
        store.registration.writable(),
        store.underreplication.disabled_stat(),
        stream_owners(store.tree, store.root, [ledger_id]),
    )
    return replace(
        facts, writable=frozenset(writable), repairs_enabled=disabled is None, stream=owners.get(ledger_id)
    )


async def _gather_from_bookies(
    client: BookKeeper, ledger_id: LedgerId, password: bytes | None, watch_s: float
) -> LedgerFacts:
    try:
        found, moved = await _observe(client, ledger_id, password, watch_s)
    except MetadataSerializationError as error:
        return LedgerFacts(ledger_id, None, str(error))
    facts = LedgerFacts(ledger_id, found, moved=moved)
    if moved:
        return replace(facts, mark=await _read_marker(client.metadata, ledger_id))
    mark, corrupt = await together(_read_marker(client.metadata, ledger_id), _find_corrupt(client, found))
    if are_all_silent(found.statuses) and (unreachable := await probe_bookies(client)):
        return LedgerFacts(ledger_id, found, mark=mark, unreachable=unreachable)
    return replace(facts, mark=mark, corrupt=corrupt)


async def _find_corrupt(client: BookKeeper, found: ReplicaSurvey) -> EntrySet | None:
    """Read up to `_READ_BYTES_MAX` of the ledger, and return the entries that have only corrupt replicas.

    Short segments come first, because re-replication isolates such entries in segments of their own.
    """
    metadata, end = found.metadata, found.last_entry_id
    if metadata.digest_type is None:
        return None
    if metadata.state is MetadataState.IN_RECOVERY:  # the recovery may be stuck on an unconfirmed entry
        end = max([end, *(status.last_entry_id or 0 for status in found.statuses.values())])
    ranges, left = [], max(1, _READ_BYTES_MAX // mean_entry_bytes(metadata))
    for count, first in sorted(
        (last + 1 - s.first_entry_id, s.first_entry_id) for s, last in segments_with_ends(metadata, end)
    ):
        ranges.append((first, first + min(count, left) - 1))
        left -= max(0, min(count, left))
    wanted = EntrySet.of_ranges(step_of(metadata), ranges) - LossRecord.of(metadata).entries
    there = [
        bookie_id for bookie_id, status in found.statuses.items() if status.response is not LacResponse.SILENT
    ]
    try:
        return (await find_unreadable(client, found.ledger_id, metadata, there, wanted)).corrupt
    except BookKeeperError:  # a bookie has stopped responding, which proves nothing about its replicas
        return None


async def _observe(
    client: BookKeeper, ledger_id: LedgerId, password: bytes | None, watch_s: float
) -> tuple[ReplicaSurvey, bool | None]:
    """Return the later survey, and whether the ledger changed between the two checks."""
    metadata = (await read_valid_metadata(client, ledger_id)).value
    if metadata.closed or not watch_s:
        return await survey_replicas(client, ledger_id, password=password, metadata=metadata), None
    digester = checked_digester(ledger_id, metadata, password)
    before = await query_bookies(client, ledger_id, metadata.last_segment.ensemble, digester)
    await asyncio.sleep(watch_s)
    found = await survey_replicas(client, ledger_id, password=password)
    if found.metadata.closed:
        return found, None
    moved = found.metadata.segments != metadata.segments or any(
        _position(found.statuses[bookie_id]) > _position(earlier)
        for bookie_id, earlier in before.items()
        if earlier.decides and found.statuses[bookie_id].decides
    )
    return found, moved


def _position(status: BookieStatus) -> tuple[int, int]:
    """Return the bookie's last entry and its LAC, which both only grow."""
    return (
        -1 if status.last_entry_id is None else status.last_entry_id,
        -1 if status.lac is None else status.lac,
    )


async def _read_marker(store: MetadataStore, ledger_id: LedgerId) -> UnderreplicationMarker | None:
    try:
        mark = await store.underreplication.read_marker(ledger_id)
    except CorruptDataError:
        mark = UnderreplicatedLedger()
    if mark is None:
        return None
    holder = await store.underreplication.lock_holder(ledger_id)
    return (
        UnderreplicationMarker(mark.replicas)
        if holder is None
        else UnderreplicationMarker(mark.replicas, holder[0] or "an unknown worker")
    )
