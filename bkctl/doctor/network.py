"""Checks whether clients can reach the bookie at its registered address."""

import errno
import ipaddress
import os
import socket
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path

from bkctl.config.bookie import BookieSettings, all_directories
from bkctl.doctor.check import Check, CheckArea, CheckState
from bkctl.errors import BookieStartError
from bkctl.runtime import resolver
from bkctl.runtime.advice import Command
from bkctl.runtime.connection_errors import not_responding
from bkctl.server.advertised_address import detect_host, ip_of
from bkctl.server.identity import listening_endpoint

_IN_KUBERNETES = "KUBERNETES_SERVICE_HOST"


class PortState(StrEnum):
    """Whether the bookie can use its configured port."""

    FREE = "free"
    OURS = "ours"  # in use by the bookie that owns these directories
    TAKEN = "taken"
    ANY = "any"  # port 0, so startup picks a free one
    UNUSABLE = "unusable"


@dataclass(frozen=True, slots=True)
class NetworkFacts:
    """Measurements of a bookie's address, port and registration.

    Attributes:
        host: The advertised host name or address.
        addresses: The addresses that `host` resolves to.
        own: Those of them that belong to this machine.
        owner: The process that uses the port, or why the port is unusable.
        registered: The address in the metadata store; "" if unregistered, and None if not queried.
        answer_error: The error from contacting the bookie there, or "" if it responded.
    """

    host: str
    resolve_error: str
    addresses: tuple[str, ...]
    own: tuple[str, ...]
    kubernetes: bool
    port: int
    port_state: PortState
    owner: str = ""
    bookie_id: str = ""
    registered: str | None = None
    answer_error: str | None = None
    metadata_error: str | None = None


# -- probes ---------------------------------------------------------------------------------------


def network_facts(settings: BookieSettings, bookie_id: str, users: Mapping[Path, int]) -> NetworkFacts:
    """Resolve the address and test the port, without listening. `users` are the directories' processes."""
    host, error = "", ""
    try:
        found = settings.advertised_address or detect_host(settings)
        ip_of(found)
        host = found
    except BookieStartError as failure:
        error = str(failure)
    addresses = _resolved(host) if host else ()
    state, owner = _port(settings, set(users.values()))
    return NetworkFacts(
        host or settings.advertised_address,
        error,
        addresses,
        tuple(address for address in addresses if is_own_address(address)),
        _IN_KUBERNETES in os.environ,
        settings.port,
        state,
        owner,
        bookie_id,
    )


def is_own_address(address: str) -> bool:
    """Return whether an interface of this machine has the address, so that a server can listen on it."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as sock:
        try:
            sock.bind((address, 0))
        except OSError:
            return False
        return True


def _resolved(host: str) -> tuple[str, ...]:
    try:
        return tuple(resolver.resolve_blocking(host))
    except OSError:
        return ()


def _port(settings: BookieSettings, users: set[int]) -> tuple[PortState, str]:
    """Bind the port as the bookie does, without listening on it."""
    if settings.port == 0:
        return PortState.ANY, ""
    try:
        host, family, dual_stack = listening_endpoint(settings)
        with socket.socket(family, socket.SOCK_STREAM) as sock:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, not dual_stack)
            sock.bind((host, settings.port))
    except BookieStartError as error:
        return PortState.UNUSABLE, str(error)
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            return PortState.UNUSABLE, error.strerror or str(error)
    else:
        return PortState.FREE, ""
    pid, name = _listener(settings.port)
    if users and (pid is None or pid in users):
        return PortState.OURS, f"process {pid or min(users)}"
    return PortState.TAKEN, f"process {pid} ({name})" if pid else "a process that this user cannot see"


def _listener(port: int) -> tuple[int | None, str]:
    import psutil

    try:
        for found in psutil.net_connections("tcp"):
            listens = found.status == psutil.CONN_LISTEN and found.laddr and found.pid
            if listens and found.laddr.port == port:  # type: ignore[union-attr] # its type forgets the test
                assert found.pid is not None
                return found.pid, psutil.Process(found.pid).name()
    except psutil.Error, OSError:
        pass
    return None, ""


# -- checks ---------------------------------------------------------------------------------------


def check_network(facts: NetworkFacts, settings: BookieSettings) -> list[Check]:
    """Run all network checks."""
    return [
        check_advertised(facts, settings),
        *check_identity(facts),
        check_port(facts, has_relative_paths=not all(map(os.path.isabs, all_directories(settings)))),
        *check_metadata(facts, settings),
        *check_registration(facts),
    ]


def check_advertised(facts: NetworkFacts, settings: BookieSettings) -> Check:
    """Check that the advertised host resolves to a non-loopback address of this machine."""
    subject = facts.host or "advertised address"
    if facts.resolve_error:
        fix = "set advertisedAddress to a name or address that clients reach"
        return Check(CheckArea.NET, "advertised", CheckState.PROBLEM, subject, facts.resolve_error, fix)
    shown = ", ".join(facts.addresses)
    if any(ipaddress.ip_address(address.partition("%")[0]).is_loopback for address in facts.addresses):
        detail = f"{shown} is loopback: no other machine reaches the bookie there"
        state = CheckState.WARNING if settings.allow_loopback else CheckState.PROBLEM
        fix = "set advertisedAddress; allowLoopback=true is for a cluster on one machine"
        return Check(CheckArea.NET, "advertised", state, subject, detail, fix)
    if not facts.own:
        detail = f"no interface of this machine has {shown}: clients reach the bookie only if it is forwarded"
        fix = "check advertisedAddress, or whatever forwards to this machine (NAT, a service)"
        return Check(CheckArea.NET, "advertised", CheckState.WARNING, subject, detail, fix)
    return Check(CheckArea.NET, "advertised", CheckState.OK, subject, f"{shown}, an address of this machine")


def check_identity(facts: NetworkFacts) -> list[Check]:
    """Warn about a bookie id based on a Kubernetes pod's address, since a new pod would be a new bookie."""
    host = facts.bookie_id.rpartition(":")[0].strip("[]")
    if not resolver.is_address(host) or not facts.kubernetes:
        return []
    detail = "the bookie id is a pod's address: after a restart the bookie gets a new id, without its data"
    fix = "set bookieId, or useHostNameAsBookieID=true in a StatefulSet"
    return [Check(CheckArea.NET, "identity", CheckState.WARNING, facts.bookie_id, detail, fix)]


