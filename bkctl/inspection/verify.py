"""Reads and compares every replica of a ledger's entries, or of a sample of them.

It changes nothing and fences no writer. If it finds bad replicas, it reads the ledger's metadata again,
because the ledger may have been deleted or moved meanwhile. A finding counts only if it also holds for the
newer metadata.
"""

import asyncio
import enum
import random
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from itertools import batched, chain

from bkctl.client.arguments import (
    INT,
    NON_NEGATIVE,
    NUMBER,
    TEXT,
    check_fields,
    list_of,
    one_of,
    optional,
    whole_limit,
)
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.read.read_ahead import ReadAhead
from bkctl.client.reader import LedgerReader, reject_unfinished_import
from bkctl.errors import (
    BkctlError,
    MetadataStoreError,
    NoSuchEntryError,
    NoSuchLedgerOnMetadataServerError,
    ReadError,
    RequestTimeoutError,
    UnconfirmedEndError,
)
from bkctl.formats.entry import HEADER_BYTES, Digester, read_header
from bkctl.formats.entry_batch import entries_among, total_size
from bkctl.formats.loss_record import LossRecord
from bkctl.inspection.bookie_status import checked_digester, query_bookies, read_valid_metadata
from bkctl.inspection.facts import known_end
from bkctl.inspection.replica_faults import (
    BadRange,
    BadReplica,
    EntryRequests,
    EntryResponses,
    RangeJoiner,
    ReplicaFault,
    apply_loss_record,
    detect_digester,
    find_bad_replicas,
)
from bkctl.quorum.reads import ids_on, write_sets
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.quorum.spans import OVERHEAD_BYTES, Extent
from bkctl.replicas.reader import BATCH_BYTES, ReplicaReader
from bkctl.types import BookieId, BookieIndex, DigestType, LedgerId, LedgerMetadata, Versioned

_REREAD_S = 1.0  # the metadata is not read more often
_SMALL_ENTRIES = 1_024
_RECHECKS_MAX = 3  # for one batch
_WAITS_MAX = 3  # for each open ledger, of _REREAD_S each: replicas may still be in flight

_Fetched = tuple[Sequence[int], EntryRequests, EntryResponses]


class VerificationState(enum.StrEnum):
    """The verdict for one ledger. The values appear in JSON and must not change."""

    OK = "ok"
    BAD = "bad"  # replicas are missing, corrupt or different
    PARTIAL = "partial"  # some replicas could not be read, and the others are intact
    GONE = "gone"  # deleted before or during the check
    ERROR = "error"  # it could not be checked


