"""A blocked log blocks no caller, and uses bounded memory."""

import io
import threading

from bkctl.runtime.background_log import BackgroundLog
from tests.support.polling import TIMEOUT_S


def test_records_beyond_the_limit_are_dropped_and_counted() -> None:
    thawed = threading.Event()

    class Blocked(io.StringIO):
        def flush(self) -> None:
            thawed.wait()

    log = BackgroundLog(stream := Blocked())
    for number in range(7):
        log.write(f"{number}".ljust(1 << 20) + "\n")
    assert not log.drain(0)
    thawed.set()
    assert log.drain(TIMEOUT_S)
    log.close()
    lines = [line.strip() for line in stream.getvalue().splitlines()]
    assert lines == [*"0123", "bkctl: 3 log records were dropped while the log was blocked"]
