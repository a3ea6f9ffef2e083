"""The timeout of a lookup in a stream, for commands that can finish without its result."""

from typing import TYPE_CHECKING

from bkctl.runtime.running_time import Timeout

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper

_ROUND_TRIPS = 24  # to list the segments, open a ledger, connect with a proxy and TLS, and read a few entries


def lookup_timeout(client: "BookKeeper", limit_s: float) -> Timeout:
    """Limit a block to `limit_s`, plus the time that the distance and the transfer of entries need."""
    distance_s = _ROUND_TRIPS * client.metadata.tree.pace.round_trip_s
    return Timeout(limit_s + distance_s, progress=lambda: client.pool.moved_s)
