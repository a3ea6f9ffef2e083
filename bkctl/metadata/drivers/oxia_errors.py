"""Translates the gRPC failures of Oxia's servers into bkctl's errors.

Failures are classified by their text, because gRPC reports the codes of Oxia up to 0.16 as UNKNOWN.
"""

import re
from typing import NamedTuple

from bkctl.errors import (
    BadInputError,
    BkctlError,
    MetadataAccessError,
    MetadataLostError,
    MetadataStoreError,
    MetadataUnreachableError,
    NoClusterError,
)
from bkctl.runtime.text import one_line
from bkctl.security.oxia_access import OxiaAccess

_TLS_REJECTED = re.compile(r"CERTIFICATE_VERIFY_FAILED|WRONG_VERSION_NUMBER|[Vv]erification [Cc]heck failed")
_CONNECTION_DROPPED = re.compile(r"Socket closed|End of TCP stream|Connection reset|Broken pipe|TSI_")
# A server checks this before it appends a write to its log. The last text is that of Oxia up to 0.16.
_NOT_LEADING = re.compile(r"(oxia: )?node is not leader|Received message in the wrong state")


class Failure(NamedTuple):
    """The name of the gRPC status with which a call has ended, and its text."""

    code: str
    text: str

    @property
    def is_rejection(self) -> bool:
        """Whether this proves that the only outstanding request of the call was not applied."""
        return _NOT_LEADING.match(self.text) is not None


class SessionNotFoundError(MetadataLostError):
    """A shard does not know the session that a request named."""


class UnknownServiceError(MetadataUnreachableError):
    """The server does not offer the gRPC service under the name that was tried."""


class NotInitializedError(MetadataUnreachableError):
    """A server has started, but the coordinator has not reached it yet."""


class UnassignedError(MetadataUnreachableError):
    """A server's assignments lack the namespace, or the name by which the server was addressed.

    A starting coordinator causes this for a moment, because it first sends empty assignments. If it lasts,
    the configuration is wrong, and `lasting` is the type of error to report.
    """

    def __init__(self, message: str, lasting: type[BkctlError]) -> None:
        super().__init__(message)
        self.lasting = lasting


def error_of(failure: Failure, address: str, namespace: str) -> BkctlError:
    """Return the error for a failed call to the server at `address`."""
    text = one_line(failure.text or failure.code)[:300]
    if "oxia: unexpected authority" in text:
        return UnassignedError(
            f"Oxia rejects the address {address}, which is not one of its servers; add it to"
            " allowExtraAuthorities in the configuration of Oxia's coordinator",
            MetadataAccessError,
        )
    if failure.code in ("UNAUTHENTICATED", "PERMISSION_DENIED"):
        return MetadataAccessError(f"Oxia at {address} denies access ({text}); check bkctl.oxiaToken")
    if _TLS_REJECTED.search(text):
        advice = "check that this port uses TLS, and bkctl.oxiaTrustStore"
        return MetadataAccessError(f"TLS with Oxia at {address} failed ({text}); {advice}")
    if "oxia: server not initialized yet" in text:
        return NotInitializedError(f"{address} is not initialized; check that Oxia's coordinator reaches it")
    if "oxia: session not found" in text:
        return SessionNotFoundError("Oxia has ended the session")
    if "oxia: namespace not found" in text:
        return no_namespace(address, namespace)
    if "oxia: invalid session timeout" in text:
        return BadInputError("Oxia rejects the session timeout; change sessionTimeoutMillis or zkTimeout")
    if "oxia: notifications not enabled" in text:
        return MetadataStoreError(
            f"the Oxia namespace {namespace} sends no notifications, which bookies and clients need;"
            " enable them in the configuration of Oxia's coordinator"
        )
    if failure.code == "UNIMPLEMENTED":
        return UnknownServiceError("the server does not offer Oxia's client service; check the port")
    if text == "Internal error from Core":  # grpcio's replacement for a status that arrives during a send
        return MetadataUnreachableError(f"{address} has closed the write stream")
    return MetadataUnreachableError(text)


def no_namespace(address: str, namespace: str) -> UnassignedError:
    return UnassignedError(
        f"Oxia at {address} has no namespace {namespace}; correct the URI, or add the namespace"
        " to the configuration of Oxia's coordinator",
        NoClusterError,
    )


def with_tls_advice(error: MetadataUnreachableError, access: OxiaAccess) -> MetadataUnreachableError:
    """Name the likely setting if a server drops the first connection, for which it gives no reason."""
    if not _CONNECTION_DROPPED.search(str(error)):
        return MetadataUnreachableError(str(error))
    if not access.tls:
        advice = "if this port uses TLS, set bkctl.oxiaTls=true"
    elif not access.settings.oxia_key_store:
        advice = "if Oxia requires a client certificate, set bkctl.oxiaKeyStore"
    else:
        advice = "check that Oxia trusts the certificate in bkctl.oxiaKeyStore"
    return MetadataUnreachableError(f"{error}; {advice}")
