"""Keeps the traffic of tests on this machine, because the names and addresses that they invent may be real.

A guarded process behaves as on a machine without a network. It knows only the names in /etc/hosts, and it
reaches only the machine's own addresses. The guard applies to Python's sockets, uvloop and gRPC, in pytest
and in every Python process that it starts. Other programs, such as Java and ssh, cannot ask a name server.

The variable TEST_GUARDED_NETWORK names the guarded network namespace, so that a test's own namespaces keep
their hosts and name servers. Every child loads this module, so it patches the libraries only once they are
imported.
"""

import errno
import os
import sys

VARIABLE = "TEST_GUARDED_NETWORK"

# With no attempts, the C library sends no DNS query. gRPC uses that library instead of its own resolver.
_RESOLVER_VARIABLES = {"RES_OPTIONS": "attempts:0", "GRPC_DNS_RESOLVER": "native"}
VARIABLES = (VARIABLE, *_RESOLVER_VARIABLES)

_UNREACHABLE_TARGET = "unix:/dev/null"


def network_namespace():
    """Return the value of the variable that guards the network of this process."""
    return os.readlink("/proc/self/ns/net")


def installer_environment():
    """Return the environment for a program that must download packages, such as Maven."""
    return {name: value for name, value in os.environ.items() if name not in VARIABLES}


def install():
    """Guard this process and its children, if it runs in the guarded namespace."""
    if VARIABLE not in os.environ:
        return
    if os.environ[VARIABLE] != network_namespace():
        for name in _RESOLVER_VARIABLES:
            os.environ.pop(name, None)
        return
    os.environ.update(_RESOLVER_VARIABLES)
    for name in _GUARDS.keys() & sys.modules.keys():
        _GUARDS[name](sys.modules[name])
    sys.meta_path.insert(0, _GuardOnImport())


class _GuardOnImport:
    """An import hook that lets the following finders load a library, and then guards it."""

    def find_spec(self, name, path=None, target=None):
        if name not in _GUARDS:
            return None
        following = sys.meta_path[sys.meta_path.index(self) + 1 :]
        spec = next(filter(None, (finder.find_spec(name, path, target) for finder in following)), None)
        if spec is not None:
            execute = spec.loader.exec_module

            def execute_and_guard(module):
                execute(module)
                _GUARDS[name](module)

            spec.loader.exec_module = execute_and_guard
        return spec


def _is_in_hosts_file(host):
    """Return whether a name or an address can be looked up without a name server."""
    if host in ("localhost", os.uname().nodename):
        return True
    with open("/etc/hosts", errors="replace") as hosts:
        return any(host.lower() in line.partition("#")[0].lower().split() for line in hosts)


def _is_address(host):
    import _socket

    try:
        _socket.getaddrinfo(host, None, 0, 0, 0, _socket.AI_NUMERICHOST)
    except _socket.gaierror:
        return False
    return True


def _require_known(host):
    """Raise the error of an unknown name, unless `host` needs no name server."""
    import _socket

    if host and not _is_address(host) and not _is_in_hosts_file(os.fsdecode(host)):
        raise _socket.gaierror(_socket.EAI_NONAME, "Name or service not known")


def _require_local(host):
    """Raise the error of a machine without a network, unless `host` is one of its own addresses."""
    import _socket

    if host in (None, "", "127.0.0.1"):
        return
    _require_known(host)
    for family, kind, _, _, address in _socket.getaddrinfo(host, 0, 0, _socket.SOCK_DGRAM):
        probe = _socket.socket(family, kind)
        try:
            probe.bind(address)
        except OSError:
            raise OSError(errno.ENETUNREACH, os.strerror(errno.ENETUNREACH)) from None
        finally:
            probe.close()


def _guard_socket(socket):
    def check_first(owner, name, check):
        original = getattr(owner, name)

        def checked(*arguments, **options):
            check(*arguments, **options)
            return original(*arguments, **options)

        setattr(owner, name, checked)

    def check_lookup(host, *_, **__):
        _require_known(host)

    def check_reverse_lookup(host):
        if not _is_in_hosts_file(host):
            raise socket.herror(1, "Unknown host")

    def check_destination(own, *arguments):
        if own.family in (socket.AF_INET, socket.AF_INET6):
            _require_local(arguments[-1][0])

    for name in ("getaddrinfo", "gethostbyname", "gethostbyname_ex"):
        check_first(socket, name, check_lookup)
    check_first(socket, "gethostbyaddr", check_reverse_lookup)
    for name in ("connect", "connect_ex", "sendto"):
        check_first(socket.socket, name, check_destination)


def _guard_uvloop(uvloop):
    create_connection = uvloop.Loop.create_connection

    async def create_local_connection(loop, factory, host=None, port=None, **options):
        _require_local(host)
        return await create_connection(loop, factory, host, port, **options)

    uvloop.Loop.create_connection = create_local_connection


def _is_local(authority):
    host = authority.rpartition(":")[0] or authority
    try:
        _require_local(host.strip("[]"))
    except OSError:
        return False
    return True


def _local_target(target):
    """Return a gRPC target without the addresses of other machines."""
    if target.startswith("unix"):
        return target
    scheme = next((each for each in ("ipv4:", "ipv6:", "dns:///") if target.startswith(each)), "")
    local = list(filter(_is_local, target.removeprefix(scheme).split(",")))
    return scheme + ",".join(local) if local else _UNREACHABLE_TARGET


def _guard_grpc(grpc):
    def guarded(create):
        return lambda target, *arguments, **options: create(_local_target(target), *arguments, **options)

    for module in (grpc, grpc.aio):
        module.insecure_channel = guarded(module.insecure_channel)
        module.secure_channel = guarded(module.secure_channel)


_GUARDS = {"socket": _guard_socket, "uvloop": _guard_uvloop, "grpc": _guard_grpc}
