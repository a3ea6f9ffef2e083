"""Classifies failed connections, so that callers can tell TLS and authentication failures from timeouts."""

from bkctl.errors import BkctlError, ConnectionFault
from bkctl.runtime.connection_errors import ProxyError, cause_of_timeout


class ConnectionFaultError(ConnectionAbortedError):
    """A transport aborted its connection for a known cause."""

    def __init__(self, message: str, fault: ConnectionFault) -> None:
        super().__init__(message)
        self.fault = fault


def fault_of(error: Exception | None) -> ConnectionFault | None:
    """Classify a failed connection or request. Return None if no class applies."""
    if isinstance(error, BkctlError | ConnectionFaultError):
        return error.fault
    if isinstance(cause_of_timeout(error) if isinstance(error, TimeoutError) else error, ProxyError):
        return ConnectionFault.PROXY
    return ConnectionFault.TIMEOUT if isinstance(error, TimeoutError) and error.errno is None else None
