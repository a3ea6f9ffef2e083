"""A model of ledgers for the streams library, without the replication protocol.

It gives only the protocol's guarantees. Acknowledged entries persist. A recovery fences the ledger, and may
keep or drop the entries in flight. Readers see an entry once a later entry or the close confirms it.
During an outage of the bookies, adds fail, although some of their entries may be stored.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any, Self

from bkctl.errors import (
    BookieHandleNotAvailableError,
    ClientClosedError,
    LedgerFencedError,
    LedgerRecoveryError,
    NoSuchEntryError,
    NoSuchLedgerOnMetadataServerError,
    NotEnoughBookiesError,
    ReadError,
    UnconfirmedEndError,
)
from bkctl.quorum.reads import Entry
from bkctl.types import EntryId, LedgerId, LedgerMetadata
from tests.sim.event_loop import SimLoop
from tests.sim.world import MS, World

_POLL_US = 2 * MS


@dataclass(slots=True)
class _Ledger:
    entries: list[Entry] = field(default_factory=list)  # stored on an ack quorum, or in flight
    stored: int = -1  # the last entry that an ack quorum stores
    visible: int = -1
    fenced: bool = False
    closed: bool = False
    custom_metadata: dict[str, bytes] = field(default_factory=dict)
    creator: object = None

    def close(self, end: int) -> None:
        del self.entries[end + 1 :]
        self.closed, self.stored, self.visible = True, end, end


class LedgerWorld:
    """The bookies of one simulation."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.random = world.stream("ledgers")
        self.ledgers: dict[int, _Ledger] = {}
        self.made = 0
        self.absence = 0.0  # the probability that no bookie responds to a reader
        self.outage: Exception | None = None  # the error of all adds, while the bookies are down
        self.registered = True  # bookies that are down may still be chosen for a ledger

    def delay(self) -> int:
        slow = self.random.random() < 0.05
        return 1 + int(self.random.random() * MS * (20 if slow else 1))

    def close_fenced(self, ledger: _Ledger) -> None:
        """Finish a recovery, which keeps any number of the entries in flight."""
        if not ledger.closed:
            ledger.close(self.random.randint(ledger.stored, len(ledger.entries) - 1))

    def find(self, ledger_id: int) -> _Ledger:
        try:
            return self.ledgers[ledger_id]
        except KeyError:
            raise NoSuchLedgerOnMetadataServerError(f"no ledger {ledger_id}") from None


class SimClient:
    """One process's replacement for `BookKeeper`, with the methods that streams use."""

    def __init__(self, ledgers: LedgerWorld, loop: SimLoop) -> None:
        self._ledgers = ledgers
        self._loop = loop
        self.settings = SimpleNamespace(store_patience_ms=None, add_timeout_ms=5_000)
        self.metadata: Any = None
        self.fenced_others = 0  # the open ledgers of other processes that this one has fenced
        self.chooser = SimpleNamespace(ensemble=self._ensemble)
        self.pool = SimpleNamespace(channel=lambda _bookie_id: SimpleNamespace(capacity=self.travel))

    async def _ensemble(self, sizes: Any, *_placement: object) -> list[str]:
        return [f"bookie-{number}" for number in range(sizes.ensemble_size)]

    def _require_own_loop(self) -> None:
        assert asyncio.get_running_loop() is self._loop

    async def travel(self) -> None:
        arrived = self._loop.create_future()
        self._ledgers.world.after(
            self._ledgers.delay(),
            lambda: self._loop.post_event(lambda: arrived.done() or arrived.set_result(None)),
        )
        await arrived

    async def create_ledger(self, **_shape: Any) -> "SimWriter":
        await self.travel()
        if not self._ledgers.registered:
            raise NotEnoughBookiesError("no bookie is registered")
        self._ledgers.made += 1
        ledger = self._ledgers.ledgers[self._ledgers.made] = _Ledger(creator=self)
        return SimWriter(self._ledgers, self._loop, LedgerId(self._ledgers.made), ledger)

    async def open_ledger(self, ledger_id: LedgerId, _password: bytes = b"") -> "SimReader":
        """Fence and close the ledger."""
        await self.travel()
        ledger = self._ledgers.find(ledger_id)
        self.fenced_others += not ledger.closed and ledger.creator is not self
        ledger.fenced = True
        await self.travel()
        await self.travel()
        if not ledger.closed and self._ledgers.outage:
            raise LedgerRecoveryError("the bookies are down")
        self._ledgers.close_fenced(ledger)
        await self.travel()
        return SimReader(self, ledger_id, ledger)

    async def open_ledger_no_recovery(
        self, ledger_id: LedgerId, password: bytes = b"", *, follows: bool = False
    ) -> "SimReader":
        await self.travel()
        self.require_bookies()
        reader = SimReader(self, ledger_id, self._ledgers.find(ledger_id))
        await self.travel()
        return reader

    async def delete_ledger(self, ledger_id: LedgerId) -> None:
        await self.travel()
        self._ledgers.find(ledger_id)
        del self._ledgers.ledgers[ledger_id]
        await self.travel()

    async def close(self) -> None: ...

    def require_bookies(self) -> None:
        if self._ledgers.outage or self._ledgers.random.random() < self._ledgers.absence:
            self._ledgers.world.covered["no bookie responded"] += 1
            raise BookieHandleNotAvailableError("no bookie responses")

    def there(self, ledger_id: LedgerId) -> bool:
        return ledger_id in self._ledgers.ledgers


