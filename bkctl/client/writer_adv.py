"""The handle for writing a ledger with entry ids that the caller chooses.

Source: upstream LedgerHandleAdv.
"""

import asyncio
from bisect import insort
from collections.abc import Sequence
from operator import itemgetter

from bkctl.client.arguments import NON_NEGATIVE_INT, payload_bytes
from bkctl.client.writer import LedgerWriter, Outcome
from bkctl.errors import IllegalOperationError
from bkctl.quorum.add_pipeline import Payload
from bkctl.types import EntryId


class LedgerWriterAdv(LedgerWriter):
    """A writer whose caller chooses the entry ids, returned by `BookKeeper.create_ledger_adv`.

    Entries may be submitted in any order, but are acknowledged in the order of their ids, starting at 0. A
    missing id therefore holds back all later adds. `close` does not wait for pending adds; it fails them.
    """

    _advanced = True

    def append(self, payload: Payload, entry_id: int | None = None) -> "asyncio.Future[EntryId]":
        """Submit an entry with the given id, without waiting for it to be stored.

        Args:
            payload: The content of the entry, as a bytes-like object.
            entry_id: The id of the entry. It is required.

        Returns:
            A future that resolves to `entry_id` once this entry and all earlier ones are acknowledged.

        Raises:
            DuplicateEntryIdError: An entry with this id was already added.
            IllegalOperationError: `entry_id` is missing.
            BookKeeperError: One of the errors of `LedgerWriter.append` applies.
        """
        self._require_capacity()
        payload = payload_bytes(payload)
        if len(payload) > self._payload_bytes_max:
            raise self._too_large(len(payload))
        if entry_id is not None and (type(entry_id) is not int or entry_id >> 63):
            entry_id = NON_NEGATIVE_INT("entry_id", entry_id)
        entry_id = None if entry_id is None else EntryId(entry_id)
        self._monitor.begin()
        self._perform(self._add, (payload,), entry_id)
        assert entry_id is not None
        outcome: Outcome = self._loop.create_future()
        call = entry_id, outcome, entry_id, self._appends.meter.submit(1, len(payload)), 1, len(payload)
        insort(self._appends.calls, call, key=itemgetter(0))
        if self.closed:  # the writer failed during this add
            assert self._adds.error is not None
            self._fail_outcomes(self._adds.error)
        return outcome

    def append_many(self, payloads: Sequence[Payload]) -> "asyncio.Future[tuple[EntryId, EntryId]]":
        """Raise `IllegalOperationError`, because each entry needs its own id."""
        raise IllegalOperationError("append_many is not supported: add each entry with its own entry_id")

    async def add(self, payload: Payload, entry_id: int | None = None) -> EntryId:
        """Add an entry with the given id, and wait until it and all earlier entries are acknowledged.

        If too many adds are outstanding, this waits instead of raising `TooManyRequestsError`.

        Args:
            payload: The content of the entry, as a bytes-like object.
            entry_id: The id of the entry. It is required.

        Returns:
            The id of the entry.

        Raises:
            DuplicateEntryIdError: An entry with this id was already added.
            IllegalOperationError: `entry_id` is missing.
            BkctlError: One of the errors of `LedgerWriter.add` applies.
        """
        await self.wait_writable()
        return await self.append(payload, entry_id)

    @property
    def _last_awaited(self) -> int:
        return self._pending.acked  # a gap may never be filled
