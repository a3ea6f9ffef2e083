"""Runs a real ZooKeeper server with TLS and authentication."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

from bkctl.config.security import AccessSettings
from bkctl.metadata.drivers.zookeeper import ZooKeeperTree
from bkctl.security.zookeeper_access import zookeeper_access
from tests.support.ports import free_port
from tests.support.zookeeper_server import ZooKeeperServer
from tests.unit.security.certificates import write_authority, write_key

_MODULE = "org.apache.zookeeper.server.auth.DigestLoginModule required"
_USERS = {"alice": 's3cret, "quoted"', "bob": "other"}


class Sessions:
    """Opens sessions with the server at `hosts`."""

    hosts: str

    @asynccontextmanager
    async def session(self, settings: AccessSettings, hosts: str = "") -> AsyncIterator[ZooKeeperTree]:
        """Yield an open session. Pass `hosts` to connect through a proxy."""
        access = zookeeper_access(settings)
        tree = ZooKeeperTree(hosts or self.hosts, session_timeout_ms=30_000, access=access)
        await tree.open()
        try:
            yield tree
        finally:
            await tree.close()


class SecuredZooKeeper(Sessions):
    """A secured server and the client settings for it. `hosts` names its TLS port."""

    def __init__(self, directory: Path, class_path: str | None = None) -> None:
        self.directory = directory
        self.port = free_port()
        self.hosts = f"localhost:{self.port}"
        words = {user: password.replace('"', '\\"') for user, password in _USERS.items()}
        users = " ".join(f'user_{user}="{password}"' for user, password in words.items())
        self._jaas = self._file("server.jaas", f"Server {{ {_MODULE} {users}; }};\n")
        client = f'{_MODULE} username="alice" password="{words["alice"]}"'
        self.client_jaas = self._file("client.jaas", f"Client {{ {client}; }};\n")
        self.trusted = write_authority(directory)
        self.server = ZooKeeperServer(
            class_path,
            settings={
                "secureClientPort": str(self.port),
                "serverCnxnFactory": "org.apache.zookeeper.server.NettyServerCnxnFactory",
                "ssl.keyStore.location": str(write_key(directory, "zookeeper", "localhost")),
                "ssl.trustStore.location": str(self.trusted),
                "ssl.clientAuth": "want",
                "authProvider.1": "org.apache.zookeeper.server.auth.SASLAuthenticationProvider",
            },
            properties=[f"java.security.auth.login.config={self._jaas}"],
        )
        for user, password in (*_USERS.items(), ("wrong", "no")):
            self._file(user, f"{password}\n")
        self.settings = AccessSettings(zk_tls=True, zk_trust_store=str(self.trusted))
        """The settings of an unauthenticated client."""

    def as_user(self, user: str, password: str = "", scheme: str = "sasl") -> AccessSettings:
        """Return the settings of `user`. `password` names another user whose password to present instead."""
        file = str(self.directory / (password or user))
        return replace(self.settings, zk_private=True, zk_user=user, zk_password=file, zk_scheme=scheme)

    def as_certificate(self, name: str) -> AccessSettings:
        key = str(write_key(self.directory, name))
        return replace(self.settings, zk_private=True, zk_key_store=key)

    @property
    def java_options(self) -> tuple[str, ...]:
        """Return the JVM options with which a Java client connects as alice."""
        return (
            "-Dzookeeper.client.secure=true",
            "-Dzookeeper.fips-mode=false",  # newer versions disable DIGEST-MD5 in FIPS mode
            "-Dzookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty",
            f"-Dzookeeper.ssl.trustStore.location={self.trusted}",
            f"-Djava.security.auth.login.config={self.client_jaas}",
        )

    def _file(self, name: str, text: str) -> Path:
        path = self.directory / name
        path.touch(mode=0o600)
        path.write_text(text)
        return path
