"""Surveys which entries of a ledger each of its bookies has, for inspection and undo.

Memory does not grow with the number of entries, because each bookie's list arrives as ranges and is reduced
to gaps.
"""

import asyncio
from collections.abc import Iterator
from dataclasses import replace

from bkctl.client.bookkeeper import BookKeeper
from bkctl.formats.entry_set import EntrySet
from bkctl.formats.loss_record import LossRecord
from bkctl.inspection.bookie_status import (
    BOOKIES_AT_ONCE,
    checked_digester,
    query_bookies,
    read_valid_metadata,
    with_admin_states,
)
from bkctl.inspection.facts import LacResponse, Replica, ReplicaSurvey, known_end
from bkctl.inspection.survey_batch import list_pool
from bkctl.monitoring.replica_map import segment_views
from bkctl.quorum.gaps import Gap, GapFinder, Stripe
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.replicas.checker import (
    GAPS_KEPT_MAX,
    SINGLE_CHECK,
    LedgerChecker,
    Sampling,
    StripeReport,
)
from bkctl.runtime.tasks import for_each, together
from bkctl.types import BookieId, BookieIndex, LedgerId, LedgerMetadata

_LONG_LISTS_AT_ONCE = 2  # the longest ones take 100 to 300 MB each
_LONG_LEDGER_ENTRIES = 100_000
_SURVEYS_MAX = 3
_IN_FLIGHT_S = 1.0  # replicas beyond the ack quorum of an open ledger may still be in flight


async def survey_replicas(
    client: BookKeeper,
    ledger_id: LedgerId,
    first: int = 0,
    last: int | None = None,
    *,
    password: bytes | None = None,
    one_by_one: bool = False,
    fences: bool = True,
    metadata: LedgerMetadata | None = None,
) -> ReplicaSurvey:
    """Survey the entries first..last, or all. `one_by_one` reads entries if a bookie provides no list.

    If the ledger was moved meanwhile or is not closed, the survey is repeated, because missing replicas may
    have been in flight. A caller that has just read the valid `metadata` may pass it. Raises
    NoSuchLedgerOnMetadataServerError, MetadataStoreError, UnauthorizedAccessError.
    """
    metadata = metadata or (await read_valid_metadata(client, ledger_id)).value
    end: int | None = None
    for surveys_left in reversed(range(_SURVEYS_MAX)):
        found = await survey_metadata(
            client, ledger_id, metadata, first, last,
            password=password, one_by_one=one_by_one, fences=fences, end=end,
        )  # fmt: skip
        end = found.last_entry_id
        if not found.missing or not surveys_left:
            break
        metadata = (await read_valid_metadata(client, ledger_id)).value
        if metadata.segments == found.metadata.segments:
            if found.metadata.closed:
                break
            await asyncio.sleep(_IN_FLIGHT_S)
    return found


async def survey_metadata(
    client: BookKeeper,
    ledger_id: LedgerId,
    metadata: LedgerMetadata,
    first: int = 0,
    last: int | None = None,
    *,
    password: bytes | None = None,
    one_by_one: bool = False,
    ends_only: bool = False,
    fences: bool = True,
    end: int | None = None,
) -> ReplicaSurvey:
    """Survey once the replicas that `metadata` names, whatever the store contains.

    Entries after `end`, the end of an earlier survey, are ignored. For `ends_only`, see `Sampling.ENDS`. The
    other arguments are those of `survey_replicas`.
    """
    digester = checked_digester(ledger_id, metadata, password)
    bookie_ids = dict.fromkeys(b for segment in metadata.segments for b in segment.ensemble)
    statuses = await query_bookies(client, ledger_id, bookie_ids, digester)
    known = known_end(metadata, statuses)
    end = known if end is None or metadata.closed else min(known, end)
    until = end if last is None else min(last, end)
    found = ReplicaSurvey(ledger_id, metadata, end, statuses)
    sampling = Sampling.NONE if not one_by_one else Sampling.ENDS if ends_only else Sampling.ALL
    surveying = _survey_bookies(client, found, sampling, first, until, beyond=last is None)
    if not fences:
        return await surveying
    found, completed = await together(surveying, with_admin_states(client, ledger_id, statuses))
    return replace(found, statuses=completed)


