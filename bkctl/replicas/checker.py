"""Finds out which entries of a ledger its bookies have.

The checker requests each bookie's list of entries, and reads entries where a bookie provides no list. Bookies
before 4.10 provide none, and upstream's DbLedgerStorage leaves the request unanswered. Autorecovery and the
inspection commands share it, and differ in two parameters: the `Backoff`, and which entries are read.

Source: upstream LedgerChecker.
"""

import asyncio
import enum
import math
from collections import defaultdict
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.read.window import DISTANT_S
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import (
    BkctlError,
    BookieHandleNotAvailableError,
    BookKeeperError,
    CorruptDataError,
    DataUnknownError,
    NoSuchEntryError,
    RequestTimeoutError,
    WriteOnReadOnlyBookieError,
)
from bkctl.formats.availability import Availability
from bkctl.formats.entry_set import EntrySet
from bkctl.formats.ledger_identity import identity_of
from bkctl.formats.loss_record import LossRecord
from bkctl.quorum.gaps import Gap, GapFinder, Stripe, entries_beyond, gaps_of
from bkctl.quorum.lac import NEGATIVE
from bkctl.replicas.fragments import LedgerFragment, find_missing_fragments
from bkctl.replicas.reader import ReplicaReader
from bkctl.replicas.sampling import ReplicaSampler
from bkctl.runtime import running_time
from bkctl.runtime.tasks import supervised
from bkctl.types import (
    INVALID_ENTRY_ID,
    BookieId,
    BookieIndex,
    EntryId,
    LedgerId,
    LedgerMetadata,
    is_unfinished_import,
)

LIST_TIMEOUT_MS = 600_000  # the upper limit, for the longest ledgers
GAPS_KEPT_MAX = 100_000  # in the report of one stripe
_LIST_MS_PER_ENTRY = 0.02  # added to the read timeout; enough for slow and busy bookies
_REQUESTS_PER_BOOKIE = 4  # with more in flight, the requests to a busy bookie would keep timing out
_SHORT_LISTS_PER_BOOKIE, _SHORT_LIST_ENTRIES = 64, 1_024  # at a distance, their time is that of the network


def list_timeout_ms(read_timeout_ms: int, entries: int) -> int:
    """Return how long a bookie may take to list a ledger with this many entries."""
    return read_timeout_ms + min(LIST_TIMEOUT_MS, int(entries * _LIST_MS_PER_ENTRY))


@dataclass(frozen=True, slots=True)
class Backoff:
    """How long a checker remembers a bookie's failure, for all ledgers.

    Attributes:
        unresponsive_s: How long `check` fails at once for a bookie that did not respond.
        no_list_s: How long no list is requested from a bookie that has never provided one. If it is not 0,
            the checker also applies `list_timeout_ms` itself, because its pool serves ledgers of any length.
    """

    unresponsive_s: float
    no_list_s: float


REPEATED_CHECKS = Backoff(unresponsive_s=5.0, no_list_s=600.0)
SINGLE_CHECK = Backoff(unresponsive_s=0, no_list_s=0)


class Sampling(enum.Enum):
    """Which entries `survey` reads from a bookie that provides no list."""

    NONE = enum.auto()
    ENDS = enum.auto()  # the first and the last; bookies delete a ledger as a whole, so these reveal that
    ALL = enum.auto()


@dataclass(frozen=True, slots=True)
class StripeReport:
    """What a bookie has of one stripe.

    Attributes:
        found: The missing entries, or None if the bookie did not report any; `error` then says why.
        unknown: The number of entries that were read and were neither returned nor denied.
        beyond: The number of entries that the bookie lists after the ledger's known end.
        error: The last error.
        is_displaced: Whether the bookie stores another ledger with this id instead.
    """

    found: GapFinder | None
    unknown: int = 0
    beyond: int = 0
    error: str | None = None
    is_displaced: bool = False


@dataclass(frozen=True, slots=True)
class _NoList:
    """A bookie provided no list of entries."""

    reason: str


class _Offline:
    """The bookie's directory for the ledger is offline, so for this ledger the bookie is gone."""