class SimWriter:
    writable = True

    def __init__(self, ledgers: LedgerWorld, loop: SimLoop, ledger_id: LedgerId, ledger: _Ledger) -> None:
        self.ledger_id = ledger_id
        self._ledgers = ledgers
        self._loop = loop
        self._ledger = ledger
        self._next_id = 0
        self._confirmed = -1
        self._error: Exception | None = None  # of the first add that has failed
        self._rejection: Exception | None = None  # as `_error`, but before the response has arrived
        self._pending: list[asyncio.Future[Any]] = []
        self._arrival = self._response_at = 0  # the latest times, which keep adds and responses in order

    def append(self, payload: bytes) -> "asyncio.Future[Any]":
        return self._add([payload], lambda first, _last: first)

    def append_many(self, payloads: Sequence[bytes]) -> "asyncio.Future[Any]":
        return self._add(payloads, lambda first, last: (first, last))

    async def add(self, payload: bytes) -> Any:
        return await self.append(payload)

    async def wait_writable(self) -> None: ...

    def send(self) -> None: ...

    def _add(self, payloads: Sequence[bytes], result: Callable[[int, int], Any]) -> "asyncio.Future[Any]":
        world, outcome = self._ledgers.world, self._loop.create_future()
        first, self._next_id = self._next_id, self._next_id + len(payloads)
        last, lac = self._next_id - 1, self._confirmed
        self._arrival = max(self._arrival, world.now + self._ledgers.delay())

        def arrive() -> None:
            ledger = self._ledger
            if ledger.fenced or self._error:
                response(LedgerFencedError("the ledger is fenced"))
                return
            ledger.visible = max(ledger.visible, lac)
            ledger.entries += [
                Entry(EntryId(first + place), payload, EntryId(lac), 0)
                for place, payload in enumerate(payloads)
            ]
            self._response_at = max(self._response_at, world.now + self._ledgers.delay())
            world.after(self._response_at - world.now, store)

        def store() -> None:
            if self._ledger.closed:
                kept = self._ledger.stored >= last and not self._ledger.fenced
                response(None if kept else LedgerFencedError("the ledger is fenced"))
                return
            self._rejection = self._rejection or self._ledgers.outage
            if self._rejection is None:
                self._ledger.stored = max(self._ledger.stored, last)
            response(self._rejection)

        def response(error: Exception | None) -> None:
            world.after(0, lambda: self._loop.post_event(settle, error))

        def settle(error: Exception | None) -> None:
            if error := self._error or error:
                self._fail(error)
            elif not outcome.done():
                self._confirmed = max(self._confirmed, last)
                outcome.set_result(result(first, last))

        world.after(self._arrival - world.now, arrive)
        self._pending.append(outcome)
        return outcome

    def _fail(self, error: Exception) -> None:
        self._error = self._error or error
        pending, self._pending = self._pending, []
        for outcome in pending:
            if not outcome.done():
                outcome.set_exception(self._error)

    def tell_readers(self) -> None:
        confirmed = self._confirmed

        def arrive() -> None:
            if not self._ledger.closed:
                self._ledger.visible = max(self._ledger.visible, confirmed)

        self._ledgers.world.after(self._ledgers.delay(), arrive)

    async def abort(self) -> None:
        self._fail(ClientClosedError("the writer was aborted"))

    def _is_progressing(self) -> bool:
        return False

    def _end_if_stalled(self, _store: object) -> None: ...

    async def close(self) -> None:
        while self._confirmed < self._next_id - 1 and not self._error:
            await asyncio.sleep(0.001)
        if self._ledger.fenced:
            raise LedgerFencedError("another program recovers the ledger")
        if self._error and self._ledgers.random.random() < 0.5:  # the metadata store has failed too
            raise self._error
        self._ledger.close(self._confirmed)


