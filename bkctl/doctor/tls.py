"""Checks TLS: whether the local key and trust stores are usable, and what bookies offer and accept."""

import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace

from bkctl.client.transport.channel import BookieChannel
from bkctl.client.transport.start_tls import StartTls
from bkctl.config.security import AccessSettings, SecuritySettings
from bkctl.doctor.check import Check, CheckArea, CheckState
from bkctl.errors import (
    BadInputError,
    BkctlError,
    BookieHandleNotAvailableError,
    BookKeeperError,
    ConnectionFault,
    RequestTimeoutError,
    SecurityError,
    UnauthorizedAccessError,
)
from bkctl.metadata.registration import RegistrationClient
from bkctl.runtime import connection_errors, running_time
from bkctl.runtime.advice import Command
from bkctl.runtime.resolver import Proxy
from bkctl.runtime.text import strip_bookie_prefix
from bkctl.security.certificate import CertificateInfo, format_days, parse_certificates
from bkctl.security.key_stores import read_password, trusted_certificates
from bkctl.security.presented import other_key_stores
from bkctl.security.tls import ReloadingContext, client_context, load_key
from bkctl.security.trial_handshake import check_handshake
from bkctl.types import Address

_RENEW = "renew it, and replace the old file: no restart is needed"
_UNUSED_LEDGER_ID = (1 << 63) - 1
_HANDSHAKE_S = 5


# -- local key and trust stores ---------------------------------------------------------------------------


def check_files(settings: AccessSettings, now_ms: float, host: str = "") -> Iterator[Check]:
    """Check the configured TLS files. `host` is the bookie's advertised host, or "" for a client."""
    try:
        if settings.tls_key_store and (host or settings.tls_client_authentication):
            for certificate in parse_certificates(load_key(settings).chain):
                yield _check_dates("certificate", settings.tls_key_store, certificate, now_ms)
        if settings.tls_trust_store:
            password = read_password(settings.tls_trust_store_password_path)
            for certificate in parse_certificates(trusted_certificates(settings.tls_trust_store, password)):
                yield _check_dates("trusted", settings.tls_trust_store, certificate, now_ms)
        if host and isinstance(settings, SecuritySettings):
            yield _check_own_clients(settings, host)
        else:
            client_context(settings)
    except BadInputError as error:
        yield _unusable_files(error)


def check_other_certificates(settings: AccessSettings, now_ms: float) -> Iterator[Check]:
    """Check the certificates for other bookies, HTTPS and the metadata store."""
    for purpose, store in other_key_stores(settings).items():
        try:
            for certificate in parse_certificates(load_key(store).chain):
                yield _check_dates("certificate", f"{store.tls_key_store} ({purpose})", certificate, now_ms)
        except BadInputError as error:
            yield _unusable_files(error)


def _unusable_files(error: BadInputError) -> Check:
    fix = f"correct the setting or the file that it names; see '{Command('bookie config get KEY -o wide')}'"
    return Check(CheckArea.TLS, "files", CheckState.PROBLEM, "settings", str(error), fix)


def _check_dates(name: str, subject: str, certificate: CertificateInfo, now_ms: float) -> Check:
    left_ms = certificate.not_after_ms - now_ms
    until = time.strftime("%Y-%m-%d", time.gmtime(certificate.not_after_ms / 1000))
    names = f", for {', '.join(certificate.names)}" if certificate.names and name != "trusted" else ""
    detail = f"{certificate.subject}{names}, until {until}"
    if fault := certificate.fault(now_ms):
        return Check(CheckArea.TLS, name, CheckState.PROBLEM, subject, f"{detail}: {fault}", _RENEW)
    if now_ms >= certificate.renewal_due_ms:
        return Check(
            CheckArea.TLS, name, CheckState.WARNING, subject, f"{detail}: {format_days(left_ms)} left", _RENEW
        )
    return Check(CheckArea.TLS, name, CheckState.OK, subject, detail)


def _check_own_clients(settings: SecuritySettings, host: str) -> Check:
    if fault := check_handshake(settings, host):
        detail = f"other bookies with these settings would reject it: {fault}"
        fix = "make the trust stores, the certificate and advertisedAddress match"
        return Check(CheckArea.TLS, "handshake", CheckState.PROBLEM, host, detail, fix)
    return Check(
        CheckArea.TLS, "handshake", CheckState.OK, host, "a client with the same settings accepts it"
    )


# -- what bookies offer -----------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class TlsOffer:
    """The result of a TLS handshake with one bookie.

    `agreed` is the negotiated protocol and cipher. `fault` is why a client with these settings cannot use it,
    and `cause` classifies that.
    """

    bookie_id: str
    address: str
    agreed: str = ""
    took_ms: float = 0
    certificate: CertificateInfo | None = None
    fault: str = ""
    cause: ConnectionFault | None = None


