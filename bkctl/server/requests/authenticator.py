"""Authenticates connections, and grants each one the permissions of its identity.

Until a connection is authenticated, `AuthHandler` handles its requests and allows only START_TLS and
authentication messages.

Source: upstream AuthHandler.ServerSideHandler, BookieAuthZFactory.
"""

import logging
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Protocol

from bkctl.config.security import SecuritySettings
from bkctl.errors import BadInputError, UnauthorizedAccessError
from bkctl.runtime import running_time
from bkctl.security.permissions import ALL_PERMISSIONS, ANONYMOUS, Identity, PermissionsFile
from bkctl.security.roles import Subject, identity_of, require_role
from bkctl.security.sasl import (
    CERTIFICATE_ROLES,
    SaslServer,
    SaslServerFactory,
    sasl_server_factory,
    server_plugin,
)
from bkctl.server.requests.authorizer import AuthorizingHandler, ClientPermissions
from bkctl.server.requests.handler import RequestHandler
from bkctl.server.requests.read_peer import ReadPeer
from bkctl.server.requests.rejection_log import RejectionLog

log = logging.getLogger(__name__)

# Before authentication; most get EUA, like the first adds of a client without credentials.
_REQUESTS_MAX = 1_000


class AuthPeer(ReadPeer, Protocol):
    """The part of a connection that authentication uses."""

    auth: "AuthState | None"  # set by `on_connected`

    def authorize(self, limited: Callable[[RequestHandler], RequestHandler] | None = None) -> None:
        """Start serving the connection's requests, through the handler that `limited` returns if given."""

    def reject(self, kind: str, reason: str = "", *, flush: bool = False) -> None:
        """Close the connection.

        `kind` is the reason without names. With `flush`, pending responses are sent first.
        """


class AuthState:
    """The authentication state of one connection.

    The Java client sends its first authentication message in plaintext, just before or just after START_TLS.
    The bookie keeps it in `held`, and processes it once the connection is encrypted. `deadline` limits the
    wait for START_TLS.

    Source: upstream AuthHandler.ClientSideHandler, PerChannelBookieClient.ConnectionFutureListener.
    """

    __slots__ = ("deadline", "encrypted", "held", "identity", "login", "refused", "requests")

    def __init__(self) -> None:
        self.encrypted = False
        self.identity: Identity | None = None  # set once the connection is authorized
        self.login: SaslServer | None = None
        self.refused = False  # authentication has failed, and the connection gets no second attempt
        self.requests = 0  # received before authentication
        self.held = b""
        self.deadline: running_time.Timer | None = None

    def begin_tls(self) -> None:
        """Reset the state when the client sends START_TLS."""
        self.identity = None  # an identity established in plaintext no longer counts
        if self.deadline is not None:
            self.deadline.cancel()


