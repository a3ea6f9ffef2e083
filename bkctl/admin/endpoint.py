"""Describes how to connect to a bookie's admin service: its address, the TLS context and the token."""

import asyncio
import hashlib
import re
import ssl
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import lru_cache
from typing import TYPE_CHECKING

from bkctl.formats.service_info import HTTP, BookieServiceInfo
from bkctl.runtime import running_time
from bkctl.runtime.addresses import WILDCARD_HOSTS
from bkctl.security.credentials import process_access, proxy_of
from bkctl.types import Address

if TYPE_CHECKING:  # most services use neither TLS nor authentication
    from bkctl.config.security import AccessSettings
    from bkctl.runtime.resolver import Proxy
    from bkctl.security.tls import ReloadingContext

_TOKEN = re.compile(rb"[0-9a-f]{64}")
_RESPONSE_BYTES_MAX = 128


@dataclass(frozen=True, slots=True)
class AdminEndpoint:
    """The address of one gRPC or HTTP admin service. `host` is the bookie's name in its certificate."""

    address: Address
    encrypted: bool = False
    host: str = ""
    # None uses the credentials of this process.
    access: "AccessSettings | None" = field(default=None, repr=False)

    @property
    def names(self) -> tuple[str, ...]:
        """The names to accept in an HTTPS certificate, which may cover only the service's registered host."""
        return tuple(dict.fromkeys((self.host or self.address.host, self.address.host)))

    @property
    def proxy(self) -> "Proxy | None":
        return proxy_of(self.access)

    @property
    def headers(self) -> dict[str, str]:
        """The Authorization header, if a token is configured.

        Raises BadInputError if the token is unreadable.

        A process that is configured for TLS never sends its token over a plaintext connection.
        """
        credentials = self.access or process_access()
        if credentials is None or not credentials.admin_token or (credentials.tls and not self.encrypted):
            return {}
        from bkctl.security.secrets import read_token

        return {"Authorization": f"Bearer {read_token(credentials.admin_token)}"}

    async def grpc_headers(self, timeout_s: float) -> dict[str, str]:
        """Return `headers`, but prefer the token that a bookie on this machine offers to its owner.

        A process without a client file or a bookie's configuration stays anonymous.
        """
        may_be_owner = (self.access or process_access()) is not None and self.proxy is None
        if may_be_owner and (token := await request_token(self.address, timeout_s)):
            return {"Authorization": f"Bearer {token}"}
        return self.headers

    @property
    def keys(self) -> "ReloadingContext":
        """The reloading TLS context of this process. Raises BadInputError if a file is unusable."""
        return _client_tls(self.access or process_access())

    @property
    def context(self) -> ssl.SSLContext | None:
        """The current SSL context, or None for a plaintext service. Raises BadInputError like `keys`."""
        return self.keys.context if self.encrypted else None


@lru_cache(maxsize=4)
def _client_tls(settings: "AccessSettings | None") -> "ReloadingContext":
    from bkctl.config.security import AccessSettings
    from bkctl.security.tls import ReloadingContext

    return ReloadingContext.for_client(settings or AccessSettings())


def find_endpoint(
    info: BookieServiceInfo, protocol: str, access: "AccessSettings | None" = None
) -> AdminEndpoint | None:
    """Return the endpoint that a bookie has registered for `protocol`, or None if it has none."""
    found = next((each for each in info.endpoints if each.protocol == protocol), None)
    if found is None:
        return None
    bookie = info.bookie_rpc_address
    host = found.host if found.host not in WILDCARD_HOSTS or bookie is None else bookie.host
    # An Apache BookKeeper registration does not indicate whether the HTTP server uses TLS.
    credentials = access or process_access()
    encrypted = "tls" in found.extensions or (
        protocol == HTTP and credentials is not None and credentials.http_tls
    )
    return AdminEndpoint(Address(host, found.port), encrypted, bookie.host if bookie else host, access)


def token_socket_name(service: Address) -> str:
    """Return the name of the `local_token` socket. It covers the host, so no token goes to another one."""
    return f"\0bkctl-admin-{hashlib.sha256(f'{service.host} {service.port}'.encode()).hexdigest()}"


async def request_token(service: Address, timeout_s: float) -> str:
    """Return the token of the admin service that is registered at `service`, or "" if it offers none."""
    with suppress(OSError):
        async with running_time.timeout(timeout_s):
            reader, writer = await asyncio.open_unix_connection(token_socket_name(service))
            with closing(writer):
                if _TOKEN.fullmatch(token := await reader.read(_RESPONSE_BYTES_MAX)):
                    return token.decode()
    return ""
