"""Tries a TLS handshake in memory, between a bookie and its internal client."""

import ssl
from contextlib import suppress
from typing import NamedTuple

from bkctl.config.security import SecuritySettings, client_conf_of
from bkctl.errors import BadInputError
from bkctl.security.certificate import describe_tls_error
from bkctl.security.tls import client_context, server_context

_STEPS_MAX = 16  # round trips of a TLS handshake


class _Failure(NamedTuple):
    text: str
    by_client: bool

    def describe(self, settings: SecuritySettings) -> str:
        if self.by_client and settings.client_trust_store:
            return self.text.replace("tlsTrustStore", "clientTrustStore")
        return self.text


def check_handshake(settings: SecuritySettings, host: str) -> str:
    """Return why the internal client's TLS handshake fails, or "" if it succeeds. Raises BadInputError."""
    client = client_context(client_conf_of(settings))
    failure = _shake_hands(client, server_context(settings), host)
    return failure.describe(settings) if failure else ""


def check_renewal(settings: SecuritySettings, host: str, old: ssl.SSLContext, new: ssl.SSLContext) -> str:
    """Return why a bookie must keep its old server context, or "" if it may use the new one.

    The internal client stands for all clients. If it rejects the old certificate too, it proves nothing,
    because the others may trust another CA.
    """
    try:
        client = client_context(client_conf_of(settings))
    except BadInputError:
        return ""
    before, after = (_shake_hands(client, server, host) for server in (old, new))
    return after.describe(settings) if after and after.by_client and not (before and before.by_client) else ""


def _shake_hands(client_side: ssl.SSLContext, server_side: ssl.SSLContext, host: str) -> _Failure | None:
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client_side.check_hostname &= bool(host)
    try:
        client = client_side.wrap_bio(down, up, server_hostname=host or None)
    except ValueError as error:
        return _Failure(f"{host!r} is not a valid host name: {error}", by_client=True)
    server = server_side.wrap_bio(up, down, server_side=True)
    for _ in range(_STEPS_MAX):
        for side in (client, server):
            try:
                with suppress(ssl.SSLWantReadError):
                    side.do_handshake()
            except ssl.SSLError as error:
                reason = describe_tls_error(error)
                if side is client:
                    where = f" at {host}" if host else ""
                    return _Failure(f"the client rejects the bookie{where}: {reason}", by_client=True)
                if isinstance(error, ssl.SSLCertVerificationError):
                    reason += "; clientKeyStore can name another key for clients"
                return _Failure(f"the bookie rejects the client: {reason}", by_client=False)
    return None
