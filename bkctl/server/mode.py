"""Applies a bookie's reasons for being read-only to its adds, and publishes its mode."""

import asyncio
from collections.abc import Callable

from bkctl.config.bookie import BookieSettings
from bkctl.errors import RefusedError
from bkctl.server.bookie import Bookie
from bkctl.server.read_only import ReadOnlyPolicy
from bkctl.server.state_publisher import StatePublisher

_OPERATOR = "an operator asked for it"


class BookieMode:
    """Whether a bookie is writable, on the event loop. After a change of `policy`, call `apply` or `publish`.

    Each function in `observers` is called whenever the mode may have changed.
    """

    def __init__(
        self, settings: BookieSettings, policy: ReadOnlyPolicy, bookie: Bookie, publisher: StatePublisher
    ) -> None:
        self.policy = policy
        self.publisher = publisher
        self.observers: list[Callable[[], object]] = []
        self._settings = settings
        self._bookie = bookie
        self._outdated = asyncio.Event()

    def apply(self) -> None:
        """Make the bookie reject or accept adds, according to the current reasons."""
        bookie = self._bookie
        bookie.high_priority_writes = self.policy.recovery_adds
        bookie.read_only = bool(self.policy.reasons)
        if bookie.read_only:
            # Paused adds are now rejected, so that their peers can continue with reads.
            bookie.resume_writers()

    async def publish(self) -> None:
        """Apply the reasons, then publish the mode. The bookie must have registered."""
        self.apply()
        for observer in self.observers:
            observer()
        await self.publisher.update(self.policy.reasons)

    def publish_soon(self) -> None:
        """Apply the reasons, and leave the publication to `run`, because the store may be unavailable."""
        self.apply()
        self._outdated.set()

    async def run(self) -> None:
        """Publish the mode after each `publish_soon`, until cancelled."""
        while True:
            await self._outdated.wait()
            self._outdated.clear()
            await self.publish()

    async def set_read_only(self, wanted: bool) -> None:
        """Enter or leave read-only mode at an operator's request. The request does not survive a restart.

        Raises RefusedError if readOnlyModeEnabled is false.
        """
        if wanted and not self._settings.read_only_mode_enabled:
            raise RefusedError("this bookie cannot become read-only: readOnlyModeEnabled is false")
        self.policy.set_reason("operator", _OPERATOR if wanted else None, severe=False)
        await self.publish()
