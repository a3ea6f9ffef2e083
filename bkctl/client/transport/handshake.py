"""Client credentials, and the handshake on a new bookie connection: TLS, identity and authentication."""

import asyncio
from typing import TYPE_CHECKING, NamedTuple

from bkctl.errors import UnauthorizedAccessError
from bkctl.formats.result_code import explain_unauthenticated
from bkctl.runtime import resolver
from bkctl.runtime.threads import in_thread
from bkctl.security.credentials import parse_proxy, process_access, proxy_of, set_process_access

if TYPE_CHECKING:  # commands import this module before they need any of these
    from bkctl.client.transport.auth import ClientAuthHandler
    from bkctl.config.security import AccessSettings
    from bkctl.formats.bookie_identity import BookieTarget
    from bkctl.security.sasl import SaslClient, SaslClientFactory
    from bkctl.security.tls import ReloadingContext


class Credentials(NamedTuple):
    """The TLS context and the authentication that a client presents to bookies, and its proxy.

    Connections are in plaintext if `keys` is None. If `new_login` is set, the client authenticates as `user`.
    """

    keys: "ReloadingContext | None" = None
    new_login: "SaslClientFactory | None" = None
    user: str = ""
    proxy: resolver.Proxy | None = None

    def with_defaults(self) -> "Credentials":
        """Return these credentials, with the identity and the proxy of the process where they have none."""
        own = self if self.keys or self.new_login else process_credentials()
        proxy = self.proxy or proxy_of()
        return own if proxy is None else own._replace(proxy=proxy)

    def explain_rejection(self, permission: str) -> str:
        """Explain why a bookie returns EUA when these credentials are used for the given permission."""
        if self.keys is None and not self.user:
            return explain_unauthenticated(permission)
        from bkctl.security.permissions import PERMISSIONS_HINT

        certificate = self.keys.identity() if self.keys is not None else None
        if not self.user and certificate is None:
            return explain_unauthenticated(permission, "a certificate or authentication")
        password = "" if permission == "read" else "the ledger's password is wrong, or "
        login = "" if self.user else "the bookie requires authentication, or "
        who = self.user or certificate
        return f"{password}{login}{who} has no permission to {permission}; {PERMISSIONS_HINT}"


NO_CREDENTIALS = Credentials()
_process_credentials = NO_CREDENTIALS


def set_process_credentials(settings: "AccessSettings | None") -> None:
    """Set the default credentials for all clients of this process. None makes them anonymous.

    Call this through `factory.configure_process`, which resolves the client keys of a bookie's settings.

    Raises:
        BadInputError: A file or a setting cannot be used.
    """
    global _process_credentials
    if settings != process_access():
        _process_credentials = credentials_of(settings) if settings is not None else NO_CREDENTIALS
        set_process_access(settings)


def credentials_of(settings: "AccessSettings") -> Credentials:
    """Load the credentials that `settings` specify. Raises BadInputError for an unusable file or setting."""
    from bkctl.config.security import client_conf_of

    settings = client_conf_of(settings)
    keys = new_login = None
    user = ""
    if settings.tls:
        from bkctl.security.tls import ReloadingContext

        keys = ReloadingContext.for_client(settings)
    if settings.client_login:
        from bkctl.security.sasl import sasl_client_factory

        user, new_login = sasl_client_factory(settings)
    proxy = parse_proxy(settings.proxy_url)
    return Credentials(keys, new_login, user, proxy) if keys or new_login or proxy else NO_CREDENTIALS


def process_credentials() -> Credentials:
    """Return the default credentials of this process."""
    return _process_credentials


def process_tls_context() -> "ReloadingContext | None":
    """Return the default TLS context of this process, or None if it uses plaintext."""
    return _process_credentials.keys


async def connect(protocol: asyncio.Protocol, target: "BookieTarget", credentials: Credentials) -> None:
    """Connect to a bookie, complete TLS and authentication, and hand the connection to `protocol`.

    The bookie's identity is verified before authentication, because a rejection by another bookie must not
    count either. Without authentication, this returns earlier; see `IdentityHandler`.

    Raises:
        OSError: The connection failed.
        BookieHandleNotAvailableError: The connection was lost during authentication, or leads to another
            bookie.
        SecurityError: The bookie does not offer TLS, or its certificate cannot be verified.
        UnauthorizedAccessError: The bookie rejected the client.
    """
    new_login, user = credentials.new_login, credentials.user
    if new_login is None:
        await _connect(protocol, target, credentials)
        return
    login = new_login(target.address.host)
    try:
        handler = await _authenticate(login, target, credentials)
    except UnauthorizedAccessError as error:
        if not login.refresh_credentials():
            raise UnauthorizedAccessError(f"{error} (user {user})" if user else str(error)) from error
        handler = await _authenticate(new_login(target.address.host), target, credentials)
    handler.transport.set_protocol(protocol)
    protocol.connection_made(handler.transport)


async def _authenticate(
    login: "SaslClient", target: "BookieTarget", credentials: Credentials
) -> "ClientAuthHandler":
    """Connect and authenticate, and return the handler that holds the connection. Raises as `connect`."""
    from bkctl.client.transport.auth import ClientAuthHandler

    token = await in_thread(login.begin, abandon=True)  # Kerberos may look up names and wait for a ticket
    handler = ClientAuthHandler()
    await _connect(handler, target, credentials)
    try:
        await handler.authenticate(login, token)
    except BaseException:
        handler.transport.abort()
        raise
    return handler


async def _connect(protocol: asyncio.Protocol, target: "BookieTarget", credentials: Credentials) -> None:
    from bkctl.client.transport.identity import IdentityHandler

    address, keys, proxy = target.address, credentials.keys, credentials.proxy
    if target.identity is not None:
        protocol = IdentityHandler(protocol, target)
    if keys is None:
        await resolver.connect(lambda: protocol, address.host, address.port, proxy)
    else:
        from bkctl.client.transport.start_tls import connect_encrypted

        await connect_encrypted(protocol, target, keys, proxy)
