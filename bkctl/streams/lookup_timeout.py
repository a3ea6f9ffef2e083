"""The timeout of a lookup in a stream, for commands that can finish without its result."""

import math
from typing import TYPE_CHECKING

from bkctl.runtime.running_time import Timeout

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper

_ROUND_TRIPS = 24  # to list the segments, open a ledger, connect with a proxy and TLS, and read a few entries


def lookup_timeout(client: "BookKeeper", limit_s: float, max_s: float = math.inf) -> Timeout:
    """Limit a block to `limit_s`, plus the time that the distance and the transfer of entries need.

    Whatever the distance, the block ends after `max_s` without progress.
    """
    distance_s = _ROUND_TRIPS * client.metadata.tree.pace.round_trip_s
    return Timeout(min(limit_s + distance_s, max_s), progress=lambda: client.pool.moved_s)
