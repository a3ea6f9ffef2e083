"""The journal's wait for its queue ends even if the thread is delayed beyond the deadline."""

import queue

import pytest

from bkctl.storage.journal.writer import _get_within

pytestmark = pytest.mark.slow


def test_a_wait_with_a_tiny_timeout_never_hangs():
    for _ in range(20_000):  # a plain `get` hangs if it is delayed by a microsecond at the wrong moment
        with pytest.raises(queue.Empty):
            _get_within(queue.SimpleQueue(), 1e-9)
