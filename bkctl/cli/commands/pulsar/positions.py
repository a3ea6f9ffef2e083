"""Reads the positions of Pulsar cursors, from their ledgers if the metadata store does not have them."""

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from bkctl.errors import BkctlError, CorruptDataError, NoSuchLedgerError, NoSuchLedgerOnMetadataServerError

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.pulsar.catalogue import Topic
    from bkctl.pulsar.managed_ledgers import Cursor, CursorProgress

_READS_AT_ONCE = 64


class CursorPositions:
    """Reads the positions of many cursors with bounded concurrency."""

    def __init__(self, client: "BookKeeper") -> None:
        self._client = client
        self._reads = asyncio.Semaphore(_READS_AT_ONCE)

    async def of(self, topic: "Topic", report: Callable[[str], None]) -> "dict[str, CursorProgress]":
        """Return the positions of a topic's cursors, and report unreadable ones and unknown fields."""
        known: dict[str, CursorProgress] = {}
        answers = await asyncio.gather(*(self._of(cursor, report) for cursor in topic.cursors.values()))
        for name, found in zip(topic.cursors, answers, strict=True):
            if isinstance(found, BkctlError):
                report(f"cursor {name} of {topic.name}: {found}")
            else:
                known[name] = found
        return known

    async def _of(self, cursor: "Cursor", report: Callable[[str], None]) -> "CursorProgress | BkctlError":
        from bkctl.pulsar.open_ledgers import newest_positions

        if cursor.ledger_id is not None:
            try:
                async with self._reads:
                    if found := await newest_positions(self._client, cursor.ledger_id, report):
                        return found[-1]
            except NoSuchLedgerError, NoSuchLedgerOnMetadataServerError:
                return CorruptDataError(f"its ledger {cursor.ledger_id} is gone")
            except BkctlError as error:
                return error
        if cursor.progress is None:
            return CorruptDataError("it has no position")
        return cursor.progress

    async def entries_of(self, ledger_id: int, report: Callable[[str], None]) -> int | None:
        """Return the number of stored entries of an open ledger, or report why it is unknown.

        The LAC would be too low, because an idle broker does not confirm its last entry.
        """
        from bkctl.pulsar.open_ledgers import last_stored

        try:
            async with self._reads:
                return await last_stored(self._client, ledger_id) + 1
        except BkctlError as error:
            report(f"the entries of the open ledger {ledger_id} are not counted: {error}")
            return None
