"""A minimal certificate authority (CA), for clusters without a CA of their own and for experiments.

Keys use the curve P-256, which Java and all other peers support. The CA's certificate is valid for ten years,
and an issued certificate for one year by default. This module performs no disk I/O.
"""

import ipaddress
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import pkcs12
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from bkctl.errors import BadInputError

_AUTHORITY_DAYS = 3650
CERTIFICATE_DAYS = 365
_EARLY = timedelta(hours=1)  # certificates are backdated to tolerate clock skew
_HOST = re.compile(
    r"(\*\.)?[A-Za-z0-9_]([A-Za-z0-9_-]*[A-Za-z0-9_])?(\.[A-Za-z0-9_]([A-Za-z0-9_-]*[A-Za-z0-9_])?)*"
)
_NAME_CHARS_MAX = 64  # the maximum length of a common name


@dataclass(frozen=True, slots=True)
class IssuedCertificate:
    """A certificate and its private key."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey = field(repr=False)

    @property
    def certificate_pem(self) -> bytes:
        return self.certificate.public_bytes(serialization.Encoding.PEM)

    @property
    def key_pem(self) -> bytes:
        return self.key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )

    def pkcs12(self, name: str, password: str, authority: x509.Certificate) -> bytes:
        """Return the key, the certificate and the CA's certificate as a PKCS12 key store for Java."""
        encryption = serialization.BestAvailableEncryption(password.encode())
        return pkcs12.serialize_key_and_certificates(
            name.encode(), self.key, self.certificate, [authority], encryption
        )


class CertificateAuthority:
    """Issues certificates that are signed with the key in `own`."""

    def __init__(self, own: IssuedCertificate) -> None:
        self.own = own

    @classmethod
    def new(cls, name: str, now: datetime) -> "CertificateAuthority":
        """Create a CA with a new key and a self-signed certificate that is valid from `now`."""
        key = ec.generate_private_key(ec.SECP256R1())
        subject = _subject(name)
        builder = _builder(subject, subject, key, now, _AUTHORITY_DAYS)
        builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        builder = builder.add_extension(_usage(signs_certificates=True), critical=True)
        return cls(IssuedCertificate(builder.sign(key, hashes.SHA256()), key))

    @classmethod
    def read(cls, certificate_pem: bytes, key_pem: bytes, where: str) -> "CertificateAuthority":
        """Load a CA from PEM. Raises BadInputError unless the data is a certificate and its matching key."""
        try:
            certificate = x509.load_pem_x509_certificate(certificate_pem)
            key = serialization.load_pem_private_key(key_pem, None)
        except (ValueError, TypeError) as error:
            raise BadInputError(
                f"{where}: not a certificate authority that bkctl created: {error}"
            ) from error
        if not isinstance(key, ec.EllipticCurvePrivateKey) or key.public_key() != certificate.public_key():
            raise BadInputError(f"{where}: the CA's key does not match its certificate")
        return cls(IssuedCertificate(certificate, key))

    def issue(
        self,
        name: str,
        now: datetime,
        hosts: Sequence[str] = (),
        *,
        roles: Sequence[str] = (),
        days: int = CERTIFICATE_DAYS,
    ) -> IssuedCertificate:
        """Issue a certificate that is valid from `now`, and expires no later than the CA's certificate.

        Args:
            name: the common name.
            hosts: the host names and addresses for which it is valid as a server certificate.
            roles: stored in the subject, where upstream CertUtils reads them.

        Raises:
            BadInputError: a name, host or role is invalid, or the CA's certificate has expired.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        authority = self.own.certificate
        days = min(days, (authority.not_valid_after_utc - now).days)
        if days <= 0:
            raise BadInputError("the CA's certificate has expired; create a new CA in another directory")
        builder = _builder(_subject(name, roles), authority.subject, key, now, days)
        builder = builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        builder = builder.add_extension(_usage(signs_certificates=False), critical=True)
        uses = [ExtendedKeyUsageOID.CLIENT_AUTH, *([ExtendedKeyUsageOID.SERVER_AUTH] if hosts else [])]
        builder = builder.add_extension(x509.ExtendedKeyUsage(uses), critical=False)
        issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(self.own.key.public_key())
        builder = builder.add_extension(issuer, critical=False)
        if hosts:
            names = x509.SubjectAlternativeName([_general_name(host) for host in hosts])
            builder = builder.add_extension(names, critical=False)
        return IssuedCertificate(builder.sign(self.own.key, hashes.SHA256()), key)

    def trust_store(self, password: str) -> bytes:
        """Return the CA's certificate as a PKCS12 trust store for Java."""
        encryption = serialization.BestAvailableEncryption(password.encode())
        trusted = pkcs12.PKCS12Certificate(self.own.certificate, b"authority")
        return pkcs12.serialize_java_truststore([trusted], encryption)


def check_names(name: str, hosts: Sequence[str], roles: Sequence[str]) -> None:
    """Raise BadInputError if a certificate cannot have this name, one of the hosts or one of the roles."""
    _subject(name, roles)
    for host in hosts:
        _general_name(host)


def _subject(name: str, roles: Sequence[str] = ()) -> x509.Name:
    if not name or len(name) > _NAME_CHARS_MAX or not name.isprintable():
        raise BadInputError(f"invalid certificate name {name[:80]!r}: use 1 to {_NAME_CHARS_MAX} characters")
    parts = [x509.NameAttribute(NameOID.COMMON_NAME, name)]
    if wrong := [role for role in roles if not re.fullmatch(r"[\w.@-]+", role)]:
        raise BadInputError(
            f"invalid certificate role {wrong[0][:80]!r}: use only letters, digits, '.', '_', '-', '@'"
        )
    if roles:
        parts.insert(0, x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, f"0:{','.join(roles)}"))
    return x509.Name(parts)


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        pass
    if not _HOST.fullmatch(host):
        raise BadInputError(f"{host[:80]!r} is neither a host name nor an address")
    return x509.DNSName(host)


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey, now: datetime, days: int
) -> x509.CertificateBuilder:
    now = now.astimezone(UTC).replace(microsecond=0)
    public = key.public_key()
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(public)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _EARLY)
        .not_valid_after(now + timedelta(days=days))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
    )


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )
