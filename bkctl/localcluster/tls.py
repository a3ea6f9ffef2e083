"""Writes the files with which a local cluster uses TLS, authentication and authorization.

certificates/       see bkctl.security.ca_directory
rights              the permissions file
bookie.conf         the settings of the bookies
client.conf         the client settings of the cluster's context
java-client.conf    the same for Apache BookKeeper's Java client
"""

from datetime import UTC, datetime
from pathlib import Path

from bkctl.runtime.advice import Command
from bkctl.runtime.files import create_private_directory, replace_file
from bkctl.runtime.paths import path_exists

_BOOKIE_CONF = "bookie.conf"
_CLIENT_CONF = "client.conf"
_CREATE_CERTIFICATE = Command("cluster certificates --client NAME=ROLE")
_PERMISSIONS = f"""\
# Roles come from certificates; create one with: {_CREATE_CERTIFICATE.unaddressed}
role operators: all
role writers: read, write, recover
role readers: read
role bookie: read, write, recover
"""


def secure(directory: Path) -> None:
    """Write the settings, and create or renew the certificates. Raises BadInputError and OSError."""
    from bkctl.config.file import set_values
    from bkctl.security.ca_directory import CaDirectory

    create_private_directory(directory)
    ca_directory = CaDirectory(directory / "certificates", datetime.now(UTC))
    ca_directory.ensure_certificate("bookie", ["localhost", "127.0.0.1"], "bookie")
    ca_directory.ensure_certificate("operator", role="operators")
    if not path_exists(directory / "rights"):
        replace_file(directory / "rights", _PERMISSIONS)
    tls = {
        "tlsProviderFactoryClass": "org.apache.bookkeeper.tls.TLSContextFactory",
        "tlsClientAuthentication": "true",
    }
    common = tls | {"tlsTrustStore": str(ca_directory.trusted)}
    of_bookies = {
        "tlsKeyStore": str(ca_directory.key_of("bookie")),
        "bkctl.rightsFile": str(directory / "rights"),
    }
    set_values(directory / _BOOKIE_CONF, common | of_bookies)
    set_values(directory / _CLIENT_CONF, common | {"tlsKeyStore": str(ca_directory.key_of("operator"))})
    of_java = dict(tls)
    for key, name in ("tlsKeyStore", "operator.p12"), ("tlsTrustStore", "trust.p12"):
        of_java[key] = str(ca_directory.path / name)
        of_java[f"{key}Type"] = "PKCS12"
        of_java[f"{key}PasswordPath"] = str(ca_directory.path / "password")
    set_values(directory / "java-client.conf", of_java)


def bookie_conf(directory: Path) -> Path | None:
    """Return the bookies' configuration file, or None if the cluster is not secured."""
    path = directory / _BOOKIE_CONF
    return path if path_exists(path) else None


def client_conf(directory: Path) -> str:
    """Return the client's configuration file, or an empty string if the cluster is not secured."""
    path = directory / _CLIENT_CONF
    return str(path) if path_exists(path) else ""


def how_to_use(directory: Path) -> list[str]:
    """Return instructions for using the secured cluster, one line each."""
    return [
        f"the bookies require client certificates; permissions are in {directory / 'rights'}",
        "permissions cover only requests to bookies: a user who can write the metadata store can still"
        " create, delete and change ledgers",
        "another user: "
        f"{Command('cluster certificates --client NAME=readers --dir', directory / 'certificates')}",
        "from Java, which needs ZooKeeper:",
        f"    {Command('bookie start -c', directory / _BOOKIE_CONF, '-u', 'zk://localhost:2181/ledgers')}",
        f'    configuration.loadConf(new URL("file:{directory / "java-client.conf"}"))',
    ]
