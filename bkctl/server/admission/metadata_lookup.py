"""Reads ledger metadata for the requests that wait for it, in batches.

A request never fails because the store is slow, since clients take most errors as permanent. After a short
wait it is *overdue*, and may complete from the bookie's own records. Otherwise it waits until the store
responds, and the client's timeout decides. `fence_lookup` and `denial_check` have the rules for that.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from itertools import batched, chain
from typing import NamedTuple

from bkctl.errors import BkctlError, IncorrectParameterError
from bkctl.metadata.ledgers import LedgerResult
from bkctl.metadata.retry import STORE_UNAVAILABLE
from bkctl.metadata.store import MetadataStore
from bkctl.server.tasks import BatchQueue, Spawn
from bkctl.types import LedgerId, LedgerMetadata

log = logging.getLogger(__name__)

OVERDUE_S = 0.25
_OVERDUE_AGAIN_S = 5.0
_BATCH_LEDGERS = 1000
_RESULTS_AT_ONCE = 64  # each may release requests, which take the event loop's time
_NEXT_BATCH_S = 0.05  # maximum wait for one batch, while the next one accumulates
_RETRY_S = 0.25
_WARNING_INTERVAL_S = 60.0

Found = LedgerMetadata | BkctlError
"""A ledger's metadata, or the error that shows it to be missing or corrupt, or its id to be invalid."""


class _Request(NamedTuple):
    ledger_id: LedgerId
    on_found: Callable[[Found], None]
    on_overdue: Callable[[float], bool]


_Batch = dict[LedgerId, list[_Request]]


class MetadataLookup:
    """Reads the metadata of ledgers on the event loop. Its callers limit the memory of waiting requests.

    Args:
        needs_no_sync: Selects the results that are valid even from a lagging server. They save a round trip.
        at_once: How many ledgers get their results in one iteration of the event loop.
        after_results: Is called after the callbacks of such an iteration, before anything else runs.
    """

    def __init__(
        self,
        store: MetadataStore,
        spawn: Spawn,
        needs_no_sync: Callable[[Found], bool] | None = None,
        *,
        at_once: int = _RESULTS_AT_ONCE,
        after_results: Callable[[], None] = lambda: None,
    ) -> None:
        self._at_once = at_once
        self._after_results = after_results
        self._needs_no_sync = needs_no_sync
        self._store = store
        self._spawn = spawn
        self._queue = BatchQueue(spawn, self._start_batches)
        self._warned_s = -_WARNING_INTERVAL_S

    def request(
        self, ledger_id: LedgerId, on_found: Callable[[Found], None], on_overdue: Callable[[float], bool]
    ) -> None:
        """Call `on_found` with the ledger's metadata, from a read that begins after this call.

        While the store does not respond, `on_overdue` is called from time to time with the seconds waited. If
        it returns True, it has completed the request, and neither function is called again.
        """
        self._queue.put(_Request(ledger_id, on_found, on_overdue))

    async def _start_batches(self, requests: list[_Request]) -> None:
        waiting: _Batch = {}
        for request in requests:
            waiting.setdefault(request.ledger_id, []).append(request)
        batches = map(dict, batched(waiting.items(), _BATCH_LEDGERS))
        await asyncio.wait([self._spawn(self._complete(batch)) for batch in batches], timeout=_NEXT_BATCH_S)

    async def _complete(self, batch: _Batch) -> None:
        """Complete all requests of the batch, and remove them from it."""
        reading = self._spawn(self._read_with_retries(batch))
        waited_s = OVERDUE_S
        await asyncio.wait([reading], timeout=OVERDUE_S)
        while not reading.done():
            _notify_overdue(batch, waited_s)
            self._after_results()
            if not batch:
                reading.cancel()
                return
            if waited_s > OVERDUE_S:
                self._warn(next(iter(batch)))
            waited_s += _OVERDUE_AGAIN_S
            await asyncio.wait([reading], timeout=_OVERDUE_AGAIN_S)

    def _warn(self, ledger_id: LedgerId) -> None:
        now_s = asyncio.get_running_loop().time()
        if now_s - self._warned_s >= _WARNING_INTERVAL_S:
            self._warned_s = now_s
            log.warning("requests are waiting for the metadata store, such as one for ledger %d", ledger_id)

    async def _read_with_retries(self, batch: _Batch) -> None:
        can_exist = self._store.ledgers.can_exist
        if invalid := [each for each in batch if not can_exist(each)]:
            errors = (IncorrectParameterError(f"no ledger can have the id {each}") for each in invalid)
            self._deliver(batch, zip(invalid, errors, strict=True))
        if self._needs_no_sync is not None:
            with suppress(BkctlError):  # the loop retries
                await self._deliver_all(batch, await self._fetch([*batch]), self._needs_no_sync)
        while batch:
            try:
                await self._deliver_all(batch, await self._fetch_synced([*batch]))
            except BkctlError as error:
                log.debug("cannot read ledger metadata for waiting requests, retrying: %s", error)
                if not isinstance(error, STORE_UNAVAILABLE):
                    await self._read_singly(batch)
                await asyncio.sleep(_RETRY_S)

    async def _read_singly(self, batch: _Batch) -> None:
        """Read each ledger alone, so that one node that denies access does not delay the others."""
        for ledger_id in [*batch]:
            with suppress(BkctlError):
                await self._deliver_all(batch, await self._fetch_synced([ledger_id]))

    def _fetch_synced(self, ledger_ids: list[LedgerId]) -> Awaitable[list[list[LedgerResult]]]:
        """Send a sync ahead of the read, because the connected server may lag behind."""
        return self._store.tree.after_sync(self._store.root, partial(self._fetch, ledger_ids))

    async def _fetch(self, ledger_ids: list[LedgerId]) -> list[list[LedgerResult]]:
        return [group async for group in self._store.ledgers.read_many(ledger_ids)]

    async def _deliver_all(
        self, batch: _Batch, groups: list[list[LedgerResult]], is_valid: Callable[[Found], bool] | None = None
    ) -> None:
        for number, results in enumerate(batched(chain.from_iterable(groups), self._at_once)):
            if number:
                await asyncio.sleep(0)
            self._deliver(batch, [each for each in results if is_valid is None or is_valid(each[1])])

    def _deliver(self, batch: _Batch, results: Iterable[tuple[LedgerId, Found]]) -> None:
        try:
            for ledger_id, found in results:
                for request in batch.pop(ledger_id, ()):
                    request.on_found(found)
        finally:
            self._after_results()


def _notify_overdue(batch: _Batch, waited_s: float) -> None:
    for ledger_id, requests in [*batch.items()]:
        if remaining := [request for request in requests if not request.on_overdue(waited_s)]:
            batch[ledger_id] = remaining
        else:
            del batch[ledger_id]
