"""Timeouts of adds to unresponsive bookies."""

from bkctl.client.write.timeouts import AddTimeouts
from bkctl.types import BookieId

B1 = BookieId("b1")


def test_a_bookie_times_out_when_its_oldest_add_does() -> None:
    """1. Ten adds are sent by second 0.  2. None is answered: late at 1.0, not before."""
    late = AddTimeouts(1000, lambda admitted: [B1] if admitted >= 10 else [], {})
    assert [late.check(10, at) for at in (0.0, 0.2, 0.4, 0.6, 0.8)] == [[]] * 5
    assert late.check(10, 1.0) == [B1]


def test_the_timeout_of_newer_adds_counts_from_when_they_were_sent() -> None:
    """The first ten adds are answered, those of second 0.6 are not yet: late at 1.6."""
    late = AddTimeouts(1000, lambda admitted: [B1] if admitted > 10 else [], {})
    times = [0.0, 0.2, 0.4, 0.6, 0.8, 1.0, 1.2, 1.4, 1.6]
    found = {at: late.check(10 if at < 0.6 else 20, at) for at in times}
    assert [at for at in times if found[at]] == [1.6]


def test_a_resend_restarts_the_timeout() -> None:
    late = AddTimeouts(1000, lambda admitted: [B1], {})
    for at in (0.0, 0.2, 0.4, 0.6):
        assert late.check(5, at) == []
    late.resent_to([B1], 0.8)
    assert [late.check(5, at) for at in (1.0, 1.2, 1.4, 1.6)] == [[]] * 4
    assert late.check(5, 1.8) == [B1]
