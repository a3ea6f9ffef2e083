"""An unresponsive peer gets the same description from every source."""

import errno
import os
import socket

import pytest

from bkctl.errors import BookieHandleNotAvailableError
from bkctl.runtime import connection_errors
from bkctl.runtime.text import TIMEOUT_REASON, strip_bookie_prefix

REFUSED = "Connect call failed ('127.0.0.1', 3181)"
BOTH = f"Multiple exceptions: [Errno 111] Connect call failed ('::1', 3181, 0, 0), [Errno 111] {REFUSED}"


@pytest.mark.parametrize(
    ("error", "words"),
    [
        (ConnectionRefusedError(errno.ECONNREFUSED, REFUSED), "connection refused"),  # asyncio
        (ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused"), "connection refused"),  # uvloop
        (OSError(BOTH), "connection refused"),  # a host with two addresses
        (OSError("Multiple: [Errno 101] a, [Errno 111] b"), "network is unreachable; connection refused"),
        (socket.gaierror(socket.EAI_NONAME, "Name or service not known"), "unknown host b9"),
        (
            socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution"),
            "host b9 cannot be looked up: no name server responds",
        ),
        (TimeoutError(), "no response within 0.5 s"),  # a limit of ours
        (TimeoutError("timed out"), "no response within 0.5 s"),  # http.client
        (TimeoutError(errno.ETIMEDOUT, os.strerror(errno.ETIMEDOUT)), "connection timed out"),
        (BookieHandleNotAvailableError("it wants\na login"), "it wants a login"),
        (EOFError(), "EOFError"),
    ],
)
def test_each_failure_has_its_reason(error: Exception, words: str) -> None:
    assert connection_errors.reason(error, "b9", late=connection_errors.within(500)) == words


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("bookie b1:3181: connection refused", "connection refused"),
        ("bookie b1:3181 is not registered: it is down", "not registered: it is down"),
        ("bookie b1:3181 published no endpoint", "it published no endpoint"),
        ("bookie b1:31810: connection refused", "bookie b1:31810: connection refused"),
        (None, "no response in time"),
    ],
)
def test_a_reason_behind_a_name_does_not_repeat_it(text: str | None, reason: str) -> None:
    assert strip_bookie_prefix(text, "b1:3181") == reason


def test_bookies_with_the_same_reason_stand_together() -> None:
    reasons = {"b1": "connection refused", "b3": "unknown host b3", "b2": "connection refused"}
    assert connection_errors.describe_unresponsive(reasons) == (
        "b1, b2 do not respond: connection refused; b3 does not respond: unknown host b3"
    )
    late = {
        "b1": connection_errors.within(3_000),
        "b2": connection_errors.within(3_000),
        "b3": TIMEOUT_REASON,
    }
    assert (
        connection_errors.describe_unresponsive(late)
        == "b1, b2 do not respond within 3 s; b3 does not respond in time"
    )
    many = connection_errors.describe_unresponsive({f"b{n}": "connection refused" for n in range(7)})
    assert many == "b0, b1, b2, b3, b4 and 2 more do not respond: connection refused"
