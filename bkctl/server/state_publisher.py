"""Publishes whether a bookie is writable or read-only, in its log and in the metadata store.

If the metadata store is unavailable when the mode changes, each later `update` retries until it succeeds.
"""

import asyncio
import logging
from collections.abc import Collection

from bkctl.errors import MetadataStoreError
from bkctl.formats.service_info import BookieServiceInfo
from bkctl.metadata.registration import RegistrationManager
from bkctl.server.read_only import reason_prefixes
from bkctl.types import BookieId

log = logging.getLogger(__name__)


class StatePublisher:
    """Keeps one bookie's registration in line with its mode.

    `reasons` holds the read-only reasons that were last logged, and is empty while the bookie is writable.
    """

    def __init__(self, registration: RegistrationManager) -> None:
        self._registration = registration
        self._readonly: bool | None = False  # the mode in the metadata store, or None if it is unknown
        self._lock = asyncio.Lock()
        self._unregistered = False
        self.reasons: frozenset[str] = frozenset()  # without details; see `reason_prefixes`

    @property
    def missing(self) -> str:
        """Why the bookie is not registered, and hence invisible to clients. Empty if it is registered."""
        return self._registration.missing

    async def register(self, bookie_id: BookieId, info: BookieServiceInfo, reasons: Collection[str]) -> None:
        """Register the bookie, as read-only if there are `reasons`.

        Raises as `RegistrationManager.register`.
        """
        self.reasons = reason_prefixes(reasons)
        if reasons:
            log.warning("the bookie starts read-only: %s", "; ".join(sorted(reasons)))
        self._readonly = bool(reasons)
        await self._registration.register(bookie_id, info, readonly=self._readonly)

    async def update(self, reasons: Collection[str]) -> None:
        """Publish a change of mode. Raises BookieStartError if another process holds the bookie's id."""
        if reason_prefixes(reasons) != self.reasons:
            self.reasons = reason_prefixes(reasons)
            words = f"read-only: {'; '.join(sorted(reasons))}" if reasons else "writable"
            log.warning("the bookie is now %s", words)
        async with self._lock:
            readonly = bool(self.reasons)
            if readonly == self._readonly or self._unregistered:
                return
            self._readonly = None  # a change that fails may still take effect later
            try:
                await (self._registration.to_readonly() if readonly else self._registration.to_writable())
                self._readonly = readonly
            except MetadataStoreError as error:
                log.warning("cannot publish the new mode yet, will retry: %s", error)

    async def unregister(self) -> None:
        """Unregister the bookie. A failure is only logged, because the node expires with the session."""
        self._unregistered = True
        try:
            await self._registration.unregister()
        except MetadataStoreError as error:
            log.warning("cannot unregister, the registration will expire with the session: %s", error)
