"""The error messages for an unavailable admin service."""

from types import SimpleNamespace

import grpc
import pytest

from bkctl.admin.rpc.stubs import translate_error
from bkctl.errors import BookieHandleNotAvailableError

FAILED = "failed to connect to all addresses; last error: UNKNOWN: ipv4:127.0.0.1:1: Failed to connect to"


@pytest.mark.parametrize(
    ("details", "reason"),
    [
        (f"{FAILED} remote host: Connection refused", "connection refused"),
        (f"{FAILED} remote host: connect: Connection refused (111)", "connection refused"),  # grpcio 1.70
        ("Socket closed", "Socket closed"),
    ],
)
def test_the_reason_has_the_same_words_as_for_a_bookie(details: str, reason: str) -> None:
    failure = SimpleNamespace(code=lambda: grpc.StatusCode.UNAVAILABLE, details=lambda: details)
    error = translate_error(failure, "admin service at b9:3181")  # type: ignore[arg-type]
    assert isinstance(error, BookieHandleNotAvailableError)
    assert str(error) == f"admin service at b9:3181: {reason}"