class Authenticator:
    """Authenticates the connections of one bookie.

    `plugin` names the authentication plugin (see `security.sasl`), or is None if clients need not
    authenticate. If `permissions` is None, every client has all permissions.
    """

    def __init__(
        self,
        *,
        tls_required: bool = False,
        plugin: str | None = None,
        new_login: SaslServerFactory | None = None,
        roles: Iterable[str] = (),
        permissions: PermissionsFile | None = None,
    ) -> None:
        self.plugin = plugin
        self._tls_required = tls_required
        self._new_login = new_login
        self._roles = frozenset(roles)
        self._permissions = permissions
        self._rejections = RejectionLog("rejected a request from", "rejected %s more requests since: %s")

    @classmethod
    def of(cls, settings: SecuritySettings) -> "Authenticator | None":
        """Create an authenticator, or return None if access is unrestricted.

        Raises BadInputError if a file or setting is unusable.
        """
        plugin = server_plugin(settings.server_login) if settings.server_login else None
        if not (plugin or settings.requires_tls or settings.rights_file):
            return None
        new_login = None
        if plugin == CERTIFICATE_ROLES:
            _check_roles(settings)
        elif plugin is not None:
            new_login = sasl_server_factory(
                settings.jaas_file,
                settings.jaas_bookie_section,
                settings.jaas_allowed_ids,
                settings.krb5_conf,
            )
        return cls(
            tls_required=settings.requires_tls,
            plugin=plugin,
            new_login=new_login,
            roles=settings.authorized_roles,
            permissions=PermissionsFile(Path(settings.rights_file)) if settings.rights_file else None,
        )

    @property
    def requires_handshake(self) -> bool:
        """Whether a new connection must start TLS or authenticate before its requests are served."""
        return self._tls_required or self.plugin is not None

    def on_connected(self, peer: AuthPeer) -> None:
        """Set up a new connection, and authorize it at once if no handshake is required."""
        peer.auth = AuthState()
        if not self.requires_handshake:
            self._authorize(peer, ANONYMOUS)

    def on_encrypted(self, peer: AuthPeer, subject: Subject) -> None:
        """Handle a completed TLS handshake. `subject` is that of the client certificate, or empty if none."""
        assert peer.auth is not None
        peer.auth.encrypted = True
        identity = identity_of(subject) if subject else ANONYMOUS
        if self._new_login is not None:
            return
        if self.plugin == CERTIFICATE_ROLES:
            try:
                require_role(identity, self._roles)
            except UnauthorizedAccessError as error:
                self._rejections.record(str(error), peer.remote_address, str(error))
                return  # it stays unauthenticated, so its requests get EUA, as with Apache BookKeeper
        self._authorize(peer, identity)

    def exceeds_request_limit(self, peer: AuthPeer) -> bool:
        """Count a request from an unauthenticated connection, and return whether it has sent too many."""
        assert peer.auth is not None
        peer.auth.requests += 1
        return peer.auth.requests > _REQUESTS_MAX

    def must_await_tls(self, peer: AuthPeer) -> bool:
        """Return whether authentication must wait until the connection is encrypted."""
        assert peer.auth is not None
        return self._tls_required and not peer.auth.encrypted

    def authenticate(self, peer: AuthPeer, plugin: str, token: bytes) -> bytes | None:
        """Process one authentication message, and return the response token, if there is one.

        Raises UnauthorizedAccessError if the credentials are wrong or the client is not allowed. The
        connection stays open and unauthenticated, because the Java client reports a closed one as a bookie
        failure.
        """
        state = peer.auth
        assert state is not None
        if state.refused:
            raise UnauthorizedAccessError("an earlier authentication on this connection failed")
        try:
            return self._authenticate_step(peer, state, plugin, token)
        except UnauthorizedAccessError as error:
            state.refused, state.login = True, None
            self._rejections.record(
                f"authentication: {error}", peer.remote_address, f"authentication: {error}"
            )
            raise

    def _authenticate_step(self, peer: AuthPeer, state: AuthState, plugin: str, token: bytes) -> bytes | None:
        if plugin != self.plugin or self._new_login is None:
            raise UnauthorizedAccessError(
                f"the client uses the plugin {plugin[:64]!r}, but this bookie requires {self.plugin}"
            )
        if state.login is None:
            state.login = self._new_login()
        response = state.login.evaluate(token)
        if state.login.name is not None:
            self._authorize(peer, Identity(state.login.name))
            state.login = None
        return response

    def _authorize(self, peer: AuthPeer, identity: Identity) -> None:
        assert peer.auth is not None
        peer.auth.identity = identity
        log.debug("%s is authorized as %s", peer.remote_address, identity)
        permissions = ALL_PERMISSIONS if self._permissions is None else self._permissions.of(identity)
        limits = ClientPermissions(identity, permissions, self._rejections)
        peer.authorize(None if permissions == ALL_PERMISSIONS else partial(AuthorizingHandler, limits))

    def refresh(self, peers: Iterable[AuthPeer]) -> None:
        """Apply a changed permissions file to `peers`, and log suppressed rejections.

        Call it periodically.
        """
        self._rejections.log_suppressed()
        if self._permissions is not None and self._permissions.refresh():
            for peer in peers:
                if peer.auth is not None and peer.auth.identity is not None:
                    self._authorize(peer, peer.auth.identity)


def _check_roles(settings: SecuritySettings) -> None:
    if not settings.authorized_roles:
        raise BadInputError("bookieAuthProviderFactoryClass=BookieAuthZFactory needs authorizedRoles")
    if not (settings.tls and settings.tls_client_authentication):
        raise BadInputError(
            "bookieAuthProviderFactoryClass=BookieAuthZFactory needs client certificates; set"
            " tlsProviderFactoryClass and tlsClientAuthentication, too"
        )