def check_port(facts: NetworkFacts, *, has_relative_paths: bool = False) -> Check:
    """Check that the port is free, or in use by this bookie."""
    subject = f"port {facts.port}"
    match facts.port_state:
        case PortState.FREE:
            return Check(CheckArea.NET, "port", CheckState.OK, subject, "free")
        case PortState.OURS:
            return Check(
                CheckArea.NET, "port", CheckState.OK, subject, f"used by this bookie ({facts.owner})"
            )
        case PortState.ANY:
            detail = "a free port is chosen at startup: without a bookieId, the bookie's id changes each time"
            return Check(CheckArea.NET, "port", CheckState.INFO, subject, detail)
        case PortState.TAKEN:
            fix = f"stop its owner (ss -ltnp 'sport = :{facts.port}'), or set bookiePort"
            if has_relative_paths:
                fix = f"if that is this bookie, run the command in its working directory; otherwise {fix}"
            return Check(CheckArea.NET, "port", CheckState.PROBLEM, subject, f"taken by {facts.owner}", fix)
        case PortState.UNUSABLE:
            fix = "set bookiePort to one above 1023, or let the bookie's user bind it"
            return Check(
                CheckArea.NET, "port", CheckState.PROBLEM, subject, f"cannot be used: {facts.owner}", fix
            )


def check_metadata(facts: NetworkFacts, settings: BookieSettings) -> list[Check]:
    """Check that the metadata store responds, if it was queried."""
    if facts.metadata_error is None:
        return []
    subject = "metadata store"
    if facts.metadata_error:
        fix = f"start it, or correct the credentials or metadataServiceUri={settings.metadata_uri}"
        return [Check(CheckArea.NET, "metadata", CheckState.PROBLEM, subject, facts.metadata_error, fix)]
    return [Check(CheckArea.NET, "metadata", CheckState.OK, subject, "it responds")]


def check_registration(facts: NetworkFacts) -> list[Check]:
    """Check that the bookie is registered, and responds at its registered address."""
    if facts.registered is None:
        return []
    if not facts.registered:
        running = facts.port_state is PortState.OURS
        detail = "it is not registered" + ("; still starting, or it lost its session" if running else "")
        state = CheckState.WARNING if running else CheckState.INFO
        return [Check(CheckArea.NET, "registered", state, facts.bookie_id, detail)]
    subject = f"{facts.bookie_id} at {facts.registered}"
    if facts.answer_error:
        detail = f"registered there, but from here it {not_responding(facts.answer_error)}"
        fix = f"{Command('bookie ping', facts.bookie_id)}; check firewalls and advertisedAddress"
        return [Check(CheckArea.NET, "registered", CheckState.PROBLEM, subject, detail, fix)]
    return [Check(CheckArea.NET, "registered", CheckState.OK, subject, "registered there, and responds")]
