"""Creates the listening sockets of the admin services."""

import socket

from bkctl.runtime import resolver
from bkctl.runtime.addresses import WILDCARD_HOSTS
from bkctl.runtime.keepalive import enable_keepalive

SILENCE_S = 60


async def create_listening_socket(host: str, port: int) -> socket.socket:
    """Create a listening socket. A wildcard `host` includes IPv6 if the machine has it. Raises OSError.

    An accepted connection is dropped if its peer is unreachable, or accepts no response data, for a minute.
    """
    if host in WILDCARD_HOSTS:
        address, both = "", socket.has_dualstack_ipv6()
    else:
        address, both = min(await resolver.resolve(host), key=lambda each: ":" in each), False  # IPv4 first
    family = socket.AF_INET6 if both or ":" in address else socket.AF_INET
    sock = socket.create_server((address, port), family=family, backlog=128, dualstack_ipv6=both)
    enable_keepalive(sock, SILENCE_S)  # accepted connections inherit it
    return sock
