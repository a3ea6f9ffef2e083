"""Determines the address or host name that a bookie advertises if none is configured.

Source: upstream BookieImpl.getBookieAddress and DNS. docs/reference/bookie-ids.md lists the differences.
"""

import socket
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from bkctl.config.bookie import BookieSettings
from bkctl.errors import BookieExitCode, BookieStartError, CorruptDataError
from bkctl.formats import cookie as cookie_format
from bkctl.runtime import resolver

_ANY_INTERFACE = "default"  # upstream treats this name as "not set"


class UnresolvedHostError(BookieStartError):
    """A lookup of the bookie's own name or address failed. It may succeed once the record is published."""


def detect_host(settings: BookieSettings) -> str:
    """Return the host to advertise, keeping the one in the cookie if it still belongs to this machine.

    Raises BookieStartError if the machine has no suitable address, or the address has no name.
    """
    cookie_host = _cookie_host(settings)
    if cookie_host and cookie_host in _compatible_hosts(settings):
        return cookie_host
    if settings.listening_interface:
        found = _interface_ips(settings)
        ip = next((ip for ip in reversed(found) if ":" not in ip), found[0])  # the last one, as upstream
    else:
        ip = _machine_ip(settings)
    return _advertised_name(_name_of(ip), settings) if settings.use_host_name else ip


def listening_ip(settings: BookieSettings) -> str:
    """Return the advertised address if `listeningInterface` has it, and otherwise its first address.

    Raises BookieStartError if the interface has no address.
    """
    addresses = _interface_ips(settings)
    try:
        advertised = _resolved(settings.advertised_address or detect_host(settings))
    except OSError:
        advertised = []
    return next((ip for ip in advertised if ip in addresses), addresses[0])


def _interface_ips(settings: BookieSettings) -> list[str]:
    """Return the listening interface's addresses, IPv4 first. Raises BookieStartError if it has none."""
    interface = settings.listening_interface
    if interface == _ANY_INTERFACE:
        return [_machine_ip(settings)]
    found = [*_addresses(interface, socket.AF_INET), *_addresses(interface, socket.AF_INET6)]
    if not found:
        raise BookieStartError(f"listeningInterface {interface} has no address", BookieExitCode.CONFIGURATION)
    return found


def ip_of(host: str) -> str:
    """Resolve a host to its first address, preferring IPv4. Raises BookieStartError."""
    try:
        return _resolved(host)[0]
    except OSError as error:
        raise UnresolvedHostError(
            f"the address {host} does not resolve: {error}; publish its DNS record, or set advertisedAddress"
            " to a name that has one",
            BookieExitCode.CONFIGURATION,
        ) from error


def _resolved(host: str) -> list[str]:
    """Resolve a host to all its addresses, IPv4 first. Raises OSError."""
    return sorted(resolver.resolve_blocking(host), key=lambda address: ":" in address)


def _machine_ip(settings: BookieSettings) -> str:
    try:
        return ip_of(socket.gethostname())
    except BookieStartError:
        if settings.allow_loopback:
            return ip_of("localhost")
        raise


def _addresses(interface: str, family: socket.AddressFamily) -> list[str]:
    """Return the addresses of the interface and then of its aliases, omitting link-local ones."""
    import psutil

    found = psutil.net_if_addrs()
    names = [interface, *(name for name in found if name.startswith(f"{interface}:"))]
    return [
        str(address.address)
        for name in names
        for address in found.get(name, ())
        if address.family == family and "%" not in address.address
    ]


def _name_of(ip: str) -> str:
    """Return the address's host name, if that resolves back to it. Raises BookieStartError otherwise."""
    try:
        name = resolver.reverse_blocking(ip)
        if ip in _resolved(name):
            return name
        found = f"{ip} has the name {name}, which resolves to another address"
    except OSError as error:
        found = f"{ip} has no name ({error})"
    advice = "correct /etc/hosts or the name server, or set advertisedAddress"
    raise UnresolvedHostError(f"useHostNameAsBookieID=true: {found}; {advice}", BookieExitCode.CONFIGURATION)


def _advertised_name(name: str, settings: BookieSettings) -> str:
    return name.split(".")[0] if settings.use_short_host_name else name


# -- keeping an existing identity -----------------------------------------------------------------


def _cookie_host(settings: BookieSettings) -> str:
    """Return the host part of the bookie id in the cookie on disk, or "" if there is none."""
    try:
        version = Path(settings.journal_directories[0], "current", "VERSION").read_bytes()
        return cookie_format.decode(version).bookie_id.rpartition(":")[0]
    except OSError, CorruptDataError:
        return ""


def _compatible_hosts(settings: BookieSettings) -> Iterator[str]:
    """Yield the hosts that an existing cookie may keep: the interface's addresses and names, or the FQDN."""
    if settings.listening_interface:
        for ip in _addresses(settings.listening_interface, socket.AF_INET):
            yield ip  # any address counts, so that adding or removing others does not rename the bookie
            if settings.use_host_name:
                with suppress(OSError):
                    yield _advertised_name(resolver.reverse_blocking(ip), settings)
    elif settings.use_host_name:
        yield _advertised_name(resolver.qualified_name_blocking(), settings)