class SimReader:
    def __init__(self, client: SimClient, ledger_id: LedgerId, ledger: _Ledger) -> None:
        self._client = client
        self._ledger_id = ledger_id
        self._ledger = ledger
        self.last_add_confirmed = EntryId(ledger.visible)
        self._stored = len(ledger.entries)
        self.closed = ledger.closed
        self.metadata = LedgerMetadata(1, 1, 1, (), custom_metadata=ledger.custom_metadata)
        self._handle_closed = False

    async def close(self) -> None:
        self._handle_closed = True

    @property
    def deleted(self) -> bool:
        return not self._client.there(self._ledger_id)

    async def read(self, first: int, last: int) -> list[Entry]:
        await self._client.travel()
        self._client.require_bookies()
        if self.deleted:
            raise NoSuchLedgerOnMetadataServerError(f"no ledger {self._ledger_id}")
        if last > self._ledger.visible:
            raise ReadError(f"entry {last} is not confirmed")
        return self._ledger.entries[first : last + 1]

    async def read_unconfirmed(self, first: int, last: int) -> list[Entry]:
        await self._client.travel()
        self._client.require_bookies()
        if last >= len(self._ledger.entries):
            raise NoSuchEntryError(f"no entry {last}")
        return self._ledger.entries[first : last + 1]

    async def _unconfirmed_ids(self) -> range:
        return range(0) if self.closed else range(self.last_add_confirmed + 1, self._stored)

    async def read_end(self, wait_ms: float) -> EntryId:
        clock = asyncio.get_running_loop().time
        deadline_s = clock() + wait_ms / 1000
        while await self._unconfirmed_ids():
            await self._client.travel()
            self._client.require_bookies()
            self.closed, self.last_add_confirmed = self._ledger.closed, EntryId(self._ledger.visible)
            if await self._unconfirmed_ids() and clock() >= deadline_s:
                raise UnconfirmedEndError(f"ledger {self._ledger_id} has unconfirmed entries")
            await asyncio.sleep(_POLL_US / 1e6)
        return self.last_add_confirmed

    async def entries(self, first: int = 0, last: int | None = None) -> AsyncIterator[Entry]:
        last = self.last_add_confirmed if last is None else last
        for entry_id in range(first, last + 1):
            yield (await self.read(entry_id, entry_id))[0]

    async def tail(self, first: int) -> AsyncIterator[Entry]:
        while not self.deleted:
            if self._handle_closed:
                raise ClientClosedError("the reader is closed")
            self.closed, end = self._ledger.closed, self._ledger.visible
            self.last_add_confirmed = EntryId(end)
            async for entry in self.entries(first):
                yield entry
                first = entry.entry_id + 1
            if self.closed and first > end:
                return
            await asyncio.sleep(_POLL_US / 1e6)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_error: object) -> None: ...
