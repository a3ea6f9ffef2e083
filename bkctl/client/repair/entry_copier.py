"""Copies entries unchanged from bookies that store them to a bookie that lacks them.

Source: upstream LedgerFragmentReplicator, which differs in that it packs each entry again.
"""

import asyncio
import logging
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import chain, filterfalse
from typing import NamedTuple, cast

from bkctl.client.ensemble.bookie_watcher import BookieWatcher
from bkctl.client.read.batch_reads import read_batch
from bkctl.client.read.in_parts import Part, read_in_parts
from bkctl.client.settings import ClientSettings
from bkctl.client.transport.channel import BookieChannel
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import (
    BookieHandleNotAvailableError,
    BookKeeperError,
    DataUnknownError,
    DigestMatchError,
    ReadError,
    RequestTimeoutError,
)
from bkctl.formats.entry import Digester, read_header
from bkctl.formats.frame import LENGTH_BYTES
from bkctl.formats.request_v2 import ADD_ENTRY, ADD_PREFIX, RECOVERY_ADD, VERSION, pack_header
from bkctl.quorum.lac import NEGATIVE
from bkctl.quorum.reads import ids_on, write_sets
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.runtime import running_time
from bkctl.runtime.tasks import for_each
from bkctl.types import INVALID_ENTRY_ID, BookieId, BookieIndex, EntryId, LedgerId

BATCH_ENTRIES_MAX = 1_000
BATCH_BYTES = 1 << 20  # a batch ends with the read that reaches this size
SINGLE_READS = 8  # a source is asked for this many entries before a read returns none
_SALVAGED_AT_ONCE_MAX = 64

log = logging.getLogger(__name__)


class Salvage(NamedTuple):
    """The outcome of reading entries from all their sources.

    `corrupt` entries have only corrupt replicas, and `absent` entries have none.
    """

    found: dict[EntryId, bytes]
    corrupt: list[EntryId]
    absent: list[EntryId]

    @property
    def decided(self) -> Collection[EntryId]:
        return {*self.found, *self.corrupt, *self.absent} if self.corrupt or self.absent else self.found


