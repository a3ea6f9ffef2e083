"""Checks the replacement that a writer or a recovery has chosen, before the metadata names it.

A bookie that was down when an id was reused still has the earlier ledger. Once the metadata names the bookie,
it can no longer prove that none of its entries belong to the new ledger. It would keep them, and serve them
in place of the adds that it misses. `replicas.membership` checks the bookies that join closed segments.
"""

import logging
from collections.abc import Callable
from contextlib import suppress

from bkctl.client.transport.channel import BookieChannel
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import BookieHandleNotAvailableError, BookKeeperError, CorruptDataError, RequestTimeoutError
from bkctl.formats.entry import read_header
from bkctl.formats.ledger_identity import identity_of
from bkctl.runtime import running_time
from bkctl.runtime.tasks import together
from bkctl.types import INVALID_ENTRY_ID, BookieId, LedgerId, LedgerMetadata
from bkctl.wire.events import Contents

_BRIEF_S = 0.1  # a reuse is too rare to delay every failover by a slow link or a hung spare
_URGENT_S = 2.0  # instead of the read timeout, if adds are waiting for the replacement
_NO_RESPONSE = (BookieHandleNotAvailableError, RequestTimeoutError, TimeoutError)

log = logging.getLogger(__name__)


class JoinCheck:
    """The check of one writer, or of one recovery.

    Args:
        on_failure: Receives a bookie that is rejected because it does not respond.
        is_chosen: Whether the writer has chosen the ledger's id. Otherwise, there is no sign of a reuse, and
            a bookie joins unless it promptly shows one.
    """

    def __init__(
        self,
        pool: BookiePool,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        on_failure: Callable[[BookieId], None],
        *,
        is_chosen: bool = False,
        is_recovery: bool = False,
    ) -> None:
        self._pool = pool
        self._ledger_id = ledger_id
        self._on_failure = on_failure
        self._is_chosen = is_chosen
        self._is_recovery = is_recovery
        self._members = {bookie_id for segment in metadata.segments for bookie_id in segment.ensemble}

    async def admit(self, metadata: LedgerMetadata, bookie_id: BookieId, *, needed: bool) -> bool:
        """Have the bookie delete another ledger with this id, and return whether it may join.

        `needed` means that there is no ack quorum without a replacement. A bookie then joins even without a
        response, because it may be restarting, and it checks the id itself at the first add. A recovery then
        accepts any bookie, because the ledger would otherwise stay unreadable.
        """
        if bookie_id in self._members or (needed and self._is_recovery):
            return True
        is_suspect = self._is_chosen or await self._promptly_shows_other_entries(metadata, bookie_id)
        if is_suspect and not await self._clear(metadata, bookie_id, needed=needed):
            return False
        self._members.add(bookie_id)
        return True

    async def _promptly_shows_other_entries(self, metadata: LedgerMetadata, bookie_id: BookieId) -> bool:
        with suppress(*_NO_RESPONSE):
            async with running_time.timeout(_BRIEF_S):
                return await self._has_other_entries(metadata, bookie_id, evict=False)
        return False

    async def _clear(self, metadata: LedgerMetadata, bookie_id: BookieId, *, needed: bool) -> bool:
        """Request the deletion, and return whether the bookie may join afterwards."""
        try:
            async with running_time.timeout(_URGENT_S if needed else None):
                has_other = await self._has_other_entries(metadata, bookie_id, evict=True)
        except _NO_RESPONSE as error:
            log.info(
                "ledger %d: cannot check %s for an earlier ledger: %r", self._ledger_id, bookie_id, error
            )
            if not needed:
                self._on_failure(bookie_id)
            return needed
        if has_other:
            log.warning(
                "ledger %d: %s cannot replace a bookie, because it has an earlier ledger with this id",
                self._ledger_id, bookie_id,
            )  # fmt: skip
        return not has_other

    async def _has_other_entries(self, metadata: LedgerMetadata, bookie_id: BookieId, *, evict: bool) -> bool:
        channel = self._pool.channel(bookie_id, recovery=self._is_recovery)
        if self._is_recovery:  # an interrupted recovery may have stored entries, so only identities count
            return await self._contents(channel, metadata, evict) in (Contents.OTHER, Contents.MIXED)
        contents, last_entry_id = await together(
            self._contents(channel, metadata, evict), self._last_entry_id(channel)
        )
        if contents is Contents.UNKNOWN:  # re-replication may have stored entries of the earlier segments
            return last_entry_id >= metadata.last_segment.first_entry_id
        return contents is not Contents.OWN

    async def _contents(self, channel: BookieChannel, metadata: LedgerMetadata, evict: bool) -> Contents:
        try:
            return await channel.contents(self._ledger_id, identity_of(metadata), evict=evict)
        except _NO_RESPONSE:
            raise
        except BookKeeperError:  # for example, this client lacks the permission to delete
            return Contents.UNKNOWN

    async def _last_entry_id(self, channel: BookieChannel) -> int:
        try:
            return read_header(await channel.read_last(self._ledger_id)).entry_id
        except _NO_RESPONSE:
            raise
        except BookKeeperError, CorruptDataError:  # a reader would get no entry either
            return INVALID_ENTRY_ID
