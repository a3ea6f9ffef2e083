"""Authentication and authorization for the admin services, shared by gRPC and HTTP.

A caller authenticates with a bearer token or a TLS client certificate. Without a permissions file, every
authenticated caller has all permissions. With one, each caller, including the anonymous one, has the
permissions that the file grants. If neither tokens, certificates nor permissions are configured, the settings
decide whether only local callers are accepted.
"""

import asyncio
from collections.abc import Collection
from pathlib import Path
from typing import NamedTuple

from bkctl.config.security import SecuritySettings
from bkctl.errors import UnauthorizedAccessError
from bkctl.runtime.addresses import unmapped
from bkctl.security.permissions import ANONYMOUS, Identity, Permission, PermissionsFile
from bkctl.security.roles import Subject, identity_of
from bkctl.security.tokens import TokensFile
from bkctl.server.requests.rejection_log import RejectionLog
from bkctl.types import Address

_BEARER = "bearer "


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


class Authorizer:
    """Decides whether a caller may send a request to an admin service.

    `certificates` specifies whether the service requests client certificates. The constructor raises
    BadInputError if the tokens file or the permissions file is unusable.
    """

    def __init__(self, settings: SecuritySettings, *, certificates: bool) -> None:
        self._tokens = TokensFile(Path(settings.admin_tokens)) if settings.admin_tokens else None
        self._permissions = PermissionsFile(Path(settings.rights_file)) if settings.rights_file else None
        self._open_paths: Collection[str] = frozenset(settings.open_paths)
        self._rejections = RejectionLog("refused", "refused %s more requests since: %s")
        self._can_authenticate = certificates or self._tokens is not None or self._permissions is not None
        self.restricted = self._can_authenticate or settings.reject_unauthenticated
        """Whether any request can be rejected. If False, every caller has all permissions."""

    def authorize(self, path: str, permission: Permission, caller: Caller, authorization: str) -> None:
        """Raise UnauthorizedAccessError unless the caller may send this request.

        `authorization` is the value of the Authorization header, or an empty string.
        """
        if (
            not self.restricted
            or path in self._open_paths
            or (caller.is_local and not self._can_authenticate)
        ):
            return
        try:
            self._require(permission, caller.subject, authorization)
        except UnauthorizedAccessError as error:
            self._rejections.record(str(error), path, str(error))
            raise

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
            raise UnauthenticatedError(
                "authentication required: use a token (bkctl.adminToken) or a client certificate "
                "(tlsKeyStore and tlsClientAuthentication=true)"
            )

    def _authenticate(self, subject: Subject, authorization: str) -> Identity:
        if authorization:
            token = authorization[len(_BEARER) :].strip()
            user = self._tokens.name_of(token) if self._tokens is not None else None
            if user is None or authorization[: len(_BEARER)].lower() != _BEARER:
                raise UnauthenticatedError("authentication failed: unknown token; check bkctl.adminToken")
            return Identity(user)
        return identity_of(subject) if subject else ANONYMOUS
