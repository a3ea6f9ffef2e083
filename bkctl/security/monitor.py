"""Monitors a running bookie's certificates, and whether bookies like it accept its internal client."""

import logging
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from bkctl.config.security import SecuritySettings, TlsSettings, client_conf_of
from bkctl.errors import BadInputError
from bkctl.security.certificate import CertificateInfo
from bkctl.security.presented import other_key_stores
from bkctl.security.reloading_file import file_stamp, poll_periodically
from bkctl.security.tls import ReloadingContext, tls_file_stamps

log = logging.getLogger(__name__)

_RECHECK_S = 60.0  # a rejection can end without a change of files, when a certificate becomes valid


class PresentedCertificate(NamedTuple):
    """A certificate in use. `fault` is why the changed files of its key store are not in use, or empty."""

    name: str
    certificate: CertificateInfo
    fault: str = ""


class SecurityMonitor:
    """Follows a bookie's key stores, and repeats the check of its internal client when their files change.

    Args:
        keys: The TLS context of the bookie's own port, if it has one.
        check_client: Returns why the internal client would be rejected, or "". Only the constructor
            propagates its BadInputError.
    """

    def __init__(
        self,
        settings: SecuritySettings,
        keys: ReloadingContext | None,
        check_client: Callable[[], str],
        now_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self._settings = settings
        self._keys = keys
        self._check_client = check_client
        self._now_s = now_s
        self._others: dict[str, ReloadingContext] = {}
        for purpose, store in other_key_stores(settings).items():
            # A store that is needed fails the start elsewhere, with the message of its component.
            with suppress(BadInputError):
                loadable = replace(store, tls_client_authentication=bool(store.tls_trust_store))
                self._others[purpose] = ReloadingContext.for_bookie(loadable, now_s)
        reloads = settings.tls and settings.tls_refresh_s
        self._reloaded: list[TlsSettings] = [settings, client_conf_of(settings)] if reloads else []
        self._client_fault = ""
        self._check()
        if self._reloaded or settings.rights_file:
            poll_periodically(self.client_fault)

    def other_certificates(self) -> Iterator[PresentedCertificate]:
        """Yield every certificate that the bookie presents, except the leaf certificate of its own port."""
        for issuer in self._keys.certificates()[1:] if self._keys else ():
            yield PresentedCertificate(f"CA certificate {issuer.subject}", issuer)
        for purpose, keys in self._others.items():
            if chain := keys.certificates():
                yield PresentedCertificate(f"certificate for {purpose}", chain[0], keys.fault)
            for issuer in chain[1:]:
                yield PresentedCertificate(f"CA certificate {issuer.subject} for {purpose}", issuer)

    def client_fault(self) -> str:
        """Return why a bookie with the current files would reject this bookie's internal client, or ""."""
        is_due = self._client_fault and self._reloaded and self._now_s() >= self._checked_s + _RECHECK_S
        if is_due or self._read_stamps() != self._stamps:
            with suppress(BadInputError):  # unusable files are not loaded, so the last result still applies
                self._check()
        return self._client_fault

    def _check(self) -> None:
        self._stamps: list[object] = self._read_stamps()
        self._checked_s: float = self._now_s()
        before, self._client_fault = self._client_fault, self._check_client()
        if self._client_fault not in ("", before):
            log.warning("%s", self._client_fault)

    def _read_stamps(self) -> list[object]:
        rights_file = self._settings.rights_file
        return [*map(tls_file_stamps, self._reloaded), rights_file and file_stamp(rights_file)]
