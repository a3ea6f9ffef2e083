"""Tracks outages of the metadata store, and logs one line when an outage begins and one when it ends."""

import asyncio
import logging
import math

SLOW_S = 1.0  # a slower response counts as the end of an outage, even without a connection loss

log = logging.getLogger(__name__)


class Outage:
    """The outages that one session observes. Times are on the event loop's clock."""

    def __init__(self) -> None:
        self._started_s: float | None = None
        self._ended_s = -math.inf
        self._why = ""
        self._has_warned = False
        self.proxy_failure = ""
        """Why the client's proxy has failed in the last attempt to reconnect."""

    @property
    def lasted_s(self) -> float:
        """The duration of the current outage, or 0 if there is none."""
        return 0.0 if self._started_s is None else asyncio.get_running_loop().time() - self._started_s

    def describe(self) -> str:
        """Describe the current outage with its cause."""
        return f"the metadata store is unavailable: {self.proxy_failure or self._why}"

    def begin(self, why: str) -> None:
        """Record that the store is unavailable. Idempotent."""
        if self._started_s is None:
            self._started_s, self._why = asyncio.get_running_loop().time(), why
            log.warning("%s; waiting for it", self.describe())

    def end(self) -> None:
        """Record that the store is available. Idempotent."""
        self.proxy_failure = ""
        if self._started_s is not None:
            self._ended_s = asyncio.get_running_loop().time()
            log.warning("the metadata store is back after %.1f s", self._ended_s - self._started_s)
            self._started_s, self._has_warned = None, False

    def warn_once(self, consequence: str) -> None:
        """Log only the first consequence of the current outage, which many writers may share."""
        if not self._has_warned:
            self._has_warned = True
            log.warning("%s", consequence)

    def record_proxy_failure(self, why: str) -> None:
        """Record why the proxy has failed during the current outage, or "" if it works again."""
        if self._started_s is not None:
            self.proxy_failure = why

    def record_response(self, sent_s: float) -> None:
        """Record a response to a request that was sent at `sent_s`."""
        self.end()
        now_s = asyncio.get_running_loop().time()
        if now_s - sent_s > SLOW_S:
            self._ended_s = now_s

    def ended_within(self, seconds: float) -> bool:
        """Return whether an outage ended recently, so that other sessions' nodes may still be missing."""
        return asyncio.get_running_loop().time() - self._ended_s < seconds
