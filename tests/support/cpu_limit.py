"""Fails a test whose code uses far more CPU time than a linear algorithm would. Load does not affect it."""

import contextlib
import signal

import pytest


@contextlib.contextmanager
def cpu_limit(seconds):
    """Interrupt the block, also within a regular expression, once the process has computed for so long."""

    def fail(*_):
        pytest.fail(f"it needs more than {seconds} s of CPU time")

    previous = signal.signal(signal.SIGVTALRM, fail)
    signal.setitimer(signal.ITIMER_VIRTUAL, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, previous)
