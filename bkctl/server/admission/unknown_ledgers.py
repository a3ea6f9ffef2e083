"""Limits fences and explicit LACs for ledgers that the bookie has never seen.

The bookie must remember them, because an entry may arrive later. Garbage collection removes those whose
ledger does not exist, so the limit bounds the memory that they can take between two runs.
"""

from collections.abc import Callable

from bkctl.errors import TooManyRequestsError
from bkctl.storage.ledger_storage import LedgerStorage

_COUNT_MAX = 100_000  # 40 MiB
_WHILE_NS = 600 * 10**9


class UnknownLedgerLimiter:
    """Limits how many unknown ledgers are created within ten minutes."""

    def __init__(self, storage: LedgerStorage, now_ns: Callable[[], int]) -> None:
        self._storage = storage
        self._now_ns = now_ns
        self._since_ns = now_ns()
        self._count = 0

    def admit(self, ledger_id: int) -> None:
        """Count the ledger if it is unknown. Raises TooManyRequestsError if the limit has been reached."""
        if self._storage.ledger(ledger_id) is not None:
            return
        now_ns = self._now_ns()
        if now_ns - self._since_ns >= _WHILE_NS:
            self._since_ns, self._count = now_ns, 0
        if self._count >= _COUNT_MAX:
            raise TooManyRequestsError(
                f"{self._count:,} unknown ledgers were fenced recently, which is the limit"
            )
        self._count += 1
