"""Builds TLS contexts for bookies and clients from Apache BookKeeper's settings, and reloads certificates.

Source: upstream TLSContextFactory.
"""

import ctypes
import logging
import math
import os
import ssl
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property

from bkctl.config.security import SecuritySettings, TlsSettings
from bkctl.errors import BadInputError
from bkctl.security.certificate import DAY_MS, CertificateInfo, format_days, parse_certificates
from bkctl.security.key_stores import KeyAndChain, load_key_and_chain, read_password, trusted_certificates
from bkctl.security.permissions import Identity
from bkctl.security.reloading_file import FileStamp, file_stamp, poll_periodically
from bkctl.security.roles import identity_in
from bkctl.security.secrets import warn_once

log = logging.getLogger(__name__)

# Those of Debian, Red Hat and SUSE.
_SYSTEM_TRUST = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
)
_MFD_CLOEXEC = 1
_WARN_EVERY_S = DAY_MS / 1000
_VERSIONS = {"TLSv1.2": ssl.TLSVersion.TLSv1_2, "TLSv1.3": ssl.TLSVersion.TLSv1_3}
_BROKEN = ("SSLv2Hello", "SSLv3", "TLSv1", "TLSv1.0", "TLSv1.1")
# The cipher suites of TLS 1.3. OpenSSL prefers the first one.
_TLS13_SUITES = ("TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256", "TLS_AES_128_GCM_SHA256")
_RENEGOTIATION_SIGNAL = "TLS_EMPTY_RENEGOTIATION_INFO_SCSV"  # the JVM lists it, but it is not a cipher suite


def server_context(settings: TlsSettings) -> ssl.SSLContext:
    """Create the TLS context for a bookie. Raises BadInputError if a file or a setting is unusable."""
    return _server(settings).context


def client_context(settings: TlsSettings) -> ssl.SSLContext:
    """Create the TLS context for a client. Raises BadInputError if a file or a setting is unusable."""
    return _client(settings).context


def load_key(settings: TlsSettings) -> KeyAndChain:
    """Load the configured private key and its certificate chain. Raises BadInputError."""
    if not settings.tls_key_store:
        raise BadInputError("tlsKeyStore is not set: TLS needs a key")
    password = read_password(settings.tls_key_store_password_path)
    return load_key_and_chain(settings.tls_key_store, password, settings.tls_certificate_path)


@dataclass(frozen=True)
class _LoadedContext:
    """A TLS context and the PEM certificate chain that it presents, which is empty if it presents none."""

    context: ssl.SSLContext
    chain: bytes = b""

    @cached_property
    def certificates(self) -> tuple[CertificateInfo, ...]:
        """The parsed chain, which is empty if there is none or it fails a stricter parser than OpenSSL's."""
        try:
            return parse_certificates(self.chain) if self.chain else ()
        except BadInputError:
            return ()

    @property
    def certificate(self) -> CertificateInfo | None:
        """The leaf of `certificates`, if there is one."""
        return self.certificates[0] if self.certificates else None


def _server(settings: TlsSettings) -> _LoadedContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _restrict(context, settings)
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.num_tickets = 0  # connections are few and long-lived, so sessions are not resumed
    chain = _load_own_chain(context, settings)
    if settings.tls_client_authentication:
        if not settings.tls_trust_store:
            raise BadInputError(
                "tlsClientAuthentication needs tlsTrustStore, which specifies the CAs to trust"
            )
        _load_trust_store(context, settings)
        context.verify_mode = ssl.CERT_REQUIRED
    return _LoadedContext(context, chain)


def _load_system_trust(context: ssl.SSLContext) -> None:
    """Trust the system's authorities. An OpenSSL that is bundled with Python does not know their place."""
    context.load_default_certs()
    default = ssl.get_default_verify_paths()
    if not (default.cafile or default.capath) and (
        found := next(filter(os.path.exists, _SYSTEM_TRUST), None)
    ):
        context.load_verify_locations(found)


