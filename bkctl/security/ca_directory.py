"""A directory that holds a certificate authority (CA) and the certificates issued to bookies and clients.

    authority.pem      the CA's certificate, which all peers trust
    authority-key.pem  the CA's private key, which never leaves this directory
    NAME.pem           the key and certificate of NAME, for `tlsKeyStore`
    NAME.p12           the same as a PKCS12 store for Java
    trust.p12          the CA's certificate as a trust store for Java
    password           the password of the PKCS12 stores

Files that contain a key are readable only by their owner. Each file is replaced atomically, because a running
process may read it at any time.
"""

import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path

from cryptography import x509

from bkctl.errors import BadInputError
from bkctl.runtime.advice import PROGRAM
from bkctl.runtime.files import create_private_directory, replace_file
from bkctl.runtime.paths import path_exists
from bkctl.security.ca import CertificateAuthority, check_names

_RENEWED_BEFORE = timedelta(days=30)


@dataclass(frozen=True, slots=True)
class StoredCertificate:
    """A certificate in the directory. `state` is made, renewed or kept."""

    name: str
    hosts: tuple[str, ...]
    until: datetime
    state: str


class CaDirectory:
    """Issues and renews the certificates in a directory, and creates the CA if it does not exist.

    Raises BadInputError if the existing files are unusable, or OSError.
    """

    def __init__(self, path: Path, now: datetime) -> None:
        self.path = path
        self._now = now
        create_private_directory(path)
        self._authority = self._own_authority()
        self.password = self._own_password()

    @property
    def trusted(self) -> Path:
        """The path of the CA's certificate."""
        return self.path / "authority.pem"

    def key_of(self, name: str) -> Path:
        """Return the path of the PEM file with the key and certificate of `name`."""
        return self.path / f"{name}.pem"

    def ensure_certificate(
        self, name: str, hosts: Sequence[str] = (), role: str = "", *, renew: bool = False
    ) -> StoredCertificate:
        """Issue a certificate for `name` with `CertificateAuthority.issue`, unless a suitable one exists.

        An existing certificate is kept if it is valid for more than 30 days, has the same hosts and role, and
        `renew` is not set.
        """
        check_request(name, hosts, role)
        path = self.key_of(name)
        before = _certificate_in(path)
        if before is not None and not renew and self._suits(before, hosts, role):
            return StoredCertificate(name, tuple(hosts), before.not_valid_after_utc, "kept")
        issued = self._authority.issue(name, self._now, hosts, roles=[role] if role else [])
        authority = self._authority.own.certificate
        replace_file(self.path / f"{name}.p12", issued.pkcs12(name, self.password, authority))
        replace_file(path, issued.key_pem + issued.certificate_pem)
        until = issued.certificate.not_valid_after_utc
        return StoredCertificate(name, tuple(hosts), until, "made" if before is None else "renewed")

    def renew(self, *, everything: bool = False) -> list[StoredCertificate]:
        """Renew the certificates that expire within 30 days, or all of them if `everything` is set."""
        found = []
        for path in sorted(self.path.glob("*.pem")):
            certificate = _certificate_in(path)
            if certificate is not None and path not in (self.trusted, self.path / "authority-key.pem"):
                hosts, role = _hosts_of(certificate), _role_of(certificate)
                found.append(self.ensure_certificate(path.stem, hosts, role, renew=everything))
        return found

    def _suits(self, certificate: x509.Certificate, hosts: Sequence[str], role: str) -> bool:
        lasts = certificate.not_valid_after_utc - self._now > _RENEWED_BEFORE
        return lasts and (_hosts_of(certificate), _role_of(certificate)) == (tuple(hosts), role)

    def _own_authority(self) -> CertificateAuthority:
        key = self.path / "authority-key.pem"
        if path_exists(key) and path_exists(self.trusted):
            return CertificateAuthority.read(self.trusted.read_bytes(), key.read_bytes(), str(self.path))
        if path_exists(self.trusted):
            raise BadInputError(
                f"{key} is missing: issue certificates in the directory where the CA was created"
            )
        created = CertificateAuthority.new(f"{PROGRAM} {secrets.token_hex(4)}", self._now)
        replace_file(key, created.own.key_pem)
        replace_file(self.trusted, created.own.certificate_pem, 0o644)
        return created

    def _own_password(self) -> str:
        file = self.path / "password"
        if not path_exists(file):
            password = secrets.token_urlsafe(24)
            replace_file(self.path / "trust.p12", self._authority.trust_store(password), 0o644)
            replace_file(file, password.encode())  # no newline, which Java would read as part of the password
        return file.read_text().strip()


def check_request(name: str, hosts: Sequence[str], role: str) -> None:
    """Raise BadInputError if these are invalid arguments for `ensure_certificate`."""
    if name in ("authority", "authority-key", "trust", "") or not set(name).isdisjoint("/\0"):
        raise BadInputError(f"invalid certificate name {name!r}: it is reserved or is not a valid file name")
    check_names(name, hosts, [role] if role else [])


def _certificate_in(path: Path) -> x509.Certificate | None:
    try:
        return x509.load_pem_x509_certificate(path.read_bytes())
    except OSError, ValueError:
        return None


def _hosts_of(certificate: x509.Certificate) -> tuple[str, ...]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return ()
    return tuple(str(name.value) for name in names)


def _role_of(certificate: x509.Certificate) -> str:
    units = certificate.subject.get_attributes_for_oid(x509.NameOID.ORGANIZATIONAL_UNIT_NAME)
    return str(units[0].value).removeprefix("0:") if units else ""
