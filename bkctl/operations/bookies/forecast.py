"""Estimates how long the rest of a bookie recovery will take."""

from collections import deque

from bkctl.runtime.text import count_of, format_bytes
from bkctl.types import LedgerId

_RATE_WINDOW_S = 60.0


class Forecast:
    """Tracks the remaining ledgers and bytes, and the rate over the last minute."""

    def __init__(self, sizes: dict[LedgerId, int], now_s: float) -> None:
        self._sizes = dict(sizes)
        self._total_bytes = self._unsettled_bytes = sum(sizes.values())
        self.moved_bytes = 0
        self._past = deque([(now_s, 0, 0)])  # time, bytes moved, ledgers settled
        self._settled = 0

    @property
    def left(self) -> int:
        return len(self._sizes)

    def settle(self, ledger_id: LedgerId) -> None:
        """Record that a ledger needs no more work, whatever its outcome."""
        self._unsettled_bytes -= self._sizes.pop(ledger_id, 0)
        self._settled += 1

    def describe(self, now_s: float) -> str:
        """Take a sample, and describe the remaining work, the rate and the remaining time."""
        self._past.append((now_s, self.moved_bytes, self._settled))
        while len(self._past) > 2 and self._past[0][0] < now_s - _RATE_WINDOW_S:
            self._past.popleft()
        then_s, moved, settled = self._past[0]
        passed_s = max(now_s - then_s, 0.001)
        rate = (self.moved_bytes - moved) / passed_s
        left_bytes = min(self._unsettled_bytes, max(0, self._total_bytes - self.moved_bytes))
        text = (
            f"{count_of(self.left, 'ledger')}, {format_bytes(left_bytes)} left, {format_bytes(int(rate))}/s"
        )
        by_ledgers = (self._settled - settled) / passed_s
        if not (rate or by_ledgers):
            return text
        to_go_s = max(left_bytes / rate if rate else 0, self.left / by_ledgers if by_ledgers else 0)
        return f"{text}, {format_duration(to_go_s)} to go"


def format_duration(seconds: float) -> str:
    """Format a duration as '42 s', '7 min' or '3 h 05 min'."""
    if seconds < 90:
        return f"{seconds:.0f} s"
    minutes = round(seconds / 60)
    return f"{minutes} min" if minutes < 90 else f"{minutes // 60} h {minutes % 60:02} min"