@dataclass(frozen=True, slots=True)
class LedgerCheckResult:
    """The missing fragments of a ledger, up to its `confirmed` entry.

    `unknown_error` is set if a bookie lost data and does not know what it has. `fragments` then covers only
    the other bookies, and `unknown` has all fragments of such bookies. `offline` are the running bookies
    whose directory for the ledger is offline.
    """

    metadata: LedgerMetadata
    confirmed: EntryId
    fragments: list[LedgerFragment]
    unknown_error: DataUnknownError | None = None
    unknown: tuple[LedgerFragment, ...] = ()
    offline: frozenset[BookieId] = frozenset()


class UnknownReplicasError(DataUnknownError):
    """A bookie does not know what it has of a ledger. `found` has its fragments, as `unknown`."""

    def __init__(self, found: LedgerCheckResult) -> None:
        super().__init__(str(found.unknown_error))
        self.found = found


class ReplicaLister:
    """Queries single bookies. What it learns about a bookie's failures applies to all ledgers."""

    def __init__(
        self,
        pool: BookiePool,
        lists: BookiePool,
        read_timeout_ms: int,
        read_share: float = 0,
        backoff: Backoff = REPEATED_CHECKS,
    ) -> None:
        self._lists = lists
        self._read_timeout_ms = read_timeout_ms
        self._backoff = backoff
        self._reads = ReplicaSampler(pool, read_share)
        self._listing: set[BookieId] = set()  # bookies that have provided a list
        self._no_lists: dict[BookieId, tuple[float, _NoList]] = {}  # until when not to request one
        self._silent: dict[BookieId, tuple[float, str]] = {}  # the end of the back-off, and its reason
        self._progress_s = defaultdict[BookieId, float](lambda: -math.inf)
        self._turns: defaultdict[BookieId, asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(_REQUESTS_PER_BOOKIE)
        )
        self._short_turns: defaultdict[BookieId, asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(_SHORT_LISTS_PER_BOOKIE)
        )
        self._read_share = read_share

    @asynccontextmanager
    async def _turn(self, bookie_id: BookieId, last_entry_id: int) -> AsyncIterator[None]:
        """Wait until the bookie may be queried. Its first responses reveal which limit applies."""
        async with self._turns[bookie_id]:
            is_short = (
                last_entry_id < _SHORT_LIST_ENTRIES and bookie_id in self._listing and not self._read_share
            )
            if not is_short or self._lists.channel(bookie_id).round_trip_s < DISTANT_S:
                yield
                return
        async with self._short_turns[bookie_id]:
            yield

    async def stored(
        self,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        confirmed: EntryId,
        seed: int,
        bookie_id: BookieId,
    ) -> Availability | DataUnknownError | _Offline | None:
        """Return the bookie's entries, or None if it has all. An unresponsive bookie starts a back-off."""
        clock = asyncio.get_running_loop().time
        async with self._turn(bookie_id, confirmed):
            until_s, why = self._silent.get(bookie_id, (0.0, ""))
            if clock() < until_s:
                raise RequestTimeoutError(why)
            try:
                return await self._ask(ledger_id, metadata, confirmed, seed, bookie_id)
            except DataUnknownError as error:
                return error
            except WriteOnReadOnlyBookieError:
                return _Offline()
            except (RequestTimeoutError, BookieHandleNotAvailableError) as error:
                self._silent[bookie_id] = clock() + self._backoff.unresponsive_s, str(error)
                raise

    async def _ask(
        self,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        confirmed: EntryId,
        seed: int,
        bookie_id: BookieId,
    ) -> Availability | None:
        try:
            listed = await self._list(ledger_id, metadata, confirmed, bookie_id)
        except NEGATIVE:
            return Availability()
        read = await self._reads.stored(
            ledger_id, metadata, confirmed, bookie_id, listed=not isinstance(listed, _NoList), seed=seed
        )
        return listed if read is None and not isinstance(listed, _NoList) else read

    async def _list(
        self, ledger_id: LedgerId, metadata: LedgerMetadata, confirmed: int, bookie_id: BookieId
    ) -> Availability | _NoList:
        """Request a bookie's list of entries. Raises BookKeeperError."""
        now_s = asyncio.get_running_loop().time()
        if (known := self._no_lists.get(bookie_id)) is not None and now_s < known[0]:
            return known[1]
        try:
            async with self._while_progressing(bookie_id, confirmed + 1):
                listed = await self._lists.channel(bookie_id).list_entries(ledger_id, identity_of(metadata))
        except (*NEGATIVE, DataUnknownError, WriteOnReadOnlyBookieError):  # it lists other ledgers, or will
            raise
        except (TimeoutError, BookKeeperError) as error:
            if bookie_id in self._listing:  # it is only busy or unavailable
                raise RequestTimeoutError(f"bookie {bookie_id} does not list its entries now") from None
            no_list = _NoList(str(error))
            self._no_lists[bookie_id] = now_s + self._backoff.no_list_s, no_list
            return no_list
        self._listing.add(bookie_id)
        return listed

    @asynccontextmanager
    async def _while_progressing(self, bookie_id: BookieId, entries: int) -> AsyncIterator[None]:
        """Raise TimeoutError if the bookie shows no progress during the request for a list.

        A bookie loads the lists of all processes one at a time, and after its clients' reads. Each list that
        it returns therefore counts as progress. So does any response of a bkctl bookie, because it fails the
        requests that wait for a stalled disk or journal.
        """
        if not self._backoff.no_list_s:
            yield
            return
        clock = asyncio.get_running_loop().time
        timeout_s = list_timeout_ms(self._read_timeout_ms, entries) / 1000

        async def probe() -> None:
            while True:
                await asyncio.sleep(timeout_s / 2)
                with suppress(BkctlError):
                    if not (await self._lists.channel(bookie_id).capacity()).is_estimate:
                        self._progress_s[bookie_id] = clock()

        async with running_time.Timeout(timeout_s, lambda: self._progress_s[bookie_id]), supervised(probe):
            yield
        self._progress_s[bookie_id] = clock()


