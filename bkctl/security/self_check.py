"""Checks in memory that a bookie's internal client can connect to a bookie with the same security settings.

Autorecovery first uses that client after a bookie is lost, which is too late to discover that it is rejected.
"""

import re
from pathlib import Path

from bkctl.config.security import ClientConf, SecuritySettings, client_conf_of
from bkctl.errors import BadInputError, UnauthorizedAccessError
from bkctl.security import jaas
from bkctl.security.permissions import ANONYMOUS, Identity, Permission, PermissionsFile
from bkctl.security.roles import identity_in, require_role
from bkctl.security.sasl import (
    CERTIFICATE_ROLES,
    SASL,
    sasl_client_factory,
    sasl_server_factory,
    server_plugin,
)
from bkctl.security.tls import load_key
from bkctl.security.trial_handshake import check_handshake


def check_internal_client(settings: SecuritySettings, host: str) -> str:
    """Return why the bookie's internal client could not re-replicate entries, or "" if it can.

    Args:
        host: the bookie's advertised host. If it is empty, the host name is not verified.

    Raises:
        BadInputError: a file or a setting is unusable.
    """
    if settings.tls and (problem := check_handshake(settings, host)):
        return problem
    try:
        identity = _identity(settings, client_conf_of(settings))
    except UnauthorizedAccessError as error:
        return f"authentication fails: {error}"
    if settings.rights_file and identity is not None:
        needed = Permission.READ | Permission.RECOVER
        if needed & PermissionsFile(Path(settings.rights_file)).of(identity) != needed:
            return f"bkctl.rightsFile must give {identity} the permissions read and recover"
    return ""


def _identity(settings: SecuritySettings, client: ClientConf) -> Identity | None:
    """Return the identity that the bookie would assign to the client, or None if it cannot be determined.

    For example, it may depend on a KDC. Raises UnauthorizedAccessError or BadInputError.
    """
    plugin = server_plugin(settings.server_login) if settings.server_login else None
    if plugin == SASL:
        return _sasl_identity(settings, client)
    has_certificate = client.tls and client.tls_client_authentication
    try:
        identity = identity_in(load_key(client).chain) if has_certificate else ANONYMOUS
    except ValueError:  # OpenSSL accepts certificates that the stricter parser rejects
        return None
    if plugin == CERTIFICATE_ROLES:
        require_role(identity, settings.authorized_roles)
    return identity


def _sasl_identity(settings: SecuritySettings, client: ClientConf) -> Identity | None:
    if not client.client_login:
        raise UnauthorizedAccessError(
            "the bookie requires SASL, but clientAuthProviderFactoryClass is not set"
        )
    new_server = sasl_server_factory(
        settings.jaas_file, settings.jaas_bookie_section, settings.jaas_allowed_ids, settings.krb5_conf
    )
    _, new_client = sasl_client_factory(client)
    sections = jaas.read(Path(settings.jaas_file))
    names = client.jaas_client_section, settings.jaas_bookie_section
    if not all(map(sections.get, names)):
        raise BadInputError(f"{settings.jaas_file} needs the sections {' and '.join(names)}")
    own, bookie = (sections[name][0] for name in names)
    if own.is_kerberos != bookie.is_kerberos:
        raise UnauthorizedAccessError(f"only one of the JAAS sections {' and '.join(names)} uses Kerberos")
    if own.is_kerberos:
        principal = own.options.get("principal", "")
        if "@" not in principal:
            return None
        if not re.fullmatch(settings.jaas_allowed_ids, principal):
            raise UnauthorizedAccessError(f"{principal} does not match saslJaasClientAllowedIds")
        return Identity(principal)
    server, sasl_client = new_server(), new_client("localhost")
    token: bytes | None = sasl_client.begin()
    while token is not None and server.name is None:
        challenge = server.evaluate(token)
        token = None if challenge is None else sasl_client.evaluate(challenge)
    return None if server.name is None else Identity(server.name)
