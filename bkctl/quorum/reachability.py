"""Decides whether the bookies are unreachable from this machine, as opposed to down.

A registration shows that a bookie was running at most a session timeout ago. If no registered bookie
responds, the likely cause is this machine's network, and no failure is evidence about its bookie. Bookies
that hang, or that were all just killed, look the same, so the result is an error that names both causes.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from bkctl.errors import BookieHandleNotAvailableError, BookKeeperError, ConnectionFault, RequestTimeoutError
from bkctl.runtime.text import strip_bookie_prefix

SECURITY_FAULTS = (
    ConnectionFault.SECURITY,
    ConnectionFault.HOSTNAME_MISMATCH,
    ConnectionFault.OWN_CERTIFICATE,
)
# These prove a network path to the bookie. After an identity mismatch, the path leads to another peer.
_RESPONSES = (*SECURITY_FAULTS, ConnectionFault.REJECTED)


class Failure(NamedTuple):
    """The error message of a request to a bookie, and its cause if that is known."""

    message: str
    fault: ConnectionFault | None = None

    @classmethod
    def of(cls, error: BookKeeperError) -> "Failure":
        """Classify the error of a request."""
        is_transport = isinstance(error, BookieHandleNotAvailableError | RequestTimeoutError)
        return cls(str(error), error.fault or (None if is_transport else ConnectionFault.REJECTED))

    @property
    def is_response(self) -> bool:
        """Whether the bookie itself has rejected the connection or the request."""
        return self.fault in _RESPONSES


@dataclass(frozen=True, slots=True)
class Unreachable:
    """The finding that none of `count` registered bookies responds. `example` names one with its failure."""

    count: int
    example: str
    is_proxy: bool = False  # the client's proxy has failed, possibly after some bookies had responded

    def __str__(self) -> str:
        if self.is_proxy:
            return f"the state of the bookies is unknown, because {self.example}"
        if self.count == 1:
            subject, alternative = "the only registered bookie is", "it hangs or has just failed"
        else:
            subject = f"all {self.count:,} registered bookies are"
            alternative = "they hang or have just failed"
        return (
            f"{subject} unreachable from here; check the network or use --proxy-url, unless {alternative}"
            f" ({self.example})"
        )


def find_unreachable(registered: Collection[str], failures: Mapping[str, Failure]) -> Unreachable | None:
    """Return the finding if requests to all `registered` bookies have failed without a response.

    A bookie that is not in `failures` has responded, or may still do so. If none is registered, the metadata
    proves that the bookies are down. One failure of the proxy suffices, because the other failures may be
    connections that ended with it.
    """
    for name, failure in failures.items():
        if failure.fault is ConnectionFault.PROXY and name in registered:
            return Unreachable(len(registered), strip_bookie_prefix(failure.message, name), is_proxy=True)
    if not registered or any(each not in failures or failures[each].is_response for each in registered):
        return None
    first = min(registered)
    return Unreachable(len(registered), f"{first}: {strip_bookie_prefix(failures[first].message, first)}")
