"""Remembers the master keys of the fenced ledgers that this bookie has just deleted.

A recovery can race with the deletion of its ledger, and Apache BookKeeper then responds "no such ledger". A
tombstone alone does not justify that response to a client that has not verified the bookie's identity,
because the client may mean another cluster's ledger with the same id; see `denial_check`.
"""

from collections import OrderedDict
from collections.abc import Callable
from hmac import compare_digest

_KEPT_NS = 60 * 10**9
_KEPT_MAX = 1000


class RecentDeletions:
    """The newest deletions of the last minute. Used on the event loop."""

    def __init__(self, now_ns: Callable[[], int]) -> None:
        self._now_ns = now_ns
        self._kept: OrderedDict[int, tuple[bytes, int]] = OrderedDict()  # master keys and times, oldest first

    def add(self, ledger_id: int, master_key: bytes) -> None:
        self._kept[ledger_id] = master_key, self._now_ns()
        if len(self._kept) > _KEPT_MAX:
            self._kept.popitem(last=False)

    def includes(self, ledger_id: int, master_key: bytes) -> bool:
        if ledger_id not in self._kept:
            return False
        own_key, deleted_ns = self._kept[ledger_id]
        return self._now_ns() - deleted_ns < _KEPT_NS and compare_digest(own_key, master_key)
