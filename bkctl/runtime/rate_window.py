"""A limit on the work in flight that follows the measured rate. It performs no I/O and reads no clock."""

from math import inf

_FIRST_LATENCY_S_MAX = 1.0  # a longer first response has mostly waited for its own transfer
_RESOLUTION_S = 0.001  # that of uvloop's clock

Ticket = tuple[int, float, int, int]
"""A request's amount and start time, and the amounts that were finished and in flight at that time."""


class RateWindow:
    """Keeps as much work in flight as completes within a target latency, in a unit such as bytes.

    The target is `tolerance` times the least latency, plus `queue_s`. Each response measures the rate, as the
    amount that was finished while its request was in flight. A response within the target can only enlarge
    the window, because the caller may have had little to send. A later one can only reduce it.

    If responses stay late for `adapt_after_s` although the window is at its minimum, the caller is not the
    cause, and their latency becomes the least one.

    Attributes:
        size: The current limit.
        in_flight: The amount that was started, and neither finished nor cancelled.
        least_latency_s: The latency without a queue, or 0 before the first response.
    """

    def __init__(
        self,
        initial: int,
        minimum: int,
        maximum: int,
        *,
        queue_s: float,
        tolerance: float = 2.0,
        adapt_after_s: float = 0.0,
    ) -> None:
        self._minimum, self._maximum = min(minimum, maximum), maximum
        self._queue_s, self._tolerance, self._adapt_after_s = queue_s, tolerance, adapt_after_s
        self.size = max(self._minimum, min(initial, maximum))
        self.in_flight = 0
        self.least_latency_s = 0.0
        self._finished = 0
        self._minimal_since_s = inf

    @property
    def has_room(self) -> bool:
        """Whether another request may start. It may be of any size."""
        return self.in_flight < self.size

    def start(self, amount: int, now_s: float) -> Ticket:
        """Record a request. Pass the result once to `finish` or `cancel`."""
        self.in_flight += amount
        return amount, now_s, self._finished, self.in_flight

    def cancel(self, ticket: Ticket) -> None:
        """Remove a request that has failed or was abandoned."""
        self.in_flight -= ticket[0]

    def finish(self, ticket: Ticket, now_s: float, amount: int | None = None) -> None:
        """Record a response, and adjust the size. `amount` corrects an estimate that was given to `start`."""
        expected, started_s, finished_before, load = ticket
        self.in_flight -= expected
        self._finished += expected if amount is None else amount
        latency_s = now_s - started_s
        if latency_s < _RESOLUTION_S:
            latency_s = _RESOLUTION_S
        if latency_s < self.least_latency_s:
            self.least_latency_s = latency_s
        elif not self.least_latency_s:
            self.least_latency_s = min(latency_s, _FIRST_LATENCY_S_MAX)
        target_s = self._tolerance * self.least_latency_s + self._queue_s
        wanted = (self._finished - finished_before) * target_s / latency_s
        if latency_s <= target_s:
            self._minimal_since_s = inf
            if wanted > self.size:
                self.size = min(round(wanted), self._maximum)
            return
        self.size = max(self._minimum, min(self.size, int(wanted)))
        if self.size == self._minimum:
            self._minimal_since_s = min(self._minimal_since_s, now_s)
            if started_s >= self._minimal_since_s + self._adapt_after_s and load <= 2 * self._minimum:
                self.least_latency_s = latency_s