@dataclass(frozen=True, slots=True)
class EntrySample:
    """An evenly spread sample of a ledger's entries.

    Attributes:
        count: The number of entries to check.
        ratio: The fraction of entries to check, which overrides `count`.
        seed: The same seed selects the same entries of a ledger.
    """

    count: int | None = None
    ratio: float | None = None
    seed: int = 0

    def __post_init__(self) -> None:
        ratio = NON_NEGATIVE.then(lambda ratio: min(ratio, 1))
        count = NON_NEGATIVE.then(whole_limit)
        check_fields(self, count=optional(count), ratio=optional(ratio), seed=optional(one_of(NUMBER, TEXT)))

    def size(self, total: int) -> int:
        """Return how many of `total` entries the sample contains."""
        wanted = self.count if self.ratio is None else -int(-total * self.ratio // 1)
        return total if wanted is None else min(wanted, total)

    def entry_ids(self, ledger_id: int, first: int, last: int) -> Iterator[int]:
        """Yield ascending ids, one from each interval of the range, or all ids if the sample is as large."""
        total = last - first + 1
        wanted = self.size(total)
        if wanted == total:
            yield from range(first, last + 1)
            return
        drawn = random.Random(f"{self.seed} {ledger_id}")
        for n in range(wanted):
            yield first + drawn.randrange(n * total // wanted, (n + 1) * total // wanted)


@dataclass(slots=True)
class LedgerVerification:
    """The result for one ledger.

    Attributes:
        ledger_id: The ledger.
        digest: The name of its digest type.
        entries: The number of entries that were checked.
        copies: The number of replicas that were read.
        size_bytes: The size of these replicas.
        bad: The number of bad replicas of each kind.
        gone: Whether the ledger was deleted before or during the check.
        error: Why it could not be checked completely.
    """

    ledger_id: LedgerId
    digest: str | None = None  # with DUMMY, replicas are only compared
    entries: int = 0
    copies: int = 0
    size_bytes: int = 0  # including headers
    bad: Counter[str] = field(default_factory=Counter)
    gone: bool = False
    error: BkctlError | None = None

    @property
    def state(self) -> VerificationState:
        if self.gone:
            return VerificationState.GONE
        if any(
            count
            for fault, count in self.bad.items()
            if fault not in (ReplicaFault.UNREACHABLE, ReplicaFault.GIVEN_UP)
        ):
            return VerificationState.BAD
        if self.error is not None:
            return VerificationState.ERROR
        return VerificationState.PARTIAL if self.bad[ReplicaFault.UNREACHABLE] else VerificationState.OK


@dataclass(frozen=True, slots=True)
class VerificationScope:
    """What to check in one ledger.

    Attributes:
        ledger_id: The ledger.
        first: The first entry id.
        last: The last entry id, or None for the last one that may have been acknowledged.
        sample: The entries to check in that range, or None for all.
        bookies: The bookies whose replicas are read. Empty means all.
        password: The ledger's password, or None to use the one in its metadata.
    """

    ledger_id: LedgerId
    first: int = 0
    last: int | None = None
    sample: EntrySample | None = None
    bookies: Collection[BookieId] = ()
    password: bytes | None = None

    def __post_init__(self) -> None:
        check_fields(self, last=optional(INT), bookies=optional(list_of(TEXT).then(tuple), ()))


async def verify_ledger(
    client: BookKeeper,
    reader: ReplicaReader,
    scope: VerificationScope,
    on_bad: Callable[[BadRange], None],
    on_checked: Callable[[int], None],
    turn: asyncio.Event,
) -> LedgerVerification:
    """Verify one ledger. An error that concerns only this ledger is returned in the result.

    `on_checked` receives the number of checked entries after each batch. Unless there is little to read, the
    check waits for `turn`, which bounds the memory of concurrent checks. Raises MetadataStoreError.
    """
    check = LedgerVerification(scope.ledger_id)
    try:
        stored = await read_valid_metadata(client, scope.ledger_id)
        if not turn.is_set() and not _is_small(scope, stored.value):
            await turn.wait()
            stored = await read_valid_metadata(client, scope.ledger_id)
        run = _Verifier(client, reader, scope, stored, check)
        if turn.is_set():
            await run.run(on_bad, on_checked)
        else:
            await reader.window.wait_for_capacity()
            count, size_bytes = _amount(scope, stored.value)
            expected_bytes = (size_bytes + count * OVERHEAD_BYTES) * stored.value.write_quorum_size
            await reader.window.track(asyncio.create_task(run.run(on_bad, on_checked)), expected_bytes)
        reject_unfinished_import(scope.ledger_id, stored.value)
    except NoSuchLedgerOnMetadataServerError as error:
        check.gone, check.error = True, error
    except MetadataStoreError:
        raise
    except BkctlError as error:
        check.error = error
    return check


def _is_small(scope: VerificationScope, metadata: LedgerMetadata) -> bool:
    """Return whether the ledger is closed, and few entries and bytes of it are to be read."""
    count, size_bytes = _amount(scope, metadata)
    return metadata.closed and count <= _SMALL_ENTRIES and size_bytes <= BATCH_BYTES


def _amount(scope: VerificationScope, metadata: LedgerMetadata) -> tuple[int, int]:
    """Return the number of entries to read from a closed ledger, and their estimated size."""
    entries = metadata.last_entry_id + 1
    count = max(0, (entries if scope.last is None else scope.last + 1) - scope.first)
    if scope.sample is not None:
        count = scope.sample.size(count)
    return count, count * metadata.length // max(entries, 1)


class _Verifier:
    def __init__(
        self,
        client: BookKeeper,
        reader: ReplicaReader,
        scope: VerificationScope,
        stored: Versioned[LedgerMetadata],
        check: LedgerVerification,
    ) -> None:
        self._client = client
        self._reader = reader
        self._scope = scope
        self._check = check
        self._stored = stored
        self._read_s = asyncio.get_running_loop().time()
        self._waits = 0
        self._unclosed: LedgerReader | None = None  # knows the LAC of such a ledger
        self._digester: Digester | None = checked_digester(scope.ledger_id, stored.value, scope.password)
        if stored.value.digest_type is None:
            self._digester = None  # detected from the first replicas
        self._adopt()

    def _adopt(self) -> None:
        metadata = self._stored.value
        self._firsts = [segment.first_entry_id for segment in metadata.segments]
        self._write_sets = write_sets(RoundRobinSchedule.of(metadata))
        self._record = LossRecord.of(metadata)

    async def run(self, on_bad: Callable[[BadRange], None], on_checked: Callable[[int], None]) -> None:
        scope, check, joiner = self._scope, self._check, RangeJoiner()
        last = await self._last()
        ids: Iterable[int] = (
            range(scope.first, last + 1)
            if scope.sample is None
            else scope.sample.entry_ids(scope.ledger_id, scope.first, last)
        )
        if scope.bookies:
            ids = chain.from_iterable(map(self._requested_among, batched(ids, _SMALL_ENTRIES)))
        metadata = self._stored.value
        replicas = min(metadata.write_quorum_size, len(scope.bookies) or metadata.write_quorum_size)
        ahead = ReadAhead(
            metadata, self._reader.limits, self._fetch_limited, self._extent_of, replicas=replicas
        )

        def found(runs: Iterator[BadRange]) -> None:
            for run in runs:
                check.bad[run.fault.value] += run.entries
                on_bad(run)

        try:
            async with aclosing(ahead.batches(ids)) as batches:
                async for batch, requests, responses in batches:
                    requests, responses, bad = await self._find_bad_with_retries(batch, requests, responses)
                    found(joiner.batch(requests, bad))
                    check.entries += len(set().union(*requests.values())) if scope.bookies else len(batch)
                    for bodies in map(entries_among, responses.values()):
                        check.copies += len(bodies)
                        check.size_bytes += total_size(bodies)
                    on_checked(check.entries)
        finally:
            found(joiner.end())
        if check.bad:
            # Replicas also vanish if the ledger is deleted.
            await self._client.metadata.ledgers.read(scope.ledger_id)

    async def _last(self) -> int:
        """Return the last entry to check. Raises NoSuchEntryError, ReadError."""
        scope, metadata = self._scope, self._stored.value
        end = known_end(metadata, {}) if metadata.closed else await self._unclosed_end()
        last = end if scope.last is None else scope.last
        if last > end or (scope.first > end and scope.first > 0):
            beyond = max(last, scope.first)
            raise self._check.error or NoSuchEntryError(
                f"ledger {scope.ledger_id} has no entry {beyond}; the last one is {end}"
            )
        return last

    async def _unclosed_end(self) -> int:
        """Return the last entry that may have been acknowledged, or record why it is unknown."""
        scope, metadata = self._scope, self._stored.value
        try:
            async with await self._client.open_ledger_no_recovery(scope.ledger_id, scope.password) as ledger:
                self._unclosed, self._stored = ledger, ledger._metadata
                self._adopt()
                return max(ledger.last_add_confirmed, (await ledger._unconfirmed_ids()).stop - 1)
        except (ReadError, RequestTimeoutError) as error:  # the bookies that respond give a lower bound
            digester = checked_digester(scope.ledger_id, metadata, scope.password)
            ensemble = metadata.last_segment.ensemble
            end = known_end(metadata, await query_bookies(self._client, scope.ledger_id, ensemble, digester))
            if scope.last is None or scope.last > end:
                self._check.error = error
            return end

    async def _without_unconfirmed(self, bad: list[BadReplica]) -> list[BadReplica]:
        """Omit the missing replicas of unconfirmed entries, which need not have been acknowledged."""
        if (ledger := self._unclosed) is None:
            return bad

        def is_doubtful(replica: BadReplica) -> bool:
            return replica.fault is ReplicaFault.MISSING and replica.entry_id > ledger.last_add_confirmed

        if self._check.error is None and any(map(is_doubtful, bad)):
            try:
                await ledger.read_end(0)  # the writer has had the time of `_waited`
            except UnconfirmedEndError as error:
                self._check.error = error
        return [replica for replica in bad if not is_doubtful(replica)]

    def _requests_for(self, batch: Sequence[int]) -> dict[BookieId, list[int]]:
        """Return the entries of the batch that each bookie should have."""
        segments, wanted = self._stored.value.segments, self._scope.bookies
        requests: dict[BookieId, list[int]] = {}
        start = 0
        while start < len(batch):
            following, end = bisect_right(self._firsts, batch[start]), len(batch)
            if following < len(segments):
                end = bisect_left(batch, self._firsts[following], start)
            ensemble = segments[following - 1].ensemble
            for offset in range(len(ensemble)):
                index = BookieIndex((batch[start] + offset) % len(ensemble))
                if ids := ids_on(index, self._write_sets, batch[start:end]):
                    requests.setdefault(ensemble[index], []).extend(ids)
            start = end
        return {b: ids for b, ids in requests.items() if b in wanted} if wanted else requests

    def _requested_among(self, batch: Sequence[int]) -> list[int]:
        """Return the entries of the batch that one of the selected bookies should have."""
        return sorted(set().union(*self._requests_for(batch).values()))

    async def _fetch_limited(self, batch: Sequence[int]) -> _Fetched:
        await self._reader.limiter.acquire(len(batch))
        return await self._fetch(batch)

    def _extent_of(self, fetched: _Fetched) -> Extent | None:
        """Measure the replicas of the bookie that has returned the latest entry of a batch."""
        _, requests, responses = fetched
        extents = []
        for bookie_id, results in responses.items():
            bodies = entries_among(results)
            if bodies and len(body := bodies[-1]) >= HEADER_BYTES:
                last = read_header(body)
                if last.entry_id in reversed(requests[bookie_id]):
                    extents.append(Extent(last.entry_id, last.length, len(bodies), total_size(bodies)))
        return max(extents, default=None)

    async def _fetch(self, batch: Sequence[int]) -> _Fetched:
        requests = self._requests_for(batch)
        results = await asyncio.gather(
            *(self._reader.read(bookie_id, self._scope.ledger_id, ids) for bookie_id, ids in requests.items())
        )
        return batch, requests, dict(zip(requests, results, strict=True))

    async def _find_bad_with_retries(
        self, batch: Sequence[int], requests: EntryRequests, responses: EntryResponses
    ) -> tuple[EntryRequests, EntryResponses, list[BadReplica]]:
        """Find the bad replicas of a batch, and read it again if they may be transient.

        Raises NoSuchLedgerOnMetadataServerError if the ledger was deleted in the meantime.
        """
        bad = self._bad(requests, responses)
        for _ in range(_RECHECKS_MAX):
            if not bad or not (await self._moved(batch, requests) or await self._waited(bad)):
                break
            _, requests, responses = await self._fetch(batch)
            bad = self._bad(requests, responses)
        return requests, responses, await self._without_unconfirmed(bad)

    def _bad(self, requests: EntryRequests, responses: EntryResponses) -> list[BadReplica]:
        ledger_id = self._scope.ledger_id
        if self._digester is None:
            self._digester = detect_digester(ledger_id, responses, requests, self._scope.password or b"")
            if self._digester is None and any(isinstance(a, bytes) for a in chain(*responses.values())):
                raise ReadError(
                    f"ledger {ledger_id}: its metadata names no digest, and its entries fit none; "
                    "if it is a MAC, give --password-file"
                )
        digester = self._digester or Digester(DigestType.DUMMY, b"")
        self._check.digest = None if self._digester is None else digester.digest_type.name
        return apply_loss_record(
            find_bad_replicas(ledger_id, requests, responses, digester), requests, self._record
        )

    async def _moved(self, batch: Sequence[int], requests: EntryRequests) -> bool:
        """Return whether the current metadata assigns the entries to other bookies than `requests`."""
        now = asyncio.get_running_loop().time()
        if now - self._read_s >= _REREAD_S:
            self._stored = await read_valid_metadata(self._client, self._scope.ledger_id)
            self._read_s = now
            self._adopt()
        return self._requests_for(batch) != requests

    async def _waited(self, bad: list[BadReplica]) -> bool:
        """Wait for replicas of an open ledger that may be in flight, and return whether it waited."""
        missing = any(copy.fault is ReplicaFault.MISSING for copy in bad)
        if self._stored.value.closed or not missing or self._waits >= _WAITS_MAX:
            return False
        self._waits += 1
        await asyncio.sleep(_REREAD_S)
        return True
