"""Checks the replacement that a writer or a recovery has chosen, before the metadata names it.

A bookie that was down when an id was reused still has the earlier ledger. Once the metadata names the bookie,
it can no longer prove that none of its entries belong to the new ledger. It would keep them, and serve them
in place of the adds that it misses. `replicas.membership` checks the bookies that join closed segments.
"""

import logging

from bkctl.client.transport.channel import BookieChannel
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import BookieHandleNotAvailableError, BookKeeperError, CorruptDataError, RequestTimeoutError
from bkctl.formats.entry import read_header
from bkctl.formats.ledger_identity import identity_of
from bkctl.runtime import running_time
from bkctl.runtime.tasks import together
from bkctl.types import INVALID_ENTRY_ID, BookieId, LedgerId, LedgerMetadata
from bkctl.wire.events import Contents

_URGENT_S = 2.0  # instead of the read timeout, if adds are waiting for the replacement
_BRIEF_S = 0.1  # for a generated id, whose reuse is too rare to delay every failover on a slow link
_NO_RESPONSE = (BookieHandleNotAvailableError, RequestTimeoutError, TimeoutError)

log = logging.getLogger(__name__)


class JoinCheck:
    """The check of one recovery, or of one writer. With `is_generated`, that writer did not choose its id."""

    def __init__(
        self,
        pool: BookiePool,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        *,
        recovery: bool = False,
        is_generated: bool = False,
    ) -> None:
        self._pool = pool
        self._ledger_id = ledger_id
        self._is_recovery = recovery
        self._is_generated = is_generated
        self._members = {bookie_id for segment in metadata.segments for bookie_id in segment.ensemble}

    async def admit(self, metadata: LedgerMetadata, bookie_id: BookieId, *, needed: bool) -> bool:
        """Have the bookie delete another ledger with this id, and return whether it may join.

        `needed` means that there is no ack quorum without a replacement. A bookie then joins even without a
        response, because it may be restarting, and it checks the id itself at the first add. A recovery then
        accepts any bookie, because the ledger would otherwise stay unreadable.
        """
        if bookie_id in self._members or (needed and self._is_recovery):
            return True
        limit_s = _BRIEF_S if self._is_generated else _URGENT_S if needed else None
        try:
            async with running_time.timeout(limit_s):
                has_other = await self._has_other_entries(metadata, bookie_id)
        except _NO_RESPONSE as error:
            log.info(
                "ledger %d: cannot check %s for an earlier ledger: %r", self._ledger_id, bookie_id, error
            )
            if not (needed or self._is_generated):
                return False
        else:
            if has_other:
                log.warning(
                    "ledger %d: %s cannot replace a bookie, because it has an earlier ledger with this id",
                    self._ledger_id, bookie_id,
                )  # fmt: skip
                return False
        self._members.add(bookie_id)
        return True

    async def _has_other_entries(self, metadata: LedgerMetadata, bookie_id: BookieId) -> bool:
        channel = self._pool.channel(bookie_id, recovery=self._is_recovery)
        if self._is_recovery:  # an interrupted recovery may have stored entries, so only identities count
            return await self._evict(channel, metadata) in (Contents.OTHER, Contents.MIXED)
        contents, last_entry_id = await together(self._evict(channel, metadata), self._last_entry_id(channel))
        if contents is Contents.UNKNOWN:  # re-replication may have stored entries of the earlier segments
            return last_entry_id >= metadata.last_segment.first_entry_id
        return contents is not Contents.OWN

    async def _evict(self, channel: BookieChannel, metadata: LedgerMetadata) -> Contents:
        try:
            return await channel.contents(self._ledger_id, identity_of(metadata), evict=True)
        except _NO_RESPONSE:
            raise
        except BookKeeperError:  # for example, this client lacks the permission to delete
            return Contents.UNKNOWN

    async def _last_entry_id(self, channel: BookieChannel) -> int:
        try:
            return read_header(await channel.read_last(self._ledger_id)).entry_id
        except _NO_RESPONSE:
            raise
        except (BookKeeperError, CorruptDataError):  # a reader would get no entry either
            return INVALID_ENTRY_ID