class EntryCopier:
    """Reads verified replicas from source bookies and stores them on a target bookie.

    One instance serves any number of ledgers. It uses separate connections, so that it does not delay adds.
    """

    def __init__(self, pool: BookiePool, chooser: BookieWatcher, settings: ClientSettings) -> None:
        self._pool = pool
        self._chooser = chooser
        self._settings = settings
        self._reads_in_flight: Counter[BookieId] = Counter()  # per bookie
        self._routers: dict[tuple[BookieId, LedgerId], _BatchRouter] = {}

    async def read(
        self,
        ledger_id: LedgerId,
        digester: Digester,
        schedule: RoundRobinSchedule,
        sources: Mapping[BookieIndex, BookieId],
        entry_ids: Sequence[EntryId],
        failed: set[BookieId],
        *,
        is_small: bool = False,
    ) -> dict[EntryId, bytes]:
        """Read a batch of entries of one segment, and return those that pass digest verification.

        The result may be partial. If it lacks the first entry, no source can currently provide that entry.
        Reads are spread over the sources. Bookies in `failed` are skipped, and a bookie that does not respond
        is added to it. With `is_small`, the entries are known to fit into a batch, and are requested at once.
        """
        found: dict[EntryId, bytes] = {}
        quarantined, first = self._chooser.quarantined(), entry_ids[0]

        def rank(source: tuple[BookieIndex, BookieId]) -> tuple[bool, int, int]:
            turn = (source[0] + ledger_id + first) % schedule.ensemble_size
            return source[1] in quarantined, self._reads_in_flight[source[1]], turn

        async def read_from(bookie_id: BookieId, wanted: list[EntryId]) -> None:
            self._reads_in_flight[bookie_id] += 1
            try:
                channel = self._pool.channel(bookie_id, replication=True)
                found.update(await _SourceRead(channel, ledger_id, digester).read(wanted, is_small=is_small))
            except BookKeeperError as error:
                log.info("replicas of ledger %d: %s", ledger_id, error)
                failed.add(bookie_id)
            finally:
                self._reads_in_flight[bookie_id] -= 1

        ranked = sorted(sources.items(), key=rank)
        if is_small and schedule.striped:
            usable = [index for index, bookie_id in ranked if bookie_id not in failed]
            chosen = [[index for index in usable if index in each][:1] for each in write_sets(schedule)]
            shares = {sources[index]: ids for index in usable if (ids := ids_on(index, chosen, entry_ids))}
            await for_each(lambda share: read_from(*share), shares.items(), schedule.ensemble_size)
        for index, bookie_id in ranked:
            if len(found) == len(entry_ids):
                break
            wanted = ids_on(index, write_sets(schedule), [*filterfalse(found.__contains__, entry_ids)])
            if not wanted or bookie_id in failed:
                continue
            if first in found and sum(map(len, found.values())) >= BATCH_BYTES:
                break
            await read_from(bookie_id, wanted)
        return found

    async def salvage(
        self,
        ledger_id: LedgerId,
        digester: Digester,
        schedule: RoundRobinSchedule,
        sources: Mapping[BookieIndex, BookieId],
        entry_ids: Sequence[EntryId],
        failed: set[BookieId],
    ) -> Salvage:
        """Read entries, and report those that no source can provide. The report stops at an intact entry.

        An entry that may be on a bookie in `failed` is left undecided, and so are intact entries that exceed
        the size of a batch.
        """
        result = Salvage({}, [], [])
        start, count = 0, SINGLE_READS
        while not result.found and (requested := entry_ids[start : start + count]):
            start, count = start + count, min(2 * count, _SALVAGED_AT_ONCE_MAX)
            corrupt: set[EntryId] = set()
            undecided: set[EntryId] = set()
            for index, bookie_id in sources.items():
                wanted = [e for e in requested if e not in result.found and index in schedule.write_set(e)]
                responses = await self._verified(bookie_id, ledger_id, digester, wanted, failed)
                undecided.update(e for e in wanted if e not in responses)
                for entry_id, response in responses.items():
                    if isinstance(response, bytes):
                        result.found[entry_id] = response
                    elif isinstance(response, DigestMatchError | ReadError):
                        corrupt.add(entry_id)
                    elif not isinstance(response, (*NEGATIVE, DataUnknownError)):  # unknown: in limbo
                        undecided.add(entry_id)
                        failed.add(bookie_id)
            for entry_id in requested:
                if entry_id not in result.found and entry_id not in undecided:
                    (result.corrupt if entry_id in corrupt else result.absent).append(entry_id)
        return result

    async def _verified(
        self,
        bookie_id: BookieId,
        ledger_id: LedgerId,
        digester: Digester,
        entry_ids: list[EntryId],
        failed: set[BookieId],
    ) -> dict[EntryId, bytes | BookKeeperError]:
        """Return what `_SourceRead.examine` does, or nothing if the bookie does not respond."""
        if not entry_ids or bookie_id in failed:
            return {}
        try:
            channel = self._pool.channel(bookie_id, replication=True)
            return await _SourceRead(channel, ledger_id, digester).examine(entry_ids)
        except BookKeeperError as error:
            log.info("replicas of ledger %d: %s", ledger_id, error)
            failed.add(bookie_id)
            return {}

    async def last_entry_id(self, bookie_id: BookieId, ledger_id: LedgerId) -> EntryId | None:
        """Return the unverified id of a bookie's last entry.

        The result is -1 if the bookie returns no entry, and None if it does not respond.
        """
        sent_s, timeout_s = asyncio.get_running_loop().time(), self._settings.read_timeout_ms / 1000
        try:
            channel = self._pool.channel(bookie_id, replication=True)
            # This timeout includes the time to connect.
            async with running_time.timeout(
                timeout_s, extend=lambda: channel.is_response_delayed(sent_s, timeout_s)
            ):
                body = await channel.read_last(ledger_id)
            return EntryId(read_header(body).entry_id)
        except BookieHandleNotAvailableError, RequestTimeoutError, TimeoutError:
            return None
        except BookKeeperError:
            return INVALID_ENTRY_ID

    async def identical(
        self, bookie_id: BookieId, ledger_id: LedgerId, digester: Digester, bodies: Mapping[EntryId, bytes]
    ) -> set[EntryId]:
        """Return the entries that a bookie has with the same bytes, up to a failed read or a long gap.

        Raises:
            BookieHandleNotAvailableError: The bookie cannot be reached.
        """
        same: set[EntryId] = set()
        entry_ids = sorted(bodies)
        try:
            reads = _SourceRead(self._pool.channel(bookie_id, replication=True), ledger_id, digester)
            while entry_ids and (found := await reads.read(entry_ids)):
                same.update(entry_id for entry_id, body in found.items() if body == bodies[entry_id])
                entry_ids = entry_ids[bisect_right(entry_ids, max(found)) :]
        except BookieHandleNotAvailableError:
            raise
        except BookKeeperError as error:  # a bookie whose reads are overloaded may still accept the entries
            log.info("cannot compare the entries of ledger %d: %s", ledger_id, error)
        return same

    async def store(
        self,
        bookie_id: BookieId,
        ledger_id: LedgerId,
        master_key: bytes,
        bodies: Mapping[EntryId, bytes],
        stored: Callable[[set[EntryId]], None] | None = None,
    ) -> BookKeeperError | None:
        """Send entries to a bookie as recovery adds, and wait until each is synced or rejected.

        `stored` is called with the ids of the synced entries, as their responses arrive.

        Returns:
            The last rejection, or None if all entries were stored.

        Raises:
            BookKeeperError: No entry was stored, or the bookie did not respond.
        """
        key = bookie_id, ledger_id
        if key not in self._routers:
            self._routers[key] = _BatchRouter()
        router, batch = self._routers[key], _Batch(bodies, stored)
        channel = self._pool.channel(bookie_id, replication=True)
        channel.attach(ledger_id, router)
        router.deliver_stored()  # earlier responses do not count for this batch
        router.in_flight.append(batch)
        try:
            channel.send_adds(ledger_id, _frames(master_key, [*map(bodies.__getitem__, sorted(bodies))]))
            sent_s, timeout_s = asyncio.get_running_loop().time(), self._settings.add_timeout_ms / 1000
            async with running_time.timeout(
                timeout_s, extend=lambda: channel.are_adds_delayed(sent_s, timeout_s)
            ):
                return await batch.done
        except TimeoutError:
            raise RequestTimeoutError(f"bookie {bookie_id}: timed out while storing replicas") from None
        finally:
            router.in_flight.remove(batch)
            if not router.in_flight:
                channel.detach(ledger_id)
                del self._routers[key]


