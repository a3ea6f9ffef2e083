"""Tests and their subprocesses reach neither another machine nor a name server.

The attempts run in a network namespace of their own, so that nothing leaves it even if the guard is broken.
"""

import os
import socket
import subprocess
import sys

import pytest

from tests.support.child_site import local_network

ATTEMPTS = """
import asyncio, contextlib, os, socket, subprocess, sys
import grpc, uvloop

async def call(target):
    async with grpc.aio.insecure_channel(target) as channel:
        await channel.unary_unary("/a/b")(b"", timeout=0.2)

async def connect(host):
    await asyncio.wait_for(asyncio.open_connection(host, 3181), 0.2)

ATTEMPTS = [
    lambda: socket.create_connection(("203.0.113.1", 3181), 0.2),
    lambda: socket.create_connection(("b1", 3181), 0.2),
    lambda: socket.socket().connect_ex(("b1", 3181)),
    lambda: socket.socket(type=socket.SOCK_DGRAM).sendto(b"", ("203.0.113.1", 123)),
    lambda: socket.gethostbyname("b1"),
    lambda: socket.gethostbyaddr("203.0.113.1"),
    lambda: socket.getnameinfo(("203.0.113.1", 0), 0),
    lambda: asyncio.run(connect("203.0.113.1")),
    lambda: uvloop.run(connect("203.0.113.1")),
    lambda: uvloop.run(connect("b1")),
    lambda: asyncio.run(call("b1:3181")),
    lambda: asyncio.run(call("ipv4:127.0.0.1:1,203.0.113.1:3181")),
    lambda: asyncio.run(call("ipv6:[::ffff:203.0.113.1]:3181")),
    lambda: subprocess.run(["getent", "hosts", "b1"]),
]

def count_packets():
    with open("/proc/net/dev") as devices:
        return next(int(line.split()[10]) for line in devices if line.split()[0] == "outside:")

for attempt in ATTEMPTS:
    before = count_packets()
    with contextlib.suppress(OSError, grpc.RpcError):
        attempt()
    print(count_packets() - before)
"""

# The default route leads to an interface whose peer discards everything.
DEAD_END = """
set -e
echo 'nameserver 203.0.113.53' > resolv.conf
echo 'options timeout:1 attempts:1' >> resolv.conf
mount --bind resolv.conf /etc/resolv.conf
ip link set lo up
ip link add outside arp off multicast off type veth peer name void
ip link set outside addrgenmode none up
ip link set void up
ip address add 192.0.2.1/24 dev outside
ip route add default dev outside
export TEST_GUARDED_NETWORK=$(readlink /proc/self/ns/net)
exec "$@"
"""


def test_pytest_and_its_children_are_guarded():
    assert os.environ[local_network.VARIABLE] == local_network.network_namespace()
    report = "import socket; print(socket.getaddrinfo.__module__)"
    assert subprocess.check_output([sys.executable, "-c", report], text=True) == "local_network\n"
    assert socket.getaddrinfo.__module__.endswith("local_network")


@pytest.mark.parametrize("host", ["127.0.0.2", "localhost"])
def test_this_machine_is_reachable(host):
    with socket.create_server((host, 0)) as listener:
        address = listener.getsockname()
        with socket.create_connection((host, address[1])) as connection:
            assert connection.getpeername() == address


def test_installers_keep_their_network():
    assert not local_network.installer_environment().keys() & set(local_network.VARIABLES)


@pytest.mark.system
def test_no_attempt_sends_a_packet(tmp_path):
    private = ["unshare", "--map-root-user", "--mount", "--net", "sh", "-c", DEAD_END, "sh"]
    environment = os.environ | {"PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin"}
    printed = subprocess.check_output(
        [*private, sys.executable, "-c", ATTEMPTS], cwd=tmp_path, env=environment, text=True
    )
    assert printed.split() == ["0"] * ATTEMPTS.count("lambda:")