def _client(settings: TlsSettings) -> _LoadedContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # requires a trusted server certificate
    _restrict(context, settings)
    context.check_hostname = settings.tls_verify_host
    if settings.tls_trust_store:
        _load_trust_store(context, settings)
    else:
        _load_system_trust(context)
    return _LoadedContext(
        context, _load_own_chain(context, settings) if settings.tls_client_authentication else b""
    )


def _unverified_client(settings: TlsSettings) -> _LoadedContext:
    loaded = _client(settings)
    loaded.context.check_hostname = False
    loaded.context.verify_mode = ssl.CERT_NONE
    return loaded


def _load_trust_store(context: ssl.SSLContext, settings: TlsSettings) -> None:
    password = read_password(settings.tls_trust_store_password_path)
    found = trusted_certificates(settings.tls_trust_store, password)
    # As in Java, a leaf certificate can be a trust anchor.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    try:
        context.load_verify_locations(cadata=found.decode("ascii", "ignore"))
    except ssl.SSLError as error:
        raise BadInputError(
            f"{settings.tls_trust_store}: its certificates are corrupt: {error.reason or error}"
        ) from error


def _load_own_chain(context: ssl.SSLContext, settings: TlsSettings) -> bytes:
    """Load the key and certificate chain into `context`, and return the chain."""
    own = load_key(settings)
    try:
        with _file_of(own.chain + b"\n" + own.key) as path:
            # Always pass a password, because OpenSSL would otherwise prompt for one on the terminal.
            context.load_cert_chain(path, password=own.password)
    except ssl.SSLError as error:
        if error.reason == "KEY_VALUES_MISMATCH":
            where = settings.tls_certificate_path or "that file"
            why = f"the key does not match the certificate in {where}"
        elif error.reason and error.library != "PEM":
            why = f"OpenSSL rejects the key or its certificate: {error.reason.lower().replace('_', ' ')}"
            why += "; use at least 2048 bits for RSA" if error.reason.endswith("KEY_TOO_SMALL") else ""
        else:
            why = (
                "the key cannot be read; check that the file is complete and tlsKeyStorePasswordPath is "
                "correct"
            )
        raise BadInputError(f"{settings.tls_key_store}: {why}") from error
    return own.chain


@contextmanager
def _file_of(data: bytes) -> Iterator[str]:
    """Provide `data` as a file, because OpenSSL loads keys only from files. On Linux it stays in memory."""
    libc = ctypes.CDLL(None)  # because conda-forge's Python lacks `os.memfd_create`
    if hasattr(libc, "memfd_create") and (fd := libc.memfd_create(b"key", _MFD_CLOEXEC)) >= 0:
        with open(fd, "wb") as file:
            file.write(data)
            file.flush()
            yield f"/proc/self/fd/{file.fileno()}"
    else:
        with tempfile.NamedTemporaryFile() as file:
            file.write(data)
            file.flush()
            yield file.name


# -- versions and cipher suites ---------------------------------------------------------------------------


def check_protocols(settings: TlsSettings) -> None:
    """Raise BadInputError if the protocol versions or cipher suites are unusable. No file is read."""
    _restrict(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), settings)


def _restrict(context: ssl.SSLContext, settings: TlsSettings) -> None:
    """Restrict `context` to the configured protocol versions and cipher suites."""
    versions = _versions(settings.tls_protocols)
    context.minimum_version, context.maximum_version = versions[0], versions[-1]
    if not settings.tls_cipher_suites:
        return
    # Use the server's preference, because the peer might otherwise select a suite that is not listed.
    context.options |= ssl.OP_CIPHER_SERVER_PREFERENCE
    newer = [name for name in settings.tls_cipher_suites if name in _TLS13_SUITES]
    others = [name for name in settings.tls_cipher_suites if name not in _TLS13_SUITES]
    unknown = [name for name in others if not _is_available(context, name)]
    older = [_openssl_name(name) for name in others if name not in unknown]
    # An exclusion such as !aNULL must not be skipped, because that would enable more suites.
    if (not older and not newer) or any(name.startswith(("!", "-", "@")) for name in unknown):
        raise BadInputError(f"tlsEnabledCipherSuites: OpenSSL does not have {', '.join(unknown)}")
    if skipped := [name for name in unknown if name != _RENEGOTIATION_SIGNAL]:
        warn_once(f"tlsEnabledCipherSuites: skipping what OpenSSL does not have: {', '.join(skipped)}")
    if older:
        context.set_ciphers(":".join(older))
    choose_newer = getattr(context, "set_ciphersuites", None)  # since Python 3.15
    if newer and choose_newer is not None:
        choose_newer(":".join(newer))
    elif _TLS13_SUITES[0] not in newer:
        context.maximum_version = ssl.TLSVersion.TLSv1_2
    if not older:
        context.minimum_version = ssl.TLSVersion.TLSv1_3
    if context.minimum_version > context.maximum_version:
        names = ", ".join(settings.tls_cipher_suites)
        raise BadInputError(
            f"tlsEnabledCipherSuites: {names}: this list must also include {_TLS13_SUITES[0]}"
        )