class _SourceRead:
    """Reads one batch from one bookie. It holds at most two entries more than `BATCH_BYTES`."""

    def __init__(self, channel: BookieChannel, ledger_id: LedgerId, digester: Digester) -> None:
        self._channel = channel
        self._ledger_id = ledger_id
        self._digester = digester

    async def read(self, entry_ids: Sequence[EntryId], *, is_small: bool = False) -> dict[EntryId, bytes]:
        """Return some intact entries, which include the first one if the bookie has it.

        Raises:
            BookKeeperError: The bookie did not respond.
        """
        batch = await read_batch(self._channel, self._ledger_id, entry_ids, BATCH_BYTES)
        if found := self._intact(entry_ids, batch):
            return found
        if is_small:
            return await self._read(entry_ids)
        if found := await self._read(entry_ids[:1]):
            return found | await self._read_following(found[entry_ids[0]], entry_ids[1:])
        results = await self.examine(entry_ids[1:SINGLE_READS]) if len(entry_ids) > 1 else {}
        return {entry_id: body for entry_id, body in results.items() if isinstance(body, bytes)}

    async def examine(self, entry_ids: Sequence[EntryId]) -> dict[EntryId, bytes | BookKeeperError]:
        """Return an intact entry or an error for each id. Raises as `read` does.

        Once the entries fill a batch, further intact ones are omitted, except for the first of `entry_ids`.
        """
        results: dict[EntryId, bytes | BookKeeperError] = {}
        size_bytes = 0

        def check(part: Part) -> None:
            nonlocal size_bytes
            for entry_id, response in part:
                if isinstance(response, BookKeeperError):
                    results[EntryId(entry_id)] = response
                elif self._digester.open_one(self._ledger_id, entry_id, response) is None:
                    results[EntryId(entry_id)] = DigestMatchError(f"entry {entry_id} is corrupt")
                elif size_bytes < BATCH_BYTES or entry_id == entry_ids[0]:
                    results[EntryId(entry_id)] = response
                    size_bytes += len(response)

        await read_in_parts(self._channel, self._ledger_id, entry_ids, check)
        return results

    async def _read_following(self, previous: bytes, entry_ids: Sequence[EntryId]) -> dict[EntryId, bytes]:
        """Read as many of the entries after `previous` as are known to fit; see `quorum.spans`."""
        count = min(len(entry_ids), BATCH_BYTES // len(previous) - 1)
        while count > 0:
            probe = await self._read(entry_ids[count - 1 : count])
            if not probe:
                count //= 2
                continue
            size_bytes = abs(read_header(*probe.values()).length - read_header(previous).length)
            if count == 1 or size_bytes <= BATCH_BYTES:
                return await self._read(entry_ids[: count - 1]) | probe
            count = max(1, min(count // 2, count * BATCH_BYTES // size_bytes))
        return {}

    async def _read(self, entry_ids: Sequence[EntryId]) -> dict[EntryId, bytes]:
        return self._intact(entry_ids, await self._channel.read_entries(self._ledger_id, entry_ids))

    def _intact(
        self, entry_ids: Sequence[EntryId], responses: Sequence[bytes | BookKeeperError]
    ) -> dict[EntryId, bytes]:
        found = dict(zip(entry_ids, responses, strict=False))  # a batch read may return fewer
        for position in self._digester.verify_batch(self._ledger_id, [*found], responses).invalid:
            del found[entry_ids[position]]
        return cast(dict[EntryId, bytes], found)


def _frames(master_key: bytes, bodies: Collection[bytes]) -> bytes:
    """Pack the entries as v2 recovery add frames, in the same layout as AddRequest."""
    header, rest = pack_header(VERSION, ADD_ENTRY, RECOVERY_ADD), ADD_PREFIX.size - LENGTH_BYTES
    sizes = [*map(len, bodies)]
    prefixes = {size: ADD_PREFIX.pack(rest + size, header, master_key) for size in set(sizes)}
    return b"".join(chain.from_iterable(zip(map(prefixes.__getitem__, sizes), bodies, strict=True)))


class _BatchRouter:
    """The AddSink that routes responses to the batches in flight for one ledger and one bookie.

    An entry is in at most one batch. The runs of a striped ledger are short, so those of one event loop
    iteration are processed together.
    """

    def __init__(self) -> None:
        self.in_flight: list[_Batch] = []
        self._runs: list[range] = []

    def adds_stored(self, _bookie_id: BookieId, first_entry_id: int, last_entry_id: int) -> None:
        if not self._runs:
            asyncio.get_running_loop().call_soon(self.deliver_stored)
        self._runs.append(range(first_entry_id, last_entry_id + 1))

    def deliver_stored(self) -> None:
        entry_ids = set(chain.from_iterable(self._runs))
        self._runs.clear()
        for batch in [*self.in_flight]:
            batch.adds_stored(entry_ids)

    def add_failed(self, _bookie_id: BookieId, entry_id: int, error: BookKeeperError) -> None:
        self.deliver_stored()
        for batch in [*self.in_flight]:
            batch.add_failed(entry_id, error)

    def channel_lost(self, _bookie_id: BookieId, error: BookKeeperError) -> None:
        self.deliver_stored()
        for batch in [*self.in_flight]:
            batch.lost(error)


def no_replica_error(
    entry_id: EntryId, sources: Collection[BookieId], failed: Collection[BookieId]
) -> ReadError:
    """Return the error for an entry without an intact replica. The sources in `failed` did not respond."""
    if not sources:
        return ReadError(f"all bookies that had entry {entry_id} are lost")
    silent = f"; {', '.join(sorted(failed))} did not respond" if failed else ""
    return ReadError(f"entry {entry_id} has no intact replica on {', '.join(sources)}{silent}")


class _Batch:
    """Tracks the responses to one batch of entries that was sent to a bookie."""

    def __init__(self, entry_ids: Collection[EntryId], stored: Callable[[set[EntryId]], None] | None) -> None:
        self._stored = stored
        self._unanswered = set(entry_ids)
        self._any_stored = False
        self._rejection: BookKeeperError | None = None
        self.done: asyncio.Future[BookKeeperError | None] = asyncio.get_running_loop().create_future()

    def adds_stored(self, entry_ids: set[int]) -> None:
        if not (own := self._unanswered & entry_ids):
            return
        if self._stored is not None:
            self._stored(own)
        self._any_stored = True
        self._unanswered -= own
        self._check()

    def add_failed(self, entry_id: int, error: BookKeeperError) -> None:
        if EntryId(entry_id) in self._unanswered:
            self._unanswered.remove(EntryId(entry_id))
            self._rejection = error
            self._check()

    def lost(self, error: BookKeeperError) -> None:
        if not self.done.done():
            self.done.set_exception(type(error)(str(error)))  # each waiter gets its own exception object

    def _check(self) -> None:
        if self._unanswered or self.done.done():
            return
        if self._rejection is not None and not self._any_stored:
            self.done.set_exception(self._rejection)
        else:
            self.done.set_result(self._rejection)