class LedgerChecker(ReplicaLister):
    """Compares the replicas of ledgers with their metadata."""

    def __init__(
        self, client: BookKeeper, lists: BookiePool, read_share: float = 0, backoff: Backoff = REPEATED_CHECKS
    ) -> None:
        """`lists` is a separate pool with a long timeout, so that long lists delay no other request.

        `read_share` is the fraction of entries that `check` always reads, to detect corruption.
        """
        super().__init__(client.pool, lists, client.settings.read_timeout_ms, read_share, backoff)
        self._client = client
        self._reader = ReplicaReader(partial(client.pool.channel, replication=True))

    async def check(
        self,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        registered: Collection[BookieId],
        *,
        until: EntryId | None = None,
        seed: int = 0,
    ) -> LedgerCheckResult:
        """Return the fragments that the ledger lacks, optionally only for the entries up to `until`.

        The same `seed` samples the same entries. Raises BkctlError if a registered bookie does not report its
        entries. A bookie that lost data may need hours for that, so for a closed ledger its error is raised
        only if the other bookies lack nothing.
        """
        confirmed = metadata.last_entry_id
        if is_unfinished_import(metadata):  # its bookies owe no entry yet
            confirmed = INVALID_ENTRY_ID
        elif not metadata.closed:
            reader = await self._client.open_ledger_no_recovery(ledger_id, metadata.password or b"")
            confirmed = reader.last_add_confirmed
            await reader.close()
        if until is not None:
            confirmed = min(confirmed, until)
        members = sorted({b for segment in metadata.segments for b in segment.ensemble if b in registered})
        ask = partial(self.stored, ledger_id, metadata, confirmed, seed)
        results = await asyncio.gather(*map(ask, members))
        unknown_error = next((result for result in results if isinstance(result, DataUnknownError)), None)
        stored = {
            b: None if isinstance(a, DataUnknownError) else a
            for b, a in zip(members, results, strict=True)
            if not isinstance(a, _Offline)
        }
        fragments = find_missing_fragments(metadata, confirmed, stored)
        if fragments and (given_up := LossRecord.of(metadata).entries):
            fragments = [
                fragment
                for fragment in fragments
                if fragment.gone
                or fragment.entries - given_up
                or await self._has_source(ledger_id, metadata, fragment, fragments)
            ]
        offline = frozenset(members).difference(stored)
        found = LedgerCheckResult(metadata, confirmed, fragments, unknown_error, offline=offline)
        if unknown_error is not None:
            in_doubt = {b for b, a in zip(members, results, strict=True) if isinstance(a, DataUnknownError)}
            every = find_missing_fragments(metadata, confirmed, {})
            found = replace(found, unknown=tuple(each for each in every if each.bookie_id in in_doubt))
            if metadata.closed and not any(each.gaps for each in found.unknown):  # no entry is in doubt
                return replace(found, unknown=(), unknown_error=None)
            if not (fragments and metadata.closed):
                raise UnknownReplicasError(replace(found, fragments=[]))
        return found

    async def _has_source(
        self,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        fragment: LedgerFragment,
        fragments: list[LedgerFragment],
    ) -> bool:
        """Return whether an entry of `fragment` has an intact replica, although all were given up."""
        lacking = {other.index: other.entries for other in fragments if other.segment == fragment.segment}
        for index, bookie_id in enumerate(fragment.segment.ensemble):
            stored = replace(fragment.stripe, index=BookieIndex(index)).entries() & fragment.entries
            if index in lacking:
                stored -= lacking[BookieIndex(index)]
            if stored and (await self._reads.intact(ledger_id, metadata, bookie_id, stored)).groups:
                return True
        return False

    async def find_missing_entries(
        self, ledger_id: LedgerId, metadata: LedgerMetadata, stripe: Stripe, bookie_id: BookieId
    ) -> tuple[Gap, ...]:
        """Return the entries of `stripe` that a bookie lacks, whether or not the metadata names it.

        Every entry counts: a bookie that gives no list is read completely. Raises BookKeeperError if the
        bookie does not respond.
        """
        if not stripe.entry_count:
            return ()
        async with self._turn(bookie_id, stripe.last):
            try:
                stored = await self._list(ledger_id, metadata, EntryId(stripe.last), bookie_id)
            except (*NEGATIVE, WriteOnReadOnlyBookieError):
                stored = Availability()
            except DataUnknownError as error:  # in limbo it lists nothing, but serves what it has
                stored = _NoList(str(error))
        if isinstance(stored, _NoList):
            stored = await self._reads.intact(ledger_id, metadata, bookie_id, stripe.entry_ids())
        return tuple(gaps_of(stored, stripe, stripe.entry_count).gaps)

    async def survey(
        self,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        last_entry_id: int,
        bookie_id: BookieId,
        stripes: Sequence[Stripe],
        sampling: Sampling,
    ) -> list[StripeReport]:
        """Report what one bookie has of each stripe. A failure of the bookie is part of the report."""
        try:
            listed = await self._list(ledger_id, metadata, last_entry_id, bookie_id)
            if not isinstance(listed, _NoList):
                return _compare(listed, stripes, last_entry_id)
            reason = listed.reason
        except NEGATIVE as error:
            reports = _compare(Availability(), stripes, last_entry_id)
            return [replace(each, is_displaced=isinstance(error, NoSuchEntryError)) for each in reports]
        except WriteOnReadOnlyBookieError:
            return [StripeReport(None, error="its directory for this ledger is offline") for _ in stripes]
        except (BookKeeperError, CorruptDataError) as error:
            reason = str(error)
        if sampling is Sampling.NONE:
            return [StripeReport(None, error=f"it does not list its entries: {reason}") for _ in stripes]
        given_up = LossRecord.of(metadata).entries
        return [await self._read(ledger_id, bookie_id, stripe, sampling, given_up) for stripe in stripes]

    async def _read(
        self, ledger_id: LedgerId, bookie_id: BookieId, stripe: Stripe, sampling: Sampling, given_up: EntrySet
    ) -> StripeReport:
        found, unknown, error = GapFinder(stripe, GAPS_KEPT_MAX), 0, None
        ends_only = sampling is Sampling.ENDS
        ends = (
            sorted({stripe.next_at(stripe.first), stripe.last_at(stripe.last)}) if stripe.entry_count else []
        )
        wanted = (e for e in ends if e not in given_up) if ends_only else stripe.entry_ids()
        async for entry_id, response in self._reader.unreadable(bookie_id, ledger_id, wanted):
            if isinstance(response, NEGATIVE) and ends_only:
                found = GapFinder(stripe, GAPS_KEPT_MAX)
                found.missing(stripe.first, stripe.last)
            elif isinstance(response, NEGATIVE):
                found.missing(entry_id, entry_id)
            else:
                unknown, error = unknown + 1, str(response)
        return StripeReport(found.end(), unknown=unknown, error=error)


def _compare(listed: Availability, stripes: Sequence[Stripe], last_entry_id: int) -> list[StripeReport]:
    beyond = entries_beyond(listed, last_entry_id)
    return [StripeReport(gaps_of(listed, stripe, GAPS_KEPT_MAX), beyond=beyond) for stripe in stripes]