async def probe_tls(channel: BookieChannel, registration: RegistrationClient) -> TlsOffer:
    """Probe a bookie over the TLS `channel`. If the handshake fails, still try to fetch its certificate."""
    bookie_id, keys, proxy = channel.bookie_id, channel.credentials.keys, channel.credentials.proxy
    assert keys is not None
    offer = TlsOffer(bookie_id, "unknown")
    try:
        address = await registration.resolve(bookie_id)
        offer = replace(offer, address=str(address))
        async with running_time.timeout(_HANDSHAKE_S):
            offer = await _handshake(offer, address, keys, proxy)
    except SecurityError as error:
        offer = replace(offer, fault=str(error), cause=error.fault)
        with suppress(OSError, BkctlError):  # then no certificate is reported
            async with running_time.timeout(_HANDSHAKE_S):
                return await _handshake(offer, address, ReloadingContext.for_inspection(keys.settings), proxy)
    except (OSError, BkctlError) as error:
        late = connection_errors.within(_HANDSHAKE_S * 1000, "handshake")
        offer = replace(
            offer, fault=connection_errors.reason(error, offer.address.rpartition(":")[0], late=late)
        )
    return offer if offer.fault else await _with_certificate_rejection(offer, channel)


async def _handshake(
    offer: TlsOffer, address: Address, keys: ReloadingContext, proxy: Proxy | None
) -> TlsOffer:
    starting = await StartTls.open(address, keys, proxy)
    try:
        began_s = time.perf_counter()
        session = (await starting.encrypt()).session
        took_ms = (time.perf_counter() - began_s) * 1000
        cipher, shown = session.cipher(), session.getpeercert(binary_form=True)
        agreed = f"{session.version()}, {cipher[0] if cipher else 'no cipher'}"
        certificate = parse_certificates(shown)[0] if shown else None
        return replace(offer, agreed=agreed, took_ms=took_ms, certificate=certificate)
    finally:
        starting.close()


async def _with_certificate_rejection(offer: TlsOffer, channel: BookieChannel) -> TlsOffer:
    """Send a request, because in TLS 1.3 a client learns only then that its certificate was rejected."""
    try:
        await channel.read_entry(_UNUSED_LEDGER_ID, 0)
    except (BookieHandleNotAvailableError, RequestTimeoutError) as error:
        return replace(offer, fault=str(error), cause=error.fault)
    except BkctlError:  # usually "no such ledger"
        pass
    return offer


def check_offer(offer: TlsOffer, now_ms: float) -> list[Check]:
    """Check a bookie's handshake result, and the validity period of its certificate."""
    subject = f"{offer.bookie_id} at {offer.address}"
    checks = []
    if offer.fault:
        fault = offer.fault.removeprefix(f"bookie {offer.bookie_id}: ").removeprefix("connection lost: ")
        shown = offer.certificate if offer.cause is ConnectionFault.HOSTNAME_MISMATCH else None
        names = f" (it is for {', '.join(shown.names)})" if shown is not None else ""
        there = f"{Command('doctor tls -c bk_server.conf')} on the machine of {offer.bookie_id}"
        # The message of a local fault already says what to set.
        fix = None if offer.cause is ConnectionFault.OWN_CERTIFICATE else there
        checks.append(Check(CheckArea.TLS, "offer", CheckState.PROBLEM, subject, f"{fault}{names}", fix))
    else:
        detail = f"{offer.agreed}, after {offer.took_ms:.1f} ms"
        checks.append(Check(CheckArea.TLS, "offer", CheckState.OK, subject, detail))
    if offer.certificate is not None:
        checks.append(_check_dates("certificate", subject, offer.certificate, now_ms))
    return checks


def check_tls_disabled(subject: str) -> Check:
    """Return the notice that TLS is disabled."""
    detail = "TLS is off: traffic between clients and bookies can be read and modified on the network"
    return Check(
        CheckArea.TLS,
        "off",
        CheckState.INFO,
        subject,
        detail,
        f"see '{Command('cluster certificates --help')}'",
    )


async def check_plaintext(channel: BookieChannel, *, as_bookie: bool) -> Check:
    """Check whether a bookie serves a client without TLS.

    `as_bookie` means that the settings come from a bookie's configuration and not from a context.
    """
    bookie_id = channel.bookie_id
    try:
        await channel.read_entry(_UNUSED_LEDGER_ID, 0)
    except UnauthorizedAccessError as error:
        detail = str(error).removeprefix(f"bookie {bookie_id}, ledger {_UNUSED_LEDGER_ID} entry 0: ")
        enable = (
            "set tlsProviderFactoryClass, tlsKeyStore and tlsTrustStore in the configuration"
            if as_bookie
            else str(Command("context add NAME URI --ca authority.pem --cert CLIENT.pem --replace"))
        )
        fix = f"if the bookie requires TLS: {enable}"
        return Check(CheckArea.TLS, "plaintext", CheckState.PROBLEM, bookie_id, detail, fix)
    except (BookieHandleNotAvailableError, RequestTimeoutError) as error:
        detail = strip_bookie_prefix(str(error), bookie_id)
        return Check(CheckArea.TLS, "plaintext", CheckState.UNKNOWN, bookie_id, detail)
    except BookKeeperError:  # usually "no such ledger"
        pass
    return Check(CheckArea.TLS, "plaintext", CheckState.OK, bookie_id, "it serves clients without TLS")
