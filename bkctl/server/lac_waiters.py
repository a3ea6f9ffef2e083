"""Tracks the long-poll readers that wait for a ledger's last add confirmed (LAC) to advance."""

from collections.abc import Callable, Iterable

from bkctl.storage.directory_storage import LedgerDescriptor

# The reader's previous LAC, and a callback that receives whether the LAC has advanced.
Waiter = tuple[int, Callable[[bool], None]]


class LacWaiters:
    """The waiting readers of each ledger. Each one is called once, unless it is removed first."""

    def __init__(self) -> None:
        self.by_ledger: dict[int, dict[Waiter, None]] = {}

    def add(self, ledger_id: int, waiter: Waiter) -> None:
        self.by_ledger.setdefault(ledger_id, {})[waiter] = None

    def remove(self, ledger_id: int, waiter: Waiter) -> None:
        waiters = self.by_ledger.get(ledger_id, {})
        if waiter in waiters:
            del waiters[waiter]
            if not waiters:
                del self.by_ledger[ledger_id]

    def advanced(self, ledgers: Iterable[LedgerDescriptor]) -> None:
        """Call the readers whose previous LAC is below the new one of their ledger."""
        for ledger in ledgers:
            waiters, lac = self.by_ledger.get(ledger.ledger_id), ledger.max_lac
            if waiters is None or lac is None:
                continue
            woken = [waiter for waiter in waiters if waiter[0] < lac]
            for waiter in woken:
                del waiters[waiter]
            if not waiters:
                del self.by_ledger[ledger.ledger_id]
            for _previous_lac, call in woken:
                call(True)

    def wake(self, ledger_id: int) -> None:
        """Call all readers of a ledger that was fenced or deleted, because its LAC will not advance again."""
        for _previous_lac, call in self.by_ledger.pop(ledger_id, ()):
            call(False)
