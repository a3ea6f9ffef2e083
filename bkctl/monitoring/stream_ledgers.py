"""Tracks which ledgers belong to streams, and finds segments whose ledger no longer exists."""

from collections.abc import Collection, Mapping

from bkctl.errors import BkctlError, MetadataSerializationError, NoSuchLedgerOnMetadataServerError
from bkctl.monitoring.snapshot import MissingLedger
from bkctl.monitoring.sources.api import ClusterSource
from bkctl.runtime import connection_errors, running_time
from bkctl.runtime.tasks import map_concurrently
from bkctl.streams.owners import OwnerSearch, StreamOwner
from bkctl.types import LedgerId

_NODES_PER_STREAM = 4
_CHECKED_MAX = 100


def describe_stream(owner: StreamOwner | None) -> str:
    """Describe a ledger's stream, or return "". The name comes last, because narrow columns show the end."""
    if owner is None:
        return ""
    part = "unused ledger" if owner.segment is None else f"segment {owner.segment}"
    return f"{part} of stream {owner.namespace}/{owner.stream}"


class StreamLedgers:
    """Maps ledgers to their streams for the ledger scan.

    A search that fails or runs out of time keeps what it has found, so that the scan can continue.

    Attributes:
        error: Why the last search failed, or "".
        checked: How many streams it has read and listed, if it ran out of time.
        node_count: Roughly how many nodes it has read.
    """

    def __init__(self, source: ClusterSource) -> None:
        self._source = source
        self._owners: Mapping[LedgerId, StreamOwner] = {}
        self.error = ""
        self.checked: tuple[int, ...] = ()
        self.node_count = 0

    def owner_of(self, ledger_id: int) -> str:
        return describe_stream(self._owners.get(LedgerId(ledger_id)))

    async def refresh(self, limit_s: float | None) -> set[LedgerId]:
        """Read the segments of the streams for at most `limit_s`, and return their ledgers."""
        search, limit = OwnerSearch(), running_time.timeout(limit_s)
        self.error, self.checked = "", ()
        try:
            async with limit:
                await self._source.search_streams(search)
            self._owners = search.owners
        except (BkctlError, TimeoutError) as error:
            self._owners = {**self._owners, **search.owners}
            if limit.expired():
                self.checked = search.checked, search.listed
            else:
                self.error = connection_errors.reason(error)
        self.node_count = search.checked * _NODES_PER_STREAM + len(search.owners)
        return {ledger_id for ledger_id, owner in search.owners.items() if owner.segment is not None}

    async def missing(self, unlisted: Collection[LedgerId]) -> tuple[MissingLedger, ...]:
        """Return those of the `unlisted` ledgers that do not exist although a segment still needs them."""
        suspects = sorted(unlisted)[:_CHECKED_MAX]
        try:
            found = await map_concurrently(self._if_missing, suspects, _CHECKED_MAX)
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