async def survey_bookie(
    client: BookKeeper, ledger_id: LedgerId, metadata: LedgerMetadata, bookie_id: BookieId
) -> ReplicaSurvey:
    """Survey one bookie of `metadata`. An unclosed ledger is checked up to this bookie's last entry."""
    statuses = await query_bookies(
        client, ledger_id, [bookie_id], checked_digester(ledger_id, metadata, None)
    )
    last = statuses[bookie_id].last_entry_id
    end = metadata.last_entry_id if metadata.closed else -1 if last is None else last
    end = max(end, *(segment.first_entry_id - 1 for segment in metadata.segments))
    found = ReplicaSurvey(ledger_id, metadata, end, statuses)
    return await _survey_bookies(client, found, Sampling.ENDS, 0, end, beyond=False, only=bookie_id)


async def _survey_bookies(
    client: BookKeeper,
    ledger: ReplicaSurvey,
    sampling: Sampling,
    first: int,
    last: int,
    *,
    beyond: bool,
    only: BookieId | None = None,
) -> ReplicaSurvey:
    """Return `ledger` with its replicas of first..last. `beyond` also counts entries after the known end."""
    metadata, entries = ledger.metadata, ledger.last_entry_id + 1
    replicas = [each for each in _expected(metadata, first, last) if only in (None, each.bookie_id)]
    positions: dict[BookieId, list[int]] = {}
    for position, replica in enumerate(replicas):
        positions.setdefault(replica.bookie_id, []).append(position)
    is_long = RoundRobinSchedule.of(metadata).striped and entries > _LONG_LEDGER_ENTRIES
    given_up = LossRecord.of(metadata).entries

    async def survey(bookie_id: BookieId) -> None:
        own = positions[bookie_id]
        status, stripes = ledger.statuses[bookie_id], [replicas[position].stripe for position in own]
        if status.response is LacResponse.SILENT:
            reports = [StripeReport(None, error=status.error or "silent")] * len(own)
        else:
            reports = await checker.survey(
                ledger.ledger_id, metadata, ledger.last_entry_id, bookie_id, stripes, sampling
            )
        for position, report in zip(own, reports, strict=True):
            replica = replicas[position]
            extra = report.beyond if beyond and replica.segment == len(metadata.segments) - 1 else 0
            replica = replace(
                replica,
                found=report.found,
                unknown=report.unknown,
                beyond=extra,
                error=report.error,
                is_displaced=report.is_displaced,
            )
            replicas[position] = _apply_loss_record(replica, given_up)

    async with list_pool(client, entries) as lists:
        checker = LedgerChecker(client, lists, backoff=SINGLE_CHECK)
        await for_each(survey, positions, _LONG_LISTS_AT_ONCE if is_long else BOOKIES_AT_ONCE)
    return replace(ledger, replicas=replicas)


def _apply_loss_record(replica: Replica, given_up: EntrySet) -> Replica:
    """Count the entries that were given up separately from the missing ones."""
    if replica.found is None or not given_up:
        return replica
    lacking = replica.stripe.entries(replica.gaps)
    missing, found = lacking - given_up, GapFinder(replica.stripe, GAPS_KEPT_MAX)
    excused = lacking.count - missing.count
    found.gaps = [Gap(first, last, missing.within(first, last).count) for first, last in missing.spans()]
    found.entries, found.cut = replica.found.entries - excused, replica.found.cut
    return replace(replica, found=found, given_up=excused)


def _expected(metadata: LedgerMetadata, first: int, last: int) -> Iterator[Replica]:
    """Yield what each bookie should have in the segments that overlap first..last, and in the last one."""
    schedule = RoundRobinSchedule.of(metadata)
    views = segment_views(metadata)
    for number, view in enumerate(views):
        start = max(first, view.first_entry_id)
        end = last if view.last_entry_id is None else min(last, view.last_entry_id)
        if start > end and view is not views[-1]:
            continue
        for index, bookie_id in enumerate(view.bookies):
            stripe = Stripe(schedule, BookieIndex(index), start, max(end, start - 1))
            yield Replica(number, BookieId(bookie_id), stripe)
