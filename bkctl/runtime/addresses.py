"""The spelling of IPv4 and IPv6 addresses."""

WILDCARD_HOSTS = ("", "0.0.0.0", "::")  # each stands for all addresses of both families


def authority(host: str, port: int) -> str:
    """Return HOST:PORT as in a URL, where an IPv6 address has brackets."""
    return f"[{host.strip('[]')}]:{port}" if ":" in host else f"{host}:{port}"


def unmapped(host: str) -> str:
    """Return a peer's own address, because a dual-stack socket reports IPv4 peers as mapped addresses."""
    return host.removeprefix("::ffff:") if "." in host else host
