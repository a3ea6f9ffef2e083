"""A window converges on the amount that completes within its target latency."""

from collections import deque

import pytest

from bkctl.runtime.rate_window import RateWindow


class Server:
    """Serves requests in order, for a caller that keeps its window full."""

    def __init__(self, **options):
        self.window = RateWindow(8, 4, 10_000, queue_s=0.1, **options)
        self._now_s = self._free_s = 0.0
        self._in_flight = deque()

    def run(self, seconds, per_s, latency_s):
        end_s = self._now_s + seconds
        while self._now_s < end_s:
            while self.window.has_room:
                self._free_s = max(self._free_s, self._now_s) + 1 / per_s
                self._in_flight.append((self._free_s + latency_s, self.window.start(1, self._now_s)))
            self._now_s, ticket = self._in_flight.popleft()
            self.window.finish(ticket, self._now_s)
        return self.window.size


@pytest.mark.parametrize("latency_s", [0.001, 0.2])
def test_the_size_follows_the_rate_in_both_directions(latency_s):
    server = Server()
    for per_s in 1000, 100, 500:
        assert server.run(10, per_s, latency_s) == pytest.approx(per_s * (2 * latency_s + 0.1), rel=0.1)


def test_a_lasting_rise_of_the_latency_reduces_the_size_only_for_a_while():
    server = Server(adapt_after_s=20)
    server.run(1, 100, 0.001)
    assert server.run(15, 100, 1) == 4
    assert server.run(30, 100, 1) > 100


def test_light_use_and_cancelled_requests_keep_the_size():
    window = RateWindow(100, 4, 200, queue_s=0.1)
    window.finish(window.start(1, 0), 0.05)
    window.cancel(window.start(50, 1))
    assert (window.size, window.in_flight) == (100, 0)
    window.finish(window.start(1, 2), 2.05, 1000)
    assert (window.size, window.in_flight) == (200, 0)
