"""Tracks which ledgers belong to streams, and finds segments whose ledger no longer exists."""

import asyncio
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING

from bkctl.errors import BkctlError, MetadataSerializationError, NoSuchLedgerOnMetadataServerError
from bkctl.monitoring.snapshot import MissingLedger
from bkctl.monitoring.sources.api import ClusterSource
from bkctl.runtime import connection_errors, running_time
from bkctl.types import LedgerId

if TYPE_CHECKING:
    from bkctl.streams.owners import StreamOwner

_CHECKED_MAX = 100


def describe_stream(owner: "StreamOwner | None") -> str:
    """Describe a ledger's stream, or return "". The name comes last, because narrow columns show the end."""
    if owner is None:
        return ""
    part = "unused ledger" if owner.segment is None else f"segment {owner.segment}"
    return f"{part} of stream {owner.namespace}/{owner.stream}"


class StreamLedgers:
    """Maps ledgers to their streams for the ledger scan.

    A lookup that fails or times out sets `error` and keeps the previous owners, so that the scan can
    continue.
    """

    def __init__(self, source: ClusterSource, limit_ms: int | None) -> None:
        """Create the mapping. `limit_ms` is the timeout of each lookup, or None for no timeout."""
        self._source = source
        self._limit_s = None if limit_ms is None else limit_ms / 1000
        self._owners: Mapping[LedgerId, StreamOwner] = {}
        self.error = ""

    def owner_of(self, ledger_id: int) -> str:
        return describe_stream(self._owners.get(LedgerId(ledger_id)))

    async def refresh(self) -> set[LedgerId]:
        """Read the segments of all streams, and return their ledgers."""
        try:
            async with running_time.timeout(self._limit_s):
                self._owners = await self._source.stream_owners()
        except (BkctlError, TimeoutError) as error:
            self.error = connection_errors.reason(error)
            return set()
        self.error = ""
        return {ledger_id for ledger_id, owner in self._owners.items() if owner.segment is not None}

    async def missing(self, unlisted: Collection[LedgerId]) -> tuple[MissingLedger, ...]:
        """Return those of the `unlisted` ledgers that do not exist although a segment still needs them."""
        suspects = sorted(unlisted)[:_CHECKED_MAX]
        try:
            async with running_time.timeout(self._limit_s):
                found = await asyncio.gather(*map(self._if_missing, suspects))
        except (BkctlError, TimeoutError) as error:
            self.error = connection_errors.reason(error)
            return ()
        return tuple(filter(None, found))

    async def _if_missing(self, ledger_id: LedgerId) -> MissingLedger | None:
        owner = self._owners[ledger_id]
        try:
            await self._source.ledger(ledger_id)
        except NoSuchLedgerOnMetadataServerError:
            # The segment is read last, because a truncation marks it before it deletes the ledger.
            if await self._source.stream_needs(owner, ledger_id):
                return MissingLedger(ledger_id, owner.stream, owner.text)
        except MetadataSerializationError:
            pass  # the ledger scan reports corrupt metadata
        return None
