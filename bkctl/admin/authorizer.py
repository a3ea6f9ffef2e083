"""Authentication and authorization for the admin services, shared by gRPC and HTTP.

A caller authenticates with a bearer token or a TLS client certificate. Without a permissions file, every
authenticated caller has all permissions. With one, each caller, including the anonymous one, has the
permissions that the file grants.

A service without tokens, certificates or permissions would let anonymous callers act with the credentials of
the process. If the process has or requires any, such a service therefore rejects them too, even local ones.
"""

import asyncio
import secrets
from collections.abc import Collection
from pathlib import Path
from typing import NamedTuple

from bkctl.config.bookie import BookieSettings
from bkctl.errors import UnauthorizedAccessError
from bkctl.formats import service_uri
from bkctl.runtime.addresses import unmapped
from bkctl.security.credentials import process_access
from bkctl.security.permissions import ANONYMOUS, Identity, Permission, PermissionsFile
from bkctl.security.roles import Subject, identity_of, require_role
from bkctl.security.tokens import TokensFile
from bkctl.server.requests.rejection_log import RejectionLog
from bkctl.types import Address

_BEARER = "bearer "
_CREDENTIALS_NEEDED = (
    "authentication required: use a token (bkctl.adminToken) or a client certificate "
    "(tlsKeyStore and tlsClientAuthentication=true)"
)
_NO_MEANS = "authentication required, but this service has no tokens: set bkctl.adminTokens on the server"
_LOCAL_WAY = ", or run the command on its machine as root or as its user, with the cluster's credentials"


def required_permission(method: str, path: str) -> Permission:
    """Return the permission that an HTTP request requires."""
    if method in ("GET", "HEAD"):
        # The sanity check writes a ledger.
        return Permission.WRITE if path.endswith("/sanity") else Permission.READ
    return Permission.DELETE if method == "DELETE" else Permission.ADMINISTER


class UnauthenticatedError(UnauthorizedAccessError):
    """The caller presented no credentials, or invalid ones."""


class Caller(NamedTuple):
    """The peer of an admin connection.

    Attributes:
        subject: the subject of its client certificate; empty if it presented none.
        is_local: whether it connected from a loopback address.
    """

    subject: Subject = ()
    is_local: bool = False


def identify_caller(transport: asyncio.BaseTransport | None) -> Caller:
    """Return the peer of a connection."""
    if transport is None:
        return Caller()
    session, peer = transport.get_extra_info("ssl_object"), transport.get_extra_info("peername")
    certificate = None if session is None else session.getpeercert()
    host = unmapped(str(peer[0])) if peer else ""
    return Caller(certificate["subject"] if certificate else (), Address(host, 0).is_loopback)


def involves_credentials(settings: BookieSettings) -> bool:
    """Return whether a process requires or has credentials, including those of its context and its URI."""
    access = process_access()
    return (
        settings.has_credentials
        or (access is not None and access.has_credentials)
        or (
            service_uri.is_oxia(settings.metadata_uri)
            and bool(service_uri.parse(settings.metadata_uri).config_file)
        )
    )


class Authorizer:
    """Decides whether a caller may send a request to an admin service.

    Args:
        ca: The CAs of the client certificates that the service requests, or "".
        admits_owner: Create a `local_token` if the service needs one.

    Attributes:
        restricted: Whether any request can be rejected. If False, every caller has all permissions.
        local_token: The token for `bkctl.admin.local_token`, which has all permissions, or "".

    Raises:
        BadInputError: The tokens file or the permissions file is unusable.
    """

    def __init__(self, settings: BookieSettings, ca: str, *, admits_owner: bool = False) -> None:
        self._tokens = TokensFile(Path(settings.admin_tokens)) if settings.admin_tokens else None
        self._permissions = PermissionsFile(Path(settings.rights_file)) if settings.rights_file else None
        self._open_paths: Collection[str] = frozenset(settings.open_paths)
        self._rejections = RejectionLog("refused", "refused %s more requests since: %s")
        # A certificate that the bookie port rejects for its role must not give access here.
        checks_roles = settings.server_login.endswith("BookieAuthZFactory") and ca == settings.tls_trust_store
        self._roles = settings.authorized_roles if checks_roles else None
        self._can_authenticate = bool(ca or settings.admin_tokens)
        self._rejects_local = (
            self._can_authenticate
            or self._permissions is not None
            or (settings.reject_unauthenticated is not False and involves_credentials(settings))
        )
        self.restricted = self._rejects_local or settings.reject_unauthenticated is True
        needs_token = admits_owner and self._rejects_local and not self._can_authenticate
        self.local_token = secrets.token_hex(32) if needs_token else ""

    def authorize(self, path: str, permission: Permission, caller: Caller, authorization: str) -> None:
        """Raise UnauthorizedAccessError unless the caller may send this request.

        `authorization` is the value of the Authorization header, or an empty string.
        """
        if (
            not self.restricted
            or path in self._open_paths
            or (caller.is_local and not self._rejects_local)
            or self._is_local_token(authorization)
        ):
            return
        try:
            self._require(permission, caller.subject, authorization)
        except UnauthorizedAccessError as error:
            self._rejections.record(str(error), path, str(error))
            raise

    def _is_local_token(self, authorization: str) -> bool:
        return bool(self.local_token) and secrets.compare_digest(
            authorization.encode(errors="replace"), f"Bearer {self.local_token}".encode()
        )

    def user_of(self, caller: Caller, authorization: str) -> str:
        """Return the name of an authenticated caller, and otherwise ""."""
        try:
            identity = self._authenticate(caller.subject, authorization)
        except UnauthorizedAccessError:
            return ""
        return "" if identity == ANONYMOUS else identity.name

    def _require(self, permission: Permission, subject: Subject, authorization: str) -> None:
        identity = self._authenticate(subject, authorization)
        if self._permissions is not None:
            self._permissions.refresh()
            if identity != ANONYMOUS or permission in self._permissions.of(identity):
                self._permissions.require(identity, permission)
                return
        if identity == ANONYMOUS:
            advice = _NO_MEANS + (_LOCAL_WAY if self.local_token else "")
            raise UnauthenticatedError(_CREDENTIALS_NEEDED if self._can_authenticate else advice)

    def _authenticate(self, subject: Subject, authorization: str) -> Identity:
        if authorization:
            token = authorization[len(_BEARER) :].strip()
            user = self._tokens.name_of(token) if self._tokens is not None else None
            if user is None or authorization[: len(_BEARER)].lower() != _BEARER:
                raise UnauthenticatedError("authentication failed: unknown token; check bkctl.adminToken")
            return Identity(user)
        if not subject:
            return ANONYMOUS
        identity = identity_of(subject)
        if self._roles is not None:
            require_role(identity, self._roles)
        return identity