def _versions(names: tuple[str, ...]) -> list[ssl.TLSVersion]:
    unknown = [name for name in names if name not in _VERSIONS and name not in _BROKEN]
    known = sorted(_VERSIONS[name] for name in names if name in _VERSIONS)
    if unknown or (names and not known):
        wrong = ", ".join(unknown or names)
        raise BadInputError(
            f"tlsEnabledProtocols: {wrong}: the supported versions are {' and '.join(_VERSIONS)}"
        )
    return known or sorted(_VERSIONS.values())


def _is_available(context: ssl.SSLContext, name: str) -> bool:
    """Return whether OpenSSL has a cipher suite of TLS 1.2. This changes the suites of `context`."""
    try:
        context.set_ciphers(_openssl_name(name))
    except ssl.SSLError, ValueError:
        return False
    return True


def _openssl_name(name: str) -> str:
    """Convert a name such as `TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256` to `ECDHE-RSA-AES128-GCM-SHA256`."""
    if "_WITH_" not in name:
        return name
    exchange, cipher = name.removeprefix("TLS_").split("_WITH_", 1)
    cipher = cipher.replace("AES_", "AES").replace("_CBC", "").replace("POLY1305_SHA256", "POLY1305")
    exchange = "" if exchange == "RSA" else f"{exchange}_"
    return f"{exchange}{cipher}".replace("_", "-")


# -- reloading --------------------------------------------------------------------------------------------


