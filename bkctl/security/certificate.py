"""Parses X.509 certificates, and translates TLS handshake errors into actionable messages."""

import ssl
from dataclasses import dataclass
from typing import TYPE_CHECKING

from bkctl.errors import BadInputError, ConnectionFault
from bkctl.runtime.text import count_of

if TYPE_CHECKING:
    from cryptography.x509 import Certificate

DAY_MS = 86_400_000
RENEWAL_LEAD_MS = 30 * DAY_MS  # a certificate is due for renewal this long before it expires
_LAST_PART = 4  # but only in the last quarter of its lifetime, because automatic renewal runs at two thirds


@dataclass(frozen=True, slots=True)
class CertificateInfo:
    """The subject, issuer and validity period of a certificate.

    `names` are the host names and addresses that it covers. It is valid from `from_ms` to `not_after_ms`.
    """

    subject: str
    issuer: str
    names: tuple[str, ...]
    from_ms: int
    not_after_ms: int

    @property
    def renewal_due_ms(self) -> int:
        """The time at which the certificate becomes due for renewal."""
        return self.not_after_ms - min(RENEWAL_LEAD_MS, (self.not_after_ms - self.from_ms) // _LAST_PART)

    def fault(self, now_ms: float) -> str:
        """Return why the certificate is not valid at `now_ms`, or an empty string if it is valid."""
        if now_ms >= self.not_after_ms:
            return f"it expired {format_days(now_ms - self.not_after_ms)} ago"
        if now_ms < self.from_ms:
            return f"it becomes valid in {format_days(self.from_ms - now_ms)}; check the clock"
        return ""


def format_days(span_ms: float) -> str:
    """Format a duration as `1 day`, `9 days` or `less than a day`."""
    days = int(span_ms // DAY_MS)
    return count_of(days, "day") if days else "less than a day"


def parse_certificates(pem_or_der: bytes) -> tuple[CertificateInfo, ...]:
    """Parse a PEM certificate chain or a single DER certificate. Raises BadInputError."""
    from cryptography import x509

    try:
        if pem_or_der.lstrip().startswith(b"-----"):
            return tuple(map(_facts, x509.load_pem_x509_certificates(pem_or_der)))
        return (_facts(x509.load_der_x509_certificate(pem_or_der)),)
    except ValueError as error:
        raise BadInputError(f"not a valid certificate: {error}") from error


def _facts(certificate: "Certificate") -> CertificateInfo:
    from cryptography import x509
    from cryptography.x509.oid import NameOID

    try:
        found = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        names = [
            *found.get_values_for_type(x509.DNSName),
            *map(str, found.get_values_for_type(x509.IPAddress)),
        ]
    except x509.ExtensionNotFound:  # fall back to the common name
        common = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
        names = [str(each.value) for each in common]
    return CertificateInfo(
        certificate.subject.rfc4514_string(),
        certificate.issuer.rfc4514_string(),
        tuple(names),
        int(certificate.not_valid_before_utc.timestamp() * 1000),
        int(certificate.not_valid_after_utc.timestamp() * 1000),
    )


# Messages for OpenSSL's verification codes, which describe what is wrong with the peer's certificate.
_UNTRUSTED_CA = "its certificate was issued by an untrusted CA; add that CA to tlsTrustStore"
_VERIFY_MESSAGES = {
    9: "its certificate is not valid yet; check the clocks of both machines",
    10: "its certificate has expired; renew it",
    18: _UNTRUSTED_CA,
    19: _UNTRUSTED_CA,
    20: _UNTRUSTED_CA,
    21: _UNTRUSTED_CA,
    62: "its certificate does not name its host; add the name, or set tlsHostnameVerificationEnabled=false",
}
_VERIFY_MESSAGES[64] = _VERIFY_MESSAGES[62]  # the same mismatch for an IP address
_HOSTNAME_MISMATCH = (62, 64)

# Messages for alerts from the peer and for failed negotiations.
_OWN = "tlsKeyStore with tlsClientAuthentication=true"
_ALERT_MESSAGES = {
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": f"it requires a certificate from this side; set {_OWN}",
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": f"it presented no certificate; on that side, set {_OWN}",
    # Java servers also send this alert if they received no certificate.
    "SSLV3_ALERT_BAD_CERTIFICATE": f"it rejects the certificate of this side, or requires one; set {_OWN}",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": "it rejects the certificate of this side",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "it reports that the certificate of this side has expired; renew it",
    "TLSV1_ALERT_UNKNOWN_CA": "it does not trust the CA of this side's certificate",
    "SSLV3_ALERT_HANDSHAKE_FAILURE": f"it requires a certificate (set {_OWN}), or other cipher suites",
    "TLSV1_ALERT_PROTOCOL_VERSION": "it supports none of the versions in tlsEnabledProtocols",
    "UNSUPPORTED_PROTOCOL": "it supports none of the versions in tlsEnabledProtocols",
    "NO_SHARED_CIPHER": "it supports none of the cipher suites in tlsEnabledCipherSuites",
}
_OWN_CERTIFICATE_ALERTS = (
    "TLSV13_ALERT_CERTIFICATE_REQUIRED",
    "SSLV3_ALERT_BAD_CERTIFICATE",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED",
    "TLSV1_ALERT_UNKNOWN_CA",
)


def is_hostname_mismatch(error: ssl.SSLCertVerificationError) -> bool:
    """Return whether verification failed because the peer's certificate does not cover its name."""
    return error.verify_code in _HOSTNAME_MISMATCH


def classify_tls_error(error: ssl.SSLError) -> ConnectionFault:
    """Return the cause of a TLS failure."""
    if isinstance(error, ssl.SSLCertVerificationError) and is_hostname_mismatch(error):
        return ConnectionFault.HOSTNAME_MISMATCH
    is_own = getattr(error, "reason", None) in _OWN_CERTIFICATE_ALERTS
    return ConnectionFault.OWN_CERTIFICATE if is_own else ConnectionFault.SECURITY


def describe_tls_error(error: Exception) -> str:
    """Return a message that explains a TLS failure and how to fix it."""
    if isinstance(error, ssl.SSLCertVerificationError):
        found = _VERIFY_MESSAGES.get(error.verify_code)
        return found or f"its certificate is not accepted: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        return _ALERT_MESSAGES.get(error.reason or "", f"TLS failed: {error.reason or error}")
    return str(error) or type(error).__name__