class ReloadingContext:
    """A TLS context that is rebuilt when its key, certificate or password files change.

    The files are checked periodically and when a connection needs the context. While the new files are
    unusable, the previous context stays in effect.
    """

    def __init__(
        self,
        settings: TlsSettings,
        load: Callable[[TlsSettings], _LoadedContext],
        now_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self.settings = settings
        self._load = load
        self._now_s = now_s
        self._checked_s = now_s()
        self._warned_s = -math.inf
        self._stamps = tls_file_stamps(settings)
        self._loaded = load(settings)
        self.fault = ""
        """Why the changed files are not in use; empty if there is no such problem."""
        self.check_renewal: Callable[[ssl.SSLContext, ssl.SSLContext], str] = lambda _old, _new: ""
        """Returns why a new context must not replace the old one, or an empty string."""
        poll_periodically(self._check_files)

    @classmethod
    def for_bookie(
        cls, settings: TlsSettings, now_s: Callable[[], float] = time.monotonic
    ) -> "ReloadingContext":
        """Create a server context. Raises BadInputError like `server_context`."""
        return cls(settings, _server, now_s)

    @classmethod
    def for_client(cls, settings: TlsSettings) -> "ReloadingContext":
        """Create a client context. Raises BadInputError like `client_context`."""
        return cls(settings, _client)

    @classmethod
    def for_inspection(cls, settings: TlsSettings) -> "ReloadingContext":
        """Create a client context that verifies nothing, only to inspect a certificate that is rejected."""
        return cls(settings, _unverified_client)

    @property
    def context(self) -> ssl.SSLContext:
        """The current context, for a new connection."""
        self._check_files()
        return self._loaded.context

    def check_session(self, session: ssl.SSLObject) -> str:
        """Return why a session must be rejected despite a successful handshake, or "" if it is acceptable."""
        suites, agreed = self.settings.tls_cipher_suites, session.cipher()
        if suites and agreed is not None and agreed[1] == "TLSv1.3" and agreed[0] not in suites:
            return f"the handshake negotiated {agreed[0]}, which tlsEnabledCipherSuites does not list"
        return ""

    def certificate(self) -> CertificateInfo | None:
        """Return the certificate that this side presents, or None if it presents none."""
        self._check_files()
        return self._loaded.certificate

    def certificates(self) -> tuple[CertificateInfo, ...]:
        """Return the whole chain that this side presents, beginning with its own certificate."""
        self._check_files()
        return self._loaded.certificates

    def identity(self) -> Identity | None:
        """Return the identity in the certificate that this side presents, or None if it presents none."""
        try:
            return identity_in(self._loaded.chain) if self._loaded.chain else None
        except ValueError:  # OpenSSL accepts certificates that the stricter parser rejects
            return None

    def _check_files(self) -> None:
        now_s = self._now_s()
        if not self.settings.tls_refresh_s or now_s - self._checked_s < self.settings.tls_refresh_s:
            return
        self._checked_s = now_s
        stamps = tls_file_stamps(self.settings)
        if stamps != self._stamps or self.fault:  # a certificate that is not yet valid may become so
            self._stamps = stamps
            self._reload()
        self._warn_of_expiry(now_s)

    def _reload(self) -> None:
        try:
            loaded = self._load(self.settings)
            problem = loaded.certificate.fault(time.time() * 1000) if loaded.certificate else ""
            if problem := problem or self.check_renewal(self._loaded.context, loaded.context):
                raise BadInputError(f"the new certificate: {problem}")
        except BadInputError as error:
            if str(error) != self.fault:
                log.warning("TLS keeps the old certificates, because the new ones cannot be used: %s", error)
            self.fault = str(error)
        else:
            self._loaded, self.fault = loaded, ""
            if loaded.chain:
                log.info("TLS loaded new certificates from %s", self.settings.tls_key_store)
            else:
                log.info("the TLS client reloaded the certificates that it trusts")

    def _warn_of_expiry(self, now_s: float) -> None:
        """Log a warning once a day while the certificate is due for renewal."""
        certificate = self._loaded.certificate
        now_ms = time.time() * 1000
        if certificate is None or now_ms < certificate.renewal_due_ms:
            return
        if now_s - self._warned_s >= _WARN_EVERY_S:
            self._warned_s = now_s
            left_ms = certificate.not_after_ms - now_ms
            when = "has expired" if left_ms <= 0 else f"expires in {format_days(left_ms)}"
            log.warning("the certificate of %s %s; renew it", self.settings.tls_key_store, when)


def bookie_tls_context(settings: SecuritySettings) -> ReloadingContext | None:
    """Return the bookie's TLS context, or None if TLS is disabled. Raises BadInputError for bad settings."""
    if settings.tls:
        keys = ReloadingContext.for_bookie(settings)
        certificate = keys.certificate()
        if certificate is not None and (problem := certificate.fault(time.time() * 1000)):
            log.warning("TLS clients will reject the certificate of this bookie: %s", problem)
        return keys
    if settings.tls_required is True:
        raise BadInputError("bkctl.tlsRequired needs tlsProviderFactoryClass, or no client could connect")
    if settings.requires_tls:
        raise BadInputError(
            "tlsClientAuthentication needs tlsProviderFactoryClass, because clients present certificates only"
            " with TLS; enable TLS, or admit every client with tlsClientAuthentication=false"
        )
    return None


def tls_file_stamps(settings: TlsSettings) -> list[FileStamp | None]:
    """Return the stamps of all configured TLS files, which change when a file does."""
    return [
        file_stamp(path)
        for path in (
            settings.tls_key_store,
            settings.tls_key_store_password_path,
            settings.tls_certificate_path,
            settings.tls_trust_store,
            settings.tls_trust_store_password_path,
        )
    ]
